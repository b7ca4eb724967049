//! SELinux labels of volumes. The runtime gives the container's label to the mounts that are marked here, and ignores
//! the mark on a node without SELinux.
//!
//! A local-path volume instead gets one label that all pods may use. Otherwise a new pod would take it away from the
//! old one in each rolling update, and each start of a container would visit all its files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use api::core::v1::{Container, PersistentVolume, Pod, Volume};
use cri::v1;
use linux::selinux::{self, Label};

use super::{VolumeType, claims, setup, volume_type};
use crate::local_path;
use crate::pod::spec;

/// Corten's policy module has this type where a new file would not get the level of its directory.
pub const SHARED_VOLUME_TYPE: &str = "corten_volume_t";

fn is_shared(volume: &PersistentVolume) -> bool {
    let mut modes = volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    local_path::provisioned(volume).is_some() && !modes.any(|mode| mode == "ReadWriteOncePod")
}

/// Labels a local-path volume, unless its top directory has the label. `root` is the kubelet's directory.
pub fn label_if_shared(root: &Path, volume: &PersistentVolume) -> Result<(), String> {
    let source = volume.spec.as_ref().and_then(|spec| spec.local.as_ref()).filter(|_| is_shared(volume));
    let Some(source) = source else { return Ok(()) };
    let Some(labels) = selinux::container_labels() else { return Ok(()) };
    let own = Label { kind: SHARED_VOLUME_TYPE.into(), ..labels.file.clone() }.to_string();
    let label = if selinux::is_valid(&own) { own } else { labels.file.to_string() };
    selinux::relabel_once(&claims::local_path_of(root, volume, source)?, &label)
        .map_err(|error| error.chain())
}

/// Upstream's rules. `has_labels` says whether a driver's file system supports labels.
fn is_relabelled(
    volume: &Volume,
    bound: Option<&PersistentVolume>,
    has_labels: impl FnOnce() -> bool,
) -> bool {
    if bound.is_some_and(is_shared) {
        return false;
    }
    let bound = bound.and_then(|bound| bound.spec.as_ref());
    match volume_type(volume) {
        // A label on a host path would take it away from the node's own services.
        Some(own) => own != VolumeType::HostPath,
        None if claims::is_read_only(volume) => false,
        None if volume.csi.is_some() || bound.is_some_and(|spec| spec.csi.is_some()) => has_labels(),
        None => bound.is_some_and(|spec| spec.local.is_some()),
    }
}

/// Whether the file system that holds `path` is mounted with `seclabel`, and not with one label for all files.
fn has_labels(mounts: &[linux::mount::Mount], path: &Path) -> bool {
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.target));
    let holder = above.max_by_key(|mount| mount.target.as_os_str().len());
    let options = || holder.into_iter().flat_map(|it| it.options.iter().chain(&it.super_options));
    options().any(|option| option == "seclabel") && !options().any(|option| option.starts_with("context="))
}

