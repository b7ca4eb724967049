//! In-place pod resize (KEP-1287): brings running containers from their current resources to the desired
//! ones.
//!
//! The spec has the *desired* resources. The *allocated* resources are those that the node has granted: until
//! the desired ones fit, the pod keeps its previous allocation. The *actuated* resources are those last sent
//! to the runtime. The pod's status shows all three, so a restarted kubelet recovers its allocations from it.
//!
//! Pod-level resources (KEP-5419) are handled in the same way, and apply to the pod's cgroup and to
//! containers without limits of their own.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::core::v1::{Container, Pod, PodCondition, ResourceRequirements};
use api::resource::Quantity;
use kinds::pod::resources as sums;
use ordered::{CollectOrdered, StableSort};
use serde::Serialize;

use super::plan::{Kill, KillReason, Plan};
use super::resources::{self, Total};
use super::runtime_state::{PodRuntimeState, State};
use super::spec;

/// Node declared features. The API server rejects these resizes on nodes that lack them.
pub const POD_FEATURE: &str = "InPlacePodLevelResourcesVerticalScaling";
pub const INIT_FEATURE: &str = "InPlacePodVerticalScalingInitContainers";

/// The key for pod-level resources. No container has this name.
const POD: &str = "";

/// Resources by container name. The empty name holds the pod-level resources.
pub type ResourcesByContainer = BTreeMap<String, ResourceRequirements>;

/// The resize state of one pod.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ResizeState {
    pub allocated: ResourcesByContainer,
    pub actuated: ResourcesByContainer,
    /// For each container, the pod-level resources at the time of its last update in the runtime.
    pub inherited: ResourcesByContainer,
    /// The current resources of the pod's cgroup.
    pub group: Option<Total>,
    pub pending: Option<PendingResize>,
    /// The generation that is being actuated, and the last error.
    pub in_progress: Option<(Option<i64>, Option<String>)>,
}

/// Why the desired resources are not allocated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingResize {
    /// `Deferred` if they may fit later, or else `Infeasible`.
    pub reason: &'static str,
    pub message: String,
    pub generation: Option<i64>,
}

/// A resize of one running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    pub id: String,
    pub name: String,
    /// Whether any resource decreases. These updates come first, to free resources for the others.
    shrinks: bool,
    /// The new memory limit, if it decreases.
    pub less_memory: Option<i64>,
}

/// CPU in millicores and memory in bytes: requests, then limits.
type Amounts = [i64; 4];

fn amounts(resources: &ResourceRequirements) -> Amounts {
    let like = Container { resources: Some(resources.clone()), ..Container::default() };
    let request = |name| resources::request(&like, name);
    let limit = |name| resources::limit(&like, name);
    [request("cpu"), request("memory"), limit("cpu"), limit("memory")]
}

/// Like `amounts`, but with the pod-level limits of `whole` where the container has none.
fn amounts_in(own: &ResourceRequirements, whole: Option<&ResourceRequirements>) -> Amounts {
    let [cpu, memory, cpu_limit, memory_limit] = amounts(own);
    let limits = whole.and_then(|whole| whole.limits.as_ref());
    let or_pods = |own: i64, name: &str| if own == 0 { resources::amount(limits, name) } else { own };
    [cpu, memory, or_pods(cpu_limit, "cpu"), or_pods(memory_limit, "memory")]
}

fn desired_resources(pod: &Pod, container: &Container) -> Amounts {
    amounts_in(&of(container), spec::spec(pod).resources.as_ref())
}

/// Returns the limit `to` if it is lower than `from`. 0 means unlimited.
pub fn lowered(from: i64, to: i64) -> Option<i64> {
    (to > 0 && (from == 0 || to < from)).then_some(to)
}

/// Rejects a memory limit below the current usage, which would cause an OOM kill. Clients match on this
/// message.
pub fn check_memory(whose: &str, limit: i64, usage: u64) -> Result<(), String> {
    if u64::try_from(limit).is_ok_and(|limit| usage < limit) {
        return Ok(());
    }
    Err(format!("cannot set {whose} memory limit ({limit}) below current usage ({usage})"))
}

