//! Writes the objects of a build: as one stream, or a file for each.

use std::collections::HashSet;

use apimachinery::codec::yaml;
use tree::Value;

use crate::Result;
use crate::node::Node;
use crate::resource::Id;
use crate::schema::Schemas;

/// The objects as one YAML stream.
pub fn to_yaml(objects: &[Value]) -> String {
    objects.iter().map(yaml::to_string).collect::<Vec<_>>().join("---\n")
}

/// A different file name for each object. It starts with the namespace if there are several.
pub fn file_names(objects: &[Value]) -> Result<Vec<String>> {
    let schemas = Schemas::default();
    let ids: Vec<Id> = objects.iter().map(|object| Id::of(&Node::from_value(object), &schemas)).collect();
    let namespaces: HashSet<_> =
        ids.iter().filter(|id| !id.is_cluster_scoped()).map(|id| &id.namespace).collect();
    let mut taken = HashSet::new();
    let name = |id: &Id| {
        let namespace =
            if namespaces.len() > 1 && !id.is_cluster_scoped() { id.namespace.as_str() } else { "" };
        let parts = [namespace, &id.gvk.group, &id.gvk.version, &id.gvk.kind, &id.name];
        let name = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("_").to_lowercase()
            + ".yaml";
        if name.contains('/') || !taken.insert(name.clone()) {
            fail!("{id} cannot have the file {name} to itself: write all objects to one file");
        }
        Ok(name)
    };
    ids.iter().map(name).collect()
}
