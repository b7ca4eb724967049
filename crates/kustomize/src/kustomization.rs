//! The file `kustomization.yaml`.

use apimachinery::codec::yaml::{self, Scalars};
use tree::Text;

use crate::config::Config;
use crate::field_spec::{self, FieldSpec};
use crate::fields::{Fields, Strings};
use crate::generators::{Generator, GeneratorOptions};
use crate::loader::Loader;
use crate::order::Order;
use crate::plugins::NO_HELM;
use crate::resource::Gvk;
use crate::transformers::images::Image;
use crate::transformers::namespace::Namespace;
use crate::transformers::patches::Patch;
use crate::transformers::{Replicas, Transformer, replacements};
use crate::vars::Var;
use crate::{Error, Result, documents};

/// With the field to use instead.
const DEPRECATED: [(&str, &str); 6] = [
    ("bases", "resources"),
    ("commonLabels", "labels"),
    ("imageTags", "images"),
    ("patchesJson6902", "patches"),
    ("patchesStrategicMerge", "patches"),
    ("vars", "replacements"),
];

pub struct Kustomization {
    pub file_name: &'static str,
    pub is_component: bool,
    pub resources: Vec<Text>,
    pub components: Vec<Text>,
    pub configurations: Vec<Text>,
    pub crds: Vec<Text>,
    pub openapi_path: Option<Text>,
    pub generators: Vec<Generator>,
    pub changes: Changes,
    pub generator_plugins: Vec<Text>,
    pub transformer_plugins: Vec<Text>,
    pub validator_plugins: Vec<Text>,
    pub vars: Vec<Var>,
    pub order: Option<Order>,
    pub build_metadata: Vec<Text>,
}

/// The fields that stand for transformers.
pub struct Changes {
    strategic_merge_patches: Vec<Text>,
    patches: Vec<Patch>,
    namespace: Text,
    prefix: Text,
    suffix: Text,
    labels: Vec<Labels>,
    common_labels: Strings,
    annotations: Strings,
    json_patches: Vec<Patch>,
    replicas: Vec<Replicas>,
    images: Vec<Image>,
    replacements: Vec<replacements::Entry>,
}

struct Labels {
    pairs: Strings,
    includes_selectors: bool,
    includes_templates: bool,
    specs: Vec<FieldSpec>,
}

/// A transformer of a kustomization.
pub struct Step {
    /// For errors.
    pub field: String,
    /// The plugin that upstream runs for it.
    pub plugin: &'static str,
    pub transformer: Transformer,
}

impl Kustomization {
    pub fn load(loader: &Loader) -> Result<Kustomization> {
        let name = loader.kustomization_name()?;
        loader.parse(name, |text| {
            // Upstream ignores all that follows a line with too little indentation, and so loses objects.
            yaml::documents(text, Scalars::Resolved).map_err(|error| Error(error.to_string()))?;
            let value = documents::settings(text)?;
            loader.budget.spend(documents::size(&value))?;
            Fields::strict(&value, |fields| Kustomization::read(fields, name, loader))
        })
    }

    fn read(fields: &mut Fields, file_name: &'static str, loader: &Loader) -> Result<Kustomization> {
        let (is_component, api_version) = match fields.text("kind")?.as_str() {
            "" | "Kustomization" => (false, "kustomize.config.k8s.io/v1beta1"),
            "Component" => (true, "kustomize.config.k8s.io/v1alpha1"),
            _ => fail!("kind should be Kustomization or Component"),
        };
        if !["", api_version].contains(&fields.text("apiVersion")?.as_str()) {
            fail!("apiVersion should be {api_version}");
        }
        if fields.is_done() {
            fail!("it is empty");
        }
        for (old, new) in DEPRECATED.iter().filter(|(old, _)| fields.has(old)) {
            loader.host.warn(&format!("'{old}' is deprecated. Please use '{new}' instead."));
        }
        for name in ["helmCharts", "helmChartInflationGenerator"] {
            if fields
                .take(name)
                .is_some_and(|charts| charts.as_array().is_none_or(|charts| !charts.is_empty()))
            {
                fail!("{name}: {NO_HELM}");
            }
        }
        // Neither has an effect.
        fields.take("helmGlobals");
        fields.take("metadata");
        let options = fields.object("generatorOptions", GeneratorOptions::read)?.unwrap_or_default();
        let mut generators =
            fields.objects("configMapGenerator", |it| Generator::read(it, "ConfigMap", &options))?;
        generators.extend(fields.objects("secretGenerator", |it| Generator::read(it, "Secret", &options))?);
        let mut openapi = fields.strings("openapi")?;
        if openapi.get("version").is_some_and(|version| {
            !version.is_empty() && (version != "v1.21.2" || openapi.contains_key("path"))
        }) {
            fail!("openapi: it must have either a path, or the version v1.21.2");
        }
        Ok(Kustomization {
            file_name,
            is_component,
            resources: [fields.texts("resources")?, fields.texts("bases")?].concat(),
            components: fields.texts("components")?,
            configurations: fields.texts("configurations")?,
            crds: fields.texts("crds")?,
            openapi_path: openapi.remove("path"),
            generators,
            changes: Changes::read(fields)?,
            generator_plugins: fields.texts("generators")?,
            transformer_plugins: fields.texts("transformers")?,
            validator_plugins: fields.texts("validators")?,
            vars: fields.objects("vars", Var::read)?,
            order: fields.object("sortOptions", Order::read)?,
            build_metadata: fields.texts("buildMetadata")?,
        })
    }
}

