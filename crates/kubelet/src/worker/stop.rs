//! Pod termination. Containers are stopped first. Then volumes and cgroups are removed, then the runtime's
//! containers and sandboxes, and last the Pod object.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use api::core::v1::Pod;
use api::meta::v1::DeleteOptions;
use futures::future::join_all;
use tokio::sync::watch;

use super::{DesiredState, RETRY, Stage, Step, Worker};
use crate::lifecycle;
use crate::log_rotation::files;
use crate::pod::plan::KillReason;
use crate::pod::runtime_state::{Container, PodRuntimeState, Sandbox, State};
use crate::pod::{restart_all, spec, status};

/// The minimum grace period in seconds, so that a container is not killed while it is already exiting.
const MIN_GRACE_PERIOD: i64 = 2;
/// The pause before all containers restart. As upstream, they have no back-off, because the runtime no longer
/// has their crashes. The pause keeps a container that exits at once from causing a busy loop.
const RESTART_ALL_PAUSE: Duration = Duration::from_secs(1);

impl Worker {
    /// Stops one container: the `preStop` hook, the stop signal, and SIGKILL after the rest of the grace
    /// period.
    pub(super) async fn kill(
        &self,
        pod: &Pod,
        seen: &Container,
        message: &str,
        grace: i64,
    ) -> Result<(), cri::Error> {
        self.kill_in_turn(pod, seen, message, grace, async {}).await
    }

