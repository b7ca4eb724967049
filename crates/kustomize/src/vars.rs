//! The deprecated `vars`: expands `$(NAME)` with a field of another object.

use std::collections::{BTreeMap, BTreeSet};

use ordered::CollectOrdered;
use tree::Text;

use crate::field_spec::FieldSpec;
use crate::fields::Fields;
use crate::loader::Loader;
use crate::node::{Node, Scalar, Tag};
use crate::resource::{Gvk, Id, Resource};
use crate::{Context as _, Result, field_path};

#[derive(Clone, Debug)]
pub struct Var {
    pub name: Text,
    /// With an empty namespace, any matches.
    source: Id,
    field_path: Text,
}

impl Var {
    pub fn read(fields: &mut Fields) -> Result<Var> {
        let source = fields.object("objref", |fields| {
            let gvk = Gvk::read(fields)?;
            let api_version = fields.optional_text("apiVersion")?.filter(|text| !text.is_empty());
            let gvk = match api_version {
                Some(text) if text.contains('/') => Gvk::new(&text, &gvk.kind),
                Some(version) => Gvk { version, ..gvk },
                None => gvk,
            };
            Ok(Id { gvk, name: fields.text("name")?, namespace: fields.text("namespace")? })
        })?;
        let field_path =
            fields.object("fieldref", |fields| fields.text("fieldPath"))?.filter(|path| !path.is_empty());
        Ok(Var {
            name: fields.text("name")?,
            source: source.unwrap_or_default(),
            field_path: field_path.unwrap_or_else(|| "metadata.name".into()),
        })
    }

    /// Marks the source, which may be renamed before the var is expanded.
    pub fn bind(&self, resources: &mut [Resource]) -> Result<()> {
        let Id { gvk, name, namespace } = &self.source;
        let is_source = |id: &Id| {
            id.name == *name && id.gvk == *gvk && (namespace.is_empty() || id.namespace == *namespace)
        };
        let mut sources = resources.iter_mut().filter(|resource| resource.ids().any(is_source));
        match (sources.next(), sources.next()) {
            (Some(one), Some(other)) => fail!("var {} matches both {} and {}", self.name, one.id, other.id),
            (Some(source), None) => source.var_names.push(self.name.clone()),
            (None, _) => {}
        }
        Ok(())
    }

    /// `None` for a list or a map, which is not expanded.
    fn value(&self, resources: &[Resource]) -> Result<Option<Scalar>> {
        let source = resources.iter().find(|resource| resource.var_names.contains(&self.name));
        let source = source.ok_or_else(|| {
            error!("there is no {} {} of that apiVersion", self.source.gvk.kind, self.source.name)
        })?;
        // Vars also allow `ports[0]`.
        let with_index = |segment: &Text| -> Vec<Text> {
            let parts = segment.strip_suffix(']').and_then(|rest| rest.rsplit_once('['));
            match parts.filter(|(_, index)| index.parse::<usize>().is_ok()) {
                Some((name, index)) => vec![name.into(), index.into()],
                None => vec![segment.clone()],
            }
        };
        let path: Vec<Text> = field_path::split(&self.field_path)?.iter().flat_map(with_index).collect();
        Ok(match field_path::lookup(&source.node, &path)? {
            None => fail!("{} has no field {}", source.id, self.field_path),
            Some(
                node @ Node::Scalar(Scalar { tag: tag @ (Tag::Bool | Tag::Number), is_quoted: false, .. }),
            ) => Some(Scalar::new(node.to_value()?.to_string(), *tag)),
            Some(Node::Scalar(Scalar { text, tag: tag @ (Tag::Bool | Tag::Number), .. })) => {
                Some(Scalar::new(text.clone(), *tag))
            }
            Some(Node::Scalar(scalar)) => Some(Scalar::new(scalar.text.clone(), Tag::String)),
            Some(_) => None,
        })
    }
}

pub fn expand_all(
    vars: &BTreeMap<Text, Var>,
    resources: &mut [Resource],
    specs: &[FieldSpec],
    loader: &Loader,
) -> Result<()> {
    if vars.is_empty() {
        return Ok(());
    }
    let mut values = BTreeMap::new();
    for (name, var) in vars {
        values.extend(
            var.value(resources).within(|| format!("var {name}"))?.map(|value| (name.as_str(), value)),
        );
    }
    let mut unused: BTreeSet<&str> = vars.keys().map(Text::as_str).collect_set();
    let mut lookup = |name: &str| {
        let Some(value) = values.get(name) else { return Ok(None) };
        unused.remove(name);
        loader.budget.spend(value.text.len()).map(|()| Some(value.clone()))
    };
    for Resource { id, node, needs_sync, .. } in resources {
        for spec in specs {
            let mut visit = |field: &mut Node| match field {
                Node::Scalar(_) => expand(field, &mut lookup),
                Node::List(items) => items.iter_mut().try_for_each(|item| expand(item, &mut lookup)),
                Node::Map(map) => map.iter_mut().try_for_each(|(_, value)| expand(value, &mut lookup)),
            };
            spec.visit(&id.gvk, node, None, &mut visit).within(|| &id)?;
        }
        if *needs_sync {
            node.sync_links();
        }
    }
    if !unused.is_empty() {
        loader.host.warn(&format!("vars that are never used: {}", Vec::from_iter(unused).join(", ")));
    }
    Ok(())
}

/// `$$` is one `$`, and an unknown var stays. A var that is the whole text keeps its type.
fn expand(field: &mut Node, lookup: &mut dyn FnMut(&str) -> Result<Option<Scalar>>) -> Result<()> {
    let Node::Scalar(scalar) = field else { return Ok(()) };
    if !scalar.is_string() || !scalar.text.contains('$') {
        return Ok(());
    }
    let (mut expanded, mut tag, mut rest) = (String::new(), Tag::String, scalar.text.as_str());
    let mut has_closer = true;
    while let Some((before, after)) = rest.split_once('$') {
        expanded.push_str(before);
        let opened = after.strip_prefix('(').filter(|_| has_closer);
        rest = match opened.and_then(|after| after.split_once(')')) {
            Some((name, after)) => {
                match lookup(name)? {
                    Some(value) => {
                        expanded.push_str(&value.text);
                        tag = if name.len() + "$()".len() == scalar.text.len() { value.tag } else { tag };
                    }
                    None => expanded.extend(["$(", name, ")"]),
                }
                after
            }
            None => {
                has_closer &= opened.is_none();
                expanded.push('$');
                after.strip_prefix('$').unwrap_or(after)
            }
        };
    }
    expanded.push_str(rest);
    scalar.set(expanded, tag);
    scalar.is_quoted = false;
    Ok(())
}
