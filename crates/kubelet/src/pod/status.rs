//! Computes a pod's API status, as a pure function. It follows upstream's `generateAPIPodStatus`.

use std::collections::{BTreeMap, BTreeSet};

use api::Read as _;
use api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus, ContainerUser, HostIP, LinuxContainerUser, Pod, PodCondition, PodIP, PodStatus,
    VolumeMountStatus,
};
use api::meta::v1::Time;
use jiff::Timestamp;
use ordered::StableSort;

use super::conditions::{self, OWNED};
use super::plan::should_start;
use super::resize::{self, ResizeState};
use super::runtime_state::{Container as RuntimeContainer, PodRuntimeState, State};
use super::{resources, restart_all, spec};

/// The total size in bytes of a pod's termination messages, limited so that its status can always be stored.
const MAX_MESSAGE_BYTES: usize = 12 * 1024;

/// The reason and message of each container that failed to start, by container name.
pub type Reasons = BTreeMap<String, (String, String)>;

/// The probe results of running containers, as sets of container IDs.
#[derive(Debug, Clone, Default)]
pub struct ProbeStatus {
    /// Past their startup probe, if they have one.
    pub started: BTreeSet<String>,
    /// Ready, which implies started.
    pub ready: BTreeSet<String>,
}

impl ProbeStatus {
    /// `started` and `ready` of a running container's status.
    fn of(&self, id: &str) -> (Option<bool>, bool) {
        (Some(self.started.contains(id)), self.ready.contains(id))
    }
}

/// All inputs for computing a status.
pub struct Input<'a> {
    pub pod: &'a Pod,
    /// The last status written, or the API's status if none was written since the kubelet started.
    pub old: &'a PodStatus,
    pub observed: &'a PodRuntimeState,
    pub reasons: &'a Reasons,
    pub probed: &'a ProbeStatus,
    /// The node IPs, the primary one first.
    pub host_ips: &'a [String],
    /// The runtime's name, which is the scheme of container IDs: `containerd`.
    pub runtime: &'a str,
    /// No container will be started any more.
    pub terminal: bool,
    /// A failure that was decided elsewhere: an eviction, an exceeded deadline or a rejection.
    pub verdict: Option<&'a Verdict>,
    pub resizing: &'a ResizeState,
    pub now: Timestamp,
}

/// The reason and message with which the kubelet failed a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub reason: String,
    pub message: String,
}

/// The condition of a pod that is terminated by a disruption. Other components set it too, with other
/// reasons.
pub const DISRUPTION_TARGET: &str = "DisruptionTarget";
const BY_KUBELET: &str = "TerminationByKubelet";

/// The kubelet's [`DISRUPTION_TARGET`].
pub fn disruption(pod: &Pod, message: &str, now: Timestamp) -> PodCondition {
    PodCondition {
        type_: DISRUPTION_TARGET.into(),
        status: "True".into(),
        reason: Some(BY_KUBELET.into()),
        message: Some(message.into()),
        observed_generation: pod.metadata.generation,
        last_transition_time: Some(seconds(now)),
        ..PodCondition::default()
    }
}

/// Truncates to whole seconds, the precision of API timestamps.
pub fn seconds(now: Timestamp) -> Time {
    Time(Timestamp::from_second(now.as_second()).unwrap_or(now))
}

fn time_of(nanos: i64) -> Option<Time> {
    (nanos != 0).then(|| Timestamp::from_second(nanos.div_euclid(1_000_000_000)).ok().map(Time)).flatten()
}