/// Whether two errors differ in more than the current usage.
pub fn is_other_error(a: &str, b: &str) -> bool {
    a.split("current usage").next() != b.split("current usage").next()
}

fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    spec::init_containers(pod).iter().chain(&spec::spec(pod).containers)
}

fn of(container: &Container) -> ResourceRequirements {
    container.resources.clone().unwrap_or_default()
}

fn of_pod(pod: &Pod) -> ResourceRequirements {
    spec::spec(pod).resources.clone().unwrap_or_default()
}

/// The pod-level resources according to the pod's status, minus the overhead that the status includes.
fn shown_of_pod(pod: &Pod) -> ResourceRequirements {
    let mut own = of_pod(pod);
    let Some(shown) = &spec::status(pod).resources else { return own };
    for (own, shown) in [(&mut own.requests, &shown.requests), (&mut own.limits, &shown.limits)] {
        let Some(own) = own else { continue };
        for (name, unit) in [("cpu", "m"), ("memory", "")] {
            let overhead = resources::amount(spec::spec(pod).overhead.as_ref(), name);
            let has = (resources::amount(shown.as_ref(), name) - overhead).max(0);
            if !own.contains_key(name) || has == resources::amount(Some(&*own), name) {
                continue;
            }
            if has == 0 {
                own.remove(name);
            } else {
                own.insert(name.to_owned(), Quantity(format!("{has}{unit}")));
            }
        }
    }
    own
}

fn texts(amounts: sums::Amounts) -> Option<BTreeMap<String, Quantity>> {
    (!amounts.is_empty())
        .then(|| amounts.into_iter().map(|(name, amount)| (name, Quantity(amount.canonical()))).collect_map())
}

/// The total requests allocated to `pod`, which must have its allocated resources in its spec.
pub fn allocated_to_pod(pod: &Pod) -> Option<BTreeMap<String, Quantity>> {
    texts(sums::requests(spec::spec(pod)))
}

/// The desired resources, from the spec.
pub fn desired(pod: &Pod) -> ResourcesByContainer {
    containers(pod).map(|c| (c.name.clone(), of(c))).chain([(POD.to_owned(), of_pod(pod))]).collect_map()
}

/// The pod with these resources in place of those in its spec. It is not copied if they are equal.
pub fn with(pod: &Arc<Pod>, named: &ResourcesByContainer) -> Arc<Pod> {
    let other = |c: &Container| named.get(&c.name).is_some_and(|r| *r != of(c));
    let whole = named.get(POD).filter(|whole| **whole != of_pod(pod));
    if whole.is_none() && !containers(pod).any(other) {
        return pod.clone();
    }
    let mut pod = (**pod).clone();
    if let Some(spec) = &mut pod.spec {
        if let Some(whole) = whole {
            spec.resources = (*whole != ResourceRequirements::default()).then(|| whole.clone());
        }
        for container in spec.init_containers.iter_mut().flatten().chain(&mut spec.containers) {
            if let Some(resources) = named.get(&container.name) {
                container.resources = Some(resources.clone());
            }
        }
    }
    Arc::new(pod)
}

impl ResizeState {
    /// The state of a pod that the kubelet sees for the first time. Running containers have the resources in
    /// their status.
    pub fn of(pod: &Pod) -> ResizeState {
        let status = spec::status(pod);
        let statuses = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
        let running = statuses.filter(|s| s.state.as_ref().is_some_and(|state| state.running.is_some()));
        let mut actuated: ResourcesByContainer =
            running.filter_map(|s| Some((s.name.clone(), s.resources.clone()?))).collect_map();
        let whole = if actuated.is_empty() { of_pod(pod) } else { shown_of_pod(pod) };
        let inherited = actuated.keys().map(|name| (name.clone(), whole.clone())).collect_map();
        actuated.insert(POD.to_owned(), whole);
        let mut allocated = desired(pod);
        allocated.extend(actuated.clone());
        let group = Some(resources::total(&with(&Arc::new(pod.clone()), &allocated)));
        ResizeState { allocated, actuated, inherited, group, pending: None, in_progress: None }
    }

