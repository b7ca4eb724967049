//! Patches of the `KubeletConfiguration` and the `KubeProxyConfiguration`, whose fields become flags.

use serde_json::json;
use test_cluster::spec::Settings;

use super::arguments::Arguments;
use super::field::{Field, Report};
use super::networking::set_proxy_mode;

/// Each field with its flag.
pub const KUBELET_FLAGS: &[(&str, &str)] = &[
    ("allowedUnsafeSysctls", "allowed-unsafe-sysctls"),
    ("authentication.anonymous.enabled", "anonymous-auth"),
    ("authorization.mode", "authorization-mode"),
    ("clusterDNS", "cluster-dns"),
    ("containerLogMaxFiles", "container-log-max-files"),
    ("containerLogMaxSize", "container-log-max-size"),
    ("cpuCFSQuota", "cpu-cfs-quota"),
    ("cpuCFSQuotaPeriod", "cpu-cfs-quota-period"),
    ("cpuManagerPolicy", "cpu-manager-policy"),
    ("cpuManagerPolicyOptions", "cpu-manager-policy-options"),
    ("cpuManagerReconcilePeriod", "cpu-manager-reconcile-period"),
    ("eventBurst", "event-burst"),
    ("eventRecordQPS", "event-qps"),
    ("evictionHard", "eviction-hard"),
    ("evictionMaxPodGracePeriod", "eviction-max-pod-grace-period"),
    ("evictionMinimumReclaim", "eviction-minimum-reclaim"),
    ("evictionPressureTransitionPeriod", "eviction-pressure-transition-period"),
    ("evictionSoft", "eviction-soft"),
    ("evictionSoftGracePeriod", "eviction-soft-grace-period"),
    ("failSwapOn", "fail-swap-on"),
    ("featureGates", "feature-gates"),
    ("fileCheckFrequency", "file-check-frequency"),
    ("imageGCHighThresholdPercent", "image-gc-high-threshold"),
    ("imageGCLowThresholdPercent", "image-gc-low-threshold"),
    ("imageMinimumGCAge", "minimum-image-ttl-duration"),
    ("kubeAPIBurst", "kube-api-burst"),
    ("kubeAPIQPS", "kube-api-qps"),
    ("kubeReserved", "kube-reserved"),
    ("logging.verbosity", "v"),
    ("maxPods", "max-pods"),
    ("memoryManagerPolicy", "memory-manager-policy"),
    ("nodeStatusUpdateFrequency", "node-status-update-frequency"),
    ("podPidsLimit", "pod-max-pids"),
    ("protectKernelDefaults", "protect-kernel-defaults"),
    ("registryBurst", "registry-burst"),
    ("registryPullQPS", "registry-qps"),
    ("reservedSystemCPUs", "reserved-cpus"),
    ("resolvConf", "resolv-conf"),
    ("runtimeRequestTimeout", "runtime-request-timeout"),
    ("seccompDefault", "seccomp-default"),
    ("serializeImagePulls", "serialize-image-pulls"),
    ("staticPodPath", "pod-manifest-path"),
    ("syncFrequency", "sync-frequency"),
    ("systemReserved", "system-reserved"),
    ("topologyManagerPolicy", "topology-manager-policy"),
    ("topologyManagerPolicyOptions", "topology-manager-policy-options"),
    ("topologyManagerScope", "topology-manager-scope"),
];

/// Each field with the reason why it has no effect.
const KUBELET_WITHOUT_EFFECT: &[(&str, &str)] = &[
    ("cgroupDriver", "the nodes have no systemd"),
    ("failCgroupV1", "both cgroup versions work"),
    ("maxParallelImagePulls", "parallel pulls are not limited"),
    ("rotateCertificates", "Corten renews the nodes' certificates"),
    (
        "serverTLSBootstrap",
        "the cluster's CA signs the kubelets' certificates, so there is no request to approve",
    ),
];

pub const PROXY_FLAGS: &[(&str, &str)] = &[
    ("conntrack.maxPerCore", "conntrack-max-per-core"),
    ("featureGates", "feature-gates"),
    ("healthzBindAddress", "healthz-bind-address"),
    ("iptables.localhostNodePorts", "iptables-localhost-nodeports"),
    ("iptables.masqueradeAll", "masquerade-all"),
    ("iptables.minSyncPeriod", "iptables-min-sync-period"),
    ("iptables.syncPeriod", "iptables-sync-period"),
    ("ipvs.excludeCIDRs", "ipvs-exclude-cidrs"),
    ("ipvs.scheduler", "ipvs-scheduler"),
    ("ipvs.strictARP", "ipvs-strict-arp"),
    ("logging.verbosity", "v"),
    ("metricsBindAddress", "metrics-bind-address"),
    ("nftables.masqueradeAll", "masquerade-all"),
    ("nodePortAddresses", "nodeport-addresses"),
];

pub fn read_kubelet(patch: &Field, kubelet: &mut Arguments, settings: &mut Settings, report: &mut Report) {
    for (path, field) in without_flag(patch, KUBELET_FLAGS, kubelet, report) {
        match KUBELET_WITHOUT_EFFECT.iter().find(|(name, _)| *name == path) {
            Some((_, reason)) => report.warn(&field, format!("has no effect: {reason}")),
            None if path == "clusterDomain" => {
                settings.insert("cluster-domain".to_owned(), json!(field.text(report)));
            }
            None => report.unsupported(&field),
        }
    }
}

pub fn read_proxy(patch: &Field, proxy: &mut Arguments, settings: &mut Settings, report: &mut Report) {
    for (path, field) in without_flag(patch, PROXY_FLAGS, proxy, report) {
        match path.as_str() {
            "mode" => set_proxy_mode(&field, settings, report),
            _ => report.unsupported(&field),
        }
    }
}

/// Sets the flags of the fields in `table`, and returns the other fields.
fn without_flag(
    patch: &Field,
    table: &[(&str, &str)],
    arguments: &mut Arguments,
    report: &mut Report,
) -> Vec<(String, Field)> {
    let mut others = Vec::new();
    for (path, field) in patch.leaves(&Vec::from_iter(table.iter().map(|(path, _)| *path)), report) {
        match table.iter().find(|(name, _)| *name == path) {
            Some((_, flag)) => arguments.set(flag, flag_value(flag, &field, report), &field, report),
            None if is_header(&path) => {}
            None => others.push((path, field)),
        }
    }
    others
}

/// Whether the field only selects the document to patch.
pub fn is_header(path: &str) -> bool {
    ["apiVersion", "kind", "metadata.name"].contains(&path)
}

/// A scalar, a list or a map in the syntax of flags.
pub fn flag_value(flag: &str, field: &Field, report: &mut Report) -> String {
    if field.is_list() {
        return field.texts(report).join(",");
    }
    if !field.is_map() {
        return field.text(report);
    }
    let pairs = field.fields(report).into_iter().map(|(key, value)| match flag {
        "feature-gates" => format!("{key}={}", value.boolean(report)),
        "eviction-hard" | "eviction-soft" => format!("{key}<{}", value.text(report)),
        _ => format!("{key}={}", value.text(report)),
    });
    Vec::from_iter(pairs).join(",")
}
