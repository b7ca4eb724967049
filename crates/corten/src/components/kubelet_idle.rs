//! Fields of a `KubeletConfiguration` that have nothing to tune here: taken, so that installers' files are, and said aloud.

use tree::Value;

/// With the reason.
const IDLE: &[(&str, &str)] = &[
    ("hairpinMode", "the pod network decides that, as upstream"),
    ("streamingConnectionIdleTimeout", "idle streams are not closed by the kubelet, as upstream"),
    ("volumePluginDir", "FlexVolume drivers are not built"),
    ("kubeAPIQPS", "requests are not held back here"),
    ("kubeAPIBurst", "requests are not held back here"),
    ("eventRecordQPS", "requests are not held back here"),
    ("eventBurst", "requests are not held back here"),
    ("httpCheckFrequency", "static pods come from files alone"),
    ("cpuManagerReconcilePeriod", "no processors are given to single containers"),
    ("volumeStatsAggPeriod", "there is no such period"),
    ("maxOpenFiles", "the limit is raised at the start, as far as the hard one allows"),
    ("kubeReservedCgroup", "only the group of pods gets limits"),
    ("systemReservedCgroup", "only the group of pods gets limits"),
];

/// Takes them out of `file`.
pub fn take(file: &mut Value) {
    let Some(fields) = file.as_object_mut() else { return };
    for (name, why) in IDLE {
        // kubeadm writes some without meaning anything.
        if fields
            .remove(*name)
            .is_some_and(|given| !given.is_null() && !matches!(given.as_str(), Some("" | "0s")))
        {
            tracing::warn!("{name} has no effect: {why}");
        }
    }
}
