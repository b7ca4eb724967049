//! Checks whether a pod requests isolation or features that this node cannot provide. Such a pod does not
//! run, because it would be less confined than its author and admission control assume.

use api::core::v1::Pod;
use apimachinery::wildcard;

use super::{security, spec};

/// The features that the node supports.
#[derive(Debug, Clone, Copy, Default)]
pub struct Node<'a> {
    /// Whether the runtime supports `supplementalGroupsPolicy: Strict`.
    pub strict_groups: bool,
    /// Whether the pod's runtime handler supports user namespaces.
    pub user_namespaces: bool,
    /// Whether the runtime is cri-dockerd.
    pub is_docker: bool,
    /// The sysctls allowed in addition to the safe ones: names, or prefixes that end in `*`.
    pub unsafe_sysctls: &'a [String],
}

/// Why a pod cannot run. The outcome and the reason are upstream's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub reason: &'static str,
    pub outcome: Outcome,
    /// The cause and a remedy.
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The pod gets no sandbox, and events say why.
    Waits,
    Fails,
}

/// The first unsupported feature that a pod requests.
pub fn of(pod: &Pod, node: &Node) -> Option<Refusal> {
    let pod_spec = spec::spec(pod);
    let refusal = |outcome, reason, message: &str| Some(Refusal { reason, outcome, message: message.into() });
    // The Pod Security Standards are less strict for a pod that declares Windows as its OS.
    if pod_spec.os.as_ref().is_some_and(|os| os.name != "linux") {
        let message =
            "spec.os.name is not linux, but this node runs Linux: select a node by kubernetes.io/os";
        return refusal(Outcome::Fails, "PodOSNotSupported", message);
    }
    if security::has_strict_groups(pod) && !node.strict_groups {
        let message = "supplementalGroupsPolicy is Strict, but this node's runtime would add the image's groups: \
                       use CRI-O or containerd 2.0 or later, or the policy Merge";
        return refusal(Outcome::Fails, "SupplementalGroupsPolicyNotSupported", message);
    }
    if let Some(why) = security::sysctls(pod).keys().find_map(|name| forbidden(pod, name, node)) {
        return refusal(Outcome::Fails, "SysctlForbidden", &format!("forbidden sysctl: {why}"));
    }
    if spec::has_user_namespace(pod) && !node.user_namespaces {
        let message = "spec.hostUsers is false, but the pod's runtime does not support user namespaces, so root in \
         the pod would be root on the node: use CRI-O, or containerd 2.0 or later, with crun or runc 1.2; \
         a node without root needs 131,072 subordinate IDs or more";
        return refusal(Outcome::Waits, "FailedCreatePodSandBox", message);
    }
    if node.is_docker && pod_spec.volumes.iter().flatten().any(|volume| volume.image.is_some()) {
        let message = "the pod has an image volume, but cri-dockerd cannot mount one: select a node with \
         containerd 2.1 or CRI-O";
        return refusal(Outcome::Waits, "FailedMount", message);
    }
    None
}

