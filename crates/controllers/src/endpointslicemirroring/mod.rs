//! The EndpointSlice mirroring controller. It mirrors the user-managed Endpoints of a Service without a
//! selector into EndpointSlices, because consumers no longer read Endpoints.

mod plan;

use std::sync::Arc;

use api::core::v1::{Endpoints, Service};
use api::discovery::v1::EndpointSlice;
use client::{Client, Event, EventType, Key, Recorder, Store, WorkQueue, key_of};
use tokio::time::Instant;

use crate::context::Context;
use crate::metrics::Metric;
use crate::slices::{self, Changes};
use crate::write_tracker::WriteTracker;
use crate::{Metrics, Result};
use plan::MANAGER;

const BY_SERVICE: &str = "mirrored for";

const CHANGES: Metric =
    Metric::counter("endpoint_slice_mirroring_controller_changes", "Number of EndpointSlice changes.");
const ADDED: Metric = Metric::histogram(
    "endpoint_slice_mirroring_controller_endpoints_added_per_sync",
    "Number of endpoints added per Endpoints sync.",
    (2.0, 2.0, 15),
);
const UPDATED: Metric = Metric::histogram(
    "endpoint_slice_mirroring_controller_endpoints_updated_per_sync",
    "Number of endpoints updated per Endpoints sync.",
    (2.0, 2.0, 15),
);
const REMOVED: Metric = Metric::histogram(
    "endpoint_slice_mirroring_controller_endpoints_removed_per_sync",
    "Number of endpoints removed per Endpoints sync.",
    (2.0, 2.0, 15),
);
const SKIPPED: Metric = Metric::histogram(
    "endpoint_slice_mirroring_controller_addresses_skipped_per_sync",
    "Number of invalid or excess addresses skipped per Endpoints sync.",
    (2.0, 2.0, 15),
);
const SYNC_TIME: Metric = Metric::histogram(
    "endpoint_slice_mirroring_controller_endpoints_sync_duration",
    "Duration of an Endpoints sync in seconds.",
    (0.001, 2.0, 15),
);
const SLICES: Metric = Metric::gauge("endpoint_slice_mirroring_controller_num_endpoint_slices", "Slices.");
const ENDPOINTS: Metric =
    Metric::gauge("endpoint_slice_mirroring_controller_endpoints_desired", "Endpoints.");
const DESIRED_SLICES: Metric = Metric::gauge(
    "endpoint_slice_mirroring_controller_desired_endpoint_slices",
    "Number of EndpointSlices that would exist with perfect packing.",
);

pub(crate) fn start(context: &Context) {
    let config = &context.config.endpoints;
    let services = context.informers.get::<Service>();
    let endpoints = context.informers.get::<Endpoints>();
    let all_slices = context.informers.get::<EndpointSlice>();
    all_slices.store().add_index(BY_SERVICE, |slice| {
        slices::service_of(slice, MANAGER).map(|key| key.to_string()).into_iter().collect()
    });
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        recorder: context.recorder("endpoint-slice-mirroring-controller"),
        services: services.store().clone(),
        endpoints: endpoints.store().clone(),
        slices: all_slices.store().clone(),
        written: WriteTracker::default(),
        max: config.mirroring_max_endpoints_per_subset,
        metrics: context.metrics.clone(),
    });
    let gauges = [&SLICES, &ENDPOINTS, &DESIRED_SLICES];
    slices::show_sizes(&context.metrics, gauges, &controller.slices, MANAGER, controller.max);
    let queue = WorkQueue::new();
    let into = queue.clone();
    services.add_handler(move |event| {
        let concerns = match event {
            Event::Updated { old, new } => has_selector(old) != has_selector(new),
            event => !has_selector(event.object()),
        };
        if concerns {
            into.add(key_of(&**event.object()));
        }
    });
    let into = queue.clone();
    endpoints.add_handler(move |event| {
        let was = matches!(event, Event::Updated { old, .. } if plan::is_mirrored(old));
        if was || plan::is_mirrored(event.object()) {
            into.add(key_of(&**event.object()));
        }
    });
    let (into, this, batch) =
        (queue.clone(), controller.clone(), config.mirroring_endpointslice_updates_batch_period);
    all_slices.add_handler(move |event| {
        for key in slices::affected(event, &this.written, MANAGER) {
            into.add_after(key, batch);
        }
    });
    let workers = config.mirroring_concurrent_service_endpoint_syncs;
    context.work("endpoint_slice_mirroring", &queue, workers, move |key| {
        let controller = controller.clone();
        async move {
            let begun = Instant::now();
            let done = controller.sync(key).await;
            controller.metrics.took(&SYNC_TIME, &[], begun);
            done
        }
    });
}

fn has_selector(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.selector.is_some())
}

struct Controller {
    client: Client,
    recorder: Recorder,
    services: Store<Service>,
    endpoints: Store<Endpoints>,
    slices: Store<EndpointSlice>,
    written: WriteTracker,
    max: usize,
    metrics: Metrics,
}

impl Controller {
    async fn sync(&self, key: Key) -> Result<()> {
        slices::check_current(&self.written, &self.slices, &key)?;
        let existing = self.slices.by_index(BY_SERVICE, &key.to_string());
        let keeps = self.services.get_key(&key).is_some_and(|service| !has_selector(&service));
        let endpoints = self.endpoints.get_key(&key).filter(|e| keeps && plan::is_mirrored(e));
        let about = format!("Endpoints {key}");
        let Some(endpoints) = endpoints else {
            let all = Changes { delete: existing, ..Changes::default() };
            return all.write(&self.client, &self.written, &about, (&self.metrics, &CHANGES)).await;
        };
        let plan = plan::plan(&endpoints, &existing, self.max);
        if plan.invalid > 0 {
            let message =
                format!("Skipped {} invalid IP addresses when mirroring to EndpointSlices", plan.invalid);
            self.recorder.event(&*endpoints, EventType::Warning, "InvalidIPAddress", message);
        }
        if plan.skipped > plan.invalid {
            let message = format!(
                "A max of {} addresses can be mirrored to EndpointSlices per Endpoints subset. {} addresses were skipped",
                self.max, plan.skipped
            );
            self.recorder.event(&*endpoints, EventType::Warning, "TooManyAddressesToMirror", message);
        }
        let [added, updated, removed] = slices::difference(&existing, std::slice::from_ref(&plan.changes));
        for (metric, count) in
            [(&SKIPPED, plan.skipped), (&ADDED, added), (&UPDATED, updated), (&REMOVED, removed)]
        {
            self.metrics.observe(metric, &[], count as f64);
        }
        plan.changes.write(&self.client, &self.written, &about, (&self.metrics, &CHANGES)).await
    }
}
