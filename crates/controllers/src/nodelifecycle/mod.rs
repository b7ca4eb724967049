//! The node lifecycle controller. It marks a node's conditions as Unknown when its heartbeats stop, and
//! taints unhealthy nodes to keep pods away or evict them. `tainteviction` does the evicting.
//!
//! Informer events update the `tracker`. A pass visits the nodes that have changed, are unhealthy or have
//! fallen silent. `stall` keeps it from blaming nodes for a slow control plane.

mod plan;
mod rate;
mod stall;
mod tracker;
mod writes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::coordination::v1::Lease;
use api::core::v1::Node;
use client::{Client, Event, Key, ListParams, Patch, Recorder, Store, WorkQueue, key_of};
use futures::{StreamExt, stream};
use jiff::{SignedDuration, Timestamp};
use tokio::sync::Notify;
use tokio::time::Instant;
use tree::json;

use crate::cached_pod::Pod;
use crate::context::{Context, name, namespace, uid};
use crate::error::ErrorContext;
use crate::metrics::Metric;
use crate::pods::BY_NODE;
use crate::{Result, pods};
use plan::{NoExecuteAction, Zone};
use rate::ZoneState;
use tracker::{Tracker, ZoneCounts};

const WORKERS: usize = 8;
const MARGIN: Duration = Duration::from_millis(1);
const NODE_LEASES: &str = "kube-node-lease";
/// The controller manager's Lease. An add-on's in that namespace would fall silent with its node.
const OWN_LEASE: (&str, &str) = ("kube-system", "kube-controller-manager");

const ZONE_HEALTH: Metric =
    Metric::gauge("node_collector_zone_health", "Percentage of ready nodes per zone.");
const ZONE_SIZE: Metric = Metric::gauge("node_collector_zone_size", "Number of nodes per zone.");
const UNHEALTHY: Metric =
    Metric::gauge("node_collector_unhealthy_nodes_in_zone", "Number of not-ready nodes per zone.");
const EVICTIONS: Metric =
    Metric::counter("node_collector_evictions_total", "Number of nodes tainted for eviction, per zone.");
const CHECK_TIME: Metric = Metric::histogram(
    "node_collector_update_node_health_duration_seconds",
    "Duration of the health check of one node.",
    (0.001, 4.0, 8),
);
const PASS_TIME: Metric = Metric::histogram(
    "node_collector_update_all_nodes_health_duration_seconds",
    "Duration of the health check of all nodes.",
    (0.01, 4.0, 8),
);

pub(crate) fn start(context: &Context) {
    [&CHECK_TIME, &PASS_TIME].into_iter().for_each(|metric| context.metrics.show(metric));
    let nodes = match &*context.config.monitored_nodes {
        "" => crate::nodes::informer(&context.informers),
        selector => context.informers.select::<Node>(ListParams::labels(selector)),
    };
    let leases = context.informers.get::<Lease>();
    let all_pods = context.informers.get::<Pod>();
    pods::index_by_node(&all_pods);
    let started = (context.clock.now(), Instant::now());
    let [grace, startup_grace] =
        [context.config.node_monitor_grace_period, context.config.node_startup_grace_period]
            .map(|period| SignedDuration::try_from(period).unwrap_or(SignedDuration::MAX));
    let tracker = Tracker::new(grace, startup_grace, started.0);
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        context: context.clone(),
        recorder: context.recorder("node-controller"),
        nodes: nodes.store().clone(),
        leases: leases.store().clone(),
        pods: all_pods.store().clone(),
        state: Mutex::new(State { tracker, zones: BTreeMap::new(), all_lost: false }),
        node_changed: Notify::new(),
        started,
    });
    let this = controller.clone();
    leases.add_handler(move |event| this.on_lease(event));
    let queue = WorkQueue::new();
    let (into, this) = (queue.clone(), controller.clone());
    nodes.add_handler(move |event| {
        this.on_node(event);
        this.node_changed.notify_one();
        let node = &**event.object();
        // Heartbeats arrive every few seconds, and most need no sync.
        if plan::taints(node, true, NoExecuteAction::Leave, &this.context.now()).is_some()
            || !plan::labels(node).is_empty()
        {
            into.add(key_of(node));
        }
    });
    let this = controller.clone();
    context.work("node_lifecycle_controller", &queue, WORKERS, move |key| {
        let this = this.clone();
        async move { this.sync(key).await }
    });
    // A pod that is bound to an already not-ready node was not marked with the others.
    let bound = WorkQueue::new();
    let (into, this) = (bound.clone(), controller.clone());
    all_pods.add_handler(move |event| {
        let moved = match event {
            Event::Added(_) => true,
            Event::Updated { old, new } => pods::node_name(old) != pods::node_name(new),
            Event::Deleted(_) => false,
        };
        // The pod is in the store by now, so it is found if its node is lost later.
        if moved && this.is_on_lost_node(event.object()) {
            into.add(key_of(&**event.object()));
        }
    });
    let this = controller.clone();
    context.work("node_lifecycle_controller_pods", &bound, WORKERS / 2, move |key| {
        let this = this.clone();
        async move { this.sync_pod(key).await }
    });
    let wait = context.clone();
    context.tasks.vital("monitor", async move {
        if !wait.wait_for_sync().await {
            return;
        }
        controller.state().tracker.stalls.start(controller.steady_now());
        loop {
            let next = Instant::now() + wait.config.node_monitor_period;
            let mut lost = controller.monitor().await;
            while let Some(token) = controller.taint_lost(&mut lost).await.filter(|token| *token < next) {
                tokio::time::sleep_until(token).await;
            }
            // A healthy cluster needs no passes. The margin lets the next one find the grace period over.
            let idle = controller.state().tracker.idle_time(controller.steady_now());
            if idle > wait.config.node_monitor_period {
                let _ = tokio::time::timeout(idle.saturating_add(MARGIN), controller.node_changed.notified())
                    .await;
            }
            tokio::time::sleep_until(next).await;
        }
    });
}