impl Labels {
    fn read(fields: &mut Fields) -> Result<Labels> {
        Ok(Labels {
            pairs: fields.strings("pairs")?,
            includes_selectors: fields.flag("includeSelectors")?,
            includes_templates: fields.flag("includeTemplates")?,
            specs: fields.objects("fields", FieldSpec::read)?,
        })
    }

    fn into_transformer(mut self, config: &Config) -> Result<Transformer> {
        field_spec::merge(&mut self.specs, &config.labels)?;
        if self.includes_selectors {
            field_spec::merge(&mut self.specs, &config.common_labels)?;
        } else {
            field_spec::merge(
                &mut self.specs,
                if self.includes_templates { &config.template_labels } else { &[] },
            )?;
            field_spec::merge(&mut self.specs, &[FieldSpec::new(Gvk::default(), "metadata/labels", true)])?;
        }
        Ok(Transformer::Entries(self.pairs, self.specs))
    }
}

impl Changes {
    fn read(fields: &mut Fields) -> Result<Changes> {
        let mut images = fields.objects("images", Image::read)?;
        images.extend(fields.objects("imageTags", Image::read)?);
        Ok(Changes {
            strategic_merge_patches: fields.texts("patchesStrategicMerge")?,
            patches: fields.objects("patches", Patch::read)?,
            namespace: fields.text("namespace")?,
            prefix: fields.text("namePrefix")?,
            suffix: fields.text("nameSuffix")?,
            labels: fields.objects("labels", Labels::read)?,
            common_labels: fields.strings("commonLabels")?,
            annotations: fields.strings("commonAnnotations")?,
            json_patches: fields
                .objects("patchesJson6902", |fields| Patch::read_json_6902(fields, "patch"))?,
            replicas: fields.objects("replicas", Replicas::read)?,
            images,
            replacements: fields.objects("replacements", replacements::Entry::read)?,
        })
    }

    /// In upstream's order.
    pub fn into_steps(self, config: &Config) -> Result<Vec<Step>> {
        use Transformer as T;
        let mut steps = Vec::new();
        let mut add = |field: &str, plugin, transformers: Vec<Transformer>| {
            let is_single = transformers.len() == 1;
            for (index, transformer) in transformers.into_iter().enumerate() {
                let field = if is_single { field.to_owned() } else { format!("{field}[{index}]") };
                steps.push(Step { field, plugin, transformer });
            }
        };
        fn unless(is_empty: bool, transformer: impl FnOnce() -> Transformer) -> Vec<Transformer> {
            Vec::from_iter((!is_empty).then(transformer))
        }
        let Changes {
            strategic_merge_patches: merges,
            namespace,
            prefix,
            suffix,
            annotations,
            replacements,
            ..
        } = self;
        let has_labels = !self.labels.is_empty() || !self.common_labels.is_empty();
        let labels =
            self.labels.into_iter().map(|labels| labels.into_transformer(config)).collect::<Result<_>>()?;

        let merges = unless(merges.is_empty(), || T::Patch(Patch::strategic_merge(merges)));
        add("patchesStrategicMerge", "PatchStrategicMergeTransformer", merges);
        add("patches", "PatchTransformer", self.patches.into_iter().map(T::Patch).collect());
        let namespace = unless(namespace.is_empty(), || {
            T::Namespace(Namespace::new(namespace), config.namespace.clone())
        });
        add("namespace", "NamespaceTransformer", namespace);
        add(
            "namePrefix",
            "PrefixTransformer",
            unless(prefix.is_empty(), || T::Prefix(prefix, config.name_prefix.clone())),
        );
        add(
            "nameSuffix",
            "SuffixTransformer",
            unless(suffix.is_empty(), || T::Suffix(suffix, config.name_suffix.clone())),
        );
        add("labels", "LabelTransformer", labels);
        let common_labels =
            unless(!has_labels, || T::Entries(self.common_labels, config.common_labels.clone()));
        add("commonLabels", "LabelTransformer", common_labels);
        let annotations =
            unless(annotations.is_empty(), || T::Entries(annotations, config.annotations.clone()));
        add("commonAnnotations", "AnnotationsTransformer", annotations);
        add(
            "patchesJson6902",
            "PatchJson6902Transformer",
            self.json_patches.into_iter().map(T::Patch).collect(),
        );
        let replicas =
            self.replicas.into_iter().map(|replicas| T::Replicas(replicas, config.replicas.clone()));
        add("replicas", "ReplicaCountTransformer", replicas.collect());
        add(
            "images",
            "ImageTagTransformer",
            self.images.into_iter().map(|image| T::Image(image, config.images.clone())).collect(),
        );
        add(
            "replacements",
            "ReplacementTransformer",
            unless(replacements.is_empty(), || T::Replacements(replacements)),
        );
        Ok(steps)
    }
}
