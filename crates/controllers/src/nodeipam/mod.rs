//! The node IPAM controller. It allocates each node a pod CIDR from the cluster CIDR, and releases it when
//! the node is deleted.

mod pool;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::core::v1::{Node, ObjectReference};
use client::{Client, Event, EventType, Key, Patch, Recorder, Store, WorkQueue, key_of};
use tree::json;

use crate::context::{Context, name, uid};
use crate::error::ErrorContext;
use crate::metrics::{Metric, text};
use crate::{Metrics, Result};
use pool::PoolStats;
pub(crate) use pool::Pools;

/// Their writes share the store's disk syncs. Each allocation is recorded under the state's lock before its write.
const WORKERS: usize = 30;
/// How often a node that waits for a CIDR gets its event again. Events expire after an hour.
const REMINDER_PERIOD: Duration = Duration::from_secs(50 * 60);

const ALLOCATIONS: Metric =
    Metric::counter("node_ipam_controller_cidrset_cidrs_allocations_total", "Number of CIDR allocations.");
const RELEASES: Metric =
    Metric::counter("node_ipam_controller_cidrset_cidrs_releases_total", "Number of CIDR releases.");
const MAX_CIDRS: Metric =
    Metric::gauge("node_ipam_controller_cirdset_max_cidrs", "Maximum number of CIDRs that can be allocated.");
const USAGE: Metric =
    Metric::gauge("node_ipam_controller_cidrset_usage_cidrs", "Fraction of CIDRs that are allocated.");
const ALLOCATION_TRIES: Metric = Metric::histogram(
    "node_ipam_controller_cidrset_allocation_tries_per_request",
    "Number of allocated CIDRs skipped per allocation request.",
    (1.0, 5.0, 5),
);
const RUNNING: Metric =
    Metric::gauge("running_managed_controllers", "Controllers that are running in this process.");

pub(crate) fn start(context: &Context) {
    let config = &context.config;
    if config.cluster_cidr.is_empty() {
        tracing::info!("no cluster CIDR is configured; nodes get no pod CIDRs");
        return;
    }
    let mut pools = match Pools::parse(&config.cluster_cidr, config.node_cidr_mask_sizes) {
        Ok(pools) => pools,
        Err(error) => {
            tracing::error!(%error, "cannot allocate pod CIDRs to nodes");
            return;
        }
    };
    // Exclude any overlap with the Service CIDRs from allocation.
    for range in config.service_cluster_ip_range.split(',').map(str::trim) {
        pools.occupy(range);
    }
    let nodes = crate::nodes::informer(&context.informers);
    let queue = WorkQueue::new();
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        recorder: context.recorder("cidrAllocator"),
        nodes: nodes.store().clone(),
        state: Mutex::new(State {
            pools,
            given: HashMap::new(),
            waiting: BTreeSet::new(),
            queue: queue.clone(),
        }),
        metrics: context.metrics.clone(),
    });
    let running = [("manager", "kube-controller-manager"), ("name", "nodeipam")];
    context.metrics.set(&RUNNING, &running, 1.0);
    type StatReader = fn(&PoolStats) -> f64;
    let figures: [(&'static Metric, StatReader); 4] = [
        (&ALLOCATIONS, |of| of.allocations as f64),
        (&RELEASES, |of| of.releases as f64),
        (&MAX_CIDRS, |of| of.parts as f64),
        (&USAGE, |of| of.taken as f64 / of.parts as f64),
    ];
    for (metric, figure) in figures {
        let this = controller.clone();
        context.metrics.read(metric, move || {
            let all = this.state().pools.stats();
            all.iter().map(|of| (text(&[("clusterCIDR", &of.range)]), figure(of))).collect()
        });
    }
    let this = controller.clone();
    nodes.add_handler(move |event| {
        // Existing pod CIDRs are recorded before any worker starts, so that none is allocated twice.
        let node = event.object();
        let ranges = ranges(node);
        match event {
            Event::Deleted(_) => this.state().release(name(&**node), &ranges),
            _ if ranges.is_empty() => this.state().request(key_of(&**node)),
            _ => this.state().occupy(name(&**node), &ranges),
        }
    });
    context.work("cidrallocator_node", &queue, WORKERS, move |key| {
        let controller = controller.clone();
        async move { controller.sync(key).await }
    });
}

