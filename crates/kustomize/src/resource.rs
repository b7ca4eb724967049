//! An object of the build, with the identities that it had before.

use std::collections::HashSet;
use std::fmt;

use ordered::CollectOrdered;
use tree::{Text, Value};

use crate::fields::{Fields, Strings};
use crate::node::{Map, Node, Scalar, Tag};
use crate::origin::{self, Origin};
use crate::schema::Schemas;
use crate::{Context as _, Result, documents};

/// The effective namespace of a cluster-scoped object.
pub const NO_NAMESPACE: &str = "_non_namespaceable_";

/// The annotations of kyaml's readers, which a build removes.
const READER_ANNOTATIONS: [&str; 8] = [
    "config.k8s.io/id",
    "config.kubernetes.io/index",
    "config.kubernetes.io/path",
    "internal.config.kubernetes.io/annotations-migration-resource-id",
    "internal.config.kubernetes.io/id",
    "internal.config.kubernetes.io/index",
    "internal.config.kubernetes.io/path",
    "internal.config.kubernetes.io/seqindent",
];

/// As a selector, an empty part matches anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Gvk {
    pub group: Text,
    pub version: Text,
    pub kind: Text,
}

impl Gvk {
    pub fn new(api_version: &str, kind: &str) -> Gvk {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        Gvk { group: group.into(), version: version.into(), kind: kind.into() }
    }

    pub fn of(object: &Node) -> Gvk {
        Gvk::new(object.text_at(&["apiVersion"]), object.text_at(&["kind"]))
    }

    pub fn read(fields: &mut Fields) -> Result<Gvk> {
        Ok(Gvk { group: fields.text("group")?, version: fields.text("version")?, kind: fields.text("kind")? })
    }

    pub fn selects(&self, other: &Gvk) -> bool {
        let fits = |own: &Text, other: &Text| own.is_empty() || own == other;
        fits(&self.kind, &other.kind)
            && fits(&self.group, &other.group)
            && fits(&self.version, &other.version)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Id {
    pub gvk: Gvk,
    pub name: Text,
    /// The effective one: `default` if there is none, or [`NO_NAMESPACE`].
    pub namespace: Text,
}

impl Id {
    pub fn of(object: &Node, schemas: &Schemas) -> Id {
        let gvk = Gvk::of(object);
        let namespace = match object.text_at(&["metadata", "namespace"]) {
            _ if schemas.is_cluster_scoped(&gvk) => NO_NAMESPACE,
            "" => "default",
            namespace => namespace,
        };
        Id { gvk, name: object.text_at(&["metadata", "name"]).into(), namespace: namespace.into() }
    }

    pub fn is_cluster_scoped(&self) -> bool {
        self.namespace == NO_NAMESPACE
    }
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let Gvk { group, version, kind } = &self.gvk;
        write!(out, "{kind} {} ({group}{}{version}", self.name, if group.is_empty() { "" } else { "/" })?;
        if !self.is_cluster_scoped() {
            write!(out, ", namespace {}", self.namespace)?;
        }
        write!(out, ")")
    }
}

#[derive(Clone, Debug, Default)]
pub struct Resource {
    pub node: Node,
    /// As of the last [`Resource::refresh`].
    pub id: Id,
    /// Oldest first, with the current group and version.
    pub previous: Vec<Id>,
    pub prefixes: Vec<Text>,
    pub suffixes: Vec<Text>,
    pub is_generated: bool,
    pub needs_hash: bool,
    /// The `vars` whose value it has.
    pub var_names: Vec<Text>,
    /// Only with `buildMetadata`.
    pub origin: Option<Origin>,
    pub transformations: Vec<Origin>,
    /// The highest number that [`Scalar::linked`] was given.
    pub links: u32,
    /// Some link has several scalars.
    pub needs_sync: bool,
}

impl Resource {
    pub fn new(node: Node, schemas: &Schemas) -> Resource {
        Resource { id: Id::of(&node, schemas), node, ..Resource::default() }
    }

