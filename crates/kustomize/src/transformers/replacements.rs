//! `replacements`: copies a field of one object into fields of others.

use apimachinery::codec::MAX_DEPTH;
use tree::{Text, Value};

use super::{Environment, embedded};
use crate::budget::Budget;
use crate::fields::Fields;
use crate::node::{Node, Tag};
use crate::resource::{Gvk, Id, Resource};
use crate::selector::Selector;
use crate::{Context as _, Result, field_path};

/// A replacement can double a field. The API server takes no object near this size.
const MAX_VALUE_BYTES: usize = 16 << 20;
const DEFAULT_PATH: &str = "metadata.name";

#[derive(Debug)]
pub enum Entry {
    File(Text),
    Inline(Box<Replacement>),
}

#[derive(Debug)]
pub struct Replacement {
    source: Source,
    targets: Vec<Target>,
}

#[derive(Debug)]
enum Source {
    Value(Text),
    /// The empty parts of the `Id` match anything.
    Field(Id, Text, FieldOptions),
}

#[derive(Debug)]
struct Target {
    select: Selector,
    reject: Vec<Selector>,
    paths: Vec<Text>,
    options: FieldOptions,
}

#[derive(Debug, Default)]
struct FieldOptions {
    delimiter: Text,
    index: i64,
    creates: bool,
}

impl FieldOptions {
    fn read(fields: &mut Fields) -> Result<FieldOptions> {
        let options = fields.object("options", |fields| {
            // Upstream accepts it, and does nothing with it.
            fields.text("encoding")?;
            Ok(FieldOptions {
                delimiter: fields.text("delimiter")?,
                index: fields.integer("index")?,
                creates: fields.flag("create")?,
            })
        });
        Ok(options?.unwrap_or_default())
    }
}

impl Entry {
    pub fn read(fields: &mut Fields) -> Result<Entry> {
        match fields.text("path")? {
            path if path.is_empty() => Ok(Entry::Inline(Box::new(Replacement::read(fields)?))),
            _ if fields.has("source") || fields.has("targets") => {
                fail!("it has both a path and a replacement")
            }
            path => Ok(Entry::File(path)),
        }
    }
}

pub fn apply(entries: &[Entry], resources: &mut [Resource], environment: Environment) -> Result<()> {
    for (index, entry) in entries.iter().enumerate() {
        match entry {
            Entry::Inline(replacement) => {
                replacement.apply(resources, environment).within(|| format!("entry {index}"))?
            }
            Entry::File(name) => environment.loader.parse_settings(name, |value| {
                let items = value.as_array().map_or(std::slice::from_ref(value), |items| items.as_slice());
                let mut apply =
                    |item: &Value| Fields::lenient(item, Replacement::read)?.apply(resources, environment);
                items
                    .iter()
                    .enumerate()
                    .try_for_each(|(index, item)| apply(item).within(|| format!("entry {index}")))
            })?,
        }
    }
    Ok(())
}

impl Replacement {
    fn read(fields: &mut Fields) -> Result<Replacement> {
        let field = fields.object("source", |fields| {
            let id = Id {
                gvk: Gvk::read(fields)?,
                name: fields.text("name")?,
                namespace: fields.text("namespace")?,
            };
            let path = fields.optional_text("fieldPath")?.filter(|path| !path.is_empty());
            Ok(Source::Field(id, path.unwrap_or_else(|| DEFAULT_PATH.into()), FieldOptions::read(fields)?))
        })?;
        let source = field.xor(fields.optional_text("sourceValue")?.map(Source::Value));
        let targets = fields.objects("targets", |fields| {
            let select =
                fields.object("select", Selector::read)?.ok_or_else(|| error!("it must have select"))?;
            let mut paths = fields.texts("fieldPaths")?;
            paths.extend(paths.is_empty().then(|| DEFAULT_PATH.into()));
            Ok(Target {
                select,
                reject: fields.objects("reject", Selector::read)?,
                paths,
                options: FieldOptions::read(fields)?,
            })
        })?;
        match source {
            Some(source) if !targets.is_empty() => Ok(Replacement { source, targets }),
            _ => fail!("it must have either source or sourceValue, and at least one target"),
        }
    }

