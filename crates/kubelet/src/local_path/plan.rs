//! The pure logic of the provisioner: which claims this node provisions, the resulting PersistentVolume, and
//! when it is deleted.

use std::path::Path;

use api::core::v1::{
    LocalVolumeSource, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
    PersistentVolumeClaim, PersistentVolumeSpec, VolumeNodeAffinity,
};
use api::meta::v1::{LabelSelector, ObjectMeta};
use api::storage::v1::StorageClass;
use apimachinery::quantity::Quantity;
use kinds::volume_binding::{
    PROVISIONED_BY, PROVISIONER_FINALIZER, SELECTED_NODE, STORAGE_PROVISIONER, annotation, capacity,
    requested, storage,
};

use super::{Config, PROVISIONER, parameters};

fn phase(volume: &PersistentVolume) -> &str {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// Whether this node should provision a volume for a claim. The PersistentVolume controller requests that
/// once no existing volume matches. `here` means that a pod on this node uses the claim: a pod that was bound
/// without the scheduler's volume binding would otherwise wait forever.
pub fn should_provision(
    claim: &PersistentVolumeClaim,
    class: Option<&StorageClass>,
    node: &str,
    here: bool,
) -> bool {
    let Some(class) = class.filter(|class| class.provisioner == PROVISIONER) else { return false };
    let has_volume =
        claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref()).is_some_and(|name| !name.is_empty());
    if has_volume || claim.metadata.deletion_timestamp.is_some() {
        return false;
    }
    let is_requested = annotation(&claim.metadata, STORAGE_PROVISIONER) == Some(PROVISIONER);
    let waits = class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer");
    match annotation(&claim.metadata, SELECTED_NODE) {
        Some(selected) => is_requested && selected == node,
        None if waits => here,
        None => is_requested,
    }
}

/// The name of a claim's volume. It is deterministic, so that the volume is created only once.
pub fn name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.metadata.uid.as_deref().unwrap_or_default())
}

fn affinity(config: &Config) -> VolumeNodeAffinity {
    let here = NodeSelectorRequirement {
        key: "kubernetes.io/hostname".into(),
        operator: "In".into(),
        values: Some(vec![config.hostname.clone()]),
    };
    let term = NodeSelectorTerm { match_expressions: Some(vec![here]), match_fields: None };
    VolumeNodeAffinity { required: Some(NodeSelector { node_selector_terms: vec![term] }) }
}

/// The parent directory for a new volume of a class.
pub fn directory<'a>(class: &'a StorageClass, config: &'a Config) -> Result<&'a Path, String> {
    Ok(parameters::node_path(class)?.unwrap_or(&config.directory))
}

