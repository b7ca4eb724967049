//! The EndpointSlice controller. It maintains each Service's slices, with their conditions and hints, and by
//! default at most a hundred endpoints in each.

mod hints;
mod plan;
mod zones;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::core::v1::{Node, Service};
use api::discovery::v1::EndpointSlice;
use client::{
    ByLabels, BySelector, Client, Event, EventType, Key, Recorder, Store, WorkQueue, key_of, service_selector,
};

use crate::cached_pod::{HasLabels as _, Pod};
use crate::context::{Context, name, namespace};
use crate::metrics::{Metric, text};
use crate::nodes::zone;
use crate::pacing::Pacer;
use crate::service_pods::{self, TriggerTimes};
use crate::slices::{self, Changes};
use crate::write_tracker::WriteTracker;
use crate::{Error, Metrics, Result};
use hints::Topology;
use plan::MANAGER;
use zones::ZoneCapacity;

const BY_SERVICE: &str = "service";
/// The index of the Services with proportional hints, all under this one value.
const AUTO_TOPOLOGY: &str = "auto-topology";
/// The minimum delay before reverting another client's change to a slice.
const EXTERNAL_CHANGE_DELAY: Duration = Duration::from_secs(1);

const SYNCS: Metric = Metric::counter("endpoint_slice_controller_syncs", "Number of EndpointSlice syncs.");
const CHANGES: Metric =
    Metric::counter("endpoint_slice_controller_changes", "Number of EndpointSlice changes.");
const ADDED: Metric = Metric::histogram(
    "endpoint_slice_controller_endpoints_added_per_sync",
    "Number of endpoints added per Service sync.",
    (2.0, 2.0, 15),
);
const REMOVED: Metric = Metric::histogram(
    "endpoint_slice_controller_endpoints_removed_per_sync",
    "Number of endpoints removed per Service sync.",
    (2.0, 2.0, 15),
);
const CHANGED: Metric = Metric::bounds(
    "endpoint_slice_controller_endpointslices_changed_per_sync",
    "Number of EndpointSlices changed per Service sync.",
    &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0],
);
const SLICES: Metric = Metric::gauge("endpoint_slice_controller_num_endpoint_slices", "Slices.");
const ENDPOINTS: Metric = Metric::gauge("endpoint_slice_controller_endpoints_desired", "Endpoints.");
const DESIRED_SLICES: Metric = Metric::gauge(
    "endpoint_slice_controller_desired_endpoint_slices",
    "Number of EndpointSlices that would exist with perfect packing.",
);
const BY_DISTRIBUTION: Metric = Metric::gauge(
    "endpoint_slice_controller_services_count_by_traffic_distribution",
    "Number of Services that set trafficDistribution.",
);

pub(crate) fn start(context: &Context) {
    let config = &context.config.endpoints;
    let services = context.informers.get::<Service>();
    let pods = context.informers.get::<Pod>();
    let nodes = crate::nodes::informer(&context.informers);
    let all_slices = context.informers.get::<EndpointSlice>();
    all_slices.store().add_index(BY_SERVICE, |slice| {
        slices::service_of(slice, MANAGER).map(|key| key.to_string()).into_iter().collect()
    });
    services.store().add_index(AUTO_TOPOLOGY, |service| {
        Vec::from_iter(hints::uses_auto_topology(service).then(|| AUTO_TOPOLOGY.into()))
    });
    crate::pods::index_by_node(&pods);
    let (queue, rebalances) = (WorkQueue::new(), WorkQueue::new());
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        recorder: context.recorder("endpoint-slice-controller"),
        services: services.store().clone(),
        pods: Pod::by_labels(&pods),
        nodes: nodes.store().clone(),
        slices: all_slices.store().clone(),
        all_pods: pods.store().clone(),
        by_selector: BySelector::new(services.store(), service_selector),
        pacer: Pacer::new(&queue),
        rebalances: Pacer::new(&rebalances),
        capacity: Mutex::default(),
        queue,
        written: WriteTracker::default(),
        triggers: TriggerTimes::default(),
        topology: Mutex::default(),
        max: config.max_endpoints_per_slice,
        metrics: context.metrics.clone(),
    });
    let gauges = [&SLICES, &ENDPOINTS, &DESIRED_SLICES];
    slices::show_sizes(&context.metrics, gauges, &controller.slices, MANAGER, controller.max);
    let all = services.store().clone();
    context.metrics.read(&BY_DISTRIBUTION, move || {
        let mut counts: BTreeMap<String, f64> = BTreeMap::new();
        for service in all.list() {
            let spec = service.spec.as_ref().filter(|spec| spec.selector.is_some());
            if let Some(value) = spec.and_then(|spec| spec.traffic_distribution.as_deref()) {
                *counts.entry(text(&[("traffic_distribution", value)])).or_default() += 1.0;
            }
        }
        counts.into_iter().collect()
    });
    let batch = config.endpointslice_updates_batch_period;
    service_pods::follow(&services, &pods, &controller.queue, &controller.pacer, batch);
    crate::built_in_components::follow(&services, &nodes, &controller.pacer);
    let this = controller.clone();
    all_slices.add_handler(move |event| {
        for key in slices::affected(event, &this.written, MANAGER) {
            this.pacer.add_after(key, batch.max(EXTERNAL_CHANGE_DELAY));
        }
    });
    let this = controller.clone();
    nodes.add_handler(move |event| this.node_changed(event));
    let this = controller.clone();
    context.work("endpoint_slice_topology", &rebalances, 1, move |scope| {
        let this = this.clone();
        async move {
            this.rebalance(&scope);
            Ok(())
        }
    });
    let queue = controller.queue.clone();
    context.work("endpoint_slice", &queue, config.concurrent_service_endpoint_syncs, move |key| {
        let controller = controller.clone();
        async move {
            let done = controller.sync(key).await;
            let result = match &done {
                Ok(()) => "success",
                Err(Error::Behind(_)) => "stale",
                Err(_) => "error",
            };
            controller.metrics.add(&SYNCS, &[("result", result)], 1);
            done
        }
    });
}