    fn apply(&self, resources: &mut [Resource], environment: Environment) -> Result<()> {
        let value = self.source.value(resources).within(|| "source")?;
        if value.size() > MAX_VALUE_BYTES {
            fail!("the source is larger than {} MiB", MAX_VALUE_BYTES >> 20);
        }
        for target in &self.targets {
            for resource in resources.iter_mut().filter(|resource| target.selects(resource)) {
                for path in &target.paths {
                    let set =
                        |it: &mut Resource| target.set(&mut it.node, path, &value, environment.loader.budget);
                    resource.change(environment.schemas, |resource| set(resource).within(|| path))?;
                }
            }
        }
        Ok(())
    }
}

impl Source {
    fn value(&self, resources: &[Resource]) -> Result<Node> {
        let (selector, path, options) = match self {
            Source::Value(text) => return Ok(Node::scalar(text.clone(), Tag::None)),
            Source::Field(selector, path, options) => (selector, path, options),
        };
        let fits = |own: &str, other: &str| own.is_empty() || own == other;
        let is_source = |resource: &&Resource| {
            let namespace =
                Some(resource.namespace()).filter(|namespace| !namespace.is_empty()).unwrap_or("default");
            let previous = resource.previous.iter().map(|id| (id, id.namespace.as_str()));
            previous.chain([(&resource.id, namespace)]).any(|(id, namespace)| {
                fits(&selector.name, &id.name)
                    && selector.gvk.selects(&id.gvk)
                    && fits(&selector.namespace, namespace)
            })
        };
        let mut sources = resources.iter().filter(is_source);
        let source = match (sources.next(), sources.next()) {
            (Some(source), None) => source,
            (Some(one), Some(other)) => fail!("it matches both {} and {}", one.id, other.id),
            (None, _) => {
                fail!("it matches no object (kind {:?}, name {:?})", selector.gvk.kind, selector.name)
            }
        };
        let field =
            field_path::lookup(&source.node, &field_path::split(path)?)?.filter(|field| !field.is_empty());
        let mut value = field.ok_or_else(|| error!("{} has no field {path}", source.id))?.unlinked_copy();
        if !options.delimiter.is_empty() {
            let scalar = value.scalar_mut().within(|| "with a delimiter")?;
            let part = usize::try_from(options.index)
                .ok()
                .and_then(|at| scalar.text.split(options.delimiter.as_str()).nth(at));
            scalar.text = part.ok_or_else(|| error!("{path} has no part at index {}", options.index))?.into();
        }
        Ok(value)
    }
}

impl Target {
    fn selects(&self, resource: &Resource) -> bool {
        self.select.matches_any_id(resource)
            && self.select.matches_metadata(resource)
            && !self.reject.iter().any(|reject| reject.rejects(resource))
    }

    fn set(&self, object: &mut Node, path: &str, value: &Node, budget: &Budget) -> Result<()> {
        let path = field_path::split(path)?;
        if path.len() + value.depth() > MAX_DEPTH {
            fail!("the result would be nested more than {MAX_DEPTH} levels deep");
        }
        let (initial, mut is_found) = (self.options.creates.then(|| value.empty_like()), false);
        field_path::visit_targets(object, &path, initial.as_ref(), &mut |field, rest| {
            is_found = true;
            budget.spend(value.size() + field.raw_text().len())?;
            match rest {
                [] => self.set_field(field, value),
                _ => embedded::replace(field.scalar_mut()?, rest, value, initial.as_ref(), budget),
            }
        })?;
        if !is_found {
            fail!(
                "the target has no such field{}",
                if initial.is_some() { "" } else { "; options.create adds it" }
            );
        }
        Ok(())
    }

    fn set_field(&self, field: &mut Node, value: &Node) -> Result<()> {
        let FieldOptions { delimiter, index, .. } = &self.options;
        if delimiter.is_empty() {
            overwrite(field, value);
            return Ok(());
        }
        let scalar = field.scalar_mut().within(|| "with a delimiter")?;
        let mut parts: Vec<&str> = scalar.text.split(delimiter.as_str()).collect();
        match usize::try_from(*index) {
            Err(_) => parts.insert(0, value.text()),
            Ok(index) if index >= parts.len() => parts.push(value.text()),
            Ok(index) => parts[index] = value.text(),
        }
        scalar.set(parts.join(delimiter), scalar.tag);
        Ok(())
    }
}

/// A scalar keeps its type.
pub(super) fn overwrite(field: &mut Node, value: &Node) {
    match (&mut *field, value) {
        (Node::Scalar(old), Node::Scalar(new)) => {
            old.set(new.text.clone(), if old.tag == Tag::Null { Tag::None } else { old.tag });
        }
        _ => *field = value.clone(),
    }
}