    /// Records that the runtime has applied the resources of `container` in `pod`.
    pub fn note(&mut self, pod: &Pod, container: &Container) {
        self.actuated.insert(container.name.clone(), of(container));
        self.inherited.insert(container.name.clone(), of_pod(pod));
    }

    /// Records that the pod's cgroup has the resources of `pod`.
    pub fn note_pod(&mut self, pod: &Pod) {
        self.actuated.insert(POD.to_owned(), of_pod(pod));
        self.group = Some(resources::total(pod));
    }

    fn has(&self, name: &str) -> Option<Amounts> {
        Some(amounts_in(self.actuated.get(name)?, self.inherited.get(name)))
    }

    fn pod_differs(&self, pod: &Pod) -> bool {
        self.group.is_some_and(|has| has != resources::total(pod))
            || self.actuated.get(POD).is_some_and(|has| amounts(has) != amounts(&of_pod(pod)))
    }

    /// The resources of a running container, as its status shows them.
    pub fn actual(&self, container: &Container) -> ResourceRequirements {
        let allocated = of(container);
        match self.actuated.get(&container.name) {
            // If the amounts are equal, keep the spec's formatting.
            Some(actuated) if amounts(actuated) != amounts(&allocated) => actuated.clone(),
            _ => allocated,
        }
    }

    /// The actual resources of the pod's cgroup. It has no limit unless the pod, or each of its containers,
    /// sets one. `allocated` is [`allocated_to_pod`], which is also the actual value unless a resize is in
    /// progress.
    pub fn actual_of_pod(
        &self,
        pod: &Pod,
        allocated: Option<&BTreeMap<String, Quantity>>,
    ) -> ResourceRequirements {
        let before = self.in_progress.as_ref().map(|_| with(&Arc::new(pod.clone()), &self.actuated));
        let pod = before.as_deref().unwrap_or(pod);
        let total = resources::total(pod);
        let requests = if before.is_some() { allocated_to_pod(pod) } else { allocated.cloned() };
        let (mut requests, mut limits) = (requests.unwrap_or_default(), sums::limits(spec::spec(pod)));
        requests.retain(|name, _| sums::is_pod_level(name));
        limits.retain(|name, _| match name.as_str() {
            "cpu" => total.cpu_limit.is_some(),
            "memory" => total.memory_limit.is_some(),
            other => sums::is_pod_level(other),
        });
        let requests = (!requests.is_empty()).then_some(requests);
        ResourceRequirements { requests, limits: texts(limits), claims: None }
    }

    /// The conditions `PodResizePending` and `PodResizeInProgress`, if they apply.
    pub fn conditions(&self) -> Vec<PodCondition> {
        let condition =
            |type_: &str, reason: Option<&str>, message: Option<&String>, generation| PodCondition {
                type_: type_.into(),
                status: "True".into(),
                reason: reason.map(str::to_owned),
                message: message.cloned(),
                observed_generation: generation,
                ..PodCondition::default()
            };
        let pending = self.pending.iter().map(|pending| {
            condition("PodResizePending", Some(pending.reason), Some(&pending.message), pending.generation)
        });
        let in_progress = self.in_progress.iter().map(|(generation, error)| {
            let reason = error.as_ref().map(|_| "Error");
            condition("PodResizeInProgress", reason, error.as_ref(), *generation)
        });
        pending.chain(in_progress).collect()
    }