/// The Services to sync after the zones' capacity has changed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum ResyncScope {
    /// All with proportional hints. Those may have been off for lack of a zone.
    AutoTopology,
    /// Services whose hints overload some endpoints.
    Overloaded,
}

struct Controller {
    client: Client,
    recorder: Recorder,
    services: Store<Service>,
    pods: ByLabels<Pod>,
    nodes: Store<Node>,
    slices: Store<EndpointSlice>,
    all_pods: Store<Pod>,
    by_selector: BySelector<Service>,
    queue: WorkQueue<Key>,
    pacer: Pacer<Key>,
    rebalances: Pacer<ResyncScope>,
    capacity: Mutex<ZoneCapacity>,
    written: WriteTracker,
    triggers: TriggerTimes,
    topology: Mutex<Topology>,
    max: usize,
    metrics: Metrics,
}

impl Controller {
    fn topology(&self) -> MutexGuard<'_, Topology> {
        self.topology.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn capacity(&self) -> MutexGuard<'_, ZoneCapacity> {
        self.capacity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn node_changed(&self, event: &Event<Node>) {
        let is_in_same_zone = matches!(event, Event::Updated { old, new } if zone(old) == zone(new));
        if self.capacity().see(event) {
            self.rebalances.add(if is_in_same_zone {
                ResyncScope::Overloaded
            } else {
                ResyncScope::AutoTopology
            });
        }
        if is_in_same_zone {
            return;
        }
        // Endpoints have their node's zone, and are left out while their node is unknown.
        for pod in self.all_pods.by_index(crate::pods::BY_NODE, name(&**event.object())) {
            for service in self.by_selector.selecting(namespace(&*pod), pod.labels()) {
                self.pacer.add(key_of(&*service));
            }
        }
    }

    fn rebalance(&self, scope: &ResyncScope) {
        self.rebalances.pause(scope, self.services.count_by_index(AUTO_TOPOLOGY, AUTO_TOPOLOGY));
        let shares = self.capacity().shares();
        let mut keys = self.topology().set_shares(shares);
        if *scope == ResyncScope::AutoTopology {
            keys =
                self.services.by_index(AUTO_TOPOLOGY, AUTO_TOPOLOGY).iter().map(|it| key_of(&**it)).collect();
        }
        keys.into_iter().for_each(|key| self.pacer.add(key));
    }

    fn count(&self, service: &Service, existing: &[Arc<EndpointSlice>], all: &[Changes]) {
        if !self.metrics.are_read() {
            return;
        }
        let [added, _, removed] = slices::difference(existing, all);
        self.metrics.observe(&ADDED, &[], added as f64);
        self.metrics.observe(&REMOVED, &[], removed as f64);
        let by_zones = hints::uses_auto_topology(service);
        let topology = if by_zones { "Auto" } else { "Disabled" };
        let distribution = service.spec.as_ref().and_then(|spec| spec.traffic_distribution.as_deref());
        let distribution = distribution.filter(|_| !by_zones).unwrap_or_default();
        let labels = [("topology", topology), ("traffic_distribution", distribution)];
        let changed: usize = all.iter().map(Changes::len).sum();
        self.metrics.observe(&CHANGED, &labels, changed as f64);
    }

    async fn sync(&self, key: Key) -> Result<()> {
        let Some(service) = self.services.get_key(&key) else {
            // The garbage collector deletes the slices.
            self.triggers.forget(&key);
            self.topology().forget(&key, None);
            return Ok(());
        };
        let Some(pods) = service_pods::selected(&service, &self.pods, &self.nodes, &self.services) else {
            return Ok(());
        };
        slices::check_current(&self.written, &self.slices, &key)?;
        self.pacer.pause(&key, pods.len());
        let trigger = self.triggers.next(&service, &pods);
        let existing = self.slices.by_index(BY_SERVICE, &key.to_string());
        let plan = plan::plan(&service, &pods, |node| self.nodes.get("", node), &existing, self.max);
        let mut all = vec![Changes { delete: plan.delete, ..Changes::default() }];
        let mut events = Vec::new();
        for mut family in plan.families {
            events.extend(self.topology().hint(&key, &service, family.name, &mut family.slices));
            all.push(plan::changes(&service, family, trigger));
        }
        self.count(&service, &existing, &all);
        let mut outcome = Ok(());
        for changes in all {
            let counted = (&self.metrics, &CHANGES);
            let written =
                changes.write(&self.client, &self.written, &format!("Service {key}"), counted).await;
            outcome = outcome.and(written);
        }
        for (kind, reason, message) in events {
            self.recorder.event(&*service, kind, reason, message);
        }
        if outcome.is_ok() && !plan.left_out.is_empty() {
            let skipped = plan
                .left_out
                .iter()
                .map(|(pod, node)| format!("skipping Pod {pod} for Service {key}: Node {node} Not Found"));
            outcome = Err(Error::NotYet(skipped.collect::<Vec<_>>().join(", ")));
        }
        if let Err(error) = &outcome
            && !error.is_conflict()
        {
            let message = format!("Error updating Endpoint Slices for Service {key}: {}", error.chain());
            self.recorder.event(&*service, EventType::Warning, "FailedToUpdateEndpointSlices", message);
        }
        outcome
    }
}
