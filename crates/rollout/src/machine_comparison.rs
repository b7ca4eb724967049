//! Compares the machines: their versions, their settings, their readiness, and a rollout.

use std::collections::BTreeMap;

use api::core::v1::Node;
use machine::check;
use serde::Serialize;
use settings::Role;

use crate::model::{Machine, Phase, View};
use crate::progress::heading;
use crate::{awaited, differing_settings};

/// Empty except on a server.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MachineComparison {
    pub machines: Vec<MachineVersion>,
    /// By key, and then by server. An empty list is the default.
    pub differing_settings: BTreeMap<String, BTreeMap<String, Vec<String>>>,
    /// The one that is under way.
    pub rollout: Option<RolloutStatus>,
}

#[derive(Serialize)]
pub struct MachineVersion {
    pub name: String,
    pub role: Role,
    /// Corten's. `None` for another kubelet.
    pub version: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RolloutStatus {
    pub phase: Phase,
    pub description: String,
    pub waiting_for: Vec<String>,
}

impl MachineComparison {
    pub fn of(view: &View, nodes: &[Node]) -> MachineComparison {
        let of_kubelet = |name: &String| {
            let node = nodes.iter().find(|node| node.metadata.name.as_ref() == Some(name))?;
            let version = &node.status.as_ref()?.node_info.as_ref()?.kubelet_version;
            Some(version.split_once("+corten")?.1.to_owned())
        };
        let others = view.other_nodes.iter().map(|name| Machine {
            name: name.clone(),
            role: Role::Worker,
            report: None,
        });
        let machines = view.machines.iter().cloned().chain(others).map(|Machine { name, role, report }| {
            MachineVersion {
                version: report.map(|report| report.version).or_else(|| of_kubelet(&name)),
                name,
                role,
            }
        });
        let rollout = view.state.active().map(|rollout| RolloutStatus {
            phase: rollout.phase,
            description: heading(rollout).unwrap_or_default(),
            waiting_for: awaited(rollout, &view.machines).into_iter().map(str::to_owned).collect(),
        });
        MachineComparison {
            machines: machines.collect(),
            differing_settings: differing_settings(&view.machines),
            rollout,
        }
    }
}

#[derive(Serialize)]
pub struct NodeStatus {
    pub name: String,
    pub ready: bool,
    pub message: String,
    pub pressures: Vec<String>,
}

pub fn node_status(node: &Node) -> NodeStatus {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    let ready = conditions.into_iter().flatten().find(|condition| condition.type_ == "Ready");
    NodeStatus {
        name: node.metadata.name.clone().unwrap_or_default(),
        ready: ready.is_some_and(|ready| ready.status == "True"),
        message: match ready {
            Some(ready) => ready.message.clone().unwrap_or_default(),
            None => "its kubelet has not reported yet".to_owned(),
        },
        pressures: check::pressures(node),
    }
}