pub fn status(input: &Input) -> PodStatus {
    let pod = input.pod;
    let pod_spec = spec::spec(pod);
    let old = input.old;
    let allocated = resize::allocated_to_pod(pod);
    let mut out = PodStatus {
        qos_class: Some(resources::qos_class(pod).into()),
        observed_generation: pod.metadata.generation,
        start_time: old.start_time.clone().or_else(|| Some(seconds(input.now))),
        nominated_node_name: old.nominated_node_name.clone(),
        resource_claim_statuses: old.resource_claim_statuses.clone(),
        resources: Some(input.resizing.actual_of_pod(pod, allocated.as_ref())),
        allocated_resources: allocated,
        ..PodStatus::default()
    };

    let ephemeral = spec::ephemeral_containers(pod);
    let list = |containers: &[Container], previous: &Option<Vec<ContainerStatus>>, init: bool| {
        let previous = previous.as_deref().unwrap_or_default();
        let list: Vec<_> = containers.iter().map(|c| container_status(input, c, previous, init)).collect();
        (!list.is_empty()).then_some(list)
    };
    out.container_statuses = list(&pod_spec.containers, &old.container_statuses, false).map(|mut l| {
        l.stable_sort_by(|a, b| a.name.cmp(&b.name));
        l
    });
    out.init_container_statuses = list(spec::init_containers(pod), &old.init_container_statuses, true);
    out.ephemeral_container_statuses = list(&ephemeral, &old.ephemeral_container_statuses, false);

    if input.terminal {
        settle(pod, &mut out);
    }
    shorten_messages(&mut out);
    let all: Vec<ContainerStatus> = out
        .init_container_statuses
        .iter()
        .flatten()
        .chain(out.container_statuses.iter().flatten())
        .cloned()
        .collect();
    let mut phase = phase(pod, &all, input.terminal).to_owned();
    if restart_all::is_under_way(old) && !input.terminal && spec::is_terminal(Some(&phase)) {
        // Containers that were stopped for the restart do not make the pod terminal.
        phase = old.phase.clone().unwrap_or_else(|| "Pending".into());
    }
    for earlier in [old.phase.as_deref(), spec::status(pod).phase.as_deref()] {
        if let Some(earlier) =
            earlier.filter(|e| spec::is_terminal(Some(e)) && !spec::is_terminal(Some(&phase)))
        {
            phase = earlier.to_owned();
        }
    }
    if old.phase.as_deref() == Some(&phase) {
        out.reason = old.reason.clone().or_else(|| spec::status(pod).reason.clone());
        out.message = old.message.clone().or_else(|| spec::status(pod).message.clone());
    }
    if let Some(verdict) = input.verdict {
        phase = "Failed".into();
        out.reason = Some(verdict.reason.clone());
        out.message = Some(verdict.message.clone());
    }
    if input.terminal && !spec::is_static(pod) && !spec::is_terminal(Some(&phase)) {
        phase = "Failed".into();
    }
    if let Some(settled) = spec::status(pod).phase.as_deref().filter(|p| spec::is_terminal(Some(p))) {
        phase = settled.to_owned();
        // Keep the recorded reason for the termination, regardless of the containers' exit codes.
        out.reason = out.reason.or_else(|| spec::status(pod).reason.clone());
        out.message = out.message.or_else(|| spec::status(pod).message.clone());
    }

    let foreign = |c: &&PodCondition| !OWNED.contains(&c.type_.as_str());
    let kept: Vec<PodCondition> =
        spec::status(pod).conditions.iter().flatten().filter(foreign).cloned().collect();
    let mut all_conditions = kept.clone();
    all_conditions.extend(conditions::conditions(pod, old, input.observed, &all, &phase, &kept));
    all_conditions.extend(restart_all::condition(pod, input.observed, old, &phase));
    if !input.terminal {
        all_conditions.extend(input.resizing.conditions());
    }
    let previous = old.conditions.as_deref().unwrap_or_default();
    for c in &mut all_conditions {
        let before = previous.iter().find(|p| p.type_ == c.type_);
        if let Some(since) =
            before.filter(|p| p.status == c.status).and_then(|p| p.last_transition_time.clone())
        {
            c.last_transition_time = Some(since);
        } else if OWNED.contains(&c.type_.as_str()) {
            c.last_transition_time = Some(seconds(input.now));
        }
    }
    out.conditions = Some(all_conditions);

    out.host_ip = input.host_ips.first().cloned();
    out.host_ips = (!input.host_ips.is_empty())
        .then(|| input.host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect());
    let ips = addresses(input, &phase);
    out.pod_ip = ips.first().cloned();
    out.pod_ips = (!ips.is_empty()).then(|| ips.into_iter().map(|ip| PodIP { ip }).collect());
    out.phase = Some(phase);
    out
}

