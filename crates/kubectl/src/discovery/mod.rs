//! The server's resources, and how names on the command line map to them.

mod cache;
mod fetch;

use std::rc::Rc;

use serde::{Deserialize, Serialize};

pub use cache::DiscoveryCache;

use crate::object::with_group;
use crate::output;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Resource {
    pub group: String,
    pub version: String,
    pub plural: String,
    pub singular: String,
    pub kind: String,
    pub namespaced: bool,
    pub verbs: Vec<String>,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
    pub subresources: Vec<Subresource>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Subresource {
    pub name: String,
    /// The type of its requests and responses.
    pub api_version: String,
    pub kind: String,
}

impl Resource {
    /// A resource whose path is known without discovery: `builtin("apps/v1", "replicasets")`. Only the group,
    /// version, plural and scope are set.
    pub fn builtin(api_version: &str, plural: &str) -> Resource {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        Resource {
            group: group.to_owned(),
            version: version.to_owned(),
            plural: plural.to_owned(),
            namespaced: api::resource(group, version, plural).is_none_or(|resource| resource.namespaced),
            ..Resource::default()
        }
    }

    pub fn api_version(&self) -> String {
        apimachinery::gvk::api_version(&self.group, &self.version)
    }

    /// `deployments.apps`.
    pub fn qualified_plural(&self) -> String {
        with_group(&self.plural, &self.group)
    }

    /// `deployment.apps`.
    pub fn qualified_kind(&self) -> String {
        with_group(&self.kind.to_lowercase(), &self.group)
    }

    /// As Go prints a `GroupVersionResource`: `apps/v1, Resource=deployments`.
    pub fn go_resource(&self) -> String {
        format!("{}/{}, Resource={}", self.group, self.version, self.plural)
    }

    /// As Go prints a `GroupVersionKind`: `apps/v1, Kind=Deployment`.
    pub fn go_kind(&self) -> String {
        format!("{}/{}, Kind={}", self.group, self.version, self.kind)
    }

    fn has_name(&self, name: &str) -> bool {
        self.plural == name || self.singular == name
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Discovery {
    /// Every served group version, such as `v1` and `apps/v1`.
    pub group_versions: Vec<String>,
    /// By priority: groups in the server's order, and within a group the preferred version first.
    pub resources: Vec<Rc<Resource>>,
    /// Group versions that cannot be described at the moment, with the error.
    pub failed: Vec<(String, String)>,
    /// False if this was read from the cache.
    #[serde(skip)]
    pub is_fresh: bool,
}

impl Discovery {
    /// An empty `version` means the preferred one.
    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<&Rc<Resource>> {
        self.resources.iter().find(|resource| {
            (resource.kind == kind || resource.kind.to_lowercase() == kind)
                && resource.group == group
                && (version.is_empty() || resource.version == version)
        })
    }

    /// Finds a plural, singular or short name. An empty group or version matches any, and a group may be
    /// abbreviated.
    pub fn by_name(&self, group: &str, version: &str, name: &str) -> Option<&Rc<Resource>> {
        let (group, name) = self.expand_short_name(group, name).unwrap_or((group, name));
        let name = name.to_lowercase();
        let mut named = (self.resources.iter()).filter(|resource| {
            resource.has_name(&name) && (version.is_empty() || resource.version == version)
        });
        let exact = named.clone().find(|resource| group.is_empty() || resource.group == group);
        exact.or_else(|| named.find(|resource| version.is_empty() && resource.group.starts_with(group)))
    }

    /// Returns the group and the plural.
    fn expand_short_name(&self, group: &str, name: &str) -> Option<(&str, &str)> {
        let in_group = |resource: &&Rc<Resource>| group.is_empty() || resource.group == group;
        if self.resources.iter().filter(in_group).any(|resource| resource.has_name(name)) {
            return None;
        }
        let matching =
            self.resources.iter().filter(|resource| resource.short_names.iter().any(|short| short == name));
        let abbreviated = || matching.clone().find(|resource| resource.group.starts_with(group));
        let best = matching.clone().find(in_group).or_else(abbreviated)?;
        let mut others: Vec<String> =
            matching.filter(in_group).map(|other| other.qualified_plural()).collect();
        others.dedup();
        for other in others.iter().skip(1) {
            output::warn(&format!("short name \"{name}\" could also match lower priority resource {other}"));
        }
        Some((&best.group, &best.plural))
    }

    /// Finds `NAME`, `NAME.GROUP` or `NAME.VERSION.GROUP`, where the name may also be a kind.
    pub fn by_argument(&self, argument: &str) -> Option<&Rc<Resource>> {
        let (name, rest) = argument.split_once('.').unwrap_or((argument, ""));
        let versioned = rest.split_once('.');
        (versioned.and_then(|(version, group)| self.by_name(group, version, name)))
            .or_else(|| self.by_name(rest, "", name))
            .or_else(|| versioned.and_then(|(version, group)| self.by_kind(group, version, name)))
            .or_else(|| self.by_kind(rest, "", name))
    }

    /// The qualified plurals in a category such as `all`.
    pub fn category(&self, name: &str) -> Vec<String> {
        let members = self
            .resources
            .iter()
            .filter(|resource| resource.categories.iter().any(|category| category == name));
        members.map(|resource| resource.qualified_plural()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_find_the_resource_with_the_highest_priority() {
        let resource = |api_version: &str, kind: &str, short: &str| {
            let singular = kind.to_lowercase();
            let base = Resource::builtin(api_version, &format!("{singular}s"));
            Rc::new(Resource { singular, kind: kind.to_owned(), short_names: vec![short.to_owned()], ..base })
        };
        let resources = vec![
            resource("v1", "Event", "ev"),
            resource("events.k8s.io/v1", "Event", "e"),
            resource("example.com/v2", "Widget", "event"),
            resource("example.com/v1", "Widget", "w"),
        ];
        let discovery = Discovery { resources, ..Discovery::default() };
        for (argument, expected) in [
            ("ev", Some("v1")),
            ("Event", Some("v1")),
            ("event", Some("v1")),
            ("events.events", Some("events.k8s.io/v1")),
            ("events.v1.", Some("v1")),
            ("w", Some("example.com/v2")),
            ("Widget.v1.example.com", Some("example.com/v1")),
            ("widgets.v3.example.com", None),
            ("widgets.other", None),
        ] {
            let found = discovery.by_argument(argument).map(|resource| resource.api_version());
            assert_eq!(found.as_deref(), expected, "{argument}");
        }
    }
}