    /// The signal waits for `turn`, within the grace period. The hook runs at once, so that a sidecar can
    /// start draining.
    async fn kill_in_turn(
        &self,
        pod: &Pod,
        seen: &Container,
        message: &str,
        grace: i64,
        turn: impl Future<Output = ()>,
    ) -> Result<(), cri::Error> {
        let context = &self.context;
        let limit = Duration::from_secs(u64::try_from(grace).unwrap_or_default());
        context.events.container(pod, &seen.name, false, "Killing", message);
        let begun = tokio::time::Instant::now();
        let container = spec::container(pod, &seen.name);
        let hook = container.as_ref().and_then(|c| c.lifecycle.as_ref()?.pre_stop.clone());
        if let (Some(container), Some(hook)) = (&container, hook.filter(|_| grace > 0)) {
            let ip = self.ip_of(pod).await;
            let running = lifecycle::run(context, &seen.id, &ip, pod, container, &hook);
            if let Ok(Err(error)) = tokio::time::timeout(limit, running).await {
                tracing::warn!(container = seen.name, "the preStop hook failed");
                tracing::debug!("{error}");
                context.events.container(pod, &seen.name, true, "FailedPreStopHook", "PreStopHook failed");
            }
        }
        let _ = tokio::time::timeout(limit.saturating_sub(begun.elapsed()), turn).await;
        let left = (grace - begun.elapsed().as_secs() as i64).max(MIN_GRACE_PERIOD);
        let left = Duration::from_secs(u64::try_from(left).unwrap_or_default());
        match context.runtime.client.stop_container(&seen.id, left).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    async fn ip_of(&self, pod: &Pod) -> String {
        if spec::host_network(pod) {
            return self.context.pod_host_ips().first().cloned().unwrap_or_default();
        }
        let observed = self.context.runtime.observe(spec::uid(pod)).await.unwrap_or_default();
        status::sorted_ips(observed.ips(), &self.context.host_ips).into_iter().next().unwrap_or_default()
    }

    /// The grace period of a container that is killed individually.
    pub(super) fn grace_for(&self, pod: &Pod, name: &str, why: KillReason) -> i64 {
        let container = spec::container(pod, name);
        let probe = container.and_then(|c| match why {
            KillReason::Liveness => c.liveness_probe,
            KillReason::Startup => c.startup_probe,
            KillReason::Changed | KillReason::Unknown => None,
        });
        probe.and_then(|p| p.termination_grace_period_seconds).unwrap_or_else(|| spec::grace_seconds(pod))
    }

    /// Stops all containers and the sandbox. Sidecars stop last, in reverse order.
    pub(super) async fn kill_all(
        &self,
        pod: &Pod,
        observed: &PodRuntimeState,
        grace: i64,
    ) -> Result<(), cri::Error> {
        let sidecars: Vec<&str> = spec::init_containers(pod)
            .iter()
            .filter(|c| spec::is_sidecar(c))
            .map(|c| c.name.as_str())
            .collect();
        let alive = |c: &&Container| matches!(c.state, State::Running | State::Unknown);
        let rank = |c: &Container| sidecars.iter().rev().position(|name| *name == c.name);
        let all: Vec<_> = observed.containers.iter().filter(alive).map(|c| (rank(c), c)).collect();
        let stopped = &watch::Sender::new(0);
        let stops = all.iter().map(|(rank, c)| {
            let before = all.iter().filter(|(other, _)| other < rank).count();
            async move {
                let turn = async { drop(stopped.subscribe().wait_for(|count| *count >= before).await) };
                let killed =
                    self.kill_in_turn(pod, c, &format!("Stopping container {}", c.name), grace, turn).await;
                stopped.send_modify(|count| *count += 1);
                killed
            }
        });
        join_all(stops).await.into_iter().collect::<Result<(), _>>()?;
        self.release_dead(observed, |sandbox| !sandbox.ready).await;
        self.stop_sandboxes(observed, |sandbox| sandbox.ready).await?;
        if !observed.sandboxes.is_empty() {
            // The runtime considers the processes of a killed shim dead. They would keep running beside their
            // replacements.
            self.context.cgroups.kill(&self.context.cgroups.tree().pod(pod));
        }
        Ok(())
    }

    /// Stops a pod's containers without a grace period and removes them, so that all of them restart.
    pub(super) async fn remove_for_restart(&mut self, pod: &Pod, observed: &PodRuntimeState) -> Step {
        if let Err(error) = self.remove_containers(pod, &restart_all::to_remove(pod, observed)).await {
            tracing::warn!("restarting all containers: {error}");
            return Step::Wait(RETRY);
        }
        self.reasons.clear();
        self.paused_until = Some(tokio::time::Instant::now() + RESTART_ALL_PAUSE);
        Step::Again
    }

    async fn remove_containers(&self, pod: &Pod, all: &[&Container]) -> Result<(), cri::Error> {
        let mut stops = Vec::new();
        for container in all {
            if matches!(container.state, State::Running | State::Unknown) {
                stops.push(self.kill(pod, container, "Stopping container to restart all containers", 0));
            }
        }
        for result in join_all(stops).await {
            result?;
        }
        for container in all {
            self.context.runtime.client.remove_container(&container.id).await?;
            self.unlink(pod, container);
            // The newest log is kept, because the next instance derives its restart count from it.
            let before = format!("{}.log", container.restart_count.saturating_sub(1));
            files::remove(&self.context.log_dir(pod).join(&container.name).join(before));
        }
        Ok(())
    }

    /// One step of a terminating pod.
    pub(super) async fn terminate(&mut self, desired: &DesiredState) -> Step {
        let pod = desired.pod.clone();
        let uid = spec::uid(&pod).to_owned();
        self.context.probes.stop_liveness_and_startup(&uid);
        let observed = match self.observe(&pod).await {
            Ok(observed) => observed,
            Err(step) => return step,
        };
        self.show(&pod, &observed, false);
        let ends_now = !spec::is_terminal(spec::status(&pod).phase.as_deref());
        if ends_now || observed.has_running() || observed.sandboxes.iter().any(|s| s.ready) {
            let grace = desired.grace();
            let mut shorter = self.desired.clone();
            let stopped = tokio::select! {
                biased;
                // The pod was deleted again, with a shorter grace period.
                _ = shorter.wait_for(|d| d.grace() < grace) => return Step::Again,
                stopped = self.kill_all(&pod, &observed, grace) => stopped,
            };
            if let Err(error) = stopped {
                let text = crate::images::describe(&error);
                self.context.events.pod(&pod, true, "FailedKillPod", &format!("error killing pod: {text}"));
                return Step::Failed;
            }
        }
        self.context.probes.remove(&uid);
        let observed = match self.observe(&pod).await {
            Ok(observed) => observed,
            Err(step) => return step,
        };
        if observed.has_running() {
            return Step::Wait(Duration::from_millis(100));
        }
        self.reasons.clear();
        self.show(&pod, &observed, true);
        self.stage = Stage::Terminated;
        Step::Again
    }

    /// One step of a terminated pod: cleans up, and finishes once the pod is deleted.
    pub(super) async fn finish(&mut self, desired: &DesiredState) -> Step {
        let pod = desired.pod.clone();
        if !spec::is_terminal(spec::status(&pod).phase.as_deref()) {
            // A datastore restored from a snapshot has lost the terminal status, and nothing else would write
            // it again.
            self.writer.write(self.shown.lock().unwrap_or_else(PoisonError::into_inner).clone());
        }
        if let Some(order) = &desired.shutdown {
            self.confirm_stopped(order).await;
        }
        if !self.cleaned {
            if let Err(error) = self.clean(&pod).await {
                tracing::warn!("cleaning up: {error}");
                return Step::Wait(RETRY);
            }
            if let Err(error) = self.free_if_evicted(&pod).await {
                tracing::warn!("cleaning up an evicted pod: {error}");
                return Step::Wait(RETRY);
            }
            self.cleaned = true;
        }
        if let Some(notice) = &desired.evicted {
            notice.freed.cancel();
        }
        let deleted = pod.metadata.deletion_timestamp.is_some();
        if !deleted && !desired.removed {
            let Ok(observed) = self.observe(&pod).await else { return Step::Failed };
            if !self.release_dead(&observed, Sandbox::lingers).await {
                return Step::Failed;
            }
            // Its containers are kept for their logs.
            return Step::Wait(Duration::from_secs(3600));
        }
        self.writer.flush().await;
        if let Err(error) = self.remove(&pod).await {
            tracing::warn!("removing the pod: {error}");
            return Step::Wait(RETRY);
        }
        if deleted && !desired.removed && !spec::is_static(&pod) {
            let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
            let options = client::with_uid(options, spec::uid(&pod));
            match self.context.client.delete::<Pod>(spec::namespace(&pod), spec::name(&pod), &options).await {
                Ok(()) => {}
                Err(error) if error.is_not_found() || error.is_conflict() => {}
                Err(error) => {
                    tracing::warn!("deleting the pod: {}", error.chain());
                    return Step::Wait(RETRY);
                }
            }
            // The informer will report the deletion.
            return Step::Wait(Duration::from_secs(10));
        }
        Step::Gone
    }

    /// Removes the volumes and the cgroup of a pod whose containers have exited.
    async fn clean(&mut self, pod: &Pod) -> Result<(), String> {
        let uid = spec::uid(pod);
        self.context.tokens.forget(uid);
        self.context.pod_certificates.forget(uid);
        self.context.trust_bundles.unsubscribe(uid);
        self.context.objects.unregister(pod);
        self.context.allocations.release(uid);
        // These come first, because a volume's driver may be slow and the next pod may be waiting for them.
        let freed =
            self.context.release_assignments(|it| it == uid).and(self.context.user_namespaces.release(uid));
        let (devices, volumes) = (self.release_devices(pod).await, self.release_volumes(pod).await);
        devices.and(volumes).and(freed)?;
        self.context.cgroups.remove(&self.context.cgroups.tree().pod(pod)).await
    }

    /// Removes what is left of a pod in the runtime and on disk.
    pub(super) async fn remove(&self, pod: &Arc<Pod>) -> Result<(), String> {
        let uid = spec::uid(pod);
        let client = &self.context.runtime.client;
        let observed = self.context.runtime.observe(uid).await.map_err(|e| e.to_string())?;
        for container in &observed.containers {
            client.remove_container(&container.id).await.map_err(|e| e.to_string())?;
            self.unlink(pod, container);
        }
        self.stop_sandboxes(&observed, |_| true).await.map_err(|e| e.to_string())?;
        for sandbox in &observed.sandboxes {
            client.remove_pod_sandbox(&sandbox.id).await.map_err(|e| e.to_string())?;
        }
        self.context.runtime.forget(uid);
        self.teardown(self.context.pod_dir(uid)).await?;
        match std::fs::remove_dir_all(self.context.log_dir(pod)) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(format!("removing the logs: {e}")),
            _ => Ok(()),
        }
    }

