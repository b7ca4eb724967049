//! Waits during a start until this run's kubelet reports its node Ready.

use std::time::Duration;

use anyhow::{Context, Result};
use api::core::v1::{Node, NodeCondition};
use client::{Client, Informer, ListParams};
use jiff::Timestamp;
use machine::check::pressures;
use process::world::World;
use settings::problems::{Problem, Problems};
use settings::{Directory, Role, Settings};
use tasks::Tasks;
use tokio::sync::watch;

use crate::progress::Progress;
use crate::runtime::CNI_DIRECTORIES;

/// How long the kubelet may take to replace the status of an earlier run. A webhook that is down can block
/// that indefinitely, and the user needs a running API server to remove it.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(20);
const SUBJECT: &str = "node status";

#[derive(Clone, PartialEq, Eq)]
enum State {
    Unseen,
    /// The Node has the status of an earlier run.
    Stale,
    /// No server responds, and the Node is the saved one.
    Saved,
    NotReady(String),
    Ready,
}

impl State {
    fn lacks_network(&self) -> bool {
        matches!(self, State::NotReady(message) if message.contains("NetworkReady=false"))
    }
}

/// Returns whether the node is Ready. If not, its status cannot be written, it awaits the user's CNI plugin, it
/// runs from its saved state, or a server's wait has timed out. That is a reported problem.
pub async fn wait(
    client: Client,
    directory: &Directory,
    settings: &Settings,
    world: &World,
    progress: &Progress,
    tasks: &Tasks,
) -> Result<bool> {
    let (name, awaits_plugin) = (&settings.node_name, !settings.has_own_pod_network());
    let own = ListParams::fields(format!("metadata.name={name}"));
    let nodes: Informer<Node> = Informer::new(client, "", own, world.entropy.clone());
    let (sender, state) = watch::channel(State::Unseen);
    let (clock, started) = (world.clock.clone(), progress.started);
    nodes.add_handler(move |event| {
        if event.object().metadata.resource_version.is_none() {
            sender.send_replace(State::Saved);
            return;
        }
        let conditions = event.object().status.iter().flat_map(|status| status.conditions.iter().flatten());
        for ready in conditions.filter(|condition| condition.type_ == "Ready") {
            sender.send_replace(match ready.status.as_str() {
                _ if !is_of_this_start(ready, started, clock.now()) => State::Stale,
                "True" => State::Ready,
                _ => State::NotReady(ready.message.clone().unwrap_or_default()),
            });
        }
    });
    let (problems, done) = (Problems::of(directory), tasks.shutdown().child_token());
    let tasks = tasks.named("node-readiness").until(done.clone());
    nodes.start(&tasks);

    let why = || match &*state.borrow() {
        State::NotReady(message) => match problems.list().iter().find(|it| it.subject == CNI_DIRECTORIES) {
            Some(problem) => format!("{message}; {}", problem.remedy),
            None => message.clone(),
        },
        _ => "the kubelet has not reported yet".to_owned(),
    };
    let what = format!("node {name} to be Ready");
    let waited = progress
        .wait_with_notices(&what, why, progress.ready_within, outcome(state.clone(), awaits_plugin))
        .await;
    let (is_ready, timeout) = match waited {
        Ok(is_ready) => (is_ready?, None),
        // A server's API is of use without its node.
        Err(error) if settings.role() == Role::Server => (false, Some(error)),
        Err(error) => return Err(error),
    };
    for pressure in nodes.store().list().iter().flat_map(|node| pressures(node)) {
        progress.report(&format!("but node {name} has {pressure}"));
    }
    if is_ready {
        // Its own check may notice only after the start has listed the problems.
        problems.clear(CNI_DIRECTORIES);
        done.cancel();
        return Ok(true);
    }
    if *state.borrow() == State::Saved {
        done.cancel();
        return Ok(false);
    }
    let lacks_plugin = awaits_plugin && state.borrow().lacks_network();
    let awaits_ready = lacks_plugin || timeout.is_some();
    problems.report(&match (timeout, lacks_plugin) {
        (Some(error), _) => {
            Problem::blocking(SUBJECT, error.to_string(), format!("see corten logs{}", directory.as_flag()))
        }
        (None, true) => Problem::warning(
            SUBJECT,
            format!("node {name} is not Ready until it has a CNI plugin (--pod-network none)"),
            "install one, such as flannel, into /etc/cni/net.d and /opt/cni/bin; NetworkPolicy is left to it",
        ),
        (None, false) => Problem::error(
            SUBJECT,
            format!("the kubelet has not updated the Node {name} since this start"),
            format!(
                "see corten logs{}; an admission webhook that is down may refuse it",
                directory.as_flag()
            ),
        ),
    });
    let mut state = state;
    tasks.job("report", async move {
        let is_over =
            |state: &State| if awaits_ready { *state == State::Ready } else { *state != State::Stale };
        if state.wait_for(is_over).await.is_ok() {
            problems.clear(SUBJECT);
        }
        done.cancel();
    });
    Ok(false)
}

async fn outcome(mut state: watch::Receiver<State>, awaits_plugin: bool) -> Result<bool> {
    let mut until =
        async |is: fn(&State) -> bool| state.wait_for(is).await.map(drop).context("waiting for the node");
    until(|state| *state != State::Unseen).await?;
    if tokio::time::timeout(FIRST_REPORT_TIMEOUT, until(|state| *state != State::Stale)).await.is_err() {
        return Ok(false);
    }
    // The plugin is usually a DaemonSet, which the user can apply only after the start.
    let last = state
        .wait_for(|state| {
            matches!(state, State::Ready | State::Saved) || (awaits_plugin && state.lacks_network())
        })
        .await;
    Ok(*last.context("waiting for the node")? == State::Ready)
}

/// Whether this run's kubelet has written the condition, and not the one before a restart or a power cut.
/// Heartbeats have whole seconds, and the clock may be set back during a boot.
fn is_of_this_start(condition: &NodeCondition, started: Timestamp, now: Timestamp) -> bool {
    let since = if now < started { now.as_second() - 10 } else { started.as_second() };
    condition.last_heartbeat_time.as_ref().is_some_and(|time| time.0.as_second() >= since)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ready_condition_of_an_earlier_run_does_not_count() {
        let at = |second| Timestamp::from_second(second).unwrap();
        for (heartbeat, now, expect) in [(99, 101, false), (100, 100, true), (105, 500, true), (49, 50, true)]
        {
            let last_heartbeat_time = Some(api::meta::v1::Time(at(heartbeat)));
            let condition = NodeCondition { last_heartbeat_time, ..NodeCondition::default() };
            assert_eq!(is_of_this_start(&condition, at(100), at(now)), expect, "{heartbeat} at {now}");
        }
    }
}
