//! Builds a container's CRI mounts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use api::core::v1::{Container, Pod, VolumeMount};
use cri::v1;

use super::{claims, subpath};
use crate::pod::budget::Budget;
use crate::pod::{env, spec};

/// The mounts for a container's `volumeMounts`, in order. `paths` has the host paths of the pod's volumes,
/// and `images` the image volumes, which the runtime mounts itself. `can_recurse` says whether the runtime
/// supports recursive read-only mounts.
pub fn volume_mounts(
    pod: &Pod,
    container: &Container,
    pod_dir: &Path,
    paths: &BTreeMap<String, PathBuf>,
    images: &BTreeMap<String, v1::ImageSpec>,
    variables: &BTreeMap<String, String>,
    can_recurse: bool,
) -> Result<Vec<v1::Mount>, String> {
    let mut out = Vec::new();
    for (index, mount) in container.volume_mounts.iter().flatten().enumerate() {
        let name = &mount.name;
        let recursive_read_only = is_recursive(mount, can_recurse)?;
        let mut part = mount.sub_path.clone().unwrap_or_default();
        if let Some(expression) = mount.sub_path_expr.as_deref().filter(|e| !e.is_empty()) {
            part = expand(expression, variables)?;
        }
        if let Some(image) = images.get(name) {
            // API validation has not seen the expanded value.
            subpath::check(&part)?;
            out.push(v1::Mount {
                container_path: absolute(&mount.mount_path),
                image: Some(image.clone()),
                image_sub_path: part,
                readonly: true,
                recursive_read_only,
                ..v1::Mount::default()
            });
            continue;
        }
        let path = paths.get(name).ok_or_else(|| {
            format!("cannot find volume {name:?} to mount into container {:?}", container.name)
        })?;
        let propagation = match mount.mount_propagation.as_deref() {
            Some("HostToContainer") => v1::MountPropagation::PropagationHostToContainer,
            Some("Bidirectional") => v1::MountPropagation::PropagationBidirectional,
            _ => v1::MountPropagation::PropagationPrivate,
        };
        let host_path = if part.is_empty() {
            path.clone()
        } else {
            let target =
                pod_dir.join("volume-subpaths").join(name).join(&container.name).join(index.to_string());
            subpath::prepare(path, &part, &target, propagation != v1::MountPropagation::PropagationPrivate)
                .map_err(|e| format!("{e} for volumeMount {name:?} of container {:?}", container.name))?
        };
        // containerd 1.6 checks that the mount is shared without resolving links, such as `/var/lib/kubelet`.
        let host_path = match propagation {
            v1::MountPropagation::PropagationPrivate => host_path,
            _ => host_path.canonicalize().unwrap_or(host_path),
        };
        let source = spec::spec(pod).volumes.iter().flatten().find(|v| &v.name == name);
        // As upstream, volumes that the kubelet writes are read-only in containers, and so are read-only
        // claims.
        let read_only = source.is_some_and(|v| {
            v.config_map.is_some()
                || v.secret.is_some()
                || v.projected.is_some()
                || v.downward_api.is_some()
                || claims::is_read_only(v)
        });
        out.push(v1::Mount {
            container_path: absolute(&mount.mount_path),
            host_path: host_path.to_string_lossy().into_owned(),
            readonly: read_only || mount.read_only == Some(true),
            recursive_read_only,
            propagation: propagation as i32,
            ..v1::Mount::default()
        });
    }
    Ok(out)
}

/// Whether a mount requests `recursiveReadOnly`.
pub fn wants_recursive(mount: &VolumeMount) -> bool {
    matches!(mount.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible"))
}

/// Whether the mount becomes recursively read-only. If `Enabled` is unsupported, this fails rather than
/// leaving submounts writable.
fn is_recursive(mount: &VolumeMount, possible: bool) -> Result<bool, String> {
    if !possible && mount.recursive_read_only.as_deref() == Some("Enabled") {
        let name = &mount.name;
        return Err(format!(
            "volume {name:?} requests a recursive read-only mount, which is not supported by the runtime"
        ));
    }
    Ok(possible && wants_recursive(mount))
}

/// The mount for a file that the kubelet manages, such as `/etc/hosts`.
pub fn file(host_path: &Path, container_path: &str) -> v1::Mount {
    v1::Mount {
        host_path: host_path.to_string_lossy().into_owned(),
        container_path: absolute(container_path),
        selinux_relabel: true,
        ..v1::Mount::default()
    }
}

fn absolute(path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }
}