    fn unlink(&self, pod: &Pod, container: &Container) {
        if let Some(path) = self.legacy_log(pod, &container.name, &container.id) {
            let _ = std::fs::remove_file(path);
        }
    }

    /// Garbage-collects dead containers, except for the newest of each name and those that the configuration
    /// keeps, and dead sandboxes without containers.
    pub(super) async fn collect(&self, observed: &PodRuntimeState) {
        let keep = self.context.config.max_dead_containers_per_container;
        let pod = self.desired.borrow().pod.clone();
        let client = &self.context.runtime.client;
        for container in garbage(observed, keep) {
            match client.remove_container(&container.id).await {
                Ok(()) => {
                    self.unlink(&pod, container);
                    let log = self
                        .context
                        .log_dir(&pod)
                        .join(&container.name)
                        .join(format!("{}.log", container.restart_count));
                    files::remove(&log);
                }
                Err(error) => tracing::debug!("removing a dead container: {error}"),
            }
        }
        self.release_dead(observed, Sandbox::lingers).await;
        for sandbox in observed.sandboxes.iter().skip(1).filter(|s| !s.ready) {
            if !observed.containers.iter().any(|c| c.sandbox_id == sandbox.id) {
                let _ = client.remove_pod_sandbox(&sandbox.id).await;
            }
        }
    }
}