/// `mounts` are in the order of the container's `volumeMounts`. Each is marked, since each may have another
/// `subPath`.
pub fn mark(
    mounts: &mut [v1::Mount],
    pod: &Pod,
    container: &Container,
    bound: &BTreeMap<String, PersistentVolume>,
    paths: &BTreeMap<String, PathBuf>,
) {
    for (mount, name) in mounts.iter_mut().zip(container.volume_mounts.iter().flatten().map(|it| &it.name)) {
        let volume = spec::spec(pod).volumes.iter().flatten().find(|volume| volume.name == *name);
        let Some((volume, path)) = volume.zip(paths.get(name)) else {
            continue;
        };
        let supports =
            || has_labels(&linux::mount::list_mounts().unwrap_or_default(), &setup::resolve_parent(path));
        mount.selinux_relabel = is_relabelled(volume, bound.get(name), supports);
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn volumes_of_the_pod_are_relabelled_and_shared_ones_are_not() {
        let claim =
            |read_only: bool| json!({"persistentVolumeClaim": {"claimName": "c", "readOnly": read_only}});
        let (local, csi) =
            (json!({"local": {"path": "/a"}}), json!({"csi": {"driver": "d", "volumeHandle": "h"}}));
        let nfs = json!({"nfs": {"server": "s", "path": "/a"}});
        for (mut volume, bound, supports, expect) in [
            (json!({"emptyDir": {}}), None, false, true),
            (json!({"secret": {}}), None, false, true),
            (json!({"configMap": {"name": "c"}}), None, false, true),
            (json!({"projected": {}}), None, false, true),
            (json!({"downwardAPI": {}}), None, false, true),
            (json!({"hostPath": {"path": "/"}}), None, true, false),
            (nfs.clone(), None, true, false),
            (json!({"csi": {"driver": "d"}}), None, true, true),
            (json!({"csi": {"driver": "d", "readOnly": true}}), None, true, false),
            (claim(false), Some(&local), false, true),
            (claim(true), Some(&local), true, false),
            (claim(false), Some(&csi), true, true),
            (claim(false), Some(&csi), false, false),
            (claim(false), Some(&nfs), true, false),
            (claim(false), Some(&json!({"hostPath": {"path": "/"}})), true, false),
        ] {
            volume["name"] = json!("v");
            let parsed: Volume = tree::from_value(&volume).expect("a volume");
            let bound =
                bound.map(|spec| tree::from_value(json!({"metadata": {}, "spec": spec})).expect("a volume"));
            assert_eq!(is_relabelled(&parsed, bound.as_ref(), || supports), expect, "{volume} {bound:?}");
        }
    }

    #[test]
    fn a_local_path_volume_is_shared_unless_it_is_for_one_pod() {
        let claim: Volume =
            tree::from_value(json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}}))
                .expect("a volume");
        for (mode, expect) in [("ReadWriteOnce", true), ("ReadWriteOncePod", false)] {
            let annotations = json!({"pv.kubernetes.io/provisioned-by": local_path::PROVISIONER});
            let bound = json!({"metadata": {"name": "pvc-1", "annotations": annotations},
                "spec": {"accessModes": [mode], "local": {"path": "/d/volumes/pvc-1"}}});
            let bound = tree::from_value(bound).expect("a volume");
            assert_eq!((is_shared(&bound), is_relabelled(&claim, Some(&bound), || true)), (expect, !expect));
        }
    }

    #[test]
    fn the_nearest_mount_decides() {
        let mounts =
            linux::mount::parse("1 0 8:1 / / rw - xfs a rw,seclabel\n2 1 0:9 / /share rw - nfs4 b rw\n");
        assert_eq!(
            ["/shared", "/share", "/share/a"].map(|it| has_labels(&mounts, it.as_ref())),
            [true, false, false]
        );
    }

    #[test]
    fn a_mount_with_a_context_is_not_relabelled() {
        let mounts = linux::mount::parse("1 0 8:1 / /v rw - ext4 a rw,context=\"u:r:t:s0:c1,c2\",seclabel\n");
        assert!(mounts.len() == 1 && !has_labels(&mounts, "/v".as_ref()));
    }

    #[test]
    fn every_mount_of_a_volume_is_marked() {
        let volume_mounts = ["a", "b", "a"].map(|name| json!({"name": name, "mountPath": "/m"}));
        let pod = json!({"spec": {"containers": [{"name": "c", "volumeMounts": volume_mounts}],
            "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "hostPath": {"path": "/"}}]}});
        let pod: Pod = tree::from_value(pod).expect("a pod");
        let paths = ["a", "b"].map(|name| (name.to_owned(), PathBuf::from("/p"))).into();
        let mut mounts: [v1::Mount; 3] = Default::default();
        mark(&mut mounts, &pod, &spec::spec(&pod).containers[0], &BTreeMap::new(), &paths);
        assert_eq!(mounts.map(|mount| mount.selinux_relabel), [true, false, true]);
    }
}
