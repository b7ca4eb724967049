//! Fields of a `KubeletConfiguration` that have nothing to tune here: taken, so that installers' files are, and said aloud.

use tree::Value;

use super::absent::{FLEX_VOLUMES, RATES};
use super::configuration::asks;

const LIMITS: &str = "only the group of pods gets limits";

/// With the reason.
const IDLE: &[(&str, &str)] = &[
    ("hairpinMode", "the pod network decides that, as upstream"),
    ("streamingConnectionIdleTimeout", "idle streams are not closed by the kubelet, as upstream"),
    ("volumePluginDir", FLEX_VOLUMES),
    ("kubeAPIQPS", RATES),
    ("kubeAPIBurst", RATES),
    ("eventRecordQPS", RATES),
    ("eventBurst", RATES),
    ("httpCheckFrequency", "static pods come from files alone"),
    ("cpuManagerReconcilePeriod", "no processors are given to single containers"),
    ("volumeStatsAggPeriod", "there is no such period"),
    ("maxOpenFiles", "the limit is raised at the start, as far as the hard one allows"),
    ("kubeReservedCgroup", LIMITS),
    ("systemReservedCgroup", LIMITS),
];

/// Takes them out of `file`.
pub fn take(file: &mut Value) {
    let Some(fields) = file.as_object_mut() else { return };
    for (name, why) in IDLE {
        if fields.remove(*name).as_ref().is_some_and(asks) {
            tracing::warn!("{name} has no effect: {why}");
        }
    }
}
