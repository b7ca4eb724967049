//! The debugging profiles: which privileges each gives to the debug container and its pod.

use tree::{Value, json};

use crate::object::ValueExt as _;
use crate::{Result, fail};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Profile {
    Legacy,
    General,
    Baseline,
    Restricted,
    NetAdmin,
    SysAdmin,
}

/// Where the debug container runs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Placement {
    Ephemeral,
    PodCopy,
    Node,
}

impl Profile {
    pub fn parse(name: &str) -> Result<Profile> {
        Ok(match name {
            "legacy" => Profile::Legacy,
            "general" => Profile::General,
            "baseline" => Profile::Baseline,
            "restricted" => Profile::Restricted,
            "netadmin" => Profile::NetAdmin,
            "sysadmin" => Profile::SysAdmin,
            _ => fail!("unknown profile: {name}"),
        })
    }

    /// Whether a pod on a node joins the host's network, PID and IPC namespaces.
    pub fn uses_host_namespaces(self) -> bool {
        !matches!(self, Profile::Baseline | Profile::Restricted)
    }

    /// Whether a pod on a node gets the host's file system at `/host`.
    pub fn mounts_host_root(self) -> bool {
        matches!(self, Profile::Legacy | Profile::General | Profile::SysAdmin)
    }

    pub fn set_security_context(self, container: &mut Value, placement: Placement) {
        let mut add_capabilities = |names: &[&str]| {
            let added = &mut container["securityContext"]["capabilities"]["add"];
            *added = added.items().iter().cloned().chain(names.iter().map(|name| json!(name))).collect();
        };
        match self {
            Profile::Legacy => {}
            Profile::General if placement == Placement::Node => {}
            Profile::General => add_capabilities(&["SYS_PTRACE"]),
            Profile::NetAdmin => add_capabilities(&["NET_ADMIN", "NET_RAW"]),
            Profile::SysAdmin => container["securityContext"]["privileged"] = json!(true),
            Profile::Baseline => container["securityContext"] = Value::Null,
            Profile::Restricted => {
                container["securityContext"] = json!({
                    "runAsNonRoot": true,
                    "allowPrivilegeEscalation": false,
                    "capabilities": {"drop": ["ALL"]},
                    "seccompProfile": {"type": "RuntimeDefault"},
                })
            }
        }
    }
}

/// Whether the container is granted privileges that it cannot use, because the pod runs as a non-root user.
pub(super) fn has_ineffective_privileges(pod: &Value, container: &Value) -> bool {
    let security = &container["securityContext"];
    pod["spec"]["securityContext"]["runAsUser"].as_i64().is_some_and(|user| user != 0)
        && security["runAsUser"].as_i64() != Some(0)
        && (security["privileged"] == true || !security["capabilities"]["add"].items().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_extend_or_replace_the_security_context() {
        let adding = |names: &[&str]| json!({"capabilities": {"add": names}});
        for (profile, placement, expected) in [
            (Profile::Legacy, Placement::PodCopy, adding(&["CHOWN"])),
            (Profile::General, Placement::Node, adding(&["CHOWN"])),
            (Profile::General, Placement::Ephemeral, adding(&["CHOWN", "SYS_PTRACE"])),
            (Profile::NetAdmin, Placement::Node, adding(&["CHOWN", "NET_ADMIN", "NET_RAW"])),
            (Profile::Baseline, Placement::PodCopy, Value::Null),
        ] {
            let mut container = json!({"securityContext": adding(&["CHOWN"])});
            profile.set_security_context(&mut container, placement);
            assert_eq!(container["securityContext"], expected, "{profile:?} {placement:?}");
        }
    }

    #[test]
    fn privileges_need_root() {
        for (user, security, expected) in [
            (1, json!({"privileged": true}), true),
            (1, json!({"capabilities": {"add": ["NET_RAW"]}}), true),
            (1, json!({"privileged": true, "runAsUser": 0}), false),
            (1, json!({}), false),
            (0, json!({"privileged": true}), false),
        ] {
            let pod = json!({"spec": {"securityContext": {"runAsUser": user}}});
            assert_eq!(has_ineffective_privileges(&pod, &json!({"securityContext": security})), expected);
        }
    }
}