struct Controller {
    client: Client,
    context: Context,
    recorder: Recorder,
    nodes: Store<Node>,
    leases: Store<Lease>,
    pods: Store<Pod>,
    state: Mutex<State>,
    node_changed: Notify,
    /// The start time on the wall clock and on the monotonic clock.
    started: (Timestamp, Instant),
}

struct State {
    tracker: Tracker,
    zones: BTreeMap<String, ZoneState>,
    /// No node in any zone is ready. It is more likely that this process is cut off.
    all_lost: bool,
}

impl Controller {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// The monotonic time for measuring heartbeat age. Setting the wall clock must not make nodes appear
    /// unresponsive.
    fn steady_now(&self) -> Timestamp {
        let (began, since) = self.started;
        began.saturating_add(since.elapsed()).unwrap_or(began)
    }

    fn observe(&self, tracker: &mut Tracker, node: &Node) {
        let renewed = self.leases.get(NODE_LEASES, name(node)).and_then(|lease| plan::renewed(&lease));
        tracker.observe(node, renewed, self.steady_now());
    }

    fn on_node(&self, event: &Event<Node>) {
        let node = &**event.object();
        let (name, uid) = (name(node), uid(node));
        if let Event::Deleted(_) = event {
            self.state().tracker.forget(name);
            return self.event(
                name,
                uid,
                "RemovingNode",
                format!("Node {name} event: Removing Node {name} from Controller"),
            );
        }
        self.observe(&mut self.state().tracker, node);
        if let Event::Added(_) = event {
            self.event(
                name,
                uid,
                "RegisteredNode",
                format!("Node {name} event: Registered Node {name} in Controller"),
            );
        }
    }

    fn on_lease(&self, event: &Event<Lease>) {
        let (lease, now) = (&**event.object(), self.steady_now());
        let (renewed, tracker) = (plan::renewed(lease), &mut self.state().tracker);
        if let Event::Updated { old, .. } = event
            && let (Some(before), Some(renewed)) = (plan::renewed(old), renewed)
            && before != renewed
        {
            let own_interval =
                ((namespace(lease), name(lease)) == OWN_LEASE).then(|| renewed.duration_since(before));
            if tracker.stalls.record_renewal(own_interval, now) {
                tracing::warn!(
                    "no Lease was seen to change for a while; nodes get more time to renew theirs"
                );
            }
        }
        if namespace(lease) == NODE_LEASES && !matches!(event, Event::Deleted(_)) {
            tracker.observe_lease(name(lease), renewed, now);
        }
    }

