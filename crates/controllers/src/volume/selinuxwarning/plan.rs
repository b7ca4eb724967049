//! Computes the volumes that a pod uses, their SELinux labels, and how each label is applied.

use std::collections::BTreeSet;

use api::core::v1::{PersistentVolume, SELinuxOptions, SecurityContext, VolumeMount};
use ordered::CollectOrdered;

use super::conflicts::VolumeUse;
use crate::cached_pod::{Pod, Volume};

/// Labels are set on every file.
const RECURSIVE: &str = "Recursive";
/// The volume is mounted with the label.
const MOUNT: &str = "MountOption";

/// The identity of a volume, independent of the pod that uses it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    /// The same for all pods that use it.
    pub(super) id: String,
    /// Its CSI driver, if it has one.
    pub(super) driver: String,
    /// Whether it can be mounted with a label.
    pub(super) labelled: bool,
}

impl Source {
    fn new(id: String, labelled: bool) -> Option<Source> {
        Some(Source { id, driver: String::new(), labelled })
    }

    /// The source of an inline volume. A volume that is private to the pod has none.
    pub(super) fn of_pod(volume: &Volume) -> Option<Source> {
        if let Some(path) = &volume.host_path {
            return Source::new(format!("host-path/{}", path.path), false);
        }
        if let Some(nfs) = &volume.nfs {
            return Source::new(format!("nfs/{}/{}", nfs.server, nfs.path), false);
        }
        if let Some(disk) = &volume.iscsi {
            return Source::new(format!("iscsi/{}:{}:{}", disk.target_portal, disk.iqn, disk.lun), true);
        }
        let disk = volume.fc.as_ref()?;
        Source::new(format!("fc/{:?}:{:?}:{:?}", disk.target_wwns, disk.wwids, disk.lun), true)
    }

    /// The source of a PersistentVolume. `mounts` tells whether a driver supports mounting with a label.
    pub(super) fn of_volume(volume: &PersistentVolume, mounts: impl Fn(&str) -> bool) -> Option<Source> {
        let spec = volume.spec.as_ref()?;
        if let Some(csi) = &spec.csi {
            let id = format!("csi/{}^{}", csi.driver, csi.volume_handle);
            return Some(Source { id, driver: csi.driver.clone(), labelled: mounts(&csi.driver) });
        }
        if let Some(path) = &spec.host_path {
            return Source::new(format!("host-path/{}", path.path), false);
        }
        if let Some(nfs) = &spec.nfs {
            return Source::new(format!("nfs/{}/{}", nfs.server, nfs.path), false);
        }
        if let Some(disk) = &spec.iscsi {
            return Source::new(format!("iscsi/{}:{}:{}", disk.target_portal, disk.iqn, disk.lun), true);
        }
        let disk = spec.fc.as_ref()?;
        Source::new(format!("fc/{:?}:{:?}:{:?}", disk.target_wwns, disk.wwids, disk.lun), true)
    }
}

/// Formats user, role, type and level. Only the nodes know the defaults for missing parts.
fn label(options: &SELinuxOptions) -> String {
    let parts = [&options.user, &options.role, &options.type_, &options.level];
    let label = parts.map(|part| part.as_deref().unwrap_or_default()).join(":");
    if label == ":::" { String::new() } else { label }
}

/// The mounts and the security context of each container of a pod.
fn containers(pod: &Pod) -> Vec<(&[VolumeMount], Option<&SecurityContext>)> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    fn one<'a>(
        mounts: &'a Option<Vec<VolumeMount>>,
        context: &'a Option<SecurityContext>,
    ) -> (&'a [VolumeMount], Option<&'a SecurityContext>) {
        (mounts.as_deref().unwrap_or_default(), context.as_ref())
    }
    let plain = spec.init_containers.iter().flatten().chain(&spec.containers);
    let plain = plain.map(|container| one(&container.volume_mounts, &container.security_context));
    let late = spec.ephemeral_containers.iter().flatten();
    plain.chain(late.map(|container| one(&container.volume_mounts, &container.security_context))).collect()
}

/// The volumes that a pod mounts, and the names of those that it mounts under several labels.
pub(super) fn uses(
    pod: &Pod,
    source: impl Fn(&Volume) -> Option<Source>,
) -> (Vec<(Source, VolumeUse)>, Vec<String>) {
    let (mut found, mut twice) = (Vec::new(), Vec::new());
    let whole = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let whole_options = whole.and_then(|context| context.se_linux_options.as_ref());
    let requested = whole.and_then(|context| context.se_linux_change_policy.as_deref()).unwrap_or(MOUNT);
    let containers = containers(pod);
    for volume in pod.volumes() {
        let users =
            containers.iter().filter(|(mounts, _)| mounts.iter().any(|mount| mount.name == volume.name));
        let contexts: Vec<_> = users.map(|(_, context)| *context).collect();
        let of_claim = volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some();
        let source = source(volume);
        if source.is_none() && of_claim {
            continue;
        }
        let options = contexts.iter().filter_map(|context| {
            context.and_then(|context| context.se_linux_options.as_ref()).or(whole_options)
        });
        let mut labels: BTreeSet<String> = options.map(label).collect_set();
        if labels.len() > 1 {
            twice.push(volume.name.clone());
            continue;
        }
        let Some(source) = source.filter(|_| !contexts.is_empty()) else { continue };
        let by_mount = source.labelled && requested != RECURSIVE;
        let label = labels.pop_first().filter(|_| by_mount).unwrap_or_default();
        let policy = if by_mount && !label.is_empty() { requested } else { RECURSIVE };
        found.push((source, VolumeUse { label, policy: policy.to_owned() }));
    }
    (found, twice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    /// Upstream's `TestSELinuxWarningController_Sync`, as far as it is about single pods.
    #[test]
    fn labels_and_policies() {
        let check = |pod: Value, containers: &[Value], labelled: bool, expect: &str| {
            let containers: Vec<_> = containers
                .iter()
                .map(|context| {
                    json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/"}],
                    "securityContext": context})
                })
                .collect();
            let pod = json!({"metadata": {}, "spec": {"securityContext": pod, "containers": containers,
                "volumes": [{"name": "v"}, {"name": "unused"}]}});
            let source = Source { id: "s".into(), driver: String::new(), labelled };
            let (uses, twice) = uses(&tree::from_value(pod.clone()).unwrap(), |_| Some(source.clone()));
            let uses = uses.iter().map(|(_, used)| format!("{} {}", used.policy, used.label));
            let got: Vec<String> = uses.chain(twice.iter().map(|volume| format!("twice {volume}"))).collect();
            assert_eq!(got.join(", "), expect, "{pod}");
        };
        let options = |level: &str| json!({"seLinuxOptions": {"level": level}});
        let with = |policy: &str| {
            let mut context = options("s0:c1");
            context["seLinuxChangePolicy"] = json!(policy);
            context
        };
        let none = || json!({});
        check(options("s0:c1"), &[none()], true, "MountOption :::s0:c1");
        check(options("s0:c1"), &[none()], false, "Recursive ");
        check(none(), &[none()], true, "Recursive ");
        check(with("MountOption"), &[none()], true, "MountOption :::s0:c1");
        check(with("Recursive"), &[none()], true, "Recursive ");
        check(options("s0:c1"), &[options("s0:c2")], true, "MountOption :::s0:c2");
        check(options("s0:c1"), &[options("s0:c2"), none()], true, "twice v");
        check(options("s0:c1"), &[options("s0:c1"), none()], true, "MountOption :::s0:c1");
        check(options("s0:c1"), &[], true, "");
    }
}
