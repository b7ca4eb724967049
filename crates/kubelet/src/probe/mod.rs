//! Startup, liveness and readiness probes, like upstream's prober.
//!
//! [`state`] applies the thresholds to a series of results (pure), [`run`] executes one probe, and [`Probes`]
//! runs one task per probe and holds the results.

mod counts;
pub mod run;
pub mod state;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use api::core::v1::{Container, Pod, PodStatus, Probe};
use apimachinery::clock::Clock;
use jiff::Timestamp;
use ordered::CollectOrdered;
use tasks::{Finished, Tasks};
use tokio::sync::Notify;
use tokio_util::sync::DropGuard;

use crate::events::Events;
use crate::pod::plan::{Health, HealthByContainer};
use crate::pod::runtime_state::{self, PodRuntimeState};
use crate::pod::spec;
use crate::pod::status::{ProbeStatus, sorted_ips};
use state::{Outcome, Series};

/// The number of attempts for a probe that cannot be executed.
const TRIES: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Startup,
    Liveness,
    Readiness,
}

impl Kind {
    fn of(self, container: &Container) -> Option<&Probe> {
        match self {
            Kind::Startup => container.startup_probe.as_ref(),
            Kind::Liveness => container.liveness_probe.as_ref(),
            Kind::Readiness => container.readiness_probe.as_ref(),
        }
    }

    /// The name used in events.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Startup => "Startup",
            Kind::Liveness => "Liveness",
            Kind::Readiness => "Readiness",
        }
    }
}

/// The probe results of a running container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Results {
    startup: Option<bool>,
    liveness: Option<bool>,
    readiness: Option<bool>,
}

/// All probes of a node.
pub struct Probes {
    client: cri::Client,
    clock: Arc<dyn Clock>,
    events: Events,
    tasks: Tasks,
    root_dir: PathBuf,
    /// The running containers, by their pod's UID.
    pods: Mutex<HashMap<String, Vec<Entry>>>,
    pub counts: counts::Counts,
}

struct Entry {
    /// The container's ID.
    id: String,
    results: Arc<Mutex<Results>>,
    /// Dropping one stops that probe.
    tasks: Vec<(Kind, DropGuard)>,
    is_terminating: bool,
}

/// The state of one probe task.
struct Task {
    kind: Kind,
    pod: Arc<Pod>,
    container: Arc<Container>,
    counts: Arc<counts::ProbeCounts>,
    id: String,
    ip: String,
    started_at: Timestamp,
    results: Arc<Mutex<Results>>,
    /// Wakes the probes that wait for the startup probe.
    started: Arc<Notify>,
    /// Notifies the pod's worker.
    wake: Arc<Notify>,
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The address at which a host-network pod is probed. Behind NAT, or after a move, the node IP is not a local
/// address. A probe sent there would leave the machine, and fail a healthy container.
fn on_this_machine(node_ip: &str) -> &str {
    if node_ip.parse().is_ok_and(linux::tcp::is_foreign) { "127.0.0.1" } else { node_ip }
}

/// A pod is not probed until the modification time of this file, which a backup sets while it freezes the pod.
pub fn pause_file(root: &Path, uid: &str) -> PathBuf {
    crate::volumes::pod_dir(root, uid).join("probes-paused-until")
}

impl Probes {
    pub fn new(
        client: cri::Client,
        clock: Arc<dyn Clock>,
        events: Events,
        tasks: Tasks,
        root: &Path,
    ) -> Probes {
        Probes {
            client,
            clock,
            events,
            tasks,
            root_dir: root.to_owned(),
            pods: Mutex::default(),
            counts: Default::default(),
        }
    }

