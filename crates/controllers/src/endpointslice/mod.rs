//! The EndpointSlice controller. It maintains each Service's slices, with their conditions and hints, and by
//! default at most a hundred endpoints in each.

mod hints;
mod plan;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::core::v1::{Node, Service};
use api::discovery::v1::EndpointSlice;
use client::{ByLabels, Client, Event, EventType, Key, Recorder, Store, WorkQueue};

use crate::cached_pod::Pod;
use crate::context::Context;
use crate::metrics::{Metric, text};
use crate::service_pods::{self, TriggerTimes};
use crate::slices::{self, Changes};
use crate::write_tracker::WriteTracker;
use crate::{Error, Metrics, Result};
use hints::Topology;
use plan::MANAGER;

const BY_SERVICE: &str = "service";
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
    let nodes = context.informers.get::<Node>();
    let all_slices = context.informers.get::<EndpointSlice>();
    all_slices.store().add_index(BY_SERVICE, |slice| {
        slices::service_of(slice, MANAGER).map(|key| key.to_string()).into_iter().collect()
    });
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        recorder: context.recorder("endpoint-slice-controller"),
        services: services.store().clone(),
        pods: Pod::by_labels(&pods),
        nodes: nodes.store().clone(),
        slices: all_slices.store().clone(),
        queue: WorkQueue::new(),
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
    service_pods::follow(&services, &pods, &controller.queue, batch);
    crate::built_in_components::follow(&services, &nodes, &controller.queue);
    let this = controller.clone();
    all_slices.add_handler(move |event| {
        for key in slices::affected(event, &this.written, MANAGER) {
            this.queue.add_after(key, batch.max(EXTERNAL_CHANGE_DELAY));
        }
    });
    let looks = WorkQueue::new();
    let into = looks.clone();
    nodes.add_handler(move |event| concerned_by(event).into_iter().for_each(|concerned| into.add(concerned)));
    let this = controller.clone();
    context.work("endpoint_slice_topology", &looks, 1, move |concerned| {
        let this = this.clone();
        async move {
            this.look_at_nodes(&concerned);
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

/// The Services to sync after a node has changed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum ResyncScope {
    /// A node's zone appears in many slices, and pods may have been waiting for their node.
    All,
    /// Services whose hints overload some endpoints.
    Overloaded,
}

fn concerned_by(event: &Event<Node>) -> Option<ResyncScope> {
    let zone = |node: &Node| node.metadata.labels.as_ref()?.get("topology.kubernetes.io/zone").cloned();
    let ready = |node: &Node| {
        let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
    };
    match event {
        Event::Updated { old, new } if zone(old) == zone(new) => {
            (ready(old) != ready(new)).then_some(ResyncScope::Overloaded)
        }
        _ => Some(ResyncScope::All),
    }
}

struct Controller {
    client: Client,
    recorder: Recorder,
    services: Store<Service>,
    pods: ByLabels<Pod>,
    nodes: Store<Node>,
    slices: Store<EndpointSlice>,
    queue: WorkQueue<Key>,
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

    fn look_at_nodes(&self, concerned: &ResyncScope) {
        let overloaded = self.topology().set_nodes(&self.nodes.list());
        let keys = if *concerned == ResyncScope::All { self.services.keys() } else { overloaded };
        keys.into_iter().for_each(|key| self.queue.add(key));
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
        if self.written.behind(&self.slices, |slice| slices::is_named_after(slice, &key)) {
            return Err(Error::Behind(format!("EndpointSlices of {key}")));
        }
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