/// Selects the dead containers to remove: those that are not the newest of their name, beyond `keep` dead
/// instances. An old container that never ran is always removed.
fn garbage(observed: &PodRuntimeState, keep: usize) -> Vec<&Container> {
    let mut out = Vec::new();
    let mut seen: std::collections::BTreeMap<&str, usize> = Default::default();
    let mut newest: std::collections::BTreeSet<&str> = Default::default();
    for c in &observed.containers {
        let first = newest.insert(&c.name);
        // A kubelet exited between creating and starting this container, and the next kubelet created
        // another.
        if c.state == State::Created && !first {
            out.push(c);
        }
        if c.state != State::Exited {
            continue;
        }
        let dead = seen.entry(&c.name).or_default();
        *dead += 1;
        if !first && *dead > keep {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_dead_container_stays() {
        for (containers, keep, expect) in [
            ("a", 1, ""),
            ("aX", 1, ""),
            ("aXX", 1, "2"),
            ("XXX", 1, "1 2"),
            ("X", 0, ""),
            ("aXX", 2, ""),
            ("CX", 1, ""),
            ("aCX", 1, "1"),
        ] {
            let container = |(i, c): (usize, char)| Container {
                id: i.to_string(),
                name: "c".into(),
                state: match c {
                    'X' => State::Exited,
                    'C' => State::Created,
                    _ => State::Running,
                },
                ..Container::default()
            };
            let observed = PodRuntimeState {
                containers: containers.chars().enumerate().map(container).collect(),
                ..PodRuntimeState::default()
            };
            let ids: Vec<&str> = garbage(&observed, keep).iter().map(|c| c.id.as_str()).collect();
            assert_eq!(ids.join(" "), expect, "{containers} {keep}");
        }
    }
}