    /// Starts probes for running containers, and stops those of other containers. The published status
    /// `shown` survives a kubelet restart: a container stays started, and stays ready until a probe fails.
    pub fn sync(
        self: &Arc<Self>,
        pod: &Arc<Pod>,
        observed: &PodRuntimeState,
        host_ips: &[String],
        shown: &PodStatus,
        wake: &Arc<Notify>,
    ) {
        let uid = spec::uid(pod);
        let ips = if spec::host_network(pod) { host_ips } else { observed.ips() };
        let ip = sorted_ips(ips, host_ips).into_iter().next().unwrap_or_default();
        let mut pods = lock(&self.pods);
        let containers = pods.entry(uid.to_owned()).or_default();
        // A node's shutdown may be called off, and its pods then need all their probes again.
        containers.retain(|entry| !entry.is_terminating && observed.running().any(|c| c.id == entry.id));
        for seen in observed.running() {
            if containers.iter().any(|entry| entry.id == seen.id) {
                continue;
            }
            let Some(container) = spec::container(pod, &seen.name) else { continue };
            if spec::is_plain_init(pod, &seen.name) {
                continue;
            }
            let mut all = shown.container_statuses.iter().chain(&shown.init_container_statuses).flatten();
            let was = all.find(|was| was.container_id.as_deref().is_some_and(|id| id.ends_with(&seen.id)));
            let ready = was.is_some_and(|was| was.ready);
            let started = ready || was.is_some_and(|was| was.started == Some(true));
            let results = Results {
                startup: (container.startup_probe.is_none() || started).then_some(true),
                liveness: Some(true),
                readiness: Some(container.readiness_probe.is_none() || ready),
            };
            containers.push(self.start(pod, Arc::new(container), seen, &ip, results, wake));
        }
    }

    fn start(
        self: &Arc<Self>,
        pod: &Arc<Pod>,
        container: Arc<Container>,
        seen: &runtime_state::Container,
        ip: &str,
        results: Results,
        wake: &Arc<Notify>,
    ) -> Entry {
        let results = Arc::new(Mutex::new(results));
        let started = Arc::new(Notify::new());
        let mut stop = Vec::new();
        for kind in [Kind::Startup, Kind::Liveness, Kind::Readiness] {
            if kind.of(&container).is_none() || kind == Kind::Startup && lock(&results).startup == Some(true)
            {
                continue;
            }
            let task = Task {
                kind,
                pod: pod.clone(),
                container: container.clone(),
                counts: self.counts.of_probe(pod, &container.name, kind),
                id: seen.id.clone(),
                ip: ip.to_owned(),
                started_at: Timestamp::from_nanosecond(i128::from(seen.started_at))
                    .unwrap_or(Timestamp::UNIX_EPOCH),
                results: results.clone(),
                started: started.clone(),
                wake: wake.clone(),
            };
            let (this, task, (tasks, guard)) = (self.clone(), Arc::new(task), self.tasks.scoped());
            tasks.restarting("probe", move |_| {
                let (this, task) = (this.clone(), task.clone());
                async move {
                    this.probe(&task).await;
                    Finished
                }
            });
            stop.push((kind, guard));
        }
        Entry { id: seen.id.clone(), results, tasks: stop, is_terminating: false }
    }

    async fn probe(&self, task: &Task) {
        let Some(probe) = task.kind.of(&task.container) else { return };
        let mut series =
            if task.kind == Kind::Readiness { Series::new(probe) } else { Series::sparing(probe) };
        // Liveness and readiness probes wait for the startup probe.
        if task.kind != Kind::Startup {
            loop {
                let notified = task.started.notified();
                if lock(&task.results).startup == Some(true) {
                    break;
                }
                notified.await;
            }
        }
        let delay = series.delay();
        let running = self.clock.now().duration_since(task.started_at);
        let running = Duration::try_from(running).unwrap_or_default();
        tokio::time::sleep(delay.saturating_sub(running)).await;
        let mut ticks = tokio::time::interval(series.period());
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            // Boxed, so that a task does not hold the state of an HTTP or gRPC client between probes.
            let outcome = Box::pin(self.once(task, probe)).await;
            task.counts.count(outcome);
            let Some(result) = series.push(outcome) else { continue };
            let changed = {
                let mut results = lock(&task.results);
                let slot = match task.kind {
                    Kind::Startup => &mut results.startup,
                    Kind::Liveness => &mut results.liveness,
                    Kind::Readiness => &mut results.readiness,
                };
                slot.replace(result) != Some(result)
            };
            if changed {
                if task.kind == Kind::Startup && result {
                    // Several tasks may wait.
                    task.started.notify_waiters();
                }
                task.wake.notify_one();
            }
            match task.kind {
                // The startup probe has succeeded, or the container is about to be killed.
                Kind::Startup => return,
                Kind::Liveness if !result => return,
                _ => {}
            }
        }
    }