/// Why the pod may not set a sysctl, if it would affect the node or other pods.
fn forbidden(pod: &Pod, name: &str, node: &Node) -> Option<String> {
    let allows = |pattern: &String| wildcard::covers(&pattern.replace('/', "."), name);
    if !kinds::pod_security::SYSCTLS.contains(&name) && !node.unsafe_sysctls.iter().any(allows) {
        return Some(format!(
            "{name:?} is not safe: remove it, or allow it by `corten up --allowed-unsafe-sysctls` or the \
             kubelet's allowedUnsafeSysctls"
        ));
    }
    // A pod has the node's UTS namespace if it has its network.
    let (shared, field) = if name.starts_with("net.") || name == "kernel.domainname" {
        (spec::host_network(pod), "hostNetwork")
    } else if name.starts_with("user.") {
        (!spec::has_user_namespace(pod), "hostUsers")
    } else {
        (spec::spec(pod).host_ipc == Some(true), "hostIPC")
    };
    shared.then(|| format!("with {field}, {name:?} would be set for the whole node: remove one of the two"))
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    fn judge(mut pod_spec: Value, node: &Node) -> String {
        pod_spec["containers"] = json!([]);
        let pod: Pod = tree::from_value(json!({"spec": pod_spec})).expect("a pod");
        of(&pod, node).map(|r| format!("{:?} {}", r.outcome, r.reason)).unwrap_or_default()
    }

    #[test]
    fn a_sysctl_needs_its_own_namespace() {
        let allowed = ["user.*".to_owned(), "kernel.domainname".to_owned()];
        let node = Node { user_namespaces: true, unsafe_sysctls: &allowed, ..Node::default() };
        for (name, mut pod_spec, expect) in [
            ("user.max_user_namespaces", json!({}), "Fails SysctlForbidden"),
            ("user.max_user_namespaces", json!({"hostUsers": false}), ""),
            ("kernel.domainname", json!({"hostIPC": true}), ""),
            ("kernel.domainname", json!({"hostNetwork": true}), "Fails SysctlForbidden"),
        ] {
            pod_spec["securityContext"] = json!({"sysctls": [{"name": name, "value": "1"}]});
            assert_eq!(judge(pod_spec.clone(), &node), expect, "{pod_spec}");
        }
    }

    #[test]
    fn what_is_not_given_is_refused() {
        let groups = |policy: &str| json!({"securityContext": {"supplementalGroupsPolicy": policy}});
        for (pod_spec, strict_groups, expect) in [
            (json!({}), false, ""),
            (json!({"hostUsers": true}), false, ""),
            (json!({"hostUsers": false}), false, "Waits FailedCreatePodSandBox"),
            (json!({"os": {"name": "linux"}}), false, ""),
            (json!({"os": {"name": "windows"}}), false, "Fails PodOSNotSupported"),
            (groups("Merge"), false, ""),
            (groups("Strict"), true, ""),
            (groups("Strict"), false, "Fails SupplementalGroupsPolicyNotSupported"),
        ] {
            let node = Node { strict_groups, ..Node::default() };
            assert_eq!(judge(pod_spec.clone(), &node), expect, "{pod_spec}");
        }
        assert_eq!(
            judge(json!({"hostUsers": false}), &Node { user_namespaces: true, ..Node::default() }),
            ""
        );
    }

    #[test]
    fn docker_mounts_no_image() {
        let pod_spec = json!({"volumes": [{"name": "v", "image": {"reference": "a"}}]});
        for (is_docker, expect) in [(false, ""), (true, "Waits FailedMount")] {
            assert_eq!(judge(pod_spec.clone(), &Node { is_docker, ..Node::default() }), expect);
        }
    }

    #[test]
    fn sysctls_are_safe_or_allowed_and_the_pods_own() {
        let allowed = ["kernel.msg*".to_owned(), "net/core/somaxconn".to_owned()];
        let node = Node { unsafe_sysctls: &allowed, ..Node::default() };
        for (name, network, ipc, runs) in [
            ("kernel.shm_rmid_forced", true, false, true),
            ("kernel/shm_rmid_forced", false, false, true),
            ("kernel.shm_rmid_forced", false, true, false),
            ("kernel.shmmax", false, false, false),
            ("kernel.msgmax", false, false, true),
            ("net.core.somaxconn", false, true, true),
            ("net.core.somaxconn", true, false, false),
            ("net.core.somaxconn2", false, false, false),
        ] {
            let context = json!({"sysctls": [{"name": name, "value": "1"}]});
            let got =
                judge(json!({"hostNetwork": network, "hostIPC": ipc, "securityContext": context}), &node);
            assert_eq!(got, if runs { "" } else { "Fails SysctlForbidden" }, "{name} {network} {ipc}");
        }
    }
}