/// Builds the PersistentVolume for a claim.
///
/// # Errors
/// A message for an event, if the claim is not supported.
pub fn volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    config: &Config,
) -> Result<PersistentVolume, String> {
    let requested = claim.spec.clone().unwrap_or_default();
    if requested.volume_mode.as_deref() == Some("Block") {
        return Err("volumeMode Block is not supported: use Filesystem, or create a local PersistentVolume for a device".into());
    }
    if requested.data_source.is_some() || requested.data_source_ref.is_some() {
        return Err("dataSource and dataSourceRef are not supported: create an empty claim, and copy the data into it".into());
    }
    // A claim with a selector wants an existing volume with content, and waits for it.
    if requested.selector.is_some_and(|selector| selector != LabelSelector::default()) {
        return Err("a new volume has no labels for the claim's selector: remove it, or create a PersistentVolume that matches".into());
    }
    // The claim would not bind to a volume without these attributes.
    if requested.volume_attributes_class_name.is_some_and(|name| !name.is_empty()) {
        return Err("volumeAttributesClassName is not supported: create the claim without it".into());
    }
    let name = name(claim);
    let path = directory(class, config)?.join(&name).to_string_lossy().into_owned();
    Ok(PersistentVolume {
        metadata: ObjectMeta {
            name: Some(name),
            annotations: Some(ordered::btree_map([(PROVISIONED_BY.to_owned(), PROVISIONER.to_owned())])),
            finalizers: Some(vec![PROVISIONER_FINALIZER.into()]),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeSpec {
            access_modes: requested.access_modes,
            capacity: requested.resources.and_then(|resources| resources.requests),
            claim_ref: Some(client::reference(claim)),
            local: Some(LocalVolumeSource { path, fs_type: None }),
            node_affinity: Some(affinity(config)),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: class.metadata.name.clone(),
            volume_mode: Some("Filesystem".into()),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    })
}

/// The reclaim action for a volume.
#[derive(Debug, PartialEq, Eq)]
pub enum ReclaimAction {
    /// Keep the volume. This also applies to volumes of other nodes.
    No,
    /// Let the object be deleted, and keep the directory, as the reclaim policy says.
    Forget,
    /// Remove the directory, then the object.
    Remove,
}

/// The name and original path of a volume that this provisioner created, on any node.
pub fn provisioned(volume: &PersistentVolume) -> Option<(&str, &Path)> {
    let name = volume.metadata.name.as_deref()?;
    let path = Path::new(&volume.spec.as_ref()?.local.as_ref()?.path);
    let own = annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER);
    (own && parameters::is_plain(path) && path.ends_with(name)).then_some((name, path))
}

/// Whether a volume was created on this node. [`super::Locations`] finds its current location.
pub fn is_here(volume: &PersistentVolume, config: &Config) -> bool {
    let nodes = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    provisioned(volume).is_some() && nodes == Some(&affinity(config))
}

pub fn end(volume: &PersistentVolume, config: &Config) -> ReclaimAction {
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let held = volume.metadata.finalizers.iter().flatten().any(|name| name == PROVISIONER_FINALIZER);
    let deleted = volume.metadata.deletion_timestamp.is_some();
    // A user who removes the finalizer wants to keep the directory.
    if !is_here(volume, config) || !held || phase(volume) == "Bound" {
        return ReclaimAction::No;
    }
    // A volume whose `claimRef` was cleared is available for the next claim, though its phase does not show
    // that yet.
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref());
    let released = phase(volume) == "Released" && claim.is_some_and(|uid| !uid.is_empty());
    match policy {
        Some("Delete") if deleted || released => ReclaimAction::Remove,
        Some("Delete") => ReclaimAction::No,
        _ if deleted => ReclaimAction::Forget,
        _ => ReclaimAction::No,
    }
}

/// A size as a quota's limit.
pub fn bytes(size: &Quantity) -> u64 {
    size.value().try_into().unwrap_or(0)
}

