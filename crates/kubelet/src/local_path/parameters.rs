//! The StorageClass parameters and claim annotations of this provisioner. The names are those of Rancher's
//! local-path-provisioner.

use std::path::{Component, Path};

use api::core::v1::PersistentVolumeClaim;
use api::storage::v1::StorageClass;
use kinds::volume_binding::annotation;

/// Rancher's provisioner reads these from a class's parameters or from its annotations.
const OWNERSHIP: [&str; 3] = ["userPattern", "groupPattern", "permPattern"];

/// Whether a path is absolute, is not `/`, and has no `..` in it.
pub(super) fn is_plain(path: &Path) -> bool {
    path.is_absolute() && path.file_name().is_some() && !path.components().any(|c| c == Component::ParentDir)
}

/// The directory that the class names for its volumes.
///
/// # Errors
/// A message for an event, if the path is invalid.
pub(super) fn node_path(class: &StorageClass) -> Result<Option<&Path>, String> {
    let given = class.parameters.as_ref().and_then(|parameters| parameters.get("nodePath"));
    match given.filter(|path| !path.is_empty()).map(Path::new) {
        Some(path) if !is_plain(path) => Err(format!(
            "the parameter nodePath is {path:?}: give an absolute path other than /, without \"..\""
        )),
        path => Ok(path),
    }
}

fn volume_type(key: &str, value: Option<&str>) -> Option<String> {
    let value = value.filter(|value| !value.eq_ignore_ascii_case("local"))?;
    Some(format!(
        "the annotation {key}: {value} is not supported, and volumes are of the type local: remove it, or set it \
         to local"
    ))
}

/// Lists the unsupported settings of a StorageClass, each with a remedy.
pub fn unsupported_in_class(class: &StorageClass) -> Vec<String> {
    let parameters = class.parameters.iter().flatten().map(|(key, _)| ("parameter", key.as_str()));
    let annotations = OWNERSHIP.into_iter().filter(|key| annotation(&class.metadata, key).is_some());
    let mut found: Vec<String> = node_path(class).err().into_iter().collect();
    for (sort, key) in parameters.chain(annotations.map(|key| ("annotation", key))) {
        let effect = match key {
            "nodePath" => continue,
            "pathPattern" | "allowUnsafePathPattern" => {
                "each volume's directory is named after its PersistentVolume: remove it"
            }
            "nodeAffinityKey" => "volumes are tied to their node by kubernetes.io/hostname: remove it",
            _ if OWNERSHIP.contains(&key) => {
                "a new volume belongs to root and has mode 0777: set securityContext.fsGroup in the pod"
            }
            _ => "it has no effect: remove it; the only parameter is nodePath",
        };
        found.push(format!("the {sort} {key} is not supported, and {effect}"));
    }
    found.extend(volume_type("defaultVolumeType", annotation(&class.metadata, "defaultVolumeType")));
    if class.mount_options.iter().flatten().next().is_some() {
        let message = "mountOptions are not supported, and volumes have the options of the node's file system: \
                       mount a file system with these options, and name it in the parameter nodePath";
        found.push(message.into());
    }
    let waits = class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer");
    if !waits && class.allowed_topologies.iter().flatten().next().is_some() {
        let message = "allowedTopologies are not supported with volumeBindingMode Immediate, and any node may \
                       create a volume: use WaitForFirstConsumer";
        found.push(message.into());
    }
    found
}

/// Lists the settings of a claim and its class that are ignored when the volume is created.
pub(super) fn unsupported(claim: &PersistentVolumeClaim, class: &StorageClass) -> Vec<String> {
    let name = class.metadata.name.as_deref().unwrap_or_default();
    let of_class = unsupported_in_class(class).into_iter().map(|why| format!("StorageClass {name}: {why}"));
    of_class.chain(volume_type("volumeType", annotation(&claim.metadata, "volumeType"))).collect()
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn each_setting_works_or_is_named() {
        let annotated = |key: &str, value: &str| json!({"metadata": {"annotations": {(key): value}}});
        let zones = json!([{"matchLabelExpressions": [{"key": "zone", "values": ["a"]}]}]);
        let (plain, none) = (json!({}), None);
        for (mut class, claim, expect) in [
            (json!({}), plain.clone(), none),
            (json!({"parameters": {"nodePath": "/ssd/"}, "mountOptions": []}), plain.clone(), none),
            (json!({"parameters": {"nodePath": "ssd"}}), plain.clone(), Some("absolute path")),
            (json!({"parameters": {"nodePath": "/"}}), plain.clone(), Some("absolute path")),
            (json!({"parameters": {"nodePath": "/a/../b"}}), plain.clone(), Some("absolute path")),
            (json!({"parameters": {"pathPattern": "x"}}), plain.clone(), Some("parameter pathPattern")),
            (json!({"parameters": {"nodeAffinityKey": "x"}}), plain.clone(), Some("hostname")),
            (json!({"parameters": {"userPattern": "1"}}), plain.clone(), Some("fsGroup")),
            (json!({"parameters": {"fsType": "xfs"}}), plain.clone(), Some("parameter fsType")),
            (annotated("permPattern", "0700"), plain.clone(), Some("annotation permPattern")),
            (annotated("defaultVolumeType", "local"), annotated("volumeType", "Local"), none),
            (annotated("defaultVolumeType", "hostPath"), plain.clone(), Some("defaultVolumeType: hostPath")),
            (json!({}), annotated("volumeType", "hostPath"), Some("annotation volumeType: hostPath")),
            (json!({"mountOptions": ["noexec"]}), plain.clone(), Some("mountOptions")),
            (json!({"allowedTopologies": zones.clone()}), plain.clone(), Some("allowedTopologies")),
            (json!({"allowedTopologies": zones, "volumeBindingMode": "WaitForFirstConsumer"}), plain, none),
        ] {
            class["provisioner"] = json!("p");
            let class = tree::from_value(class).expect("a class");
            let found = unsupported(&tree::from_value(claim).expect("a claim"), &class);
            assert_eq!(found.len(), usize::from(expect.is_some()), "{class:?}: {found:?}");
            assert!(found.concat().contains(expect.unwrap_or_default()), "{found:?}");
        }
    }
}