fn ranges(node: &Node) -> Vec<String> {
    let Some(spec) = &node.spec else { return Vec::new() };
    let many = spec.pod_cidrs.clone().unwrap_or_default();
    if many.is_empty() {
        spec.pod_cidr.clone().filter(|one| !one.is_empty()).into_iter().collect()
    } else {
        many
    }
}

struct Controller {
    client: Client,
    recorder: Recorder,
    nodes: Store<Node>,
    state: Mutex<State>,
    metrics: Metrics,
}

struct State {
    pools: Pools,
    /// CIDRs allocated to nodes whose cached object may not show them yet.
    given: HashMap<String, Vec<String>>,
    /// The nodes that found no free CIDR. They are queued one by one when one is released.
    waiting: BTreeSet<Key>,
    queue: WorkQueue<Key>,
}

impl State {
    fn request(&self, node: Key) {
        if !self.waiting.contains(&node) {
            self.queue.add(node);
        }
    }

    fn wake_next(&mut self) {
        if !self.waiting.is_empty()
            && self.pools.has_free()
            && let Some(node) = self.waiting.pop_first()
        {
            self.queue.add(node);
        }
    }

    fn occupy(&mut self, node: &str, ranges: &[String]) {
        ranges.iter().for_each(|range| self.pools.occupy(range));
        // The node now has CIDRs, and its spec is authoritative from here on.
        if let Some(given) = self.given.remove(node) {
            given.iter().filter(|range| !ranges.contains(range)).for_each(|range| self.pools.release(range));
            self.wake_next();
        }
    }

    fn release(&mut self, node: &str, ranges: &[String]) {
        let given = self.given.remove(node).unwrap_or_default();
        ranges.iter().chain(&given).for_each(|range| self.pools.release(range));
        self.waiting.remove(&Key::new("", node));
        self.wake_next();
    }
}

impl Controller {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    async fn sync(&self, key: Key) -> Result<()> {
        let (node, chosen) = {
            // Lock before reading the node. Otherwise its CIDR could be observed in between and be removed
            // from `given`.
            let mut state = self.state();
            let Some(node) = self.nodes.get_key(&key).filter(|node| ranges(node).is_empty()) else {
                // It may have been woken for a CIDR that is still free.
                state.waiting.remove(&key);
                state.wake_next();
                return Ok(());
            };
            let chosen = match state.given.get(&key.name).cloned() {
                Some(given) => Some(given),
                None => {
                    let chosen = state.pools.take();
                    if let Some(chosen) = &chosen {
                        for of in state.pools.stats() {
                            let labels = [("clusterCIDR", &*of.range)];
                            self.metrics.observe(&ALLOCATION_TRIES, &labels, of.tries as f64);
                        }
                        state.given.insert(key.name.clone(), chosen.clone());
                    }
                    chosen
                }
            };
            if chosen.is_some() {
                state.waiting.remove(&key);
                state.wake_next();
            } else {
                if state.waiting.is_empty() {
                    tracing::warn!("no pod CIDR is left; delete a node, or use a larger --cluster-cidr");
                }
                state.waiting.insert(key.clone());
                state.queue.add_after(key.clone(), REMINDER_PERIOD);
            }
            (node, chosen)
        };
        let Some(chosen) = chosen else {
            let about = ObjectReference {
                kind: Some("Node".into()),
                name: Some(key.name.clone()),
                uid: Some(uid(&*node).into()),
                ..ObjectReference::default()
            };
            let message = format!("Node {} status is now: CIDRNotAvailable", key.name);
            self.recorder.record(about, EventType::Normal, "CIDRNotAvailable", message);
            return Ok(());
        };
        let change =
            json!({"metadata": {"uid": uid(&*node)}, "spec": {"podCIDR": chosen[0], "podCIDRs": chosen}});
        match self.client.patch_without_response::<Node>("", &key.name, &Patch::Strategic(change), "").await {
            Ok(()) => Ok(()),
            // Without a response the write may have succeeded, so keep the allocation for the retry.
            Err(error) => {
                if error.is_not_found() || error.is_invalid() || error.is_conflict() {
                    self.state().release(&key.name, &[]);
                }
                if error.is_not_found() {
                    Ok(())
                } else {
                    Err(error).doing(|| format!("assigning a pod CIDR to node {key}"))
                }
            }
        }
    }
}