    /// Runs one probe with retries, and records an event unless it succeeded.
    async fn once(&self, task: &Task, probe: &Probe) -> Outcome {
        let name = task.kind.name();
        // Checked each time, because local addresses can change.
        let ip = if spec::host_network(&task.pod) { on_this_machine(&task.ip) } else { task.ip.as_str() };
        let mut error = String::new();
        let (begin, file) =
            (SystemTime::from(self.clock.now()), pause_file(&self.root_dir, spec::uid(&task.pod)));
        let is_paused = || file.metadata().and_then(|it| it.modified()).is_ok_and(|end| end > begin);
        if is_paused() {
            return Outcome::Unknown;
        }
        for _ in 0..TRIES {
            match run::run(&self.client, &task.id, ip, &task.container, probe).await {
                Ok(run::ProbeResult::Failure(_)) | Err(_) if is_paused() => return Outcome::Unknown,
                Ok(run::ProbeResult::Success) => return Outcome::Success,
                Ok(run::ProbeResult::Warning(output)) => {
                    let message = format!("{name} probe warning: {output}");
                    self.events.container(&task.pod, &task.container.name, true, "ProbeWarning", &message);
                    return Outcome::Success;
                }
                Ok(run::ProbeResult::Failure(output)) => {
                    let message = format!("{name} probe failed: {output}");
                    self.events.container(&task.pod, &task.container.name, true, "Unhealthy", &message);
                    return Outcome::Failure;
                }
                Err(text) => error = text,
            }
        }
        let message = format!("{name} probe errored and resulted in unknown state: {error}");
        self.events.container(&task.pod, &task.container.name, true, "Unhealthy", &message);
        Outcome::Unknown
    }

    /// The probe results that the plan needs.
    pub fn healths(&self, uid: &str) -> HealthByContainer {
        let pods = lock(&self.pods);
        let health = |r: Results| Health {
            liveness_failed: r.liveness == Some(false),
            startup_failed: r.startup == Some(false),
            started: r.startup == Some(true),
        };
        pods.get(uid).into_iter().flatten().map(|e| (e.id.clone(), health(*lock(&e.results)))).collect_map()
    }

    /// The probe results that the status needs.
    pub fn probed(&self, uid: &str) -> ProbeStatus {
        let mut out = ProbeStatus::default();
        for entry in lock(&self.pods).get(uid).into_iter().flatten() {
            let results = *lock(&entry.results);
            if results.startup == Some(true) {
                out.started.insert(entry.id.clone());
                if results.readiness == Some(true) {
                    out.ready.insert(entry.id.clone());
                }
            }
        }
        out
    }

    /// Stops all probes of a pod.
    pub fn remove(&self, uid: &str) {
        lock(&self.pods).remove(uid);
        self.counts.remove_pod(uid);
    }

    /// For a pod that begins to terminate. As upstream, its readiness probes go on until its containers have
    /// stopped, so that a draining pod keeps its traffic for as long as it says so.
    pub fn stop_liveness_and_startup(&self, uid: &str) {
        for entry in lock(&self.pods).get_mut(uid).into_iter().flatten() {
            entry.tasks.retain(|(kind, _)| *kind == Kind::Readiness);
            entry.is_terminating = true;
        }
        self.counts.keep_readiness(uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_the_machine_does_not_have_is_not_probed() {
        assert_eq!(on_this_machine("127.0.0.2"), "127.0.0.2");
        // Some machines allow binding to non-local addresses.
        if linux::sysctl::read("net/ipv4/ip_nonlocal_bind").is_ok_and(|value| value == "1") {
            return prerequisites::skip_unsupported("net.ipv4.ip_nonlocal_bind=0");
        }
        assert_eq!(on_this_machine("203.0.113.77"), "127.0.0.1");
    }
}