/// The status to publish for `new`. A terminal phase is held back until all containers have stopped, because
/// controllers then consider the pod's name and volumes free.
pub fn to_publish(pod: &Pod, old: &PodStatus, new: &PodStatus, observed: &PodRuntimeState) -> PodStatus {
    let ended = |status: &PodStatus| spec::is_terminal(status.phase.as_deref());
    let mut out = new.clone();
    if ended(new) && observed.has_running() && !ended(spec::status(pod)) {
        out.phase = old.phase.clone().or_else(|| Some("Pending".into()));
        out.reason.clone_from(&old.reason);
        out.message.clone_from(&old.message);
    }
    out
}

/// Applies probe results to a status, without querying the runtime. Returns whether the status changed.
pub fn apply_probe_results(pod: &Pod, status: &mut PodStatus, probed: &ProbeStatus, now: Timestamp) -> bool {
    let (mut all, mut changed) = (Vec::new(), false);
    for c in status.init_container_statuses.iter_mut().chain(&mut status.container_statuses).flatten() {
        if c.state.as_ref().is_some_and(|state| state.running.is_some())
            && !spec::is_plain_init(pod, &c.name)
            && let Some((_, id)) = c.container_id.as_deref().and_then(|id| id.split_once("://"))
        {
            let results = probed.of(id);
            changed |= (c.started, c.ready) != results;
            (c.started, c.ready) = results;
        }
        all.push(c.clone());
    }
    if changed {
        conditions::renew_readiness(
            pod,
            status.conditions.as_deref_mut().unwrap_or_default(),
            &all,
            &seconds(now),
        );
    }
    changed
}

/// The restart count for the next instance of a container that the runtime no longer has. `by_log` is derived
/// from its log files. An instance that never started left no log, so the count is kept at or above the
/// published one.
pub fn restart_count_from_history(shown: &PodStatus, name: &str, by_log: i32) -> i32 {
    let all = shown.init_container_statuses.iter().chain(&shown.container_statuses).flatten();
    all.filter(|s| s.name == name).map(|s| s.restart_count).fold(by_log, i32::max)
}

/// The pod's IPs. A terminal pod keeps its last IPs, and so does a pod whose containers outlive their
/// sandbox.
fn addresses(input: &Input, phase: &str) -> Vec<String> {
    let before: Vec<String> = input.old.pod_ips.iter().flatten().map(|ip| ip.ip.clone()).collect();
    if spec::host_network(input.pod) {
        return sorted_ips(input.host_ips, input.host_ips);
    }
    let now = sorted_ips(input.observed.ips(), input.host_ips);
    let outlive = input.observed.has_running() && input.observed.ready_sandbox().is_none();
    let keeps = input.terminal || spec::is_terminal(Some(phase)) || outlive;
    if now.is_empty() && keeps { before } else { now }
}

/// Marks containers whose exit was never observed as failed, once no container will be started any more.
/// Regular containers that were blocked by init containers stay waiting, and so do init containers that were
/// never reached.
fn settle(pod: &Pod, status: &mut PodStatus) {
    let inits = spec::init_containers(pod);
    let ended = |s: &ContainerStatus| s.state.as_ref().is_some_and(|s| s.terminated.is_some());
    let moved = |s: &ContainerStatus| {
        let waits = s.state.as_ref().is_none_or(|s| s.waiting.is_some());
        !waits || s.last_state.as_ref().is_some_and(|l| l.terminated.is_some())
    };
    let statuses = status.container_statuses.as_deref().unwrap_or_default();
    let last_init = status.init_container_statuses.iter().flatten().next_back();
    let initialized = inits.is_empty() || statuses.iter().any(moved) || last_init.is_some_and(|s| s.ready);
    let init_statuses = status.init_container_statuses.as_deref().unwrap_or_default();
    // The first init container always counts as reached.
    let begun = init_statuses.iter().rposition(moved).unwrap_or_default() + 1;
    let first = status.init_container_statuses.iter_mut().flatten().take(begun);
    let regular = status.container_statuses.iter_mut().flatten().filter(|_| initialized);
    for container in first.chain(regular).filter(|s| !ended(s)) {
        container.state = Some(terminated(ContainerStateTerminated {
            reason: Some("ContainerStatusUnknown".into()),
            message: Some("The container could not be located when the pod was terminated".into()),
            exit_code: 137,
            ..ContainerStateTerminated::default()
        }));
    }
}

