//! Descriptions of API resources: one record per group, version and resource, for built-in and custom
//! resources alike.

use std::any::Any;
use std::ops::Deref;
use std::sync::Arc;

use ordered::StableSort;

use super::{Name, TypeId, sort_key};
use crate::gvk::{self, GroupVersionKind};
use crate::version::Release;

/// One resource of one version, as discovery shows it and as it is stored.
#[derive(Clone, Debug)]
pub struct Resource {
    pub group: Name,
    pub version: Name,
    /// `deployments`
    pub plural: Name,
    /// `deployment`; empty for a few review kinds.
    pub singular: Name,
    pub kind: Name,
    pub namespaced: bool,
    pub short_names: Vec<Name>,
    pub categories: Vec<Name>,
    pub verbs: Vec<Name>,
    /// Enabled by default. Stable versions are; alpha and beta ones are not.
    pub default_on: bool,
    pub lifecycle: Lifecycle,
    /// The type of one object. For a custom resource, it refers to the schema held in [`Resource::custom`].
    pub object: TypeId,
    /// The type of a list (`DeploymentList`), for resources that can be listed.
    pub list: Option<TypeId>,
    pub subresources: Vec<Subresource>,
    /// `None` if responses are computed and nothing is stored (reviews, bindings, component statuses).
    pub storage: Option<Storage>,
    /// The API server's own data for a custom resource. `None` for built-in resources.
    pub custom: Option<Arc<dyn Any + Send + Sync>>,
}

/// The releases in which a built-in resource appeared in its version, and in which that is deprecated and removed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lifecycle {
    pub introduced: Option<Release>,
    pub deprecated: Option<Release>,
    pub removed: Option<Release>,
    /// `<group>/<version>/<Kind>`
    pub successor: Option<&'static str>,
}

/// A reference that keeps a resource alive, whether built-in or created at run time.
#[derive(Clone, Debug)]
pub enum ResourceRef {
    BuiltIn(&'static Resource),
    Custom(Arc<Resource>),
}

impl Deref for ResourceRef {
    type Target = Resource;

    fn deref(&self) -> &Resource {
        match self {
            ResourceRef::BuiltIn(resource) => resource,
            ResourceRef::Custom(resource) => resource,
        }
    }
}

impl From<&'static Resource> for ResourceRef {
    fn from(resource: &'static Resource) -> ResourceRef {
        ResourceRef::BuiltIn(resource)
    }
}

impl Resource {
    /// `v1`, `apps/v1`
    pub fn api_version(&self) -> String {
        gvk::api_version(&self.group, &self.version)
    }

    pub fn gvk(&self) -> GroupVersionKind {
        GroupVersionKind { group: self.group.clone(), version: self.version.clone(), kind: self.kind.clone() }
    }

    /// The resource as error messages and RBAC name it: `deployments`, `deployments.apps`.
    pub fn qualified(&self) -> String {
        match &*self.group {
            "" => self.plural.to_string(),
            group => format!("{}.{group}", self.plural),
        }
    }

    pub fn has_verb(&self, verb: &str) -> bool {
        self.verbs.iter().any(|v| v == verb)
    }

    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|sub| sub.name == name)
    }
}

/// `pods/log`, `deployments/scale`, …
#[derive(Clone, Debug)]
pub struct Subresource {
    /// `log`
    pub name: Name,
    /// The kind of its requests and responses.
    pub kind: GroupVersionKind,
    pub verbs: Vec<Name>,
    /// The type of that kind.
    pub object: Option<TypeId>,
}

/// Where and how a resource's objects are stored.
#[derive(Clone, Debug)]
pub struct Storage {
    /// The key prefix under the root (`/registry`), without leading or trailing slashes: `pods`, `minions`,
    /// `services/specs`.
    pub prefix: Name,
    /// The version (and group: Events are stored as core) that objects are encoded in.
    pub group: Name,
    pub version: Name,
    /// The type they are encoded as; differs from [`Resource::object`] where `converts`.
    pub object: TypeId,
    /// This version is not the stored one, or another version or group shares the same keys: objects must be
    /// converted between them.
    pub converts: bool,
    /// `storageVersionHash` of discovery.
    pub hash: Name,
}

/// Resources in discovery's order of preference, indexed by name.
#[derive(Debug, Default)]
pub struct Resources {
    all: Vec<Resource>,
    /// Indices into `all`, each with the [`sort_key`] of its plural, sorted.
    by_name: Vec<(u32, usize)>,
    /// Positions in `all`, sorted by (kind, group, version).
    by_kind: Vec<usize>,
}

impl Resources {
    pub fn new(all: Vec<Resource>) -> Resources {
        let mut by_name: Vec<_> = all.iter().map(|one| sort_key(&one.plural)).zip(0..).collect();
        let mut by_kind: Vec<usize> = (0..all.len()).collect();
        by_name.stable_sort();
        by_kind.stable_sort_by(|a, b| kind_key(&all[*a]).cmp(&kind_key(&all[*b])));
        Resources { all, by_name, by_kind }
    }

    /// Core first, then groups by preference; in a group, versions by preference; in a version, by name.
    pub fn iter(&self) -> std::slice::Iter<'_, Resource> {
        self.all.iter()
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// By group, version and plural name.
    pub fn get(&self, group: &str, version: &str, plural: &str) -> Option<&Resource> {
        let target = sort_key(plural);
        let from = &self.by_name[self.by_name.partition_point(|(key, _)| *key < target)..];
        let mut alike = from.iter().take_while(|(key, _)| *key == target).map(|(_, at)| &self.all[*at]);
        alike.find(|one| one.plural == plural && one.version == version && one.group == group)
    }

    /// By group, version and kind. Review kinds and `Scale` have no resource of their own.
    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<&Resource> {
        let key = (kind, group, version);
        let found = self.by_kind.binary_search_by(|at| kind_key(&self.all[*at]).cmp(&key)).ok()?;
        self.all.get(self.by_kind[found])
    }

    /// Groups with their versions, both in order of preference.
    pub fn groups(&self) -> Vec<(&str, Vec<&str>)> {
        let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
        for r in &self.all {
            match groups.iter_mut().find(|(group, _)| *group == r.group) {
                Some((_, versions)) if versions.contains(&&*r.version) => {}
                Some((_, versions)) => versions.push(&r.version),
                None => groups.push((&r.group, vec![&r.version])),
            }
        }
        groups
    }
}

impl<'a> IntoIterator for &'a Resources {
    type Item = &'a Resource;
    type IntoIter = std::slice::Iter<'a, Resource>;

    fn into_iter(self) -> Self::IntoIter {
        self.all.iter()
    }
}

fn kind_key(r: &Resource) -> (&str, &str, &str) {
    (&r.kind, &r.group, &r.version)
}