    /// Syncs the NoSchedule taints, which follow conditions at once, and the deprecated labels.
    async fn sync(&self, key: Key) -> Result<()> {
        let Some(node) = self.nodes.get_key(&key) else { return Ok(()) };
        let now = self.context.now();
        if let Some(taints) = plan::taints(&node, true, NoExecuteAction::Leave, &now) {
            self.write_taints(&node, taints).await?;
        }
        let labels = plan::labels(&node);
        if labels.is_empty() {
            return Ok(());
        }
        let change = Patch::Strategic(json!({"metadata": {"labels": labels}}));
        match self.client.patch::<Node>("", &key.name, &change).await {
            Err(error) if error.is_not_found() => Ok(()),
            result => result.map(|_| ()).doing(|| format!("labelling node {key}")),
        }
    }

    fn is_on_lost_node(&self, pod: &Pod) -> bool {
        let node = self.nodes.get("", pods::node_name(pod));
        node.is_some_and(|node| !matches!(plan::ready(&node), None | Some("True")))
    }

    async fn sync_pod(&self, key: Key) -> Result<()> {
        let Some(pod) = self.pods.get_key(&key) else { return Ok(()) };
        if pods::is_ready(&pod)
            && self.is_on_lost_node(&pod)
            && self.is_still_lost(pods::node_name(&pod)).await?
        {
            self.mark_pod(&pod).await?;
        }
        Ok(())
    }

    /// Checks the nodes that are due. Returns those that need a NoExecute taint and do not have it yet.
    async fn monitor(&self) -> Vec<Arc<Node>> {
        let begun = Instant::now();
        let due = self.state().tracker.due(self.steady_now());
        let checks = stream::iter(due).map(|node| self.timed_check(node));
        let seen: Vec<Arc<Node>> = checks.buffered(WORKERS).filter_map(std::future::ready).collect().await;
        let execute = if self.judge_zones() {
            NoExecuteAction::Remove
        } else {
            NoExecuteAction::Follow { may_add: false }
        };
        for node in &seen {
            tokio::task::consume_budget().await;
            self.taint(node, execute).await;
        }
        self.context.metrics.took(&PASS_TIME, &[], begun);
        seen.into_iter().filter(|node| plan::wants_new_taint(node)).collect()
    }

    /// Returns the node's newest known state, unless it is gone, needs nothing more, or could not be checked.
    async fn timed_check(&self, node: Arc<str>) -> Option<Arc<Node>> {
        tokio::task::consume_budget().await;
        let begun = Instant::now();
        let checked = self.check(self.refresh(&node)?).await;
        self.context.metrics.took(&CHECK_TIME, &[], begun);
        checked.inspect_err(|error| tracing::warn!(node = &*node, error = %error.chain(), "failed to update the node's health")).ok()
    }

    /// Brings a node's record up to date with the cache, and lets a healthy node rest. Returns any other.
    fn refresh(&self, node: &str) -> Option<Arc<Node>> {
        // Under one lock, so that this never overwrites what a handler has recorded later.
        let tracker = &mut self.state().tracker;
        let cached = self.nodes.get("", node)?;
        self.observe(tracker, &cached);
        let remove = NoExecuteAction::Remove;
        let is_healthy = plan::ready(&cached) == Some("True")
            && !tracker.is_unresponsive(node, self.steady_now())
            && plan::taints(&cached, false, remove, &self.context.now()).is_none();
        if is_healthy {
            tracker.rest(node);
        }
        (!is_healthy).then_some(cached)
    }

    /// Taints unhealthy nodes at the rate that their zones allow. Returns when the next one may be tainted.
    async fn taint_lost(&self, lost: &mut Vec<Arc<Node>>) -> Option<Instant> {
        if !self.state().tracker.stalls.may_taint(self.steady_now()) {
            return None;
        }
        let mut next: BTreeMap<String, Option<Instant>> = BTreeMap::new();
        let mut left = Vec::new();
        for node in std::mem::take(lost) {
            let zone = plan::zone_of(&node);
            if next.contains_key(&zone) {
                left.push(node);
                continue;
            }
            let taken = {
                let mut state = self.state();
                state.zones.get_mut(&zone).map_or(Err(None), |zone| zone.take(Instant::now()))
            };
            match taken {
                Ok(()) => {
                    self.taint(&node, NoExecuteAction::Follow { may_add: true }).await;
                    self.context.metrics.add(&EVICTIONS, &[("zone", &zone)], 1);
                }
                Err(later) => {
                    next.insert(zone, later);
                    left.push(node);
                }
            }
        }
        *lost = left;
        next.into_values().flatten().min()
    }