/// Truncates termination messages, giving each container an equal share of [`MAX_MESSAGE_BYTES`].
fn shorten_messages(status: &mut PodStatus) {
    let lists = [
        &mut status.init_container_statuses,
        &mut status.container_statuses,
        &mut status.ephemeral_container_statuses,
    ];
    let all: Vec<&mut ContainerStatus> = lists.into_iter().flatten().flatten().collect();
    let part = MAX_MESSAGE_BYTES / all.len().max(1);
    let states = all.into_iter().flat_map(|s| [&mut s.state, &mut s.last_state]).flatten();
    for message in states.filter_map(|state| state.terminated.as_mut()?.message.as_mut()) {
        message.truncate(message.floor_char_boundary(part));
    }
}

/// At most one IP per family, the node's primary family first.
pub fn sorted_ips(ips: &[String], host_ips: &[String]) -> Vec<String> {
    let is_v6 = |ip: &str| ip.contains(':');
    let v6_first = host_ips.first().is_some_and(|ip| is_v6(ip));
    let pick = |v6: bool| ips.iter().find(|ip| is_v6(ip) == v6).cloned();
    [pick(v6_first), pick(!v6_first)].into_iter().flatten().collect()
}

fn waiting(reason: &str, message: &str) -> ContainerState {
    ContainerState {
        waiting: Some(ContainerStateWaiting {
            reason: (!reason.is_empty()).then(|| reason.into()),
            message: (!message.is_empty()).then(|| message.into()),
        }),
        ..ContainerState::default()
    }
}

fn terminated(state: ContainerStateTerminated) -> ContainerState {
    ContainerState { terminated: Some(state), ..ContainerState::default() }
}

/// The state of one container instance.
fn state_of(seen: &RuntimeContainer, runtime: &str, old: Option<&ContainerStatus>) -> ContainerState {
    let id = Some(format!("{runtime}://{}", seen.id));
    let text = |s: &String| (!s.is_empty()).then(|| s.clone());
    match seen.state {
        State::Running => ContainerState {
            running: Some(ContainerStateRunning { started_at: time_of(seen.started_at) }),
            ..ContainerState::default()
        },
        State::Exited => terminated(ContainerStateTerminated {
            container_id: id,
            exit_code: seen.exit_code,
            started_at: time_of(seen.started_at),
            finished_at: time_of(seen.finished_at),
            reason: text(&seen.reason),
            message: text(&seen.message),
            signal: None,
        }),
        State::Unknown if old.and_then(|o| o.state.as_ref()).is_some_and(|s| s.running.is_some()) => {
            terminated(ContainerStateTerminated {
                reason: Some("ContainerStatusUnknown".into()),
                message: Some("The container could not be located when the pod was terminated".into()),
                exit_code: 137,
                ..ContainerStateTerminated::default()
            })
        }
        State::Created | State::Unknown => waiting("", ""),
    }
}

