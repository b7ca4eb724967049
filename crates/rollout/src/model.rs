//! What the store holds about rollouts, and what machines and commands are sent of it.

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::version::Release;
use serde::{Deserialize, Serialize};
use settings::data_dir::trial::Stage;
use settings::{ClusterSettings, Role};

/// One record, so that a rollout ends and its settings become the cluster's in the same write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    pub settings: ClusterSettings,
    /// The latest one, also after its end.
    pub rollout: Option<Rollout>,
}

impl State {
    pub fn active(&self) -> Option<&Rollout> {
        self.rollout.as_ref().filter(|rollout| !rollout.phase.is_over())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rollout {
    /// Random, in hex. A machine that knows it may download the packages.
    pub id: String,
    pub change: Change,
    /// How long a machine may take to become healthy.
    pub timeout_seconds: u64,
    /// The machines that it does not wait for.
    pub skipped: BTreeSet<String>,
    pub phase: Phase,
    /// The only machine that may restart.
    pub turn: Option<String>,
    /// Why it goes back.
    pub failure: Option<String>,
}

impl Rollout {
    pub fn new(id: String, change: Change, timeout_seconds: u64, skipped: BTreeSet<String>) -> Rollout {
        Rollout { id, change, timeout_seconds, skipped, phase: Phase::Prepare, turn: None, failure: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    Prepare,
    Try,
    Commit,
    Done,
    GoBack,
    Undone,
}

impl Phase {
    pub fn is_over(self) -> bool {
        matches!(self, Phase::Done | Phase::Undone)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Change {
    /// Only the keys that change. With none, only servers that can serve a newer version of Kubernetes restart.
    Settings(ClusterSettings),
    Upgrade(Upgrade),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// For messages. A machine takes the version from the signed checksums.
    pub version: String,
    /// The text of `SHA256SUMS`.
    pub checksums: String,
    pub signature: String,
    /// The URL of the server that has the files.
    pub origin: String,
    /// The names and sizes of those files.
    pub files: BTreeMap<String, u64>,
}

impl Change {
    pub fn concerns(&self, role: Role) -> bool {
        role == Role::Server || matches!(self, Change::Upgrade(_))
    }

    /// Whether the command for one resumes the other.
    pub fn is_same_as(&self, other: &Change) -> bool {
        match (self, other) {
            (Change::Upgrade(one), Change::Upgrade(other)) => one.checksums == other.checksums,
            _ => self == other,
        }
    }
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Change::Settings(changes) if changes.is_empty() => {
                write!(f, "the move to Kubernetes {}", Release::BINARY)
            }
            Change::Settings(changes) => {
                write!(f, "the change of {}", Vec::from_iter(changes.keys().map(String::as_str)).join(", "))
            }
            Change::Upgrade(upgrade) => write!(f, "the upgrade to {}", upgrade.version),
        }
    }
}

/// What a machine says about itself. It is written only when it changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub version: String,
    /// The newest version that its program can serve.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Release>,
    /// `x86_64` or `aarch64`.
    pub architecture: String,
    /// On a server, the values with which it runs.
    pub settings: Option<ClusterSettings>,
    pub progress: Option<Progress>,
    /// Why its next step has to wait.
    pub waiting: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub rollout: String,
    pub stage: Stage,
    pub message: Option<String>,
}

/// A server, a witness, or a node that has reported. A node with another kubelet takes no part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub name: String,
    pub role: Role,
    pub report: Option<Report>,
}

impl Machine {
    pub fn progress(&self, rollout: &Rollout) -> Option<&Progress> {
        self.report.as_ref()?.progress.as_ref().filter(|progress| progress.rollout == rollout.id)
    }

    pub fn takes_part_in(&self, rollout: &Rollout) -> bool {
        rollout.change.concerns(self.role) && !rollout.skipped.contains(&self.name)
    }
}

/// What a command sees.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct View {
    pub state: State,
    /// In the order of their turns: workers come last.
    pub machines: Vec<Machine>,
    /// The nodes that have not reported.
    pub other_nodes: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As the first release with rollouts stores them.
    #[test]
    fn the_first_format_is_read() {
        let state = r#"{"settings":{"tls-san":["a"]},"rollout":{"id":"1f","change":{"upgrade":{"version":"0.4.0","checksums":"c","signature":"s","origin":"https://192.0.2.1:6443","files":{"install.sh":9}}},"timeoutSeconds":300,"skipped":["w"],"phase":"goBack","turn":"a","failure":"b: no"}}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<State>(state).unwrap()).unwrap(), state);
        let report = r#"{"version":"0.3.0","architecture":"x86_64","settings":{"tls-san":["a"]},"progress":{"rollout":"1f","stage":"healthy","message":null},"waiting":null}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Report>(report).unwrap()).unwrap(), report);
    }
}
