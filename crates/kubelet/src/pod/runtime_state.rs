//! The state of one pod in the container runtime, like upstream's `kubecontainer.PodStatus`.

use cri::v1;
use ordered::StableSort;

use super::labels;

/// Sandboxes and containers of a pod, the newest first.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PodRuntimeState {
    pub sandboxes: Vec<Sandbox>,
    pub containers: Vec<Container>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sandbox {
    pub id: String,
    pub attempt: u32,
    pub ready: bool,
    pub created_at: i64,
    /// The IPs in the runtime's order; empty for a host-network sandbox.
    pub ips: Vec<String>,
    pub host_network: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum State {
    Created,
    Running,
    Exited,
    #[default]
    Unknown,
}

/// One container instance. Times are nanoseconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Container {
    pub id: String,
    pub name: String,
    pub sandbox_id: String,
    pub state: State,
    pub created_at: i64,
    pub started_at: i64,
    pub finished_at: i64,
    pub exit_code: i32,
    pub reason: String,
    pub message: String,
    pub image: String,
    pub image_ref: String,
    /// The spec hash; `None` if the container has none because a current kubelet did not create it.
    pub hash: Option<u64>,
    pub restart_count: i32,
    pub user: Option<v1::LinuxContainerUser>,
    /// The paths of its recursively read-only mounts.
    pub recursive_read_only: Vec<String>,
}

impl Sandbox {
    /// Whether the sandbox is dead but still has IPs. After a reboot none has, though its IP is still
    /// allocated.
    pub fn lingers(&self) -> bool {
        !self.ready && !self.ips.is_empty()
    }
}

impl PodRuntimeState {
    /// The newest container with this name.
    pub fn container(&self, name: &str) -> Option<&Container> {
        self.containers.iter().find(|c| c.name == name)
    }

    /// Whether a new instance of a container has started and exited since the observation `before`.
    pub fn has_died_since(&self, before: &PodRuntimeState, name: &str) -> bool {
        let is_new = |c: &Container| before.container(name).is_none_or(|old| old.id != c.id);
        self.container(name).is_some_and(|c| c.state == State::Exited && is_new(c))
    }

    pub fn running(&self) -> impl Iterator<Item = &Container> {
        self.containers.iter().filter(|c| c.state == State::Running)
    }

    /// The newest sandbox, if it is ready.
    pub fn ready_sandbox(&self) -> Option<&Sandbox> {
        self.sandboxes.first().filter(|s| s.ready)
    }

    /// The IPs of the newest sandbox. A sandbox that is not ready has released them.
    pub fn ips(&self) -> &[String] {
        self.ready_sandbox().map(|s| s.ips.as_slice()).unwrap_or_default()
    }

    pub fn has_running(&self) -> bool {
        self.running().next().is_some()
    }

    /// Sorts sandboxes, and the containers of each name, newest first. Attempt numbers take precedence over
    /// timestamps, because the clock may have been set back.
    pub fn sort(&mut self) {
        self.sandboxes.stable_sort_by(|a, b| {
            (b.attempt, b.created_at).cmp(&(a.attempt, a.created_at)).then_with(|| a.id.cmp(&b.id))
        });
        self.containers.stable_sort_by(|a, b| {
            (b.restart_count, b.created_at)
                .cmp(&(a.restart_count, a.created_at))
                .then_with(|| a.id.cmp(&b.id))
        });
    }
}

/// Converts a CRI sandbox status.
pub fn sandbox(status: &v1::PodSandboxStatus) -> Sandbox {
    let network = status.linux.as_ref().and_then(|l| l.namespaces.as_ref()?.options.as_ref());
    let host_network = network.is_some_and(|o| o.network == v1::NamespaceMode::Node as i32);
    let mut ips = Vec::new();
    if let Some(n) = &status.network {
        ips.extend(std::iter::once(n.ip.clone()).chain(n.additional_ips.iter().map(|ip| ip.ip.clone())));
        ips.retain(|ip| !ip.is_empty());
    }
    Sandbox {
        id: status.id.clone(),
        attempt: status.metadata.as_ref().map(|m| m.attempt).unwrap_or_default(),
        ready: status.state == v1::PodSandboxState::SandboxReady as i32,
        created_at: status.created_at,
        ips,
        host_network,
    }
}

pub fn state(state: i32) -> State {
    match v1::ContainerState::try_from(state) {
        Ok(v1::ContainerState::ContainerCreated) => State::Created,
        Ok(v1::ContainerState::ContainerRunning) => State::Running,
        Ok(v1::ContainerState::ContainerExited) => State::Exited,
        _ => State::Unknown,
    }
}

/// Converts a CRI container status.
pub fn container(status: &v1::ContainerStatus, sandbox_id: &str) -> Container {
    let state = state(status.state);
    let exited = state == State::Exited;
    let recursive = status.mounts.iter().filter(|m| m.recursive_read_only);
    Container {
        id: status.id.clone(),
        name: labels::container_name(&status.labels, status.metadata.as_ref()),
        sandbox_id: sandbox_id.to_owned(),
        state,
        created_at: status.created_at,
        started_at: if state == State::Created { 0 } else { status.started_at },
        finished_at: if exited { status.finished_at } else { 0 },
        exit_code: if exited { status.exit_code } else { 0 },
        reason: if exited { status.reason.clone() } else { String::new() },
        message: if exited { status.message.clone() } else { String::new() },
        image: status.image.as_ref().map(|i| i.image.clone()).unwrap_or_default(),
        image_ref: status.image_ref.clone(),
        hash: labels::hash_of(&status.annotations),
        restart_count: labels::restart_count_of(&status.annotations),
        user: status.user.as_ref().and_then(|u| u.linux.clone()),
        recursive_read_only: recursive.map(|m| m.container_path.clone()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_life_does_not_go_by_the_clock() {
        let life = |restart_count: i32, created_at: i64| Container {
            name: "c".into(),
            restart_count,
            created_at,
            ..Container::default()
        };
        let mut observed =
            PodRuntimeState { containers: vec![life(0, 100), life(1, 50)], ..PodRuntimeState::default() };
        observed.sort();
        assert_eq!(observed.container("c"), Some(&life(1, 50)));
    }

    #[test]
    fn every_new_death_counts() {
        let look = |id: &str, state: State| PodRuntimeState {
            containers: vec![Container { id: id.into(), name: "c".into(), state, ..Container::default() }],
            ..PodRuntimeState::default()
        };
        let first = look("1", State::Exited);
        assert!(first.has_died_since(&PodRuntimeState::default(), "c"));
        assert!(look("2", State::Exited).has_died_since(&first, "c"));
        assert!(!look("2", State::Created).has_died_since(&first, "c"));
        assert!(!first.has_died_since(&first, "c"));
    }
}
