//! Updates the fields that name an object whose name or namespace has changed.

use std::collections::{BTreeSet, HashMap};

use tree::Text;

use crate::field_spec::FieldSpec;
use crate::node::{Node, Scalar, Tag};
use crate::resource::{Gvk, Id, NO_NAMESPACE, Resource};
use crate::{Context as _, Result};

/// A resource whose node has been taken out.
struct Candidate<'a> {
    resource: &'a Resource,
    /// As it is written.
    namespace: &'a str,
}

struct Index<'a> {
    by_previous_name: HashMap<&'a str, Vec<Candidate<'a>>>,
    /// For each original namespace, where its objects are now: the effective and the written namespace.
    moves: HashMap<&'a str, BTreeSet<(&'a str, &'a str)>>,
}

struct Referrer<'a> {
    index: &'a Index<'a>,
    resource: &'a Resource,
    /// Of a RoleBinding's service accounts.
    subject_namespaces: Vec<Text>,
    role: Option<Gvk>,
}

pub fn update(resources: &mut [Resource], references: &[(Gvk, Vec<FieldSpec>)]) -> Result<()> {
    let namespaces: Vec<Text> = resources.iter().map(|resource| resource.namespace().into()).collect();
    let mut nodes: Vec<Node> =
        resources.iter_mut().map(|resource| std::mem::take(&mut resource.node)).collect();
    let mut index = Index { by_previous_name: HashMap::new(), moves: HashMap::new() };
    for (resource, namespace) in resources.iter().zip(&namespaces) {
        for name in ordered::btree_set(resource.previous.iter().map(|id| id.name.as_str())) {
            index.by_previous_name.entry(name).or_default().push(Candidate { resource, namespace });
        }
        index
            .moves
            .entry(&resource.original_id().namespace)
            .or_default()
            .insert((&resource.id.namespace, namespace));
    }
    for (resource, node) in resources.iter().zip(&mut nodes) {
        Referrer::new(&index, resource, node).update(node, references).within(|| &resource.id)?;
    }
    resources.iter_mut().zip(nodes).for_each(|(resource, node)| resource.node = node);
    Ok(())
}

impl<'a> Referrer<'a> {
    fn new(index: &'a Index<'a>, resource: &'a Resource, node: &Node) -> Referrer<'a> {
        let subjects = node.get("subjects").filter(|_| resource.id.gvk.kind == "RoleBinding");
        let accounts = subjects
            .map_or(&[][..], Node::items)
            .iter()
            .filter(|it| it.text_at(&["kind"]) == "ServiceAccount");
        let subject_namespaces =
            accounts.filter_map(|it| it.get("namespace")).map(|it| it.text().into()).collect();
        let role = node.get("roleRef").and_then(|role| {
            Some(Gvk { group: role.get("apiGroup")?.text().into(), ..Gvk::new("", role.get("kind")?.text()) })
        });
        Referrer { index, resource, subject_namespaces, role }
    }

    fn update(&self, node: &mut Node, references: &[(Gvk, Vec<FieldSpec>)]) -> Result<()> {
        for (referent, specs) in references {
            for spec in specs {
                let role = self.role.as_ref().filter(|_| spec.path.ends_with("roleRef/name"));
                let kinds = [referent, role.unwrap_or(referent)];
                spec.visit(&self.resource.original_id().gvk, node, None, &mut |field| match field {
                    Node::List(items) => items.iter_mut().try_for_each(|item| self.update_field(item, kinds)),
                    _ => self.update_field(field, kinds),
                })?;
            }
        }
        Ok(())
    }

    /// A field is a name, or a map with `name` and perhaps `namespace`.
    fn update_field(&self, field: &mut Node, kinds: [&Gvk; 2]) -> Result<()> {
        match field {
            _ if field.is_null() => {}
            Node::Scalar(name) => {
                if let Some(found) = self.find(&name.text, kinds, None, false)? {
                    name.set(found.resource.id.name.clone(), Tag::String);
                }
            }
            Node::Map(map) => {
                let name = map.get("name").ok_or_else(|| error!("the reference has no name"))?.raw_text();
                if let Some(found) = self.find(name, kinds, map.get("namespace").map(Node::raw_text), true)? {
                    map.set("name", Scalar::string(found.resource.id.name.clone()));
                    if !found.namespace.is_empty() {
                        map.set("namespace", Scalar::string(found.namespace));
                    }
                }
            }
            Node::List(_) => fail!("expected a name or a map, found a list"),
        }
        Ok(())
    }

    fn can_see(&self, effective_namespace: &str, written_namespace: &str) -> bool {
        self.resource.id.is_cluster_scoped()
            || [NO_NAMESPACE, &self.resource.id.namespace].contains(&effective_namespace)
            || self.subject_namespaces.iter().any(|namespace| namespace == written_namespace)
    }

    /// A namespace in a reference is the original one if any object came from there, else the current one.
    fn is_in(&self, resource: &Resource, namespace: &str) -> bool {
        let mut moves = self.index.moves.get(namespace).into_iter().flatten();
        let is_original = moves.any(|(effective, written)| self.can_see(effective, written));
        let id = if is_original { resource.original_id() } else { &resource.id };
        id.namespace == namespace
    }

    fn find(
        &self,
        name: &str,
        kinds: [&Gvk; 2],
        namespace: Option<&str>,
        sets_namespace: bool,
    ) -> Result<Option<&'a Candidate<'a>>> {
        let own = self.resource;
        let fits = |Candidate { resource, namespace: written }: &&Candidate| {
            let Id { gvk, namespace: effective, .. } = &resource.id;
            kinds.iter().all(|kind| resource.previous.iter().any(|id| kind.selects(&id.gvk)))
                && self.can_see(effective, if gvk.kind == "ServiceAccount" { written } else { NO_NAMESPACE })
                && namespace.is_none_or(|namespace| self.is_in(resource, namespace))
        };
        let mut found: Vec<&Candidate> =
            self.index.by_previous_name.get(name).into_iter().flatten().filter(fits).collect();
        // Among copies of one base, take the one that got the same prefixes and suffixes.
        for allows_none in [true, false] {
            if found.len() > 1 {
                found.retain(|Candidate { resource, .. }| {
                    end_alike(&resource.prefixes, &own.prefixes, allows_none)
                        && end_alike(&resource.suffixes, &own.suffixes, allows_none)
                });
            }
        }
        let Some(first) = found.first() else { return Ok(None) };
        let differs = |other: &&&Candidate| {
            other.resource.id.name != first.resource.id.name
                || (sets_namespace && other.namespace != first.namespace)
        };
        match found.iter().find(differs) {
            Some(other) => fail!("{name} may refer to {} or to {}", first.resource.id, other.resource.id),
            None => Ok(Some(first)),
        }
    }
}

fn end_alike(one: &[Text], other: &[Text], allows_none: bool) -> bool {
    match one.is_empty() || other.is_empty() {
        true => allows_none || one.len() == other.len(),
        false => one.ends_with(other) || other.ends_with(one),
    }
}
