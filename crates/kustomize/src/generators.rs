//! Generates ConfigMaps and Secrets, and the hash suffixes of their names.

use std::collections::BTreeMap;

use apimachinery::codec::json;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ordered::CollectOrdered;
use sha2::{Digest as _, Sha256};
use tree::{Text, Value};

use crate::budget::BYTES_PER_VALUE;
use crate::fields::{Fields, Strings};
use crate::loader::Loader;
use crate::node::{Node, Tag};
use crate::resource::{self, Resource};
use crate::schema::Schemas;
use crate::{Context as _, Result, documents};

#[derive(Clone, Debug, Default)]
pub struct GeneratorOptions {
    labels: Strings,
    annotations: Strings,
    disables_hash: bool,
    is_immutable: bool,
}

impl GeneratorOptions {
    pub fn read(fields: &mut Fields) -> Result<GeneratorOptions> {
        Ok(GeneratorOptions {
            labels: fields.strings("labels")?,
            annotations: fields.strings("annotations")?,
            disables_hash: fields.flag("disableNameSuffixHash")?,
            is_immutable: fields.flag("immutable")?,
        })
    }

    fn over(self, global: &GeneratorOptions) -> GeneratorOptions {
        GeneratorOptions {
            labels: global.labels.clone().into_iter().chain(self.labels).collect_map(),
            annotations: global.annotations.clone().into_iter().chain(self.annotations).collect_map(),
            disables_hash: self.disables_hash || global.disables_hash,
            is_immutable: self.is_immutable || global.is_immutable,
        }
    }
}

#[derive(Debug)]
pub struct Generator {
    /// `ConfigMap` or `Secret`.
    pub kind: &'static str,
    pub name: Text,
    pub namespace: Text,
    behavior: Text,
    secret_type: Text,
    literals: Vec<Text>,
    files: Vec<Text>,
    env_files: Vec<Text>,
    options: GeneratorOptions,
}

impl Generator {
    pub fn read(fields: &mut Fields, kind: &'static str, global: &GeneratorOptions) -> Result<Generator> {
        let mut env_files = fields.texts("envs")?;
        env_files.extend(fields.optional_text("env")?.filter(|name| !name.is_empty()));
        Ok(Generator {
            kind,
            name: fields.text("name")?,
            namespace: fields.text("namespace")?,
            behavior: fields.text("behavior")?,
            secret_type: if kind == "Secret" { fields.text("type")? } else { Text::default() },
            literals: fields.texts("literals")?,
            files: fields.texts("files")?,
            env_files,
            options: fields.object("options", GeneratorOptions::read)?.unwrap_or_default().over(global),
        })
    }

