//! Builds a container's security context. Its own settings override the pod's.

use std::collections::BTreeMap;
use std::path::Path;

use api::core::v1::{AppArmorProfile, Container, Pod, SELinuxOptions, SeccompProfile, SecurityContext};
use cri::v1;
use ordered::CollectOrdered;

use super::spec;

/// The paths in /proc and /sys that are masked in an ordinary container. This list and the read-only one are
/// moby's.
const MASKED: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// The node's security settings.
#[derive(Debug, Clone, Default)]
pub struct Node {
    /// The directory of Localhost seccomp profiles.
    pub seccomp_root: std::path::PathBuf,
    /// Upstream's `--seccomp-default`.
    pub seccomp_default: bool,
    /// Whether the runtime would ignore AppArmor profiles: see [`ignores_apparmor`].
    pub ignores_apparmor: bool,
    /// Additional masked paths on this machine: the CPUs' thermal throttle counters.
    pub masked: Vec<String>,
}

/// The user that an image specifies: a UID or a name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageUser {
    pub uid: Option<i64>,
    pub name: String,
}

/// The container's context, with the pod's settings where it has none.
pub fn effective(pod: &Pod, container: &Container) -> SecurityContext {
    let mut out = container.security_context.clone().unwrap_or_default();
    if let Some(of_pod) = &spec::spec(pod).security_context {
        out.run_as_user = out.run_as_user.or(of_pod.run_as_user);
        out.run_as_group = out.run_as_group.or(of_pod.run_as_group);
        out.run_as_non_root = out.run_as_non_root.or(of_pod.run_as_non_root);
        out.se_linux_options = out.se_linux_options.or_else(|| of_pod.se_linux_options.clone());
        out.seccomp_profile = out.seccomp_profile.or_else(|| of_pod.seccomp_profile.clone());
    }
    out
}

/// Enforces `runAsNonRoot`.
pub fn verify_non_root(pod: &Pod, container: &Container, image: &ImageUser) -> Result<(), String> {
    let context = effective(pod, container);
    if context.run_as_non_root != Some(true) {
        return Ok(());
    }
    let whom = format!("(pod: {:?}, container: {})", spec::full_name(pod), container.name);
    match (context.run_as_user, image.uid, image.name.as_str()) {
        (Some(0), ..) => Err(format!("container's runAsUser breaks non-root policy {whom}")),
        (Some(_), ..) => Ok(()),
        (None, Some(0), _) => Err(format!("container has runAsNonRoot and image will run as root {whom}")),
        // Some runtimes have truncated the UID to 32 bits, which turns 4294967296 into root.
        (None, Some(uid), _) if !(1..=i64::from(i32::MAX)).contains(&uid) => {
            Err(format!("container has runAsNonRoot and image has an invalid user id ({uid}) {whom}"))
        }
        (None, None, name) if !name.is_empty() => Err(format!(
            "container has runAsNonRoot and image has non-numeric user ({name}), cannot verify user is non-root {whom}"
        )),
        _ => Ok(()),
    }
}

/// The pod's namespaces. Each container has its own PID namespace unless the pod shares one.
pub fn namespaces(pod: &Pod) -> v1::NamespaceOption {
    let pod_spec = spec::spec(pod);
    let mode = |host: bool, otherwise: v1::NamespaceMode| if host { v1::NamespaceMode::Node } else { otherwise } as i32;
    let pid = if pod_spec.share_process_namespace == Some(true) {
        v1::NamespaceMode::Pod
    } else {
        v1::NamespaceMode::Container
    };
    v1::NamespaceOption {
        network: mode(spec::host_network(pod), v1::NamespaceMode::Pod),
        pid: mode(pod_spec.host_pid == Some(true), pid),
        ipc: mode(pod_spec.host_ipc == Some(true), v1::NamespaceMode::Pod),
        ..v1::NamespaceOption::default()
    }
}

/// The pod's sysctls for the runtime. runc accepts only names with dots.
pub fn sysctls(pod: &Pod) -> BTreeMap<String, String> {
    let all = spec::spec(pod).security_context.iter().flat_map(|c| c.sysctls.iter().flatten());
    all.map(|s| (s.name.replace('/', "."), s.value.clone())).collect_map()
}

/// Whether the pod has `supplementalGroupsPolicy: Strict`, which ignores the groups defined in the image.
pub fn has_strict_groups(pod: &Pod) -> bool {
    let context = spec::spec(pod).security_context.as_ref();
    context.is_some_and(|c| c.supplemental_groups_policy.as_deref() == Some("Strict"))
}