    /// Call it after any change of the node.
    pub fn refresh(&mut self, schemas: &Schemas) {
        self.id = Id::of(&self.node, schemas);
        for id in &mut self.previous {
            id.gvk = Gvk { kind: id.gvk.kind.clone(), ..self.id.gvk.clone() };
        }
        if self.needs_sync {
            self.node.sync_links();
        }
    }

    /// Runs `change`, names the object in its error, and refreshes it.
    pub fn change(
        &mut self,
        schemas: &Schemas,
        change: impl FnOnce(&mut Resource) -> Result<()>,
    ) -> Result<()> {
        change(self).within(|| &self.id)?;
        self.refresh(schemas);
        Ok(())
    }

    pub fn remember_id(&mut self) {
        if self.previous.last() != Some(&self.id) {
            self.previous.push(self.id.clone());
        }
    }

    pub fn original_id(&self) -> &Id {
        self.previous.first().unwrap_or(&self.id)
    }

    pub fn ids(&self) -> impl Iterator<Item = &Id> {
        self.previous.iter().chain([&self.id])
    }

    /// As it is written, which may be empty.
    pub fn namespace(&self) -> &str {
        self.node.text_at(&["metadata", "namespace"])
    }

    pub fn metadata_mut(&mut self) -> Result<&mut Map> {
        self.node.map_mut()?.get_or_insert("metadata", Node::empty_map).map_mut()
    }

    pub fn set_name(&mut self, name: &str) -> Result<()> {
        self.metadata_mut()?.set("name", Scalar::new(name, Tag::String));
        Ok(())
    }

    /// Removes it if it is empty.
    pub fn set_namespace(&mut self, namespace: &str) -> Result<()> {
        match namespace {
            "" => self.metadata_mut()?.remove("namespace"),
            _ => drop(self.metadata_mut()?.set("namespace", Scalar::new(namespace, Tag::String))),
        }
        Ok(())
    }

    /// `labels` or `annotations`, as they were written.
    pub fn strings(&self, field: &str) -> Strings {
        self.node.at(&["metadata", field]).into_iter().flat_map(Node::strings).collect_map()
    }

    /// Turns all `labels` or `annotations` into strings, and removes the field if there are none.
    pub fn stringify(&mut self, field: &str) -> Result<()> {
        let strings = self.strings(field);
        self.metadata_mut()?.set_strings(field, strings);
        Ok(())
    }

    /// Upstream keeps this state in annotations, so patches can rely on that field.
    pub fn has_build_annotations(&self) -> bool {
        self.is_generated || !self.previous.is_empty() || self.origin.is_some()
    }

    pub fn is_local_config(&self) -> bool {
        let annotation = self.node.at(&["metadata", "annotations", "config.kubernetes.io/local-config"]);
        annotation.is_some_and(|value| value.raw_text() != "false")
    }

    pub fn into_output(mut self, build_metadata: &[Text]) -> Result<Value> {
        documents::validate(&self.node)?;
        let mut annotations = self.strings("annotations");
        annotations.retain(|key, _| !READER_ANNOTATIONS.contains(&key.as_str()));
        origin::annotate(&self, build_metadata, &mut annotations);
        self.metadata_mut()?.set_strings("annotations", annotations);
        self.node.to_value()
    }
}

pub fn refuse_duplicates<'a>(resources: impl IntoIterator<Item = &'a Resource>) -> Result<()> {
    let mut ids = HashSet::new();
    match resources.into_iter().find(|resource| !ids.insert(&resource.id)) {
        Some(resource) => fail!("there are two objects {}", resource.id),
        None => Ok(()),
    }
}

/// The position of the one resource that has or had this identity.
pub fn find(resources: &[Resource], id: &Id) -> Result<Option<usize>> {
    let has_id = |at: &usize| resources[*at].ids().any(|own| own.name == id.name && own == id);
    let mut found = (0..resources.len()).filter(has_id);
    match (found.next(), found.next()) {
        (Some(one), Some(other)) => {
            fail!("{id} matches both {} and {}", resources[one].id, resources[other].id)
        }
        (one, _) => Ok(one),
    }
}
