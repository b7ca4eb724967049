//! The object that a key of the store names, and whether its changes are recorded.

use std::{collections::BTreeMap, sync::LazyLock};

use apimachinery::schema::Resource;

use crate::store_format::keys::ROOT;

/// Built-in resources that hold heartbeats, events or the bookkeeping of components.
const UNRECORDED: [&str; 7] = [
    "csistoragecapacities",
    "events",
    "ipaddresses",
    "leasecandidates",
    "leases",
    "podcertificaterequests",
    "storageversions",
];

pub struct BuiltIn {
    /// The preferred version.
    pub resource: &'static Resource,
    /// The `apiVersion` in which objects are stored today, and the protobuf tag of `status` in it.
    pub stored_version: String,
    pub status_tag: Option<u64>,
    pub is_recorded: bool,
}

/// By key prefix.
static BUILT_IN: LazyLock<BTreeMap<&'static str, BuiltIn>> = LazyLock::new(|| {
    let mut all = BTreeMap::new();
    let stable = api::resources().iter().filter(|resource| resource.default_on);
    for resource in stable.chain(api::resources().iter()) {
        let Some(at) = &resource.storage else { continue };
        all.entry(&*at.prefix).or_insert_with(|| BuiltIn {
            resource,
            stored_version: apimachinery::gvk::api_version(&at.group, &at.version),
            status_tag: api::schema()[at.object].field("status").map(|field| field.tag.into()),
            is_recorded: !UNRECORDED.contains(&&*resource.plural),
        });
    }
    all
});

pub fn built_in(group: &str, plural: &str) -> Option<&'static BuiltIn> {
    let named = api::resources().iter().find(|one| *one.group == *group && *one.plural == *plural)?;
    BUILT_IN.get(&*named.storage.as_ref()?.prefix)
}

#[derive(Clone, Copy)]
pub struct Location<'a> {
    pub group: &'a str,
    pub resource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    /// `None` for a custom resource.
    pub built_in: Option<&'static BuiltIn>,
}

impl<'a> Location<'a> {
    /// `None` for keys that are not objects.
    pub fn of(key: &'a [u8]) -> Option<Self> {
        let path = std::str::from_utf8(key).ok()?.strip_prefix(ROOT)?.strip_prefix('/')?;
        let (first, rest) = path.split_once('/')?;
        let (built_in, group, resource, rest) = match BUILT_IN.get(first) {
            Some(built_in) => (Some(built_in), "", "", rest),
            None => {
                let (second, rest) = rest.split_once('/')?;
                let built_in = BUILT_IN.get(&path[..first.len() + 1 + second.len()]);
                if built_in.is_none() && !first.contains('.') {
                    return None;
                }
                (built_in, first, second, rest)
            }
        };
        let (group, resource) =
            built_in.map_or((group, resource), |it| (&*it.resource.group, &*it.resource.plural));
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        Some(Self { group, resource, namespace, name, built_in })
    }

    pub fn is_recorded(&self) -> bool {
        self.built_in.is_none_or(|built_in| built_in.is_recorded)
    }

    pub fn is_core(&self, resource: &str) -> bool {
        self.group.is_empty() && self.resource == resource
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_name_their_objects() {
        for (key, expect) in [
            ("pods/a/b", Some(["", "pods", "a", "b"])),
            ("minions/n", Some(["", "nodes", "", "n"])),
            ("services/specs/a/b", Some(["", "services", "a", "b"])),
            ("deployments/a/b", Some(["apps", "deployments", "a", "b"])),
            ("example.com/widgets/a/b", Some(["example.com", "widgets", "a", "b"])),
            ("example.com/secrets/b", Some(["example.com", "secrets", "", "b"])),
            ("leases/a/b", None),
            ("events/a/b", None),
            ("masterleases/192.0.2.1", None),
            ("ranges/nodeports/30000", None),
        ] {
            let key = format!("{ROOT}/{key}");
            let found = Location::of(key.as_bytes()).filter(Location::is_recorded);
            assert_eq!(found.map(|at| [at.group, at.resource, at.namespace, at.name]), expect, "{key}");
        }
    }
}