fn container_status(
    input: &Input,
    container: &Container,
    previous: &[ContainerStatus],
    init: bool,
) -> ContainerStatus {
    let pod = input.pod;
    let old = previous.iter().find(|s| s.name == container.name);
    let seen: Vec<&RuntimeContainer> =
        input.observed.containers.iter().filter(|c| c.name == container.name).take(2).collect();
    let default_reason =
        if spec::init_containers(pod).is_empty() { "ContainerCreating" } else { "PodInitializing" };

    let mut out = ContainerStatus {
        name: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
        state: Some(waiting(default_reason, "")),
        last_state: Some(ContainerState::default()),
        volume_mounts: volume_mounts(container, seen.first().copied()),
        ..ContainerStatus::default()
    };
    let restarting = restart_all::is_under_way(input.old);
    match seen.first() {
        None if restarting && old.is_some_and(|o| o.container_id.is_some()) => {
            out.state = Some(waiting(restart_all::REASON, restart_all::MESSAGE));
            out.last_state = Some(restart_all::removed());
            out.restart_count = old.map_or(0, |o| o.restart_count.saturating_add(1));
        }
        None => {
            if let Some(old) = old {
                let running = old.state.as_ref().is_some_and(|s| s.running.is_some());
                let ended = old.state.as_ref().and_then(|s| s.terminated.as_ref());
                out.restart_count = old.restart_count;
                out.last_state = old.last_state.clone().or(Some(ContainerState::default()));
                if ended.is_some() {
                    out = old.clone();
                } else if running && out.last_state.as_ref().is_none_or(|s| s.terminated.is_none()) {
                    out.last_state = Some(terminated(ContainerStateTerminated {
                        reason: Some("ContainerStatusUnknown".into()),
                        message: Some(
                            "The container could not be located when the pod was deleted.  The container used to be Running"
                                .into(),
                        ),
                        exit_code: 137,
                        ..ContainerStateTerminated::default()
                    }));
                    if pod.metadata.deletion_timestamp.is_none() {
                        out.restart_count = out.restart_count.saturating_add(1);
                    }
                }
            }
        }
        Some(now) => {
            out.restart_count = now.restart_count;
            out.image = now.image.clone();
            out.image_id = now.image_ref.clone();
            out.container_id = Some(format!("{}://{}", input.runtime, now.id));
            out.state = Some(state_of(now, input.runtime, old));
            out.user = now.user.as_ref().map(|u| ContainerUser {
                linux: Some(LinuxContainerUser {
                    uid: u.uid,
                    gid: u.gid,
                    supplemental_groups: Some(u.supplemental_groups.clone()),
                }),
            });
            let running = now.state == State::Running;
            let resources = || container.resources.clone().unwrap_or_default();
            out.resources = Some(if running { input.resizing.actual(container) } else { resources() });
            out.allocated_resources = container.resources.as_ref().and_then(|r| r.requests.clone());
            if let Some(before) = seen.get(1) {
                out.last_state = Some(state_of(before, input.runtime, None));
            } else if let Some(before) = old.filter(|o| o.container_id == out.container_id || was_removed(o))
            {
                // The previous instance has been garbage-collected, so keep its recorded state.
                out.last_state = before.last_state.clone().or(Some(ContainerState::default()));
            }
        }
    }

    let newest = seen.first().copied();
    if init && newest.is_none() && !restarting && any_regular_created(input) && !spec::is_sidecar(container) {
        if out.state.as_ref().is_some_and(|s| s.waiting.is_some()) {
            out.state = Some(terminated(ContainerStateTerminated {
                reason: Some("Completed".into()),
                message: Some(
                    "Unable to get init container status from container runtime and pod has been initialized, treat it as exited normally"
                        .into(),
                ),
                ..ContainerStateTerminated::default()
            }));
        }
    } else if !(init
        && newest
            .is_some_and(|s| s.state == State::Exited && s.exit_code == 0 && !spec::is_sidecar(container)))
        && should_start(pod, container, input.observed)
        && let Some((reason, message)) = input.reasons.get(&container.name)
    {
        if out.state.as_ref().is_some_and(|s| s.terminated.is_some()) {
            out.last_state = out.state.take();
        }
        out.state = Some(waiting(reason, message));
    }

    probe_results(input, container, newest, init, &mut out);
    out
}

fn was_removed(status: &ContainerStatus) -> bool {
    status.last_state.as_ref().and_then(|s| s.terminated.as_ref()).is_some_and(restart_all::was_removed)
}

/// Sets `started` and `ready`.
fn probe_results(
    input: &Input,
    container: &Container,
    newest: Option<&RuntimeContainer>,
    init: bool,
    out: &mut ContainerStatus,
) {
    let running = newest.filter(|_| out.state.as_ref().is_some_and(|s| s.running.is_some()));
    if init && !spec::is_sidecar(container) {
        let ended = out.state.as_ref().and_then(|s| s.terminated.as_ref());
        out.ready = ended.is_some_and(|t| t.exit_code == 0);
        out.started = Some(running.is_some());
        return;
    }
    (out.started, out.ready) = running.map_or((Some(false), false), |c| input.probed.of(&c.id));
}

