//! Builds a container's OCI spec, with containerd's defaults.
//!
//! [`build`] is pure. Whatever it needs from the host or the image is looked up before, and passed in
//! [`Input`].

pub mod apparmor;
mod capabilities;
pub mod cdi;
pub mod cgroup;
pub mod devices;
pub mod mounts;
pub mod seccomp;
pub mod signal;
#[cfg(test)]
mod tests;
pub mod user;
pub mod view;

use std::path::{Path, PathBuf};

use cri::v1;
use image_store::ImageConfig;
use linux::selinux::ContainerLabels;
use serde_json::{Value, json};

use self::cgroup::CgroupName;
use self::devices::Device;
use self::mounts::Mount;
use self::seccomp::Seccomp;
use self::user::User;
use crate::error::{Error, Result};
use crate::host::Host;

pub use capabilities::NAMES as CAPABILITIES;

const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
pub const TERMINAL_TYPE: &str = "TERM=xterm";

/// What a pod's containers share.
#[derive(Debug, Clone, Default)]
pub struct Pod {
    pub id: String,
    pub metadata: v1::PodSandboxMetadata,
    pub hostname: String,
    /// The OCI type and the path of each namespace that is not the host's.
    pub namespaces: Vec<(&'static str, PathBuf)>,
    pub id_mappings: Option<IdMappings>,
    pub host_network: bool,
    pub uses_runc: bool,
}

impl Pod {
    /// Whether `/sys` is bound: a user namespace that does not own the network namespace cannot mount sysfs.
    pub fn binds_sys(&self) -> bool {
        self.host_network && self.id_mappings.is_some()
    }
}

/// The one range of users, and of groups, in a pod's user namespace. Both start at 0.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct IdMappings {
    pub uids: v1::IdMapping,
    pub gids: v1::IdMapping,
}