/// Whether a claim requests more than the recorded capacity of its volume on this node.
pub fn grows(claim: &PersistentVolumeClaim, volume: &PersistentVolume, config: &Config) -> bool {
    let has = storage(claim.status.as_ref().and_then(|status| status.capacity.as_ref()));
    let bound = claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
    let desired = requested(claim);
    bound && is_here(volume, config) && (desired > capacity(volume) || desired > has)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    fn claim(annotations: Value, spec: Value) -> PersistentVolumeClaim {
        let claim = json!({"metadata": {"name": "c", "namespace": "n", "uid": "7", "annotations": annotations},
            "spec": spec, "status": {"phase": "Bound", "capacity": {"storage": "1Gi"}}});
        tree::from_value(claim).expect("a claim")
    }

    fn class(provisioner: &str, mode: &str) -> StorageClass {
        let class = json!({"metadata": {"name": "local-path"}, "provisioner": provisioner, "reclaimPolicy": "Delete",
            "volumeBindingMode": mode});
        tree::from_value(class).expect("a class")
    }

    #[test]
    fn claims_for_this_node() {
        let (now, later) = ("Immediate", "WaitForFirstConsumer");
        let requested = || json!({STORAGE_PROVISIONER: PROVISIONER});
        let placed = |node: &str| json!({STORAGE_PROVISIONER: PROVISIONER, SELECTED_NODE: node});
        for (annotations, spec, mode, here, expect) in [
            (requested(), json!({}), now, false, true),
            (json!({}), json!({}), now, true, false),
            (requested(), json!({"volumeName": "v"}), now, false, false),
            (placed("me"), json!({}), later, false, true),
            (placed("other"), json!({}), later, false, false),
            (placed("other"), json!({}), later, true, false),
            (json!({}), json!({}), later, false, false),
            (json!({}), json!({}), later, true, true),
        ] {
            let claim = claim(annotations, spec);
            assert_eq!(
                should_provision(&claim, Some(&class(PROVISIONER, mode)), "me", here),
                expect,
                "{claim:?} {mode}"
            );
            assert!(!should_provision(&claim, Some(&class("example.com/x", mode)), "me", here));
            assert!(!should_provision(&claim, None, "me", here));
        }
    }

    fn config() -> Config {
        Config {
            node_name: "me".into(),
            hostname: "host".into(),
            data_dir: "/d".into(),
            directory: "/d/volumes".into(),
        }
    }

    #[test]
    fn a_volume_for_a_claim() {
        let class = class(PROVISIONER, "Immediate");
        let requested =
            json!({"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "3Gi"}}});
        let made = volume(&claim(json!({}), requested), &class, &config()).expect("a volume");
        let got = tree::to_value(&made).expect("JSON");
        assert_eq!(got["metadata"]["name"], "pvc-7");
        assert_eq!(got["spec"]["local"]["path"], "/d/volumes/pvc-7");
        assert_eq!(got["spec"]["claimRef"]["uid"], "7");
        assert_eq!(got["spec"]["capacity"], json!({"storage": "3Gi"}));
        let term = &got["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchExpressions"][0];
        assert_eq!(*term, json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["host"]}));
        for spec in [
            json!({"volumeMode": "Block"}),
            json!({"volumeAttributesClassName": "fast"}),
            json!({"selector": {"matchLabels": {"backup": "monday"}}}),
            json!({"dataSource": {"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"}}),
        ] {
            assert!(volume(&claim(json!({}), spec), &class, &config()).is_err());
        }
    }

    #[test]
    fn when_a_volume_goes() {
        let made = |phase: &str, policy: &str, deleted: bool, edit: fn(&mut Value)| {
            let class = class(PROVISIONER, "Immediate");
            let volume = volume(&claim(json!({}), json!({})), &class, &config()).expect("a volume");
            let mut value = tree::to_value(volume).expect("JSON");
            value["status"] = json!({"phase": phase});
            value["spec"]["persistentVolumeReclaimPolicy"] = json!(policy);
            if deleted {
                value["metadata"]["deletionTimestamp"] = json!("2024-01-01T00:00:00Z");
            }
            edit(&mut value);
            end(&tree::from_value(value).expect("a volume"), &config())
        };
        let same = |_: &mut Value| {};
        for (phase, policy, deleted, expect) in [
            ("Bound", "Delete", false, ReclaimAction::No),
            ("Bound", "Delete", true, ReclaimAction::No),
            ("Pending", "Delete", false, ReclaimAction::No),
            ("Released", "Delete", false, ReclaimAction::Remove),
            ("Available", "Delete", true, ReclaimAction::Remove),
            ("Released", "Retain", false, ReclaimAction::No),
            ("Released", "Retain", true, ReclaimAction::Forget),
        ] {
            assert_eq!(made(phase, policy, deleted, same), expect, "{phase} {policy} {deleted}");
        }
        assert_eq!(
            made("Released", "Delete", false, |v| v["spec"]["claimRef"] = Value::Null),
            ReclaimAction::No
        );
        // Volumes of other provisioners, and paths that are not this node's, are left alone.
        for edit in [
            |v: &mut Value| v["spec"]["local"]["path"] = json!("/etc"),
            |v: &mut Value| v["spec"]["local"]["path"] = json!("/d/volumes/../pvc-7"),
            |v: &mut Value| {
                let terms = &mut v["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"];
                terms[0]["matchExpressions"][0]["values"] = json!(["other"]);
            },
            |v: &mut Value| v["metadata"]["annotations"] = json!({PROVISIONED_BY: "example.com/x"}),
            |v: &mut Value| v["metadata"]["finalizers"] = json!([]),
        ] {
            assert_eq!(made("Released", "Delete", true, edit), ReclaimAction::No);
        }
    }

    #[test]
    fn growth() {
        let class = class(PROVISIONER, "Immediate");
        let sized = |size: &str| claim(json!({}), json!({"resources": {"requests": {"storage": size}}}));
        let made = volume(&sized("1Gi"), &class, &config()).expect("a volume");
        assert!(!grows(&sized("1Gi"), &made, &config()));
        assert!(grows(&sized("2Gi"), &made, &config()));
        assert!(grows(&sized("2Gi"), &made, &Config { directory: "/elsewhere".into(), ..config() }));
        assert!(!grows(&sized("2Gi"), &made, &Config { hostname: "other".into(), ..config() }));
    }
}