fn any_regular_created(input: &Input) -> bool {
    spec::spec(input.pod).containers.iter().any(|c| input.observed.container(&c.name).is_some())
}

/// A mount is reported as recursively read-only only once the runtime has confirmed it.
fn volume_mounts(container: &Container, seen: Option<&RuntimeContainer>) -> Option<Vec<VolumeMountStatus>> {
    let mode = |path: &str| {
        let mut made = seen.iter().flat_map(|seen| &seen.recursive_read_only);
        let recursive = made.any(|made| made.trim_start_matches('/') == path.trim_start_matches('/'));
        String::from(if recursive { "Enabled" } else { "Disabled" })
    };
    let list: Vec<_> = container
        .volume_mounts
        .iter()
        .flatten()
        .map(|m| VolumeMountStatus {
            name: m.name.clone(),
            mount_path: m.mount_path.clone(),
            read_only: m.read_only.filter(|r| *r),
            recursive_read_only: (m.read_only == Some(true)).then(|| mode(&m.mount_path)),
            ..VolumeMountStatus::default()
        })
        .collect();
    (!list.is_empty()).then_some(list)
}

/// Computes the pod's phase from its containers' states, like upstream's `getPhase`. Public for its
/// table-driven test.
pub fn phase(pod: &Pod, statuses: &[ContainerStatus], terminal: bool) -> &'static str {
    let find = |name: &str| statuses.iter().find(|s| s.name == name);
    let restarts = |c: &Container, ended: &ContainerStateTerminated| {
        restart_all::was_removed(ended) || spec::should_restart(pod, c, ended.exit_code)
    };
    let (mut pending_init, mut pending_sidecar) = (0, 0);
    let (mut unknown, mut running, mut waiting) = (0, 0, 0);
    let (mut stopped, mut stopped_for_good, mut succeeded) = (0, 0, 0);
    let mut failed_for_good = false;
    let mut has_initialized = false;

    for c in spec::init_containers(pod) {
        let status = find(&c.name);
        let state = status.and_then(|s| s.state.as_ref());
        let last = status.and_then(|s| s.last_state.as_ref()?.terminated.as_ref());
        if spec::is_sidecar(c) {
            match state {
                Some(s) if s.running.is_some() => {
                    running += 1;
                    if status.is_none_or(|s| s.started != Some(true)) {
                        pending_sidecar += 1;
                    }
                }
                Some(s) if s.terminated.is_some() => {}
                Some(s) if s.waiting.is_some() => {
                    if last.is_none() {
                        pending_sidecar += 1;
                        waiting += 1;
                    }
                }
                _ => {
                    unknown += 1;
                    pending_sidecar += i32::from(status.is_some());
                }
            }
            continue;
        }
        let ended = match state {
            Some(s) if s.terminated.is_some() => s.terminated.as_ref(),
            Some(s) if s.waiting.is_some() => last,
            _ => None,
        };
        match ended {
            None => pending_init += 1,
            Some(t) if t.exit_code != 0 => failed_for_good |= !restarts(c, t),
            Some(_) => {}
        }
    }
    for c in &spec::spec(pod).containers {
        let status = find(&c.name);
        let state = status.and_then(|s| s.state.as_ref());
        let last = status.and_then(|s| s.last_state.as_ref()?.terminated.as_ref());
        let mut stop = |ended: &ContainerStateTerminated| {
            stopped += 1;
            stopped_for_good += i32::from(!restarts(c, ended));
        };
        match state {
            Some(s) if s.running.is_some() => {
                running += 1;
                has_initialized = true;
            }
            Some(ContainerState { terminated: Some(t), .. }) => {
                stop(t);
                succeeded += i32::from(t.exit_code == 0);
                has_initialized = true;
            }
            Some(s) if s.waiting.is_some() => match last {
                Some(t) => {
                    stop(t);
                    has_initialized = true;
                }
                None => waiting += 1,
            },
            _ => unknown += 1,
        }
    }

    if failed_for_good {
        return "Failed";
    }
    if pending_init > 0 || (pending_sidecar > 0 && !has_initialized) || waiting > 0 {
        return "Pending";
    }
    if running > 0 && unknown == 0 {
        return "Running";
    }
    if running == 0 && stopped > 0 && unknown == 0 {
        let outcome = if stopped == succeeded { "Succeeded" } else { "Failed" };
        if terminal && !spec::is_static(pod) {
            return outcome;
        }
        return if stopped != stopped_for_good { "Running" } else { outcome };
    }
    "Pending"
}

