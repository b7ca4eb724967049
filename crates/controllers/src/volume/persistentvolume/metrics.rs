//! Metrics of volumes and claims, under upstream's names. Most are computed at scrape time.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};

use api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use client::Store;
use kinds::volume_binding::{claim_class, volume_class};
use tokio::time::Instant;

use super::{Item, volume};
use crate::Metrics;
use crate::context::{Context, namespace};
use crate::metrics::{Metric, text};
use crate::volume::claim_phase;

const TOTAL: Metric = Metric::gauge("pv_collector_total_pv_count", "Volumes.");
const BOUND: Metric = Metric::gauge("pv_collector_bound_pv_count", "Number of bound PersistentVolumes.");
const UNBOUND: Metric =
    Metric::gauge("pv_collector_unbound_pv_count", "Number of unbound PersistentVolumes.");
const BOUND_CLAIMS: Metric =
    Metric::gauge("pv_collector_bound_pvc_count", "Number of bound PersistentVolumeClaims.");
const UNBOUND_CLAIMS: Metric =
    Metric::gauge("pv_collector_unbound_pvc_count", "Number of unbound PersistentVolumeClaims.");
/// Claims that were assigned the default class after their creation.
pub(super) const RETROACTIVE: Metric = Metric::counter(
    "retroactive_storageclass_total",
    "Number of attempts to assign the default StorageClass to a claim retroactively.",
);
pub(super) const RETROACTIVE_ERRORS: Metric = Metric::counter(
    "retroactive_storageclass_errors_total",
    "Number of failed retroactive StorageClass assignments.",
);
const OPERATION_TIME: Metric = Metric::bounds(
    "volume_operation_total_seconds",
    "Time until a claim is provisioned and bound, or a released volume is deleted.",
    &[0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0],
);

/// Times the provisioning of claims and the deletion of volumes, most of which an external provisioner does.
pub(super) struct OperationTimer {
    metrics: Metrics,
    /// The plugin and the start of each operation in progress.
    running: Mutex<HashMap<Item, (String, Instant)>>,
}

impl OperationTimer {
    pub(super) fn new(metrics: Metrics) -> OperationTimer {
        OperationTimer { metrics, running: Mutex::default() }
    }

    fn running(&self) -> MutexGuard<'_, HashMap<Item, (String, Instant)>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A retry keeps the first start.
    pub(super) fn start(&self, item: Item, plugin: &str) {
        if self.metrics.are_read() {
            self.running().entry(item).or_insert_with(|| (plugin.to_owned(), Instant::now()));
        }
    }

    pub(super) fn finish(&self, item: &Item) {
        let Some((plugin, begun)) = self.running().remove(item) else { return };
        let operation = if matches!(item, Item::Claim(_)) { "provision" } else { "delete" };
        self.metrics.took(&OPERATION_TIME, &[("operation_name", operation), ("plugin_name", &plugin)], begun);
    }

    pub(super) fn cancel(&self, item: &Item) {
        self.running().remove(item);
    }
}

/// Upstream's plugin name for a volume.
fn plugin(volume: &PersistentVolume) -> String {
    let Some(spec) = &volume.spec else { return "N/A".into() };
    match &spec.csi {
        Some(source) => format!("kubernetes.io/csi:{}", source.driver),
        None if spec.host_path.is_some() => "kubernetes.io/host-path".into(),
        None if spec.nfs.is_some() => "kubernetes.io/nfs".into(),
        None => "N/A".into(),
    }
}

fn count(labels: impl Iterator<Item = String>) -> Vec<(String, f64)> {
    let mut counts: BTreeMap<String, f64> = BTreeMap::new();
    labels.for_each(|labels| *counts.entry(labels).or_default() += 1.0);
    counts.into_iter().collect()
}

pub(super) fn show(
    context: &Context,
    volumes: &Store<PersistentVolume>,
    claims: &Store<PersistentVolumeClaim>,
) {
    let metrics = &context.metrics;
    [&RETROACTIVE, &RETROACTIVE_ERRORS].into_iter().for_each(|metric| metrics.show(metric));
    let all = volumes.clone();
    metrics.read(&TOTAL, move || {
        let labels = |volume: &PersistentVolume| {
            let mode =
                volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()).unwrap_or("Filesystem");
            text(&[("plugin_name", &plugin(volume)), ("volume_mode", mode)])
        };
        count(all.list().iter().map(|volume| labels(volume)))
    });
    for (metric, bound) in [(&BOUND, true), (&UNBOUND, false)] {
        let all = volumes.clone();
        metrics.read(metric, move || {
            let volumes = all.list();
            let these = volumes.iter().filter(|volume| (volume::phase(volume) == "Bound") == bound);
            count(these.map(|volume| text(&[("storage_class", volume_class(volume))])))
        });
    }
    for (metric, bound) in [(&BOUND_CLAIMS, true), (&UNBOUND_CLAIMS, false)] {
        let all = claims.clone();
        metrics.read(metric, move || {
            let labels = |claim: &PersistentVolumeClaim| {
                let spec = claim.spec.as_ref();
                let attributes = spec.and_then(|spec| spec.volume_attributes_class_name.as_deref());
                text(&[
                    ("namespace", namespace(claim)),
                    ("storage_class", claim_class(claim).unwrap_or_default()),
                    ("volume_attributes_class", attributes.unwrap_or_default()),
                ])
            };
            let claims = all.list();
            let these = claims.iter().filter(|claim| (claim_phase(claim) == "Bound") == bound);
            count(these.map(|claim| labels(claim)))
        });
    }
}
