//! Metrics of volumes and claims, under upstream's names. Most are computed at scrape time.

use std::collections::BTreeMap;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use client::Store;
use kinds::volume_binding::{claim_class, volume_class};

use super::volume;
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