    /// Adds the actions that bring running containers to the allocated resources in `pod`: an update in the
    /// runtime, or a restart if the container's resize policy requires one.
    pub fn plan(&self, pod: &Pod, observed: &PodRuntimeState, plan: &mut Plan) {
        // Containers that have yet to start need this too: the kernel may reject limits above their pod's.
        let ends = plan.kill_pod && plan.create_sandbox.is_none();
        plan.resize_pod = !ends && self.pod_differs(pod);
        if plan.kill_pod || plan.create_sandbox.is_some() {
            return;
        }
        let inits = spec::init_containers(pod).iter().enumerate();
        let regular = spec::spec(pod).containers.iter().enumerate();
        for (index, container, init) in
            inits.map(|(i, c)| (i, c, true)).chain(regular.map(|(i, c)| (i, c, false)))
        {
            let Some(seen) = observed.container(&container.name).filter(|c| c.state == State::Running) else {
                continue;
            };
            let Some(has) = self.has(&container.name) else { continue };
            let wants = desired_resources(pod, container);
            if has == wants || plan.kill.iter().any(|kill| kill.id == seen.id) {
                continue;
            }
            let changed = |at: usize| has[at] != wants[at] || has[at + 2] != wants[at + 2];
            let restarts = container.resize_policy.iter().flatten().any(|policy| {
                let differs = match policy.resource_name.as_str() {
                    "cpu" => changed(0),
                    "memory" => changed(1),
                    _ => false,
                };
                differs && policy.restart_policy == "RestartContainer"
            });
            let (id, name) = (seen.id.clone(), container.name.clone());
            // A regular init container is not restarted, because it would repeat its work.
            if restarts && (!init || spec::is_sidecar(container)) {
                let message = format!("Container {name} resize requires restart");
                plan.kill.push(Kill { id, name, message, why: KillReason::Changed });
                if init { plan.start_init.push(index) } else { plan.start.push(index) }
            } else {
                let shrinks = has.iter().zip(&wants).any(|(has, wants)| wants < has);
                plan.resize.push(Update { id, name, shrinks, less_memory: lowered(has[3], wants[3]) });
            }
        }
        plan.resize.stable_sort_by_key(|update| !update.shrinks);
    }

    /// Assumes that running containers without a record have their allocated resources.
    pub fn adopt(&mut self, pod: &Pod, observed: &PodRuntimeState) {
        for container in containers(pod).filter(|c| observed.running().any(|seen| seen.name == c.name)) {
            if !self.actuated.contains_key(&container.name) {
                self.note(pod, container);
            }
        }
    }

    /// Whether a running container, or the cgroup of a running pod, does not have its allocated resources
    /// yet.
    pub fn differs(&self, pod: &Pod, observed: &PodRuntimeState) -> bool {
        let mut running = observed.running().filter_map(|seen| containers(pod).find(|c| c.name == seen.name));
        let up = observed.has_running() || observed.ready_sandbox().is_some();
        running.any(|c| self.has(&c.name).is_some_and(|has| has != desired_resources(pod, c)))
            || (up && self.pod_differs(pod))
    }
}

/// The message of a resize event: upstream's summary of each container's resources.
pub fn message(what: &str, pod: &Pod, generation: Option<i64>, error: Option<&str>) -> String {
    #[derive(Serialize)]
    struct ContainerResources<'a> {
        name: &'a str,
        resources: ResourceRequirements,
    }
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Summary<'a> {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        init_containers: Vec<ContainerResources<'a>>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        containers: Vec<ContainerResources<'a>>,
        generation: i64,
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<&'a str>,
    }
    fn list(containers: &[Container]) -> Vec<ContainerResources<'_>> {
        containers.iter().map(|c| ContainerResources { name: &c.name, resources: of(c) }).collect()
    }
    let summary = Summary {
        init_containers: list(spec::init_containers(pod)),
        containers: list(&spec::spec(pod).containers),
        generation: generation.unwrap_or_default(),
        error,
    };
    match serde_json::to_string(&summary) {
        Ok(text) => format!("Pod resize {what}: {text}"),
        Err(_) => format!("Pod resize {what}"),
    }
}

#[cfg(test)]
#[path = "resize_tests.rs"]
mod tests;
