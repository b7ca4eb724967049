//! The part of `corten status` that compares the machines: their versions, their settings, and a rollout.

use std::collections::BTreeMap;

use anyhow::Result;
use api::core::v1::Node;
use client::Client;
use machine::{Directory, Role};
use membership::rollout::endpoint::{self, Command};
use membership::rollout::model::{Machine, Phase};
use membership::rollout::{awaited, differing_settings};
use serde::Serialize;

/// Empty except on a server.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MachineComparison {
    machines: Vec<MachineVersion>,
    /// By key, and then by server. An empty list is the default.
    differing_settings: BTreeMap<String, BTreeMap<String, Vec<String>>>,
    /// The one that is under way.
    rollout: Option<RolloutStatus>,
}

#[derive(Serialize)]
struct MachineVersion {
    name: String,
    role: Role,
    /// Corten's. `None` for another kubelet.
    version: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RolloutStatus {
    phase: Phase,
    description: String,
    waiting_for: Vec<String>,
}

impl MachineComparison {
    pub async fn observe(
        client: &Client,
        directory: &Directory,
        nodes: &[Node],
    ) -> Result<MachineComparison> {
        let view = endpoint::send(client, directory, Command::View).await?;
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
            description: super::rollout::heading(rollout).unwrap_or_default(),
            waiting_for: awaited(rollout, &view.machines).into_iter().map(str::to_owned).collect(),
        });
        Ok(MachineComparison {
            machines: machines.collect(),
            differing_settings: differing_settings(&view.machines),
            rollout,
        })
    }

    /// Each with its label.
    pub fn rows(&self, which: &str) -> Vec<(&'static str, String)> {
        let mut rows = Vec::new();
        if self.machines.len() > 1 {
            let versions = self.machines.iter().map(|machine| {
                (
                    &machine.name,
                    machine.version.as_ref().map_or("unknown".to_owned(), |it| format!("corten {it}")),
                )
            });
            rows.push(("versions", by_value(versions)));
        }
        for (key, servers) in &self.differing_settings {
            let text = |values: &[String]| {
                if values.is_empty() { "the default".to_owned() } else { values.join(",") }
            };
            let values = by_value(servers.iter().map(|(name, values)| (name, text(values))));
            rows.push(("differs", format!("{key}: {values}")));
        }
        rows.extend(self.rollout.iter().map(|RolloutStatus { description, waiting_for, .. }| {
            let names = waiting_for.join(", ");
            ("rollout", format!("{description}; waiting for {names}; corten rollout watch{which} follows it"))
        }));
        // A worker chooses its version's text.
        rows.into_iter().map(|(label, text)| (label, text.replace(char::is_control, " "))).collect()
    }
}

/// Such as `3 on a, b; 7 on c`.
fn by_value<'a>(values: impl Iterator<Item = (&'a String, String)>) -> String {
    let mut names: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    values.for_each(|(name, value)| names.entry(value).or_default().push(name));
    Vec::from_iter(names.iter().map(|(value, names)| format!("{value} on {}", names.join(", ")))).join("; ")
}