/// `new` with the fields that other components own taken from `old`, because they may have changed since
/// `new` was computed.
fn with_foreign(old: &PodStatus, new: &PodStatus) -> PodStatus {
    let foreign = old.conditions.iter().flatten().filter(|c| !OWNED.contains(&c.type_.as_str()));
    let own = new.conditions.iter().flatten().filter(|c| OWNED.contains(&c.type_.as_str()));
    let is_ours = |c: &&PodCondition| c.type_ == DISRUPTION_TARGET && c.reason.as_deref() == Some(BY_KUBELET);
    let evicted = new.conditions.iter().flatten().find(is_ours);
    let foreign = foreign.filter(|c| evicted.is_none() || c.type_ != DISRUPTION_TARGET);
    let all: Vec<PodCondition> = foreign.chain(evicted).chain(own).cloned().collect();
    PodStatus {
        conditions: (!all.is_empty()).then_some(all),
        resource_claim_statuses: old.resource_claim_statuses.clone(),
        extended_resource_claim_status: old.extended_resource_claim_status.clone(),
        node_allocatable_resource_claim_statuses: old.node_allocatable_resource_claim_statuses.clone(),
        ..new.clone()
    }
}

/// Sets the fields of `old` that `new` lacks to null, because a patch merges objects.
fn take_away(old: &tree::Value, new: &mut tree::Value) {
    let (Some(old), Some(new)) = (old.as_object(), new.as_object_mut()) else { return };
    for (key, was) in old {
        if let Some(is) = new.get_mut(key) {
            take_away(was, is);
        } else {
            new.insert(key.clone(), tree::Value::Null);
        }
    }
}

/// The strategic merge patch from status `old` to `new`; `None` if they are equal. It includes the UID, so
/// that it fails for another pod with the same name.
pub fn patch(uid: &str, old: &PodStatus, new: &PodStatus) -> Option<tree::Value> {
    use tree::{Map, Value, json};
    let new = &with_foreign(old, new);
    let (Ok(Value::Object(old)), Ok(Value::Object(new))) = (old.to_tree(), new.to_tree()) else {
        return None;
    };
    let mut changes = Map::new();
    for (key, value) in &new {
        if old.get(key) == Some(value) {
            continue;
        }
        let merge_key = match key.as_str() {
            "conditions" => "type",
            "podIPs" | "hostIPs" => "ip",
            _ => {
                let mut change = value.clone();
                if let Some(before) = old.get(key) {
                    take_away(before, &mut change);
                }
                changes.insert(key.clone(), change);
                continue;
            }
        };
        let none = tree::List::new();
        let before = old.get(key).and_then(Value::as_array).unwrap_or(&none);
        let after = value.as_array().unwrap_or(&none);
        let same = |a: &Value, b: &Value| a.get(merge_key) == b.get(merge_key);
        let mut list: tree::List = after.iter().filter(|a| !before.contains(a)).cloned().collect();
        for change in &mut list {
            if let Some(was) = before.iter().find(|b| same(b, change)) {
                take_away(was, change);
            }
        }
        for b in before.iter().filter(|b| !after.iter().any(|a| same(a, b))) {
            list.push(json!({"$patch": "delete", merge_key: b.get(merge_key)}));
        }
        let order: tree::List = after.iter().map(|a| json!({merge_key: a.get(merge_key)})).collect();
        changes.insert(format!("$setElementOrder/{key}").into(), Value::Array(order));
        changes.insert(key.clone(), Value::Array(list));
    }
    for key in old.keys().filter(|k| !new.contains_key(*k)) {
        changes.insert(key.clone(), Value::Null);
    }
    (!changes.is_empty()).then(|| json!({"metadata": {"uid": uid}, "status": changes}))
}

#[cfg(test)]
#[path = "status_tests.rs"]
mod tests;