    /// Marks a node that has fallen silent, and its pods.
    async fn check(&self, mut node: Arc<Node>) -> Result<Arc<Node>> {
        let is_unresponsive =
            |node: &Node| self.state().tracker.is_unresponsive(name(node), self.steady_now());
        let set_unmarked = |node: &Node, value| self.state().tracker.set_unmarked_pods(name(node), value);
        let was_ready = plan::ready(&node) == Some("True");
        if is_unresponsive(&node)
            && let Some(status) = plan::unknown(&node, &self.context.now())
            && !self.has_renewed_unseen(name(&*node)).await?
            // Again, since a stall may have begun during that request.
            && is_unresponsive(&node)
        {
            // A failed write may still have been applied, and then no later pass sees the transition from
            // ready.
            if was_ready {
                set_unmarked(&node, true);
            }
            node = Arc::new(self.write_conditions(&node, status).await?);
            // The zones are judged in this pass, before the informer has the write.
            let tracker = &mut self.state().tracker;
            if tracker.knows(name(&*node)) {
                self.observe(tracker, &node);
            }
        }
        if plan::ready(&node) == Some("True") {
            return Ok(node);
        }
        if was_ready {
            let message = format!("Node {} status is now: NodeNotReady", name(&*node));
            self.event(name(&*node), uid(&*node), "NodeNotReady", message);
        }
        // A kubelet that itself reports its node as not ready still updates its own pods.
        if set_unmarked(&node, false)
            && let Err(error) = self.mark_pods(name(&*node), was_ready).await
        {
            tracing::warn!(node = name(&*node), error = %error.chain(), "failed to mark pods as not ready; retrying in the next pass");
            set_unmarked(&node, true);
        }
        Ok(node)
    }

    /// Marks the pods of an unreachable node as not ready. After a failure it goes on, and returns the first.
    async fn mark_pods(&self, node: &str, was_just_marked: bool) -> Result<()> {
        let mut ready = self.pods.by_index(BY_NODE, node);
        ready.retain(|pod| pods::is_ready(pod));
        let mut result = Ok(());
        if was_just_marked || (!ready.is_empty() && self.is_still_lost(node).await?) {
            for pod in ready {
                result = result.and(self.mark_pod(&pod).await);
            }
        }
        result
    }

    /// Sets the zones' eviction rates. Returns whether the cluster is in full disruption.
    fn judge_zones(&self) -> bool {
        let config = &self.context.config;
        let State { tracker, zones, all_lost: was_all_lost } = &mut *self.state();
        let counts = &tracker.zones;
        for gone in zones.keys().filter(|zone| !counts.contains_key(*zone)) {
            self.show_zone(gone, 0, 0);
        }
        zones.retain(|zone, _| counts.contains_key(zone));
        let all_lost =
            counts.values().all(|zone| zone.ready == 0) && counts.values().any(|zone| zone.not_ready > 0);
        for (zone, &ZoneCounts { ready, not_ready, .. }) in counts {
            self.show_zone(zone, ready, not_ready);
            let judged = plan::zone(ready, not_ready, config.unhealthy_zone_threshold);
            let rate = match judged {
                _ if all_lost => 0.0,
                Zone::Normal | Zone::Full => config.node_eviction_rate,
                Zone::Partial if ready + not_ready > config.large_cluster_size_threshold => {
                    config.secondary_node_eviction_rate
                }
                Zone::Partial => 0.0,
            };
            let now = Instant::now();
            zones.entry(zone.clone()).or_insert_with(|| ZoneState::new(now)).set_rate(rate, now);
        }
        match (std::mem::replace(was_all_lost, all_lost), all_lost) {
            (false, true) => tracing::info!("no node is ready; pausing evictions until one is"),
            (true, false) => tracker.stalls.record_end_of_disruption(self.steady_now()),
            _ => {}
        }
        all_lost
    }

    fn show_zone(&self, zone: &str, ready: usize, not_ready: usize) {
        let (labels, size) = ([("zone", zone)], ready + not_ready);
        let health = if size == 0 { 100.0 } else { 100.0 * ready as f64 / size as f64 };
        self.context.metrics.set(&ZONE_HEALTH, &labels, health);
        self.context.metrics.set(&ZONE_SIZE, &labels, size as f64);
        self.context.metrics.set(&UNHEALTHY, &labels, not_ready as f64);
        self.context.metrics.add(&EVICTIONS, &labels, 0);
    }
}
