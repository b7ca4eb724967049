//! Renders the usage of volumes, for `/metrics` and `/stats/summary`.

use std::collections::BTreeMap;

use api::core::v1::{PersistentVolume, Volume};
use exposition::Samples;
use ordered::CollectOrdered;
use tree::{Value, json};

use crate::volumes::stats::VolumeStats;

/// A metric's name without `kubelet_volume_stats_`, its key in the summary, its help text, and its value.
type Measure = (&'static str, &'static str, &'static str, fn(&VolumeStats) -> Option<u64>);

const MEASURES: [Measure; 6] = [
    ("available_bytes", "availableBytes", "Available bytes in the volume.", |v| Some(v.bytes?.available)),
    ("capacity_bytes", "capacityBytes", "Capacity of the volume in bytes.", |v| Some(v.bytes?.total)),
    ("used_bytes", "usedBytes", "Used bytes in the volume.", |v| Some(v.bytes?.used)),
    ("inodes", "inodes", "Number of inodes in the volume.", |v| Some(v.inodes?.total)),
    ("inodes_free", "inodesFree", "Number of free inodes in the volume.", |v| Some(v.inodes?.available)),
    ("inodes_used", "inodesUsed", "Number of used inodes in the volume.", |v| Some(v.inodes?.used)),
];

/// Writes `kubelet_volume_stats_*`: one series for each claim, however many pods use it.
pub fn write(page: &mut String, volumes: &[VolumeStats]) {
    let labels = |volume: &VolumeStats| {
        let claim = volume.claim.as_deref()?;
        Some(exposition::labels(&[("namespace", &volume.namespace), ("persistentvolumeclaim", claim)]))
    };
    let claims: BTreeMap<_, _> =
        volumes.iter().filter_map(|volume| Some((labels(volume)?, volume))).collect_map();
    let health: Measure =
        ("health_status_abnormal", "", "1 if the driver reports the volume as abnormal.", |v| {
            v.is_abnormal.map(u64::from)
        });
    for (name, _, help, value) in MEASURES.into_iter().chain([health]) {
        let name = format!("kubelet_volume_stats_{name}");
        let mut samples = Samples::gauge(page, &name, help);
        for (labels, volume) in &claims {
            value(volume).into_iter().for_each(|value| samples.series(labels, value));
        }
    }
}

/// An entry of a pod's `volume` list in the summary.
pub fn summary(volume: &VolumeStats) -> Value {
    let mut entry = json!({"name": volume.name, "time": apimachinery::time::format(volume.time)});
    for (_, key, _, value) in MEASURES {
        if let Some(value) = value(volume) {
            entry[key] = value.into();
        }
    }
    if let Some(claim) = &volume.claim {
        entry["pvcRef"] = json!({"name": claim, "namespace": volume.namespace});
    }
    if let Some(is_abnormal) = volume.is_abnormal {
        entry["volumeHealthStats"] = json!({"abnormal": is_abnormal});
    }
    entry
}

/// Upstream's name of the plugin that sets up a volume, or the PersistentVolume that it refers to. `None` for
/// a claim that is not resolved yet, an image volume, and a type that is not supported.
pub fn plugin_name(volume: &Volume, persistent: Option<&PersistentVolume>) -> Option<String> {
    let spec = persistent.and_then(|persistent| persistent.spec.as_ref());
    let inline_driver = volume.csi.as_ref().map(|csi| &csi.driver);
    if let Some(driver) = inline_driver.or_else(|| Some(&spec?.csi.as_ref()?.driver)) {
        return Some(format!("kubernetes.io/csi:{driver}"));
    }
    let types = [
        ("configmap", volume.config_map.is_some()),
        ("downward-api", volume.downward_api.is_some()),
        ("empty-dir", volume.empty_dir.is_some()),
        ("host-path", volume.host_path.is_some() || spec.is_some_and(|spec| spec.host_path.is_some())),
        ("local-volume", spec.is_some_and(|spec| spec.local.is_some())),
        ("nfs", volume.nfs.is_some() || spec.is_some_and(|spec| spec.nfs.is_some())),
        ("projected", volume.projected.is_some()),
        ("secret", volume.secret.is_some()),
    ];
    types.into_iter().find(|(_, matches)| *matches).map(|(name, _)| format!("kubernetes.io/{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::stats::Amounts;

    fn volume(pod_uid: &str, claim: Option<&str>) -> VolumeStats {
        VolumeStats {
            pod_uid: pod_uid.into(),
            namespace: "n".into(),
            name: "data".into(),
            claim: claim.map(Into::into),
            bytes: Some(Amounts { total: 10, used: 3, available: 6 }),
            is_abnormal: Some(true),
            ..VolumeStats::default()
        }
    }

    #[test]
    fn a_shared_claim_has_one_series_and_unknown_values_have_none() {
        let mut page = String::new();
        write(&mut page, &[volume("a", Some("c")), volume("b", Some("c")), volume("b", None)]);
        let expected = [
            ("available_bytes", 6),
            ("capacity_bytes", 10),
            ("used_bytes", 3),
            ("health_status_abnormal", 1),
        ]
        .map(|(name, value)| {
            format!(r#"kubelet_volume_stats_{name}{{namespace="n",persistentvolumeclaim="c"}} {value}"#)
        });
        assert_eq!(Vec::from_iter(page.lines().filter(|line| !line.starts_with('#'))), expected);
    }

    #[test]
    fn the_summary_has_upstreams_keys() {
        let inodes = Some(Amounts { total: 9, used: 2, available: 7 });
        let expected = json!({"name": "data", "time": "1970-01-01T00:00:00Z",
            "availableBytes": 6, "capacityBytes": 10, "usedBytes": 3,
            "inodes": 9, "inodesFree": 7, "inodesUsed": 2,
            "pvcRef": {"name": "c", "namespace": "n"}, "volumeHealthStats": {"abnormal": true}});
        assert_eq!(summary(&VolumeStats { inodes, ..volume("a", Some("c")) }), expected);
    }

    #[test]
    fn plugin_names() {
        let claim = r#""persistentVolumeClaim": {"claimName": "c"}"#;
        for (source, persistent, expected) in [
            (r#""emptyDir": {}"#, "", Some("empty-dir")),
            (r#""csi": {"driver": "d"}"#, "", Some("csi:d")),
            (claim, r#""csi": {"driver": "e", "volumeHandle": "h"}"#, Some("csi:e")),
            (claim, r#""local": {"path": "/p"}"#, Some("local-volume")),
            (claim, "", None),
        ] {
            let volume = serde_json::from_str(&format!(r#"{{"name": "v", {source}}}"#)).unwrap();
            let persistent = serde_json::from_str(&format!(r#"{{"spec": {{{persistent}}}}}"#)).unwrap();
            let expected = expected.map(|name| format!("kubernetes.io/{name}"));
            assert_eq!(plugin_name(&volume, Some(&persistent)), expected, "{source}");
        }
    }
}
