//! Maps extended resources to the DeviceClasses that provide them (KEP-5004, upstream's
//! `extendedresourcecache`). A pod's request for such a resource is met either by a device plugin or by
//! allocating devices.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use api::dynamic_resources::v1::DeviceClass;

/// The prefix of the implicit resource name of every class.
const PREFIX: &str = "deviceclass.resource.kubernetes.io/";

/// Maps a resource name to its class name. Clones are cheap and share the map.
#[derive(Clone, Debug, Default)]
pub struct DeviceClasses {
    by_resource: Arc<RwLock<BTreeMap<Box<str>, Box<str>>>>,
}

impl DeviceClasses {
    /// Replaces all classes. Returns whether any resource's class has changed.
    pub fn set(&self, classes: &[Arc<DeviceClass>]) -> bool {
        let name = |class: &DeviceClass| class.metadata.name.clone().unwrap_or_default();
        let mut newest: BTreeMap<&str, &DeviceClass> = BTreeMap::new();
        let mut all: BTreeMap<Box<str>, Box<str>> = BTreeMap::new();
        for class in classes {
            all.insert(format!("{PREFIX}{}", name(class)).into(), name(class).into());
            let Some(resource) = class.spec.as_ref().and_then(|spec| spec.extended_resource_name.as_deref())
            else {
                continue;
            };
            let known = newest.entry(resource).or_insert(class);
            let age = |class: &DeviceClass| class.metadata.creation_timestamp.as_ref().map(|time| time.0);
            // If two classes declare a resource, the newer wins, and then the one whose name sorts first.
            if (age(class), name(known)) > (age(known), name(class)) {
                *known = class;
            }
        }
        all.extend(newest.into_iter().map(|(resource, class)| (resource.into(), name(class).into())));
        let mut known = self.by_resource.write().unwrap_or_else(PoisonError::into_inner);
        let changed = *known != all;
        *known = all;
        changed
    }

    /// The class that provides a resource.
    pub fn of(&self, resource: &str) -> Option<Box<str>> {
        self.by_resource.read().unwrap_or_else(PoisonError::into_inner).get(resource).cloned()
    }

    /// Whether a class provides this resource, by `extendedResourceName` or by its implicit name.
    pub(crate) fn gives(class: &DeviceClass, resource: &str) -> bool {
        let own =
            resource.strip_prefix(PREFIX).is_some_and(|name| class.metadata.name.as_deref() == Some(name));
        own || class.spec.as_ref().and_then(|spec| spec.extended_resource_name.as_deref()) == Some(resource)
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn classes_of_resources() {
        let class = |name: &str, resource: &str, second: u32| {
            let created = format!("2026-01-01T00:00:{second:02}Z");
            let class = json!({"metadata": {"name": name, "creationTimestamp": created},
                "spec": {"extendedResourceName": resource}});
            Arc::new(tree::from_value::<DeviceClass>(class).unwrap())
        };
        let classes = DeviceClasses::default();
        let check = |all: &[Arc<DeviceClass>], changed: bool, expect: Option<&str>| {
            assert_eq!(classes.set(all), changed);
            assert_eq!(classes.of("example.com/gpu").as_deref(), expect);
        };
        let (old, new, same) = (
            class("old", "example.com/gpu", 1),
            class("new", "example.com/gpu", 2),
            class("neu", "example.com/gpu", 2),
        );
        check(&[], false, None);
        check(std::slice::from_ref(&old), true, Some("old"));
        check(std::slice::from_ref(&old), false, Some("old"));
        check(&[old.clone(), new.clone()], true, Some("new"));
        check(&[new.clone(), old], false, Some("new"));
        check(&[same, new], true, Some("neu"));
        assert_eq!(classes.of("deviceclass.resource.kubernetes.io/new").as_deref(), Some("new"));
        assert_eq!(classes.of("deviceclass.resource.kubernetes.io/old"), None);
    }
}