fn expand(expression: &str, variables: &BTreeMap<String, String>) -> Result<String, String> {
    let missing = std::cell::RefCell::new(Vec::new());
    let text = env::expand(expression, &Budget::new("subPathExpr", 4096), |name| {
        let value = variables.get(name).filter(|v| !v.is_empty()).cloned();
        if value.is_none() {
            missing.borrow_mut().push(name.to_owned());
        }
        Some(value.unwrap_or_default())
    })?;
    let mut missing = missing.into_inner();
    missing.sort();
    if missing.is_empty() { Ok(text) } else { Err(format!("missing value for {}", missing.join(", "))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn submounts_are_read_only_where_that_is_asked_for_and_possible() {
        let paths = BTreeMap::from([("v".to_owned(), PathBuf::from("/v"))]);
        for (mode, possible, expect) in [
            (None, true, Some(false)),
            (Some("Disabled"), true, Some(false)),
            (Some("IfPossible"), true, Some(true)),
            (Some("IfPossible"), false, Some(false)),
            (Some("Enabled"), true, Some(true)),
            (Some("Enabled"), false, None),
        ] {
            let mount = VolumeMount {
                name: "v".into(),
                read_only: Some(true),
                recursive_read_only: mode.map(str::to_owned),
                ..VolumeMount::default()
            };
            let container = Container { volume_mounts: Some(vec![mount]), ..Container::default() };
            let (pod, dir) = (Pod::default(), Path::new("/pod"));
            let got =
                volume_mounts(&pod, &container, dir, &paths, &BTreeMap::new(), &BTreeMap::new(), possible);
            assert_eq!(got.ok().map(|all| all[0].recursive_read_only), expect, "{mode:?} {possible}");
        }
    }

    /// The first mount of a container in a pod with the one volume `v`.
    fn mounted(volume: tree::Value, expression: &str, value: &str) -> Result<v1::Mount, String> {
        let mut images = BTreeMap::new();
        if volume.get("image").is_some() {
            images.insert("v".to_owned(), v1::ImageSpec::default());
        }
        let pod: Pod = tree::from_value(tree::json!({"spec": {"volumes": [volume], "containers": [{"name": "c",
            "volumeMounts": [{"name": "v", "mountPath": "/v", "readOnly": false, "subPathExpr": expression}]}]}}))
        .expect("a pod");
        let paths = BTreeMap::from([("v".to_owned(), PathBuf::from("/v"))]);
        let variables = BTreeMap::from([("X".to_owned(), value.to_owned())]);
        let container = &spec::spec(&pod).containers[0];
        volume_mounts(&pod, container, Path::new("/pod"), &paths, &images, &variables, false)
            .map(|mut all| all.remove(0))
    }

    #[test]
    fn no_variable_leads_out_of_an_image() {
        for (value, fine) in [("a/b", true), ("../..", false), ("a/../../b", false), ("/etc", false)] {
            let got = mounted(tree::json!({"name": "v", "image": {}}), "$(X)", value);
            assert_eq!(got.is_ok(), fine, "{value}");
        }
    }

    #[test]
    fn what_the_kubelet_writes_no_container_does() {
        for (volume, expect) in [
            (tree::json!({"name": "v", "configMap": {"name": "m"}}), true),
            (tree::json!({"name": "v", "secret": {}}), true),
            (tree::json!({"name": "v", "projected": {}}), true),
            (tree::json!({"name": "v", "downwardAPI": {}}), true),
            (tree::json!({"name": "v", "emptyDir": {}}), false),
        ] {
            assert_eq!(mounted(volume.clone(), "", "").expect("a mount").readonly, expect, "{volume}");
        }
    }
}
