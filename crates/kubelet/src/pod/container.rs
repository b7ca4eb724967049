//! Builds the CRI configuration of a container.

use std::collections::BTreeMap;

use api::core::v1::{Container, Pod};
use cri::v1;

use super::security::{self, ImageUser};
use super::{env, labels, resources};

/// The values resolved for one start of a container.
#[derive(Debug, Clone, Default)]
pub struct Input {
    /// How many times the container has been started before.
    pub restart_count: i32,
    /// The runtime's reference to the image.
    pub image_ref: String,
    pub image_user: ImageUser,
    pub env: BTreeMap<String, String>,
    pub mounts: Vec<v1::Mount>,
    pub devices: Vec<v1::Device>,
    pub memory_capacity: i64,
    /// See [`crate::Config::cpu_period`].
    pub cpu_period: Option<u64>,
    /// Whether an OOM kill terminates all of the container's processes (`memory.oom.group`).
    pub oom_group: bool,
    pub node: security::Node,
    /// The ID of the container whose PID namespace an ephemeral container joins.
    pub target: Option<String>,
}

/// Builds the configuration. Errors are messages for the container's status.
pub fn config(pod: &Pod, container: &Container, input: &Input) -> Result<v1::ContainerConfig, String> {
    security::verify_non_root(pod, container, &input.image_user)?;
    let mut context = security::container(pod, container, &input.image_user, &input.node)?;
    if let (Some(target), Some(namespaces)) = (&input.target, &mut context.namespace_options)
        && namespaces.pid == v1::NamespaceMode::Container as i32
    {
        namespaces.pid = v1::NamespaceMode::Target as i32;
        namespaces.target_id = target.clone();
    }
    let value = |name: &str| input.env.get(name).cloned();
    let budget = super::budget::Budget::of_container("the command");
    let expand = |list: &Option<Vec<String>>| {
        list.iter().flatten().map(|word| env::expand(word, &budget, value)).collect::<Result<_, _>>()
    };
    let attempt = u32::try_from(input.restart_count).unwrap_or_default();
    let mut resources = linux_resources(pod, container, input.cpu_period, input.memory_capacity);
    resources.unified.extend(input.oom_group.then(|| ("memory.oom.group".into(), "1".into())));
    Ok(v1::ContainerConfig {
        metadata: Some(v1::ContainerMetadata { name: container.name.clone(), attempt }),
        image: Some(v1::ImageSpec {
            image: input.image_ref.clone(),
            user_specified_image: container.image.clone().unwrap_or_default(),
            ..v1::ImageSpec::default()
        }),
        command: expand(&container.command)?,
        args: expand(&container.args)?,
        working_dir: container.working_dir.clone().unwrap_or_default(),
        envs: input
            .env
            .iter()
            .map(|(k, v)| v1::KeyValue { key: k.clone(), value: v.clone().into_bytes() })
            .collect(),
        mounts: input.mounts.clone(),
        devices: input.devices.clone(),
        labels: labels::container_labels(pod, container),
        annotations: labels::container_annotations(pod, container, input.restart_count),
        log_path: format!("{}/{}.log", container.name, input.restart_count),
        stdin: container.stdin == Some(true),
        stdin_once: container.stdin_once == Some(true),
        tty: container.tty == Some(true),
        linux: Some(v1::LinuxContainerConfig { resources: Some(resources), security_context: Some(context) }),
        stop_signal: container
            .lifecycle
            .as_ref()
            .and_then(|l| l.stop_signal.as_deref())
            .and_then(v1::Signal::from_str_name)
            .unwrap_or_default() as i32,
        ..v1::ContainerConfig::default()
    })
}

/// A container's cgroup settings and OOM score. Without `cpu_period`, CPU limits are not enforced.
pub fn linux_resources(
    pod: &Pod,
    container: &Container,
    cpu_period: Option<u64>,
    memory_capacity: i64,
) -> v1::LinuxContainerResources {
    let quota = |period| resources::quota(resources::limit_in(pod, container, "cpu"), period);
    v1::LinuxContainerResources {
        cpu_period: cpu_period.map_or(0, u64::cast_signed),
        cpu_quota: cpu_period.map_or(0, quota),
        cpu_shares: resources::shares(resources::request_in(pod, container, "cpu")) as i64,
        memory_limit_in_bytes: resources::limit_in(pod, container, "memory"),
        oom_score_adj: resources::oom_score_adj(pod, container, memory_capacity),
        ..v1::LinuxContainerResources::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    #[test]
    fn commands_are_expanded_and_limits_set() {
        let pod: Pod =
            tree::from_value(json!({"metadata": {"uid": "u"}, "spec": {"containers": []}})).expect("a pod");
        let c: Container =
            tree::from_value(json!({"name": "c", "image": "i", "command": ["echo", "$(A) $(B)"],
            "resources": {"limits": {"cpu": "500m", "memory": "64Mi"}}}))
            .expect("a container");
        let input = Input {
            restart_count: 3,
            env: [("A".into(), "1".into())].into(),
            memory_capacity: 1 << 30,
            cpu_period: Some(resources::DEFAULT_CPU_PERIOD),
            oom_group: true,
            ..Input::default()
        };
        let got = config(&pod, &c, &input).expect("a config");
        assert_eq!(got.command, ["echo", "1 $(B)"]);
        assert_eq!((got.log_path.as_str(), got.metadata.map(|m| m.attempt)), ("c/3.log", Some(3)));
        let r = got.linux.and_then(|l| l.resources).expect("resources");
        assert_eq!(r.unified["memory.oom.group"], "1");
        assert_eq!(
            (r.cpu_quota, r.cpu_period, r.cpu_shares, r.memory_limit_in_bytes),
            (50_000, 100_000, 512, 64 << 20)
        );
    }
}
