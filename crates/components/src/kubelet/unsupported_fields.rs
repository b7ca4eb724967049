//! The fields of a `KubeletConfiguration` that Corten does not implement.

use crate::flags::unsupported::FLEX_VOLUMES;

/// Rejected, unless they have a zero value.
pub const UNSUPPORTED: &[&str] = &[
    "enableServer",
    "readOnlyPort",
    "tlsCurvePreferences",
    "enableDebuggingHandlers",
    "enableContentionProfiling",
    "qosReserved",
    "podCIDR",
    "runOnce",
    "contentType",
    "podsPerCore",
    "enableControllerAttachDetach",
    "makeIPTablesUtilChains",
    "iptablesMasqueradeBit",
    "iptablesDropBit",
    "containerLogMaxWorkers",
    "configMapAndSecretChangeDetectionStrategy",
    "showHiddenMetricsForVersion",
    "kernelMemcgNotification",
    "enableSystemLogQuery",
    "enableProfilingHandler",
    "enableDebugFlagsHandler",
    "tracing",
    "localStorageCapacityIsolation",
    "imageServiceEndpoint",
    "failCgroupV1",
];

/// Values of those fields that match this kubelet's behaviour, and are accepted.
pub const ACCEPTED_VALUES: &[(&str, &str)] = &[
    ("enableServer", "true"),
    ("readOnlyPort", "0"),
    ("enableDebuggingHandlers", "true"),
    ("enableContentionProfiling", "false"),
    ("enableProfilingHandler", "false"),
    ("enableDebugFlagsHandler", "false"),
    ("enableSystemLogQuery", "false"),
    ("enableControllerAttachDetach", "true"),
    ("podsPerCore", "0"),
    ("runOnce", "false"),
    ("failCgroupV1", "false"),
    ("makeIPTablesUtilChains", "false"),
    ("containerLogMaxWorkers", "1"),
];

const LIMITS: &str = "only the cgroup of all pods gets limits";

/// Ignored with a warning that gives the reason, so that installers' files load. They only tune something
/// that Corten does not have.
pub const IGNORED: &[(&str, &str)] = &[
    ("hairpinMode", "the pod network decides that, as upstream"),
    ("streamingConnectionIdleTimeout", "idle streams are not closed by the kubelet, as upstream"),
    ("volumePluginDir", FLEX_VOLUMES),
    ("volumeStatsAggPeriod", "volume statistics have no aggregation period"),
    ("maxOpenFiles", "the limit is raised to the hard limit at startup"),
    ("kubeReservedCgroup", LIMITS),
    ("systemReservedCgroup", LIMITS),
];