    /// Errors never show a value, which may be secret.
    fn data(&self, loader: &Loader) -> Result<BTreeMap<Text, Vec<u8>>> {
        let mut pairs = Vec::new();
        for name in &self.env_files {
            pairs.extend(loader.parse(name, |text| Ok(env_pairs(text)))?);
        }
        for (index, literal) in self.literals.iter().enumerate() {
            let pair = literal.split_once('=').filter(|(key, _)| !key.is_empty());
            let (key, value) = pair.ok_or_else(|| error!("literals[{index}]: expected key=value"))?;
            let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_circumfix(quote, quote));
            pairs.push((key.into(), unquoted.unwrap_or(value).into()));
        }
        for source in &self.files {
            let (key, path) =
                source.split_once('=').unwrap_or((source.rsplit('/').next().unwrap_or(source), source));
            if key.is_empty() || path.is_empty() || path.contains('=') {
                fail!("files: expected path or key=path, found {source:?}");
            }
            pairs.push((key.into(), loader.read(path).within(|| path)?));
        }
        let mut data = BTreeMap::new();
        for (key, value) in pairs {
            loader.budget.spend(BYTES_PER_VALUE + value.len())?;
            if data.insert(key.clone(), value).is_some() {
                fail!("it repeats the key {key}");
            }
        }
        Ok(data)
    }

    pub fn generate(&self, loader: &Loader, schemas: &Schemas) -> Result<Resource> {
        if self.name.is_empty() {
            fail!("it must have a name");
        }
        let is_secret = self.kind == "Secret";
        let (mut data, mut binary_data) = (Strings::new(), Strings::new());
        for (key, bytes) in self.data(loader)? {
            match std::str::from_utf8(&bytes) {
                _ if is_secret => data.insert(key, base64_lines(&bytes)),
                Ok(text) => data.insert(key, text.into()),
                Err(_) => binary_data.insert(key, base64_lines(&bytes)),
            };
        }
        let mut resource =
            Resource { is_generated: true, needs_hash: !self.options.disables_hash, ..Resource::default() };
        let object = resource.node.map_mut()?;
        object.insert("apiVersion", Node::string("v1"));
        object.insert("kind", Node::string(self.kind));
        object.set_strings("data", data);
        object.set_strings("binaryData", binary_data);
        if is_secret {
            object.get_or_insert("data", Node::empty_map);
            object.insert(
                "type",
                Node::string(if self.secret_type.is_empty() { "Opaque" } else { &self.secret_type }),
            );
        }
        if self.options.is_immutable {
            object.insert("immutable", Node::scalar("true", Tag::Bool));
        }
        resource.set_name(&self.name)?;
        resource.set_namespace(&self.namespace)?;
        resource.metadata_mut()?.set_strings("labels", self.options.labels.clone());
        resource.metadata_mut()?.set_strings("annotations", self.options.annotations.clone());
        loader.budget.spend(resource.node.size())?;
        resource.refresh(schemas);
        Ok(resource)
    }

    /// Adds the generated object, or lets it take the place of an earlier one as `behavior` says.
    pub fn absorb(&self, mut new: Resource, resources: &mut Vec<Resource>, schemas: &Schemas) -> Result<()> {
        let modifies = matches!(self.behavior.as_str(), "merge" | "replace");
        let old = match resource::find(resources, &new.id)? {
            Some(at) if modifies => &mut resources[at],
            Some(_) => fail!("{} exists, so behavior must be merge or replace", new.id),
            None if modifies => fail!("{} does not exist; cannot merge or replace", new.id),
            None => {
                resources.push(new);
                return Ok(());
            }
        };
        for field in ["labels", "annotations"] {
            let strings = old.strings(field).into_iter().chain(new.strings(field)).collect_map();
            new.metadata_mut()?.set_strings(field, strings);
        }
        new.set_name(&old.id.name)?;
        new.set_namespace(old.namespace())?;
        if self.behavior == "merge" {
            for field in ["data", "binaryData"] {
                let entries = [&old.node, &new.node]
                    .into_iter()
                    .filter_map(|object| object.get(field))
                    .flat_map(Node::entries);
                let strings = entries.map(|(key, value)| (key.clone(), value.text().into())).collect_map();
                new.node.map_mut()?.set_strings(field, strings);
            }
        } else {
            old.origin = new.origin;
        }
        (old.node, old.needs_hash) = (new.node, old.needs_hash && new.needs_hash);
        old.refresh(schemas);
        Ok(())
    }
}

/// Quotes and trailing spaces are part of a value.
fn env_pairs(text: &str) -> Vec<(Text, Vec<u8>)> {
    let line_end = if text.contains('\n') { '\n' } else { '\r' };
    let lines = text.split(line_end).map(|line| line.strip_suffix('\r').unwrap_or(line).trim_start());
    let pairs =
        lines.filter(|line| !line.starts_with('#')).map(|line| line.split_once('=').unwrap_or((line, "")));
    pairs.filter(|(key, _)| !key.is_empty()).map(|(key, value)| (key.into(), value.into())).collect()
}

fn base64_lines(bytes: &[u8]) -> Text {
    const LINE: usize = 70;
    let encoded = STANDARD.encode(bytes);
    if encoded.len() < LINE {
        return encoded.into();
    }
    let lines =
        (0..encoded.len()).step_by(LINE).flat_map(|at| [&encoded[at..encoded.len().min(at + LINE)], "\n"]);
    lines.collect::<String>().into()
}

/// Appends the hash of the content to the name.
pub fn add_hash(resource: &mut Resource) -> Result<()> {
    documents::validate(&resource.node)?;
    let field = |name: &str| match resource.node.get(name) {
        Some(node @ Node::Map(_)) => node.to_value(),
        node => Ok(node.map_or("", Node::raw_text).into()),
    };
    // Upstream means to include the name, but looks it up in a way that never finds it.
    let mut content =
        tree::json!({"kind": resource.id.gvk.kind.as_str(), "name": "", "data": field("data")?});
    let optional = match resource.id.gvk.kind.as_str() {
        "Secret" => {
            content["type"] = field("type")?;
            "stringData"
        }
        _ => "binaryData",
    };
    if let value @ Value::Object(_) = field(optional)? {
        content[optional] = value;
    }
    let mut encoded = Vec::new();
    json::write_value(&content, &mut encoded);
    // These digits are replaced so that no words appear.
    let hash = hex::encode(&Sha256::digest(&encoded)[..5]);
    let suffix: String =
        hash.chars().map(|c| "013ae".find(c).map_or(c, |at| char::from(b"ghkmt"[at]))).collect();
    resource.remember_id();
    resource.set_name(&format!("{}-{suffix}", resource.id.name))
}
