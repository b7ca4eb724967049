//! The configurations under `generators`, `transformers` and `validators`. Only built-in plugins are run.

use tree::{Text, json};

use crate::Result;
use crate::field_spec::FieldSpec;
use crate::fields::Fields;
use crate::generators::{Generator, GeneratorOptions};
use crate::loader::Loader;
use crate::node::Node;
use crate::resource::Resource;
use crate::transformers::images::Image;
use crate::transformers::namespace::Namespace;
use crate::transformers::patches::Patch;
use crate::transformers::value_add::ValueAdd;
use crate::transformers::{Replicas, Transformer, replacements};

pub const NO_HELM: &str = "Helm charts are not supported: list the output of `helm template` under resources";

fn refuse_external(configuration: &Resource) -> Result<()> {
    let gvk = &configuration.id.gvk;
    if !gvk.group.is_empty() || gvk.version != "builtin" {
        fail!("external plugins are not supported: build with the program kustomize, and apply its output");
    }
    Ok(())
}

/// The ServiceAccount of an IAMPolicyGenerator, or `None` for another plugin.
pub fn iam_service_account(configuration: &Resource) -> Result<Option<Node>> {
    refuse_external(configuration)?;
    let node = &configuration.node;
    if configuration.id.gvk.kind != "IAMPolicyGenerator" {
        return Ok(None);
    } else if node.text_at(&["cloud"]) != "gke" {
        fail!("cloud must be gke");
    }
    let [account, project] = ["name", "projectId"].map(|field| node.text_at(&["serviceAccount", field]));
    let [name, namespace] = ["name", "namespace"].map(|field| node.text_at(&["kubernetesService", field]));
    let email = format!("{account}@{project}.iam.gserviceaccount.com");
    let mut metadata = json!({"name": name, "annotations": {"iam.gke.io/gcp-service-account": email}});
    if !namespace.is_empty() {
        metadata["namespace"] = namespace.into();
    }
    Ok(Some(Node::from_value(&json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata}))))
}

pub fn generator(configuration: &Resource) -> Result<Generator> {
    refuse_external(configuration)?;
    let kind = match configuration.id.gvk.kind.as_str() {
        "ConfigMapGenerator" => "ConfigMap",
        "SecretGenerator" => "Secret",
        "HelmChartInflationGenerator" => fail!("{NO_HELM}"),
        _ => fail!("there is no such built-in generator"),
    };
    let value = configuration.node.to_value()?;
    let mut generator =
        Fields::lenient(&value, |fields| Generator::read(fields, kind, &GeneratorOptions::default()))?;
    if generator.name.is_empty() {
        generator.name = configuration.id.name.clone();
    }
    if generator.namespace.is_empty() {
        generator.namespace = configuration.namespace().into();
    }
    Ok(generator)
}

pub fn transformer(configuration: &Resource, loader: &Loader) -> Result<Vec<Transformer>> {
    refuse_external(configuration)?;
    Fields::lenient(&configuration.node.to_value()?, |fields| {
        let specs = fields.objects("fieldSpecs", FieldSpec::read)?;
        Ok(vec![match configuration.id.gvk.kind.as_str() {
            "PrefixTransformer" | "SuffixTransformer" | "PrefixSuffixTransformer" if specs.is_empty() => {
                fail!("it must have fieldSpecs")
            }
            "PrefixTransformer" => Transformer::Prefix(fields.text("prefix")?, specs),
            "SuffixTransformer" => Transformer::Suffix(fields.text("suffix")?, specs),
            "PrefixSuffixTransformer" => {
                let prefix = Transformer::Prefix(fields.text("prefix")?, specs.clone());
                return Ok(vec![prefix, Transformer::Suffix(fields.text("suffix")?, specs)]);
            }
            "AnnotationsTransformer" => Transformer::Entries(fields.strings("annotations")?, specs),
            "LabelTransformer" => Transformer::Entries(fields.strings("labels")?, specs),
            "HashTransformer" => Transformer::Hash,
            "ImageTagTransformer" => {
                let image = fields.object("imageTag", Image::read)?;
                Transformer::Image(image.map_or_else(|| Fields::lenient(&json!({}), Image::read), Ok)?, specs)
            }
            "NamespaceTransformer" => {
                Transformer::Namespace(Namespace::read(fields, configuration.namespace().into())?, specs)
            }
            "PatchTransformer" => Transformer::Patch(Patch::read(fields)?),
            "PatchJson6902Transformer" => Transformer::Patch(Patch::read_json_6902(fields, "jsonOp")?),
            "PatchStrategicMergeTransformer" => {
                let entries: Vec<Text> =
                    fields.texts("paths")?.into_iter().chain(fields.optional_text("patches")?).collect();
                if entries.is_empty() {
                    fail!("it must have paths or patches");
                }
                Transformer::Patch(Patch::strategic_merge(entries))
            }
            "ReplacementTransformer" => {
                Transformer::Replacements(fields.objects("replacements", replacements::Entry::read)?)
            }
            "ReplicaCountTransformer" => {
                Transformer::Replicas(fields.object("replica", Replicas::read)?.unwrap_or_default(), specs)
            }
            "ValueAddTransformer" => Transformer::ValueAdd(ValueAdd::read(fields, loader)?),
            _ => fail!("there is no such built-in transformer"),
        }])
    })
}