impl IdMappings {
    /// `None` for the host's user namespace.
    pub fn parse(options: Option<&v1::NamespaceOption>) -> Result<Option<IdMappings>> {
        let Some(users) = options.and_then(|options| options.userns_options.as_ref()) else {
            return Ok(None);
        };
        let starts_at_root = |range: &v1::IdMapping| range.container_id == 0 && range.length > 0;
        match (v1::NamespaceMode::try_from(users.mode), &users.uids[..], &users.gids[..]) {
            (Ok(v1::NamespaceMode::Node), [], []) => Ok(None),
            (Ok(v1::NamespaceMode::Pod), [uids], [gids]) if starts_at_root(uids) && starts_at_root(gids) => {
                Ok(Some(IdMappings { uids: *uids, gids: *gids }))
            }
            _ => Err(Error::invalid(
                "a user namespace needs the mode NODE without mappings, or the mode POD with one UID mapping \
                 and one GID mapping that start at 0",
            )),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub enum PidNamespace {
    #[default]
    Private,
    Host,
    /// That of the process with this PID.
    Join(i32),
}

pub struct Input<'a> {
    pub config: &'a v1::ContainerConfig,
    pub image: &'a ImageConfig,
    pub host: &'a Host,
    pub pod: &'a Pod,
    pub rootfs: &'a Path,
    pub cgroup: &'a CgroupName,
    pub pid_namespace: PidNamespace,
    pub user: User,
    /// All mounts, also the default ones and those of `cdi`: see [`mounts::arrange`].
    pub mounts: Vec<Mount>,
    pub devices: Vec<Device>,
    pub seccomp: Seccomp,
    pub apparmor: Option<String>,
    pub selinux: Option<&'a ContainerLabels>,
    pub cdi: cdi::Edits,
}

pub fn security_context(config: &v1::ContainerConfig) -> v1::LinuxContainerSecurityContext {
    config.linux.as_ref().and_then(|linux| linux.security_context.clone()).unwrap_or_default()
}

pub fn build(input: Input<'_>) -> Result<Value> {
    let Input { config, image, host, pod, .. } = input;
    let security = security_context(config);
    let resources = config.linux.as_ref().and_then(|linux| linux.resources.clone()).unwrap_or_default();
    let capabilities = capabilities::plan(&security, host)?;

    let mut user = input.user;
    user.add_groups(input.cdi.additional_gids.iter().copied().filter(|gid| *gid != 0));
    user.check_exists(host)?;
    let cwd = [&config.working_dir, &image.working_dir].into_iter().find(|dir| !dir.is_empty());
    let mut process = json!({
        "terminal": config.tty,
        "user": user,
        "args": arguments(config, image)?,
        "env": environment(config, image, &pod.hostname, &user, &input.cdi.env),
        "cwd": Path::new("/").join(cwd.map_or("", String::as_str)),
        "capabilities": capabilities,
        "noNewPrivileges": security.no_new_privs,
        "oomScoreAdj": resources.oom_score_adj.max(host.min_oom_score_adj),
    });
    if let Some(profile) = input.apparmor {
        process["apparmorProfile"] = profile.into();
    }

    let devices = devices::merge(input.devices, input.cdi.devices);
    let mut linux = json!({
        "cgroupsPath": input.cgroup.oci_path,
        "resources": cgroup::resources(&resources, host),
        "devices": devices,
        "namespaces": namespaces(pod, &input.pid_namespace, host.is_cgroup_v2 && !security.privileged),
    });
    if let Some(labels) = input.selinux {
        linux["mountLabel"] = labels.file.to_string().into();
        // As with containerd, the policy chooses for a privileged container: `spc_t`.
        if !security.privileged {
            process["selinuxLabel"] = labels.process.to_string().into();
        }
    }
    // In a user namespace no rule can be set, and no device created: a container has only those that are bound.
    if !host.is_in_user_namespace() {
        linux["resources"]["devices"] = devices::cgroup_rules(&devices, security.privileged).into();
    }
    if !security.privileged {
        linux["maskedPaths"] = json!(security.masked_paths);
        linux["readonlyPaths"] = json!(security.readonly_paths);
    }
    let profile = match input.seccomp {
        Seccomp::Unconfined => None,
        Seccomp::Default => Some(seccomp::default_profile(&capabilities.bounding)),
        Seccomp::Profile(profile) => Some(profile),
    };
    if let Some(profile) = profile {
        linux["seccomp"] = if pod.uses_runc { profile } else { seccomp::with_enosys_for_new_calls(profile) };
    }
    if let Some(IdMappings { uids, gids }) = pod.id_mappings {
        let mapping =
            |range: v1::IdMapping| json!([{"containerID": 0, "hostID": range.host_id, "size": range.length}]);
        (linux["uidMappings"], linux["gidMappings"]) = (mapping(uids), mapping(gids));
    }
    if let Some(propagation) = mounts::rootfs_propagation(&input.mounts) {
        linux["rootfsPropagation"] = propagation.into();
    }

    let mut spec = json!({
        "ociVersion": "1.0.2",
        "root": {"path": input.rootfs, "readonly": security.readonly_rootfs},
        "mounts": input.mounts,
        "hooks": input.cdi.hooks,
        "annotations": annotations(config, pod),
    });
    (spec["process"], spec["linux"]) = (process, linux);
    Ok(spec)
}

/// A command replaces both the image's entry point and its arguments.
fn arguments(config: &v1::ContainerConfig, image: &ImageConfig) -> Result<Vec<String>> {
    let entrypoint = if image.entrypoint == [""] { &[] } else { &image.entrypoint[..] };
    let all = match (&config.command[..], &config.args[..]) {
        ([], []) => [entrypoint, &image.cmd].concat(),
        ([], args) => [entrypoint, args].concat(),
        (command, args) => [command, args].concat(),
    };
    if all.is_empty() { Err(Error::invalid("no command specified")) } else { Ok(all) }
}

fn environment(
    config: &v1::ContainerConfig,
    image: &ImageConfig,
    hostname: &str,
    user: &User,
    cdi: &[String],
) -> Vec<String> {
    let mut all = vec![DEFAULT_PATH.to_owned()];
    all.extend(config.tty.then(|| TERMINAL_TYPE.to_owned()));
    all.push(format!("HOSTNAME={hostname}"));
    // A name alone unsets only the variables above.
    let defaults = all.clone();
    let is_default = |name: &str| defaults.iter().any(|entry| entry.split('=').next() == Some(name));
    all.extend(image.env.iter().filter(|entry| entry.contains('=') || is_default(entry)).cloned());
    all.extend(
        config.envs.iter().map(|pair| format!("{}={}", pair.key, String::from_utf8_lossy(&pair.value))),
    );
    all.extend(cdi.iter().cloned());
    // The last value of a variable takes the place of the first.
    let (mut positions, mut merged) = (std::collections::BTreeMap::new(), Vec::new());
    for entry in &all {
        let position = *positions.entry(entry.split('=').next()).or_insert(merged.len());
        merged.resize(merged.len().max(position + 1), entry);
        merged[position] = entry;
    }
    let mut merged: Vec<String> = merged.into_iter().filter(|entry| entry.contains('=')).cloned().collect();
    // runc does this itself, but crun not for a user that the image lacks.
    merged.retain(|entry| entry != "HOME=");
    if !merged.iter().any(|entry| entry.starts_with("HOME=")) {
        merged.push(format!("HOME={}", user.home.as_deref().unwrap_or("/")));
    }
    merged
}

fn namespaces(pod: &Pod, pid: &PidNamespace, has_cgroup_namespace: bool) -> Vec<Value> {
    let mut all = vec![json!({"type": "mount"})];
    all.extend(pod.namespaces.iter().map(|(kind, path)| json!({"type": kind, "path": path})));
    match pid {
        PidNamespace::Private => all.push(json!({"type": "pid"})),
        PidNamespace::Join(pid) => all.push(json!({"type": "pid", "path": format!("/proc/{pid}/ns/pid")})),
        PidNamespace::Host => {}
    }
    all.extend(has_cgroup_namespace.then(|| json!({"type": "cgroup"})));
    all
}

/// The names that OCI hooks and security tools know from containerd. `container-type` is left out: it would
/// tell a runtime such as runsc that a sandbox container exists.
fn annotations(config: &v1::ContainerConfig, pod: &Pod) -> Value {
    json!({
        "io.kubernetes.cri.sandbox-id": pod.id,
        "io.kubernetes.cri.sandbox-name": pod.metadata.name,
        "io.kubernetes.cri.sandbox-namespace": pod.metadata.namespace,
        "io.kubernetes.cri.sandbox-uid": pod.metadata.uid,
        "io.kubernetes.cri.container-name": config.metadata.as_ref().map_or("", |metadata| &metadata.name),
        "io.kubernetes.cri.image-name": config.image.as_ref().map_or("", |image| &image.user_specified_image),
    })
}
