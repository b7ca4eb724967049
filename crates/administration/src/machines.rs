//! The machines, and the progress of their latest rollout.

use anyhow::{Context, Result};
use api::core::v1::Node;
use client::ListParams;
use machine::configs::membership::MemberConfig;
use replication::survey::{self, Server};
use rollout::awaited;
use rollout::machine_comparison::{MachineComparison, MachineVersion, node_status};
use rollout::model::{Change, View};
use rollout::progress::{heading, step};
use rollout::records::Records;
use serde_json::{Value, json};

use super::{Call, access};

const HIDDEN: &str = "(hidden)";
/// A shorter value would be found in ordinary words of a message.
const MIN_HIDDEN_IN_MESSAGE: usize = 6;

/// The part of a setting's value that may be a secret: the value of a component's flag, or a URL's credentials. Settings
/// that are always secret are in no report.
fn secret_part<'a>(key: &str, value: &'a str) -> Option<&'a str> {
    let part = match key.ends_with("-arg") {
        true => value.split_once('=')?.1,
        false => value.split_once("://").map_or(value, |(_, rest)| rest).rsplit_once('@')?.0,
    };
    Some(part).filter(|part| !part.is_empty())
}

fn hide_secret(key: &str, value: &str) -> String {
    match secret_part(key, value).and_then(|part| value.rsplit_once(part)) {
        Some((before, after)) => format!("{before}{HIDDEN}{after}"),
        None => value.to_owned(),
    }
}

/// A machine's error may quote the value that it has refused.
fn hide_in_message(change: &Change, message: &str) -> String {
    let Change::Settings(settings) = change else { return message.to_owned() };
    let parts = settings.iter().flat_map(|(key, values)| values.iter().filter_map(|it| secret_part(key, it)));
    parts
        .filter(|part| part.len() >= MIN_HIDDEN_IN_MESSAGE)
        .fold(message.to_owned(), |message, part| message.replace(part, HIDDEN))
}

async fn view(call: &Call) -> Result<View> {
    Records::new(&call.shared.store, &call.settings).view().await
}

fn describe(machine: &MachineVersion, node: Option<&Node>, member: Option<&Server>, is_own: bool) -> Value {
    let status = node.map(node_status);
    let is_ready = (is_own || node.is_some() || member.is_some())
        && status.as_ref().is_none_or(|status| status.ready)
        && member.is_none_or(Server::is_working);
    let mut notes = Vec::from_iter(member.filter(|it| !it.is_working()).map(Server::to_string));
    if let Some(status) = status {
        notes.extend((!status.ready).then_some(status.message));
        notes.extend(status.pressures);
    }
    json!({
        "name": machine.name, "role": machine.role, "version": machine.version, "ready": is_ready, "notes": notes,
        "hasNode": node.is_some(), "leader": member.is_some_and(|member| member.leader),
    })
}

pub async fn list(call: &Call) -> Result<Value> {
    let nodes = call.admin.list::<Node>("", &ListParams::default()).await.context("listing nodes")?.items;
    let MachineComparison { machines, mut differing_settings, .. } =
        MachineComparison::of(&view(call).await?, &nodes);
    let members =
        survey::of_local_member(&call.shared.directory, MemberConfig::of(&call.settings).as_ref()).await?;
    for (key, servers) in &mut differing_settings {
        servers.values_mut().flatten().for_each(|value| *value = hide_secret(key, value));
    }
    let nodes = ordered::btree_map(nodes.iter().map(|it| (it.metadata.name.as_ref(), it)));
    let items = machines.iter().map(|machine| {
        let member = members.iter().find(|member| member.name == machine.name);
        let node = nodes.get(&Some(&machine.name)).copied();
        describe(machine, node, member, machine.name == call.settings.node_name)
    });
    Ok(json!({
        "items": Vec::from_iter(items),
        "differingSettings": differing_settings,
        "problems": Vec::from_iter(survey::problem(&members)),
        "acceptsServers": access::member_token_refusal(call).is_none(),
    }))
}

/// Without the rollout's ID, with which a client could download its packages.
pub async fn rollouts(call: &Call) -> Result<Value> {
    let View { state, machines, .. } = view(call).await?;
    let items = state.rollout.iter().map(|rollout| {
        let hide = |message: &String| hide_in_message(&rollout.change, message);
        let steps = machines.iter().filter(|it| rollout.change.concerns(it.role)).map(|machine| {
            json!({
                "name": machine.name,
                "skipped": !machine.takes_part_in(rollout),
                "step": step(machine, rollout).as_ref().map(hide),
                "message": machine.progress(rollout).and_then(|it| it.message.as_ref()).map(hide),
            })
        });
        json!({
            "change": rollout.change.to_string(),
            "phase": rollout.phase,
            "description": heading(rollout),
            "failure": rollout.failure.as_ref().map(hide),
            "waitingFor": if rollout.phase.is_over() { Vec::new() } else { awaited(rollout, &machines) },
            "machines": Vec::from_iter(steps),
        })
    });
    Ok(json!({"items": Vec::from_iter(items)}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_may_be_secret_are_hidden() {
        for (key, value, expected) in [
            ("snapshot-retention", "3", "3"),
            ("backup-repository", "s3://bucket/a", "s3://bucket/a"),
            ("backup-schedule", "@daily", "@daily"),
            ("etcd-s3-proxy", "http://me:p@ss@proxy:3128", "http://(hidden)@proxy:3128"),
            ("kube-apiserver-arg", "a=a", "a=(hidden)"),
            ("kube-apiserver-arg", "url=https://h/?key=1", "url=(hidden)"),
            ("kube-apiserver-arg", "profiling", "profiling"),
        ] {
            assert_eq!(hide_secret(key, value), expected);
        }
        let change = Change::Settings([("kube-apiserver-arg".into(), vec!["a=hunter22".into()])].into());
        assert_eq!(hide_in_message(&change, "n1: bad value hunter22"), "n1: bad value (hidden)");
    }
}