/// fsGroup and the supplemental groups.
pub fn groups(pod: &Pod) -> (Vec<i64>, i32) {
    let Some(context) = &spec::spec(pod).security_context else { return Default::default() };
    let groups = context.fs_group.into_iter().chain(context.supplemental_groups.iter().flatten().copied());
    let strict = has_strict_groups(pod);
    let policy =
        if strict { v1::SupplementalGroupsPolicy::Strict } else { v1::SupplementalGroupsPolicy::Merge };
    (groups.collect(), policy as i32)
}

fn seccomp(profile: Option<&SeccompProfile>, node: &Node) -> Result<v1::SecurityProfile, String> {
    use v1::security_profile::ProfileType;
    let of = |t: ProfileType, path: Option<&Path>| v1::SecurityProfile {
        profile_type: t as i32,
        localhost_ref: path.map(|p| p.to_string_lossy().into_owned()).unwrap_or_default(),
    };
    Ok(match profile {
        None if node.seccomp_default => of(ProfileType::RuntimeDefault, None),
        None => of(ProfileType::Unconfined, None),
        Some(p) => match (p.type_.as_str(), p.localhost_profile.as_deref()) {
            ("RuntimeDefault", _) => of(ProfileType::RuntimeDefault, None),
            ("Localhost", Some(name)) if !name.is_empty() => {
                of(ProfileType::Localhost, Some(&node.seccomp_root.join(name)))
            }
            ("Localhost", _) => {
                return Err("localhostProfile must be set if seccompProfile type is Localhost.".into());
            }
            _ => of(ProfileType::Unconfined, None),
        },
    })
}

pub fn selinux(options: &SELinuxOptions) -> v1::SeLinuxOption {
    v1::SeLinuxOption {
        user: options.user.clone().unwrap_or_default(),
        role: options.role.clone().unwrap_or_default(),
        r#type: options.type_.clone().unwrap_or_default(),
        level: options.level.clone().unwrap_or_default(),
    }
}

/// The AppArmor profile: the container's own, else that of its annotation, else the pod's. The runtime
/// rejects a profile that the node lacks.
fn apparmor(pod: &Pod, container: &Container) -> Result<Option<v1::SecurityProfile>, String> {
    use v1::security_profile::ProfileType;
    let annotated = || {
        let key = format!("container.apparmor.security.beta.kubernetes.io/{}", container.name);
        let (type_, name) = match spec::annotation(pod, &key)? {
            "runtime/default" => ("RuntimeDefault", None),
            "unconfined" => ("Unconfined", None),
            other => ("Localhost", Some(other.strip_prefix("localhost/")?.to_owned())),
        };
        Some(AppArmorProfile { type_: type_.into(), localhost_profile: name })
    };
    let own = container.security_context.as_ref().and_then(|c| c.app_armor_profile.clone());
    let of_pod = || spec::spec(pod).security_context.as_ref()?.app_armor_profile.clone();
    let Some(profile) = own.or_else(annotated).or_else(of_pod) else { return Ok(None) };
    let name = profile.localhost_profile.unwrap_or_default();
    let (type_, localhost_ref) = match profile.type_.as_str() {
        "RuntimeDefault" => (ProfileType::RuntimeDefault, String::new()),
        "Unconfined" => (ProfileType::Unconfined, String::new()),
        "Localhost" if !name.trim().is_empty() => (ProfileType::Localhost, name),
        other => return Err(format!("the AppArmor profile of type {other:?} names no profile")),
    };
    Ok(Some(v1::SecurityProfile { profile_type: type_ as i32, localhost_ref }))
}

/// On a node without AppArmor, containerd rejects a profile, but CRI-O and Docker run the container unconfined.
pub fn ignores_apparmor(runtime: cri::RuntimeKind) -> bool {
    runtime != cri::RuntimeKind::Containerd
        && !std::fs::read("/sys/module/apparmor/parameters/enabled")
            .is_ok_and(|value| value.starts_with(b"Y"))
}

/// A profile in the form of the deprecated field, which is the only one that cri-dockerd reads.
fn apparmor_name(profile: &v1::SecurityProfile) -> String {
    use v1::security_profile::ProfileType;
    match profile.profile_type() {
        ProfileType::RuntimeDefault => "runtime/default".into(),
        ProfileType::Unconfined => "unconfined".into(),
        ProfileType::Localhost => format!("localhost/{}", profile.localhost_ref),
    }
}

