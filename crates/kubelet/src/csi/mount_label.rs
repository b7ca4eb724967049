//! The SELinux label with which a CSI volume is mounted (`-o context=`), instead of having each of its files
//! relabelled. Upstream's features are SELinuxMount and SELinuxMountReadWriteOncePod.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::core::v1::{Pod, SELinuxOptions};
use linux::selinux::{self, Label};
use ordered::CollectOrdered;

use super::Request;
use crate::context::Context;
use crate::pod::spec;

/// A label's user, if it is not the default, and its level.
type LabelParts = (Option<String>, String);

/// The label for a pod's volume; empty if it is mounted without one.
pub async fn find(context: &Arc<Context>, request: &Request, volume_name: &str) -> Result<String, String> {
    let is_eligible = request.is_exclusive() || context.config.gates.enabled("SELinuxMount");
    if request.is_inline() || request.target.is_block || !is_eligible {
        return Ok(String::new());
    }
    let parts = requested_parts(&request.pod, volume_name);
    if parts.is_empty() {
        return Ok(String::new());
    }
    let of_policy = || selinux::container_labels().map(|labels| labels.file);
    let Some(default) = context.config.container_file_label.clone().or_else(of_policy) else {
        return Ok(String::new());
    };
    let driver = context.csi.drivers.settings(context, &request.id.driver).await?;
    match driver.is_some_and(|driver| driver.spec.se_linux_mount == Some(true)) {
        true => single_label(parts, &default),
        false => Ok(String::new()),
    }
}

/// What the containers that mount a volume set. One without a level counts for nothing, because the runtime
/// chooses its level only later.
fn requested_parts(pod: &Pod, volume_name: &str) -> BTreeSet<LabelParts> {
    let of_pod = spec::spec(pod).security_context.as_ref();
    if of_pod.and_then(|it| it.se_linux_change_policy.as_deref()) == Some("Recursive") {
        return BTreeSet::new();
    }
    let (of_pod, ephemeral) =
        (of_pod.and_then(|it| it.se_linux_options.as_ref()), spec::ephemeral_containers(pod));
    let all = spec::spec(pod).containers.iter().chain(spec::init_containers(pod)).chain(&ephemeral);
    let users = all.filter(|it| it.volume_mounts.iter().flatten().any(|mount| mount.name == volume_name));
    let parts = users.filter_map(|container| {
        let own = container.security_context.as_ref().and_then(|it| it.se_linux_options.as_ref());
        let part = |field: fn(&SELinuxOptions) -> Option<String>| {
            own.into_iter().chain(of_pod).filter_map(field).find(|value| !value.is_empty())
        };
        Some((part(|it| it.user.clone()), part(|it| it.level.clone())?))
    });
    parts.collect_set()
}

/// The role and the type in `seLinuxOptions` are those of processes, so files keep the defaults.
fn single_label(parts: BTreeSet<LabelParts>, default: &Label) -> Result<String, String> {
    let mut labels = BTreeSet::new();
    for (user, level) in parts {
        let label = Label { user: user.unwrap_or_else(|| default.user.clone()), level, ..default.clone() };
        let text = label.to_string();
        // The API accepts any text, and a quote would add mount options.
        if Label::parse(&text) != Some(label) {
            return Err(format!("seLinuxOptions: {text:?} is not an SELinux label"));
        }
        labels.insert(text);
    }
    if labels.len() > 1 {
        return Err(format!(
            "multiple SELinux labels found: {}: give the containers that mount the volume the same \
             seLinuxOptions, or set seLinuxChangePolicy: Recursive",
            Vec::from_iter(labels).join(" and ")
        ));
    }
    Ok(labels.pop_first().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    #[test]
    fn the_containers_that_mount_a_volume_must_agree_on_a_level() {
        let default = Label::parse("system_u:object_r:container_file_t:s0").expect("a label");
        let options = |options: Value| json!({"seLinuxOptions": options});
        let level = |level: &str| options(json!({"level": level}));
        let (none, one) = (|| json!({}), Ok("system_u:object_r:container_file_t:s0:c1,c2"));
        let mut recursive = level("s0:c1,c2");
        recursive["seLinuxChangePolicy"] = json!("Recursive");
        for (of_pod, of_containers, expect) in [
            (none(), vec![none()], Ok("")),
            (level("s0:c1,c2"), vec![none(), none()], one),
            (level("s0:c9"), vec![level("s0:c1,c2")], one),
            (level("s0:c1,c2"), vec![none(), options(json!({"type": "spc_t"}))], one),
            (none(), vec![none(), level("s0:c1,c2")], one),
            (options(json!({"type": "spc_t"})), vec![none()], Ok("")),
            (
                options(json!({"user": "u", "role": "r", "level": "s0"})),
                vec![none()],
                Ok("u:object_r:container_file_t:s0"),
            ),
            (level("s0:c1,c2"), vec![none(), level("s0:c3")], Err("multiple SELinux labels found")),
            (recursive, vec![none(), level("s0:c3")], Ok("")),
            (level("s0\",suid"), vec![none()], Err("is not an SELinux label")),
            (options(json!({"user": "a:b", "level": "s0"})), vec![none()], Err("is not an SELinux label")),
        ] {
            let container = |volume: &str, context: Value| json!({"name": "c", "securityContext": context, "volumeMounts": [{"name": volume, "mountPath": "/v"}]});
            let containers = Vec::from_iter(of_containers.into_iter().map(|context| container("v", context)));
            let pod = json!({"spec": {"securityContext": of_pod, "containers": containers,
                "initContainers": [container("other", level("s0:c7"))]}});
            let parts = requested_parts(&tree::from_value(&pod).expect("a pod"), "v");
            match (single_label(parts, &default), expect) {
                (Ok(label), Ok(expect)) => assert_eq!(label, expect, "{pod}"),
                (Err(error), Err(words)) => assert!(error.contains(words), "{pod}: {error}"),
                (got, _) => panic!("{pod}: {got:?}"),
            }
        }
    }
}
