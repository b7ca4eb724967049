//! Stops pods gracefully when no kubelet runs, using the annotations stored in the runtime.

use std::path::Path;
use std::time::Duration;

use api::core::v1::{Container, Pod};
use cri::v1;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;

use super::interruption;
use crate::lifecycle;
use crate::pod::labels;
use crate::pod::runtime_state::{self, State};

/// The time that a container still gets after its hook has used up the grace period, as upstream.
const MIN_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Stops the selected pods in parallel: `preStop` hooks, the stop signal, SIGKILL after each pod's grace
/// period or `max_grace`, sidecars last, and then the sandbox. A `max_grace` of zero kills at once. Nothing
/// is removed.
///
/// Returns how many pods were running. A later kubelet does not count their containers as having succeeded.
///
/// # Errors
/// The first error of the runtime. The other pods are stopped all the same.
pub async fn stop_pods(
    client: &cri::Client,
    select: impl Fn(&v1::PodSandbox) -> bool,
    max_grace: Option<Duration>,
) -> Result<usize, cri::Error> {
    let mut sandboxes = client.list_pod_sandboxes(None).await?;
    sandboxes.retain(select);
    let containers = client.list_containers(None).await?;
    let mut stops = Vec::new();
    for sandbox in &sandboxes {
        stops.push(stop_pod(client, sandbox, &containers, max_grace));
    }
    join_all(stops).await.into_iter().map(|was_running| was_running.map(usize::from)).sum()
}

async fn stop_pod(
    client: &cri::Client,
    sandbox: &v1::PodSandbox,
    containers: &[v1::Container],
    max_grace: Option<Duration>,
) -> Result<bool, cri::Error> {
    let is_alive =
        |c: &&v1::Container| matches!(runtime_state::state(c.state), State::Running | State::Unknown);
    let alive: Vec<_> =
        containers.iter().filter(|c| c.pod_sandbox_id == sandbox.id).filter(is_alive).collect();
    if alive.is_empty() && sandbox.state() != v1::PodSandboxState::SandboxReady {
        return Ok(false);
    }
    if let (Some(root), Some(uid)) =
        (sandbox.annotations.get(labels::OWNER), sandbox.labels.get(labels::POD_UID))
    {
        let of_pod = containers.iter().filter(|c| c.labels.get(labels::POD_UID) == Some(uid));
        let (running, all) =
            (alive.iter().map(|c| c.id.clone()).collect(), of_pod.map(|c| c.id.clone()).collect());
        interruption::mark(&crate::volumes::pod_dir(Path::new(root), uid), running, all).await;
    }
    let stopped = &watch::Sender::new(0);
    let mut stops = Vec::new();
    for &container in &alive {
        let rank = labels::stop_rank(&container.annotations);
        let before = alive.iter().filter(|other| labels::stop_rank(&other.annotations) < rank).count();
        let grace = labels::grace_of(&container.annotations).min(max_grace.unwrap_or(Duration::MAX));
        stops.push(async move {
            let turn = async { drop(stopped.subscribe().wait_for(|count| *count >= before).await) };
            let result = stop_container(client, container, grace, turn).await;
            stopped.send_modify(|count| *count += 1);
            result
        });
    }
    let containers_stopped: Result<(), _> = join_all(stops).await.into_iter().collect();
    // Stopping the sandbox kills any container that could not be stopped.
    unless_gone(client.stop_pod_sandbox(&sandbox.id).await).and(containers_stopped).map(|()| true)
}

/// Stops a container. The signal waits for `turn`, within the grace period. The hook runs at once, so that a
/// sidecar can start draining.
async fn stop_container(
    client: &cri::Client,
    container: &v1::Container,
    grace: Duration,
    turn: impl Future<Output = ()>,
) -> Result<(), cri::Error> {
    let mut left = Duration::ZERO;
    if !grace.is_zero() {
        let begun = Instant::now();
        let _ = tokio::time::timeout(grace, async {
            run_pre_stop(client, container).await;
            turn.await;
        })
        .await;
        // The runtime counts whole seconds.
        left = grace.saturating_sub(Duration::from_secs(begun.elapsed().as_secs())).max(MIN_GRACE_PERIOD);
    }
    unless_gone(client.stop_container(&container.id, left).await)
}

async fn run_pre_stop(client: &cri::Client, running: &v1::Container) {
    let Some(hook) = labels::pre_stop_of(&running.annotations) else { return };
    let name = labels::container_name(&running.labels, running.metadata.as_ref());
    let container = Container { name, ports: labels::ports_of(&running.annotations), ..Container::default() };
    let mut pod = Pod::default();
    pod.metadata.name = running.labels.get(labels::POD_NAME).cloned();
    pod.metadata.namespace = running.labels.get(labels::POD_NAMESPACE).cloned();
    pod.metadata.uid = running.labels.get(labels::POD_UID).cloned();
    let ip =
        if hook.http_get.is_some() { pod_ip(client, &running.pod_sandbox_id).await } else { String::new() };
    if lifecycle::run_handler(client, || (), &running.id, &ip, &pod, &container, &hook).await.is_err() {
        // The error is not logged, because it may hold secrets.
        tracing::warn!(
            pod = crate::pod::spec::full_name(&pod),
            container = container.name,
            "the preStop hook failed"
        );
    }
}

async fn pod_ip(client: &cri::Client, sandbox_id: &str) -> String {
    let sandbox = runtime_state::sandbox(&client.pod_sandbox_status(sandbox_id).await.unwrap_or_default());
    if sandbox.host_network {
        return crate::node::find_address().map_or_else(|_| "127.0.0.1".to_owned(), |ip| ip.to_string());
    }
    sandbox.ips.into_iter().next().unwrap_or_default()
}

fn unless_gone(result: Result<(), cri::Error>) -> Result<(), cri::Error> {
    result.or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })
}