/// Builds the CRI security context of a container.
#[allow(deprecated, reason = "upstream's kubelet sets both AppArmor fields too")]
pub fn container(
    pod: &Pod,
    container: &Container,
    image: &ImageUser,
    node: &Node,
) -> Result<v1::LinuxContainerSecurityContext, String> {
    let context = effective(pod, container);
    let (supplemental_groups, supplemental_groups_policy) = groups(pod);
    let unmasked = context.proc_mount.as_deref() == Some("Unmasked");
    let paths =
        |list: &[&str]| if unmasked { Vec::new() } else { list.iter().map(|p| (*p).to_owned()).collect() };
    let mut masked: Vec<&str> = MASKED.to_vec();
    masked.extend(node.masked.iter().map(String::as_str));
    let user = context.run_as_user.or(image.uid);
    let apparmor = apparmor(pod, container)?;
    let confines = |profile: &v1::SecurityProfile| {
        profile.profile_type() != v1::security_profile::ProfileType::Unconfined
    };
    if node.ignores_apparmor && apparmor.as_ref().is_some_and(confines) {
        return Err("the container has an AppArmor profile, but AppArmor is not enabled on this node".into());
    }
    Ok(v1::LinuxContainerSecurityContext {
        capabilities: context.capabilities.as_ref().map(|c| v1::Capability {
            add_capabilities: c.add.clone().unwrap_or_default(),
            drop_capabilities: c.drop.clone().unwrap_or_default(),
            ..v1::Capability::default()
        }),
        privileged: context.privileged == Some(true),
        namespace_options: Some(namespaces(pod)),
        selinux_options: context.se_linux_options.as_ref().map(selinux),
        run_as_user: user.map(|value| v1::Int64Value { value }),
        run_as_group: context.run_as_group.map(|value| v1::Int64Value { value }),
        run_as_username: if user.is_none() { image.name.clone() } else { String::new() },
        readonly_rootfs: context.read_only_root_filesystem == Some(true),
        supplemental_groups,
        supplemental_groups_policy,
        no_new_privs: context.allow_privilege_escalation == Some(false),
        masked_paths: paths(&masked),
        readonly_paths: paths(&READ_ONLY),
        seccomp: Some(seccomp(context.seccomp_profile.as_ref(), node)?),
        apparmor_profile: apparmor.as_ref().map(apparmor_name).unwrap_or_default(),
        apparmor,
        ..v1::LinuxContainerSecurityContext::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    #[test]
    fn root_is_refused_where_forbidden() {
        let image = |uid, name: &str| ImageUser { uid, name: name.into() };
        for (pod_context, own, image, expect) in [
            (json!({}), json!({}), image(Some(0), ""), ""),
            (json!({"runAsNonRoot": true}), json!({}), image(Some(0), ""), "image will run as root"),
            (json!({"runAsNonRoot": true}), json!({"runAsUser": 5}), image(Some(0), ""), ""),
            (
                json!({"runAsNonRoot": true, "runAsUser": 0}),
                json!({}),
                image(Some(1), ""),
                "breaks non-root policy",
            ),
            (json!({"runAsNonRoot": true}), json!({"runAsNonRoot": false}), image(Some(0), ""), ""),
            (json!({"runAsNonRoot": true}), json!({}), image(None, "web"), "non-numeric user (web)"),
            (json!({"runAsNonRoot": true}), json!({}), image(Some(1000), ""), ""),
            (json!({"runAsNonRoot": true}), json!({}), image(Some(1 << 32), ""), "invalid user id"),
            (json!({"runAsNonRoot": true}), json!({}), image(Some(-1), ""), "invalid user id"),
        ] {
            let pod: Pod =
                tree::from_value(json!({"spec": {"containers": [], "securityContext": pod_context}}))
                    .expect("a pod");
            let c: Container =
                tree::from_value(json!({"name": "c", "securityContext": own})).expect("a container");
            let got = verify_non_root(&pod, &c, &image).err().unwrap_or_default();
            assert!(
                if expect.is_empty() { got.is_empty() } else { got.contains(expect) },
                "{pod_context} {own}: {got}"
            );
        }
    }

    #[test]
    #[allow(deprecated, reason = "the field is what is tested")]
    fn no_runtime_drops_an_apparmor_profile() {
        for (profile, expect) in [
            (json!(null), ""),
            (json!({"type": "RuntimeDefault"}), "runtime/default"),
            (json!({"type": "Unconfined"}), "unconfined"),
            (json!({"type": "Localhost", "localhostProfile": "web"}), "localhost/web"),
        ] {
            let c = json!({"name": "c", "securityContext": {"appArmorProfile": profile}});
            let c: Container = tree::from_value(c).expect("a container");
            let got =
                container(&Pod::default(), &c, &ImageUser::default(), &Node::default()).expect("a context");
            assert_eq!(got.apparmor_profile, expect);
            let node = Node { ignores_apparmor: true, ..Node::default() };
            let runs = container(&Pod::default(), &c, &ImageUser::default(), &node).is_ok();
            assert_eq!(runs, matches!(expect, "" | "unconfined"), "{expect}");
        }
    }

    #[test]
    fn the_nearest_apparmor_profile_reaches_the_runtime() {
        use v1::security_profile::ProfileType;
        let profile = |type_: &str| json!({"appArmorProfile": {"type": type_}});
        let annotation = json!({"container.apparmor.security.beta.kubernetes.io/c": "localhost/web"});
        for (of_pod, annotations, own, expect) in [
            (json!({}), json!({}), json!({}), None),
            (profile("RuntimeDefault"), json!({}), json!({}), Some((ProfileType::RuntimeDefault, ""))),
            (profile("RuntimeDefault"), annotation.clone(), json!({}), Some((ProfileType::Localhost, "web"))),
            (json!({}), annotation, profile("Unconfined"), Some((ProfileType::Unconfined, ""))),
        ] {
            let pod: Pod = tree::from_value(json!({"metadata": {"annotations": annotations},
                "spec": {"containers": [], "securityContext": of_pod}}))
            .expect("a pod");
            let c: Container =
                tree::from_value(json!({"name": "c", "securityContext": own})).expect("a container");
            let got = container(&pod, &c, &ImageUser::default(), &Node::default()).expect("a context");
            let expect = expect.map(|(type_, name)| (type_ as i32, name.to_owned()));
            assert_eq!(got.apparmor.map(|p| (p.profile_type, p.localhost_ref)), expect);
        }
    }

    #[test]
    fn the_sandbox_has_the_pods_selinux_options() {
        use crate::pod::sandbox;
        let pod: Pod = tree::from_value(json!({"spec": {"containers": [], "hostNetwork": true,
            "securityContext": {"seLinuxOptions": {"level": "s0:c1"}}}}))
        .expect("a pod");
        let config = sandbox::config(&pod, &sandbox::Input::default()).expect("a config");
        let options = config.linux.and_then(|l| l.security_context?.selinux_options);
        assert_eq!(options.map(|o| o.level).as_deref(), Some("s0:c1"));
    }

    #[test]
    fn settings_reach_the_runtime() {
        let pod: Pod = tree::from_value(json!({"spec": {"containers": [], "shareProcessNamespace": true,
            "securityContext": {"runAsUser": 7, "fsGroup": 9, "supplementalGroups": [10], "seccompProfile": {"type": "RuntimeDefault"}}}}))
        .expect("a pod");
        let c: Container = tree::from_value(json!({"name": "c", "securityContext": {
            "capabilities": {"add": ["NET_ADMIN"], "drop": ["ALL"]}, "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true, "runAsGroup": 8, "procMount": "Unmasked"}}))
        .expect("a container");
        let got = container(&pod, &c, &ImageUser::default(), &Node::default()).expect("a context");
        assert_eq!(got.run_as_user.map(|v| v.value), Some(7));
        assert_eq!(got.run_as_group.map(|v| v.value), Some(8));
        assert_eq!(got.supplemental_groups, [9, 10]);
        assert!(got.no_new_privs && got.readonly_rootfs && got.masked_paths.is_empty());
        assert_eq!(
            got.seccomp.map(|s| s.profile_type),
            Some(v1::security_profile::ProfileType::RuntimeDefault as i32)
        );
        assert_eq!(got.namespace_options.map(|n| n.pid), Some(v1::NamespaceMode::Pod as i32));
    }

    #[test]
    fn thermal_throttle_counters_are_masked() {
        let node = Node { masked: vec!["/sys/cpu0/thermal_throttle".into()], ..Node::default() };
        let got = container(&Pod::default(), &Container::default(), &ImageUser::default(), &node)
            .expect("a context");
        assert_eq!(got.masked_paths.len(), MASKED.len() + 1);
        assert!(got.masked_paths[MASKED.len()].ends_with("/cpu0/thermal_throttle"));
    }

    #[test]
    fn a_local_seccomp_profile_without_a_name_is_refused() {
        for name in [None, Some(String::new())] {
            let profile = SeccompProfile { type_: "Localhost".into(), localhost_profile: name };
            assert!(seccomp(Some(&profile), &Node::default()).is_err());
        }
    }
}
