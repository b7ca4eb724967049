//! The built-in transformers, whether a kustomization's fields or a plugin's configuration describe them.

mod embedded;
pub mod images;
pub mod namespace;
pub mod patches;
pub mod replacements;
pub mod value_add;

use tree::Text;

use crate::budget::BYTES_PER_VALUE;
use crate::field_spec::FieldSpec;
use crate::fields::{Fields, Strings};
use crate::loader::Loader;
use crate::node::{Node, Scalar, Tag};
use crate::resource::Resource;
use crate::schema::Schemas;
use crate::{Result, generators};

#[derive(Clone, Copy)]
pub struct Environment<'a> {
    pub loader: &'a Loader<'a>,
    pub schemas: &'a Schemas,
}

#[derive(Debug)]
pub enum Transformer {
    Patch(patches::Patch),
    Namespace(namespace::Namespace, Vec<FieldSpec>),
    Prefix(Text, Vec<FieldSpec>),
    Suffix(Text, Vec<FieldSpec>),
    /// Labels or annotations.
    Entries(Strings, Vec<FieldSpec>),
    Replicas(Replicas, Vec<FieldSpec>),
    Image(images::Image, Vec<FieldSpec>),
    Replacements(Vec<replacements::Entry>),
    ValueAdd(value_add::ValueAdd),
    Hash,
}

impl Transformer {
    pub fn apply(&self, resources: &mut Vec<Resource>, environment: Environment) -> Result<()> {
        let Environment { loader, schemas } = environment;
        let mut change_all = |change: &dyn Fn(&mut Resource) -> Result<()>| {
            resources.iter_mut().try_for_each(|resource| resource.change(schemas, change))
        };
        match self {
            Transformer::Patch(patch) => patch.apply(resources, environment),
            Transformer::Namespace(namespace, specs) => namespace.apply(resources, specs, environment),
            Transformer::Prefix(prefix, specs) => {
                change_all(&|resource| add_affixes(resource, prefix, "", specs, loader))
            }
            Transformer::Suffix(suffix, specs) => {
                change_all(&|resource| add_affixes(resource, "", suffix, specs, loader))
            }
            Transformer::Entries(entries, specs) => {
                change_all(&|resource| add_entries(resource, entries, specs, loader))
            }
            Transformer::Replicas(replicas, specs) => replicas.apply(resources, specs, schemas),
            Transformer::Image(image, specs) => {
                change_all(&|resource| image.apply(resource, specs, loader.budget))
            }
            Transformer::Replacements(entries) => replacements::apply(entries, resources, environment),
            Transformer::ValueAdd(value_add) => value_add.apply(resources, environment),
            Transformer::Hash => change_all(&|resource| {
                if resource.needs_hash { generators::add_hash(resource) } else { Ok(()) }
            }),
        }
    }
}

fn add_affixes(
    resource: &mut Resource,
    prefix: &str,
    suffix: &str,
    specs: &[FieldSpec],
    loader: &Loader,
) -> Result<()> {
    let gvk = resource.original_id().gvk.clone();
    let has_fixed_name = matches!(
        (gvk.group.as_str(), gvk.kind.as_str()),
        (_, "CustomResourceDefinition" | "Namespace") | ("apiregistration.k8s.io", "APIService")
    );
    if has_fixed_name || (prefix.is_empty() && suffix.is_empty()) {
        return Ok(());
    }
    for spec in specs.iter().filter(|spec| spec.gvk.selects(&gvk)) {
        if spec.path == "metadata/name" {
            resource.prefixes.extend((!prefix.is_empty()).then(|| prefix.into()));
            resource.suffixes.extend((!suffix.is_empty()).then(|| suffix.into()));
            resource.remember_id();
        }
        spec.visit(&resource.id.gvk, &mut resource.node, Some(&Node::string("")), &mut |field| {
            let text = [prefix, field.text(), suffix].concat();
            loader.budget.spend(text.len())?;
            field.scalar_mut().map(|scalar| scalar.set(text, Tag::None))
        })?;
    }
    Ok(())
}

pub fn add_entries(
    resource: &mut Resource,
    entries: &Strings,
    specs: &[FieldSpec],
    loader: &Loader,
) -> Result<()> {
    let Resource { id, node, links, needs_sync, .. } = resource;
    for (key, value) in entries {
        let (entry, mut added) = (Scalar::string(value.clone()).linked(*links + 1), 0);
        for spec in specs {
            spec.visit(&id.gvk, node, Some(&Node::empty_map()), &mut |field| {
                loader.budget.spend(BYTES_PER_VALUE + key.len() + value.len())?;
                if !field.is_null() {
                    added += usize::from(field.map_mut()?.set(key, entry.clone()));
                }
                Ok(())
            })?;
        }
        *links += u32::from(added > 0);
        *needs_sync |= added > 1;
    }
    Ok(())
}

#[derive(Debug, Default)]
pub struct Replicas {
    name: Text,
    count: i64,
}

impl Replicas {
    pub fn read(fields: &mut Fields) -> Result<Replicas> {
        Ok(Replicas { name: fields.text("name")?, count: fields.integer("count")? })
    }

    fn apply(&self, resources: &mut [Resource], specs: &[FieldSpec], schemas: &Schemas) -> Result<()> {
        let (initial, mut is_found) = (Node::scalar("", Tag::Number), false);
        let mut set = |field: &mut Node| {
            field.scalar_mut().map(|scalar| scalar.set(self.count.to_string(), Tag::Number))
        };
        for spec in specs {
            let is_target = |resource: &&mut Resource| {
                resource.ids().any(|id| id.name == self.name && spec.gvk.selects(&id.gvk))
            };
            for resource in resources.iter_mut().filter(is_target) {
                is_found = true;
                resource
                    .change(schemas, |it| spec.visit(&it.id.gvk, &mut it.node, Some(&initial), &mut set))?;
            }
        }
        if !is_found {
            let kinds: Vec<&str> = specs.iter().map(|spec| spec.gvk.kind.as_str()).collect();
            fail!("no object of the kinds {} is named {}", kinds.join(", "), self.name);
        }
        Ok(())
    }
}
