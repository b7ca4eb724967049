//! Reads the supported fields of a `KubeletConfiguration`. Any other field is an error, since it would not
//! take effect, unless it only tunes something that Corten does not have (see `unsupported_fields`).

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::core::v1::Taint;
use kubelet::Config;
use kubelet::config::{
    Authorization, DEFAULT_IDS_PER_POD, GracefulShutdown, LogRotation, PriorityGroup, SwapBehavior,
    Verification,
};
use process::text::read;
use serde::Deserialize;
use settings::flag_values::duration;

use super::resource_flags::set_rate;
use super::unsupported_fields::{ACCEPTED_VALUES, IGNORED, UNSUPPORTED};
use super::{node_flags, reservations};
use crate::flags::component_config::decode_with;
use crate::flags::logging_config::LoggingConfig;
use crate::flags::{feature_gates, tls_names};

/// The file's settings for the process, which are not part of [`Config`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessSettings {
    pub rotate_certificates: bool,
    pub protect_kernel_defaults: bool,
    pub fail_swap_on: bool,
    pub oom_score_adj: Option<i32>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct File {
    feature_gates: Option<tree::Value>,
    address: Option<IpAddr>,
    port: Option<u16>,
    healthz_bind_address: Option<IpAddr>,
    healthz_port: Option<u16>,
    tls_cert_file: Option<PathBuf>,
    tls_private_key_file: Option<PathBuf>,
    tls_cipher_suites: Option<Vec<String>>,
    tls_min_version: Option<String>,
    authentication: Authentication,
    authorization: AuthorizationFile,
    #[serde(rename = "clusterDNS")]
    cluster_dns: Option<Vec<IpAddr>>,
    cluster_domain: Option<String>,
    container_runtime_endpoint: Option<String>,
    static_pod_path: Option<PathBuf>,
    #[serde(rename = "staticPodURL")]
    static_pod_url: Option<String>,
    #[serde(rename = "staticPodURLHeader")]
    static_pod_url_header: Option<tree::Value>,
    http_check_frequency: Option<String>,
    #[serde(rename = "serverTLSBootstrap")]
    server_tls_bootstrap: Option<bool>,
    kubelet_cgroups: Option<String>,
    system_cgroups: Option<String>,
    max_parallel_image_pulls: Option<i32>,
    logging: Option<LoggingConfig>,
    pod_logs_dir: Option<PathBuf>,
    container_log_max_size: Option<String>,
    container_log_max_files: Option<usize>,
    container_log_monitor_interval: Option<String>,
    enable_system_log_handler: Option<bool>,
    resolv_conf: Option<String>,
    max_pods: Option<u32>,
    pod_pids_limit: Option<i64>,
    #[serde(rename = "kubeAPIQPS")]
    kube_api_qps: Option<u32>,
    #[serde(rename = "kubeAPIBurst")]
    kube_api_burst: Option<u32>,
    #[serde(rename = "eventRecordQPS")]
    event_record_qps: Option<u32>,
    event_burst: Option<u32>,
    #[serde(rename = "registryPullQPS")]
    registry_pull_qps: Option<u32>,
    registry_burst: Option<u32>,
    cgroup_root: Option<String>,
    cgroup_driver: Option<String>,
    rotate_certificates: Option<bool>,
    protect_kernel_defaults: Option<bool>,
    #[serde(rename = "cgroupsPerQOS")]
    cgroups_per_qos: Option<bool>,
    #[serde(rename = "cpuCFSQuota")]
    cpu_cfs_quota: Option<bool>,
    #[serde(rename = "cpuCFSQuotaPeriod")]
    cpu_cfs_quota_period: Option<String>,
    crash_loop_back_off: CrashLoopBackOff,
    #[serde(rename = "singleProcessOOMKill")]
    single_process_oom_kill: Option<bool>,
    register_node: Option<bool>,
    register_with_taints: Option<Vec<Taint>>,
    #[serde(rename = "providerID")]
    provider_id: Option<String>,
    eviction_hard: Option<BTreeMap<String, String>>,
    eviction_soft: Option<BTreeMap<String, String>>,
    eviction_soft_grace_period: Option<BTreeMap<String, String>>,
    eviction_minimum_reclaim: Option<BTreeMap<String, String>>,
    eviction_max_pod_grace_period: Option<i32>,
    eviction_pressure_transition_period: Option<String>,
    merge_default_eviction_settings: Option<bool>,
    seccomp_default: Option<bool>,
    allowed_unsafe_sysctls: Option<Vec<String>>,
    default_pod_sysctls: Option<BTreeMap<String, String>>,
    serialize_image_pulls: Option<bool>,
    image_pull_credentials_verification_policy: Option<String>,
    preloaded_images_verification_allowlist: Option<Vec<String>>,
    #[serde(rename = "imageGCHighThresholdPercent")]
    image_gc_high: Option<u32>,
    #[serde(rename = "imageGCLowThresholdPercent")]
    image_gc_low: Option<u32>,
    #[serde(rename = "imageMinimumGCAge")]
    image_min_age: Option<String>,
    #[serde(rename = "imageMaximumGCAge")]
    image_max_age: Option<String>,
    node_status_update_frequency: Option<String>,
    node_status_report_frequency: Option<String>,
    node_lease_duration_seconds: Option<u64>,
    node_status_max_images: Option<i32>,
    sync_frequency: Option<String>,
    file_check_frequency: Option<String>,
    fail_swap_on: Option<bool>,
    oom_score_adj: Option<i32>,
    runtime_request_timeout: Option<String>,
    kube_reserved: Option<BTreeMap<String, String>>,
    system_reserved: Option<BTreeMap<String, String>>,
    enforce_node_allocatable: Option<Vec<String>>,
    memory_swap: Option<MemorySwap>,
    memory_throttling_factor: Option<f64>,
    memory_reservation_policy: Option<String>,
    cpu_manager_policy: String,
    cpu_manager_policy_options: BTreeMap<String, String>,
    cpu_manager_reconcile_period: Option<String>,
    #[serde(rename = "reservedSystemCPUs")]
    reserved_system_cpus: String,
    memory_manager_policy: String,
    reserved_memory: Vec<ReservedMemory>,
    topology_manager_policy: String,
    topology_manager_scope: String,
    topology_manager_policy_options: BTreeMap<String, String>,
    user_namespaces: UserNamespaces,
    shutdown_grace_period: Option<String>,
    shutdown_grace_period_critical_pods: Option<String>,
    shutdown_grace_period_by_pod_priority: Option<Vec<PeriodByPriority>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct CrashLoopBackOff {
    max_container_restart_period: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ReservedMemory {
    numa_node: i64,
    limits: BTreeMap<String, api::resource::Quantity>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct MemorySwap {
    swap_behavior: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct UserNamespaces {
    ids_per_pod: Option<i64>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct PeriodByPriority {
    priority: i32,
    shutdown_grace_period_seconds: u32,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Authentication {
    x509: X509,
    webhook: WebhookAuthentication,
    anonymous: AnonymousAuthentication,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct X509 {
    #[serde(rename = "clientCAFile")]
    client_ca_file: Option<PathBuf>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct WebhookAuthentication {
    enabled: Option<bool>,
    #[serde(rename = "cacheTTL")]
    cache_ttl: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct AnonymousAuthentication {
    enabled: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct AuthorizationFile {
    mode: Option<String>,
    webhook: WebhookAuthorization,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct WebhookAuthorization {
    #[serde(rename = "cacheAuthorizedTTL")]
    cache_authorized_ttl: Option<String>,
    #[serde(rename = "cacheUnauthorizedTTL")]
    cache_unauthorized_ttl: Option<String>,
}

/// Applies the file to `config`. As upstream, relative paths are resolved against the file's directory.
pub fn load(path: &Path, config: &mut Config) -> Result<ProcessSettings> {
    apply(&read(path)?, path.parent().unwrap_or(Path::new("")), config)
        .with_context(|| format!("reading the kubelet's configuration {}", path.display()))
}

fn set<T>(field: &mut T, given: Option<T>) {
    if let Some(given) = given {
        *field = given;
    }
}

/// As upstream, an empty or zero duration means the default.
fn set_duration(field: &mut Duration, given: Option<&str>, name: &str) -> Result<()> {
    if let Some(text) = given {
        let given = duration(text).map_err(|error| anyhow::anyhow!("{name} {text:?}: {error}"))?;
        if !given.is_zero() {
            *field = given;
        }
    }
    Ok(())
}

/// A period of zero counts as set: it turns off what `up` would turn on.
fn set_shutdown(file: &File, shutdown: &mut GracefulShutdown) -> Result<()> {
    if let Some(text) = file.shutdown_grace_period.as_deref() {
        set_duration(shutdown.period.insert(Duration::ZERO), Some(text), "shutdownGracePeriod")?;
    }
    let critical = file.shutdown_grace_period_critical_pods.as_deref();
    set_duration(&mut shutdown.critical_period, critical, "shutdownGracePeriodCriticalPods")?;
    let group = |given: &PeriodByPriority| PriorityGroup {
        priority: given.priority,
        period: Duration::from_secs(given.shutdown_grace_period_seconds.into()),
    };
    shutdown.by_priority = file.shutdown_grace_period_by_pod_priority.iter().flatten().map(group).collect();
    shutdown.check().map_err(anyhow::Error::msg)
}

/// PIDs, rate limits, swap, memory QoS, the CPU manager and user namespaces.
fn set_resources(file: &File, config: &mut Config) -> Result<()> {
    config.pod_pids_limit = file.pod_pids_limit.or(config.pod_pids_limit);
    set_rate(&mut config.api_rate, file.kube_api_qps, file.kube_api_burst);
    set_rate(&mut config.event_rate, file.event_record_qps, file.event_burst);
    set_rate(&mut config.pull_rate, file.registry_pull_qps, file.registry_burst);
    match file.memory_swap.as_ref().and_then(|swap| swap.swap_behavior.as_deref()) {
        None | Some("") => {}
        Some("NoSwap") => config.swap_behavior = SwapBehavior::NoSwap,
        Some("LimitedSwap") => config.swap_behavior = SwapBehavior::LimitedSwap,
        Some(other) => bail!("memorySwap.swapBehavior {other:?}: give NoSwap or LimitedSwap"),
    }
    let qos = &mut config.memory_qos;
    qos.throttling_factor = file.memory_throttling_factor.or(qos.throttling_factor);
    qos.set_policy(file.memory_reservation_policy.as_deref().unwrap_or_default())
        .map_err(anyhow::Error::msg)?;
    set_duration(
        &mut config.cpu_cfs_quota_period,
        file.cpu_cfs_quota_period.as_deref(),
        "cpuCFSQuotaPeriod",
    )?;
    let cpus = &mut config.cpu_manager;
    cpus.set_policy(&file.cpu_manager_policy).map_err(anyhow::Error::msg)?;
    cpus.set_options(&file.cpu_manager_policy_options).map_err(anyhow::Error::msg)?;
    cpus.set_reserved(&file.reserved_system_cpus).map_err(anyhow::Error::msg)?;
    let period = file.cpu_manager_reconcile_period.as_deref();
    set_duration(&mut cpus.reconcile_period, period, "cpuManagerReconcilePeriod")?;
    if let Some(given) = file.user_namespaces.ids_per_pod.filter(|ids| *ids != 0) {
        // The first range is the node's own, so one of 2^31 would leave no whole one.
        let ids = i32::try_from(given).ok().and_then(|ids| u32::try_from(ids).ok());
        config.ids_per_pod = ids.filter(|ids| ids.is_multiple_of(DEFAULT_IDS_PER_POD)).with_context(|| {
            format!("userNamespaces.idsPerPod {given}: give a positive multiple of {DEFAULT_IDS_PER_POD} below 2^31")
        })?;
    }
    Ok(())
}

fn set_numa(file: &File, config: &mut Config) -> Result<(), String> {
    let (topology, memory) = (&mut config.topology_manager, &mut config.memory_manager);
    topology.set_policy(&file.topology_manager_policy)?;
    topology.set_scope(&file.topology_manager_scope)?;
    topology.set_options(&file.topology_manager_policy_options)?;
    memory.set_policy(&file.memory_manager_policy)?;
    for ReservedMemory { numa_node, limits } in &file.reserved_memory {
        limits.iter().try_for_each(|(name, amount)| memory.reserve(*numa_node, name, &amount.0))?;
    }
    Ok(())
}

fn apply(text: &str, directory: &Path, config: &mut Config) -> Result<ProcessSettings> {
    let file: File = decode_with(
        text,
        "kubelet.config.k8s.io/v1beta1",
        "KubeletConfiguration",
        UNSUPPORTED,
        ACCEPTED_VALUES,
        IGNORED,
    )?;
    if let Some(gates) = &file.feature_gates {
        let gates = tree::from_value(gates).context("featureGates: give true or false for each name")?;
        config.gates = feature_gates::from_file(&gates).context("featureGates")?;
    }
    if file.default_pod_sysctls.as_ref().is_some_and(|sysctls| !sysctls.is_empty()) {
        bail!(
            "defaultPodSysctls is not supported, because the feature gate DefaultPodSysctls is off: set \
             securityContext.sysctls in the pods"
        );
    }
    if let Some(name) = file.cgroup_driver.as_deref().filter(|name| !name.is_empty()) {
        config.cgroup_driver =
            name.parse().map_err(|error| anyhow::anyhow!("cgroupDriver {name:?}: {error}"))?;
    }
    set_resources(&file, config)?;
    set_numa(&file, config).map_err(anyhow::Error::msg)?;
    set_shutdown(&file, &mut config.shutdown)?;
    let (longest, name) =
        (&mut config.max_container_restart_period, "crashLoopBackOff.maxContainerRestartPeriod");
    set_duration(longest, file.crash_loop_back_off.max_container_restart_period.as_deref(), name)?;
    if !(Duration::from_secs(1)..=Duration::from_mins(5)).contains(longest) {
        bail!("{name} must be between 1s and 5m");
    }
    let times = [
        file.authentication.webhook.cache_ttl.as_deref(),
        file.authorization.webhook.cache_authorized_ttl.as_deref(),
        file.authorization.webhook.cache_unauthorized_ttl.as_deref(),
    ];
    // The kubelet's server has upstream's defaults built in.
    for (given, built) in times.into_iter().zip(["2m0s", "5m0s", "30s"]) {
        if given.is_some_and(|given| !["", "0s", built].contains(&given)) {
            bail!("the cache TTLs of the webhooks cannot be changed: only {built} is supported");
        }
    }
    // An empty path means unset. Joining it would give the file's own directory.
    let whole = |path: Option<PathBuf>| {
        path.filter(|path| !path.as_os_str().is_empty()).map(|path| directory.join(path))
    };
    set(&mut config.address, file.address);
    set(&mut config.port, file.port.filter(|port| *port != 0));
    let (address, port) = match config.healthz {
        Some(at) => (at.ip(), at.port()),
        None => (IpAddr::from([127, 0, 0, 1]), 0),
    };
    let at = SocketAddr::new(file.healthz_bind_address.unwrap_or(address), file.healthz_port.unwrap_or(port));
    config.healthz = (at.port() != 0).then_some(at);
    set(&mut config.tls_cert_file, whole(file.tls_cert_file));
    set(&mut config.tls_private_key_file, whole(file.tls_private_key_file));
    config.tls_agreement.suites =
        tls_names::suites("tlsCipherSuites", &file.tls_cipher_suites.unwrap_or_default())?;
    config.tls_agreement.only_tls13 =
        tls_names::only_tls13("tlsMinVersion", &file.tls_min_version.unwrap_or_default())?;
    if let Some(path) = whole(file.authentication.x509.client_ca_file) {
        config.client_ca_file = Some(path);
    }
    if file.authentication.webhook.enabled == Some(false) {
        bail!("authentication.webhook.enabled: only true is supported");
    }
    set(&mut config.anonymous_auth, file.authentication.anonymous.enabled);
    match file.authorization.mode.as_deref() {
        None | Some("" | "Webhook") => {}
        Some("AlwaysAllow") => config.authorization = Authorization::AlwaysAllow,
        Some(other) => bail!("authorization.mode {other:?}: expected AlwaysAllow or Webhook"),
    }
    set(&mut config.cluster_dns, file.cluster_dns);
    set(&mut config.cluster_domain, file.cluster_domain);
    set(
        &mut config.container_runtime_endpoint,
        file.container_runtime_endpoint.filter(|endpoint| !endpoint.is_empty()),
    );
    if let Some(path) = whole(file.static_pod_path) {
        config.static_pod_path = Some(path);
    }
    config.static_pod_url =
        node_flags::manifest_url(&file.static_pod_url.unwrap_or_default()).context("staticPodURL")?;
    if let Some(given) = file.static_pod_url_header {
        // The decoder's error would repeat the value, which may be a secret.
        let lists: BTreeMap<String, Vec<String>> = tree::from_value(given)
            .ok()
            .context("staticPodURLHeader: give a list of strings for each name")?;
        let pairs =
            lists.iter().flat_map(|(name, list)| list.iter().map(move |it| (name.as_str(), it.as_str())));
        config.static_pod_url_header = node_flags::headers(pairs).context("staticPodURLHeader")?;
    }
    set_duration(
        &mut config.http_check_frequency,
        file.http_check_frequency.as_deref(),
        "httpCheckFrequency",
    )?;
    set(&mut config.server_tls_bootstrap, file.server_tls_bootstrap);
    set(&mut config.kubelet_cgroups, file.kubelet_cgroups);
    set(&mut config.system_cgroups, file.system_cgroups);
    file.logging.unwrap_or_default().check()?;
    set(&mut config.pod_logs_dir, whole(file.pod_logs_dir));
    let logs = &mut config.log_rotation;
    if let Some(size) = file.container_log_max_size.filter(|size| !size.is_empty()) {
        logs.max_size = LogRotation::parse_size(&size).map_err(anyhow::Error::msg)?;
    }
    set(&mut logs.max_files, file.container_log_max_files);
    set_duration(
        &mut logs.interval,
        file.container_log_monitor_interval.as_deref(),
        "containerLogMonitorInterval",
    )?;
    if file.enable_system_log_handler == Some(false) {
        config.system_log_dir = None;
    }
    set(&mut config.resolver_config, file.resolv_conf);
    set(&mut config.max_pods, file.max_pods.filter(|pods| *pods != 0));
    set(&mut config.cgroup_root, file.cgroup_root.filter(|root| !root.is_empty()));
    set(&mut config.cgroups_per_qos, file.cgroups_per_qos);
    set(&mut config.cpu_cfs_quota, file.cpu_cfs_quota);
    set(&mut config.single_process_oom_kill, file.single_process_oom_kill);
    set(&mut config.register_node, file.register_node);
    set(&mut config.register_with_taints, file.register_with_taints);
    set(&mut config.provider_id, file.provider_id);
    let eviction = &mut config.eviction;
    if let Some(given) = &file.eviction_hard {
        if file.merge_default_eviction_settings != Some(true) {
            eviction.hard.clear();
        }
        eviction.merge_hard(given).map_err(anyhow::Error::msg)?;
    }
    eviction.set_soft(&file.eviction_soft.unwrap_or_default()).map_err(anyhow::Error::msg)?;
    eviction
        .set_soft_grace(&file.eviction_soft_grace_period.unwrap_or_default())
        .map_err(anyhow::Error::msg)?;
    eviction
        .set_minimum_reclaim(&file.eviction_minimum_reclaim.unwrap_or_default())
        .map_err(anyhow::Error::msg)?;
    set(&mut eviction.max_pod_grace, file.eviction_max_pod_grace_period.map(i64::from));
    set_duration(
        &mut eviction.transition,
        file.eviction_pressure_transition_period.as_deref(),
        "evictionPressureTransitionPeriod",
    )?;
    set(&mut config.seccomp_default, file.seccomp_default);
    set(&mut config.allowed_unsafe_sysctls, file.allowed_unsafe_sysctls);
    if let Some(most) = file.max_parallel_image_pulls {
        let most = usize::try_from(most).ok().filter(|most| *most > 0);
        config.max_parallel_image_pulls = Some(most.context("maxParallelImagePulls must be 1 or more")?);
        config.serialize_image_pulls = most == Some(1);
    }
    set(&mut config.serialize_image_pulls, file.serialize_image_pulls);
    config.image_verification = Verification::parse(
        &file.image_pull_credentials_verification_policy.unwrap_or_default(),
        file.preloaded_images_verification_allowlist.unwrap_or_default(),
    )
    .map_err(anyhow::Error::msg)?;
    let images = &mut config.image_gc;
    set(&mut images.high_percent, file.image_gc_high);
    set(&mut images.low_percent, file.image_gc_low);
    set_duration(&mut images.min_age, file.image_min_age.as_deref(), "imageMinimumGCAge")?;
    set_duration(&mut images.max_age, file.image_max_age.as_deref(), "imageMaximumGCAge")?;
    set_duration(
        &mut config.node_status_update_frequency,
        file.node_status_update_frequency.as_deref(),
        "nodeStatusUpdateFrequency",
    )?;
    set_duration(
        &mut config.node_status_report_frequency,
        file.node_status_report_frequency.as_deref(),
        "nodeStatusReportFrequency",
    )?;
    set_duration(&mut config.sync_frequency, file.sync_frequency.as_deref(), "syncFrequency")?;
    set_duration(
        &mut config.file_check_frequency,
        file.file_check_frequency.as_deref(),
        "fileCheckFrequency",
    )?;
    if let Some(seconds) = file.node_lease_duration_seconds.filter(|seconds| *seconds != 0) {
        config.node_lease_duration = Duration::from_secs(seconds);
    }
    match file.node_status_max_images {
        None => {}
        Some(-1) => config.node_status_max_images = usize::MAX,
        Some(most) => {
            config.node_status_max_images =
                usize::try_from(most).context("nodeStatusMaxImages must be -1 or greater")?;
        }
    }
    set_duration(
        &mut config.runtime_request_timeout,
        file.runtime_request_timeout.as_deref(),
        "runtimeRequestTimeout",
    )?;
    config.reserved = reservations::sum(file.kube_reserved.into_iter().chain(file.system_reserved).flatten())
        .context("kubeReserved and systemReserved")?;
    reservations::check_enforced(&file.enforce_node_allocatable.unwrap_or_default(), config.cgroups_per_qos)?;
    Ok(ProcessSettings {
        rotate_certificates: file.rotate_certificates.unwrap_or(false),
        protect_kernel_defaults: file.protect_kernel_defaults.unwrap_or(false),
        fail_swap_on: file.fail_swap_on.unwrap_or(false),
        oom_score_adj: file.oom_score_adj,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n";

    fn check(body: &str, expect: Result<fn(&Config) -> bool, &str>) {
        let mut config = Config::new("n");
        match (apply(&format!("{HEAD}{body}"), Path::new("/etc/k"), &mut config), expect) {
            (Ok(_), Ok(is)) => assert!(is(&config), "{body}: {config:?}"),
            (Err(error), Err(words)) => {
                let message = format!("{error:#}");
                assert!(message.contains(words), "{body}: {message}");
            }
            (got, _) => panic!("{body}: {got:?}"),
        }
    }

    #[test]
    fn unsafe_sysctls_can_be_allowed() {
        check("allowedUnsafeSysctls: ['net.core.*']\n", Ok(|c| c.allowed_unsafe_sysctls == ["net.core.*"]));
    }

    #[test]
    fn what_happens_anyway_can_be_asked_for() {
        for (field, value) in ACCEPTED_VALUES {
            check(&format!("{field}: {value}"), Ok(|_| true));
        }
        check("readOnlyPort: 10255", Err("readOnlyPort is not supported: it can only be 0"));
        check("enableServer: false", Err("enableServer is not supported"));
    }

    #[test]
    fn what_is_reserved_adds_up() {
        fn amount(config: &Config, name: &str) -> i64 {
            apimachinery::quantity::Quantity::parse(&config.reserved[name]).unwrap().milli_value()
        }
        check(
            "kubeReserved: {cpu: 100m, memory: 256Mi}\nsystemReserved: {cpu: '1', memory: 1Gi, pid: '1000'}",
            Ok(|c| {
                ["cpu", "memory", "pid"].map(|name| amount(c, name)) == [1100, 1_280_000 << 20, 1_000_000]
            }),
        );
        check("kubeReserved: {cpu: 1400u}\nsystemReserved: {cpu: 1500u}", Ok(|c| amount(c, "cpu") == 3));
        check("kubeReserved: {pods: '1'}", Err("pods cannot be reserved"));
        check("systemReserved: {cpu: '-1'}", Err("is negative"));
        check("systemReserved: {cpu: much}", Err("cpu \"much\""));
        check("enforceNodeAllocatable: [pods]", Ok(|c| c.reserved.is_empty()));
        check("enforceNodeAllocatable: [none]\ncgroupsPerQOS: false", Ok(|c| !c.cgroups_per_qos));
        check("enforceNodeAllocatable: [none, pods]", Err("cannot be combined"));
        check("enforceNodeAllocatable: [pods, kube-reserved]", Err("only pods is supported"));
        check("enforceNodeAllocatable: [pods]\ncgroupsPerQOS: false", Err("needs cgroupsPerQOS"));
    }

    #[test]
    fn what_installers_tune_is_taken() {
        for body in [
            // minikube
            "hairpinMode: hairpin-veth\nfailSwapOn: false",
            // Gardener
            "cpuManagerReconcilePeriod: 10s\neventBurst: 50\neventRecordQPS: 50\nhttpCheckFrequency: 20s\n\
             kubeAPIBurst: 50\nkubeAPIQPS: 50\nmaxOpenFiles: 1000000\nstreamingConnectionIdleTimeout: 5m0s\n\
             volumeStatsAggPeriod: 1m0s\nvolumePluginDir: /d",
            // EKS
            "kubeReservedCgroup: /runtime\nsystemReservedCgroup: /system",
        ] {
            check(body, Ok(|_| true));
        }
    }

    #[test]
    fn pid_and_rate_limits() {
        check("", Ok(|c| c.pod_pids_limit.is_none()));
        check("podPidsLimit: 4096", Ok(|c| c.pod_pids_limit == Some(4096)));
        check("eventRecordQPS: 5\neventBurst: 0", Ok(|c| (c.event_rate.qps, c.event_rate.burst) == (5, 100)));
        check("kubeAPIQPS: 6\nkubeAPIBurst: 7", Ok(|c| (c.api_rate.qps, c.api_rate.burst) == (6, 7)));
        check("registryPullQPS: 1\nregistryBurst: 2", Ok(|c| (c.pull_rate.qps, c.pull_rate.burst) == (1, 2)));
    }

    #[test]
    fn graceful_shutdown() {
        let by_priority = "shutdownGracePeriodByPodPriority: [{priority: 5, shutdownGracePeriodSeconds: 7}]";
        check("", Ok(|c| c.shutdown.period.is_none() && c.shutdown.groups().is_empty()));
        check(
            "shutdownGracePeriod: 0s",
            Ok(|c| c.shutdown.period.is_some() && c.shutdown.groups().is_empty()),
        );
        check(
            "shutdownGracePeriod: 30s\nshutdownGracePeriodCriticalPods: 10s",
            Ok(|c| c.shutdown.groups().iter().map(|group| group.period.as_secs()).eq([20, 10])),
        );
        check(
            by_priority,
            Ok(|c| c.shutdown.groups() == [PriorityGroup { priority: 5, period: Duration::from_secs(7) }]),
        );
        check(&format!("shutdownGracePeriod: 1m\n{by_priority}"), Err("not both"));
        check("shutdownGracePeriodCriticalPods: 10s", Err("must not be longer"));
        check("shutdownGracePeriod: 500ms", Err("at least 1s"));
        check("shutdownGracePeriod: -1s", Err("shutdownGracePeriod \"-1s\""));
    }

    #[test]
    fn cgroup_driver_and_swap() {
        check("cgroupDriver: systemd", Ok(|c| c.cgroup_driver == kubelet::config::CgroupDriver::Systemd));
        check(
            "memorySwap: {swapBehavior: LimitedSwap}",
            Ok(|c| c.swap_behavior == SwapBehavior::LimitedSwap),
        );
        check("memorySwap: {swapBehavior: UnlimitedSwap}", Err("give NoSwap or LimitedSwap"));
    }

    #[test]
    fn memory_qos() {
        check("", Ok(|c| c.memory_qos == Default::default()));
        check("memoryThrottlingFactor: 1", Ok(|c| c.memory_qos.throttling_factor == Some(1.0)));
        check("memoryReservationPolicy: TieredReservation", Ok(|c| c.memory_qos.reserves_requests));
        check("memoryReservationPolicy: Hard", Err("give None or TieredReservation"));
    }

    #[test]
    fn default_sysctls_are_refused() {
        check("defaultPodSysctls: {}", Ok(|_| true));
        check("defaultPodSysctls: {net.ipv4.ip_forward: '0'}", Err("feature gate DefaultPodSysctls is off"));
    }

    #[test]
    fn periods_of_quotas_and_restarts() {
        check("cpuCFSQuotaPeriod: 10ms", Ok(|c| c.cpu_cfs_quota_period.as_millis() == 10));
        let restart = |period: &str| format!("crashLoopBackOff: {{maxContainerRestartPeriod: {period}}}");
        check(&restart("2s"), Ok(|c| c.max_container_restart_period.as_secs() == 2));
        check(&restart("500ms"), Err("must be between 1s and 5m"));
        check(&restart("301s"), Err("must be between 1s and 5m"));
    }

    #[test]
    fn the_topology_and_memory_managers() {
        check(
            "topologyManagerPolicy: restricted\ntopologyManagerScope: pod",
            Ok(|c| c.topology_manager.is_pod_scope),
        );
        check("topologyManagerPolicy: strict", Err("give none, best-effort"));
        let option = |text: &str| format!("topologyManagerPolicyOptions: {{{text}}}");
        check(&option("prefer-closest-numa-nodes: 'true'"), Ok(|c| c.topology_manager.prefers_closest));
        check(&option("max-allowable-numa-nodes: '16'"), Ok(|c| c.topology_manager.max_nodes == 16));
        check(&option("max-allowable-numa-nodes: '17'"), Err("give 8 to 16"));
        check(&option("other: 'true'"), Err("other is unknown"));
        check(
            "memoryManagerPolicy: Static\nreservedMemory: [{numaNode: 1, limits: {memory: 1Ki}}]",
            Ok(|c| c.memory_manager.is_static && c.memory_manager.reserved == [(1, 1024)].into()),
        );
        check("memoryManagerPolicy: static", Err("give None or Static"));
    }

    #[test]
    fn rotation_of_logs() {
        check("containerLogMaxSize: 1Ki", Ok(|c| c.log_rotation.max_size == Some(1024)));
        check("containerLogMaxSize: ''", Ok(|c| c.log_rotation == LogRotation::default()));
        check("containerLogMaxSize: large", Err("containerLogMaxSize"));
        check("containerLogMaxFiles: 3", Ok(|c| c.log_rotation.max_files == 3));
        check("containerLogMonitorInterval: 1m", Ok(|c| c.log_rotation.interval.as_secs() == 60));
    }

    #[test]
    fn collection_of_images() {
        check("imageGCHighThresholdPercent: 100", Ok(|c| c.image_gc.high_percent == 100));
        check("imageGCLowThresholdPercent: 0", Ok(|c| c.image_gc.low_percent == 0));
        check("imageMinimumGCAge: 0s", Ok(|c| c.image_gc.min_age.as_secs() == 120));
        check("imageMaximumGCAge: 12h", Ok(|c| c.image_gc.max_age.as_secs() == 12 * 3600));
        check("imageMaximumGCAge: -1h", Err("imageMaximumGCAge"));
    }

    #[test]
    fn verification_of_pull_credentials() {
        let with = |policy: &str, list: &str| {
            format!(
                "imagePullCredentialsVerificationPolicy: {policy}\npreloadedImagesVerificationAllowlist: [{list}]"
            )
        };
        let listed = "NeverVerifyAllowlistedImages";
        check("", Ok(|c| c.image_verification == Verification::NeverVerifyPreloadedImages));
        check(&with("AlwaysVerify", ""), Ok(|c| c.image_verification == Verification::AlwaysVerify));
        check(
            &with(listed, "'r.io/*', 'r.io:5000/a'"),
            Ok(|c| c.image_verification != Verification::default()),
        );
        check(&with("Sometimes", ""), Err("unknown policy"));
        check(&with("AlwaysVerify", "a"), Err("needs the policy"));
        for bad in ["'a:1'", "'a*'", "'/*'", "''"] {
            check(&with(listed, bad), Err("without tag and digest"));
        }
    }

    #[test]
    fn every_field_at_its_default() {
        let mut config = Config::new("n");
        let process = apply(
            include_str!("../../tests/golden/upstream-defaults/kubelet.yaml"),
            Path::new(""),
            &mut config,
        )
        .unwrap();
        assert!(process.fail_swap_on && config.max_pods == 110);
        check("podsPerCore: 6", Err("podsPerCore is not supported"));
    }

    #[test]
    fn what_kubeadm_writes() {
        let mut config = Config::new("n");
        let process = apply(
            include_str!("../../tests/golden/installers/kubelet-kubeadm.yaml"),
            Path::new("/var/lib/kubelet"),
            &mut config,
        )
        .unwrap();
        assert_eq!(process, ProcessSettings { rotate_certificates: true, ..ProcessSettings::default() });
        let fresh = Config::new("n");
        // Empty and zero values mean the default.
        assert_eq!(config.container_runtime_endpoint, fresh.container_runtime_endpoint);
        assert_eq!(config.node_status_update_frequency, fresh.node_status_update_frequency);
        assert_eq!(config.static_pod_path.as_deref(), Some(Path::new("/etc/kubernetes/manifests")));
    }

    #[test]
    fn fields() {
        check("", Ok(|c| c.port == 10250 && c.healthz.is_some_and(|at| at.port() == 10248)));
        check("healthzPort: 0", Ok(|c| c.healthz.is_none()));
        check("healthzBindAddress: 0.0.0.0", Ok(|c| c.healthz == Some(([0, 0, 0, 0], 10248).into())));
        check("clusterDNS: [10.96.0.10]\nmaxPods: 7", Ok(|c| c.cluster_dns.len() == 1 && c.max_pods == 7));
        check("enableSystemLogHandler: false", Ok(|c| c.system_log_dir.is_none()));
        check("staticPodPath: ''", Ok(|c| c.static_pod_path.is_none()));
        check("staticPodPath: m", Ok(|c| c.static_pod_path.as_deref() == Some(Path::new("/etc/k/m"))));
        check(
            "authentication: {x509: {clientCAFile: /ca.crt}, anonymous: {enabled: true}}",
            Ok(|c| c.anonymous_auth && c.client_ca_file.as_deref() == Some(Path::new("/ca.crt"))),
        );
        check("authorization: {mode: AlwaysAllow}", Ok(|c| c.authorization == Authorization::AlwaysAllow));
        check(
            "evictionHard: {memory.available: 1Gi}",
            Ok(|c| {
                c.eviction.hard_threshold(kubelet::config::Signal::Memory, 0) == 1 << 30
                    && c.eviction.hard.len() == 1
            }),
        );
        check(
            "evictionHard: {memory.available: 1Gi}\nmergeDefaultEvictionSettings: true",
            Ok(|c| c.eviction.hard.len() == 5),
        );
        check(
            "evictionSoft: {memory.available: 1Gi}\nevictionSoftGracePeriod: {memory.available: 1m}",
            Ok(|c| c.eviction.soft.len() == 1 && c.eviction.check().is_ok()),
        );
        check(
            "evictionMinimumReclaim: {nodefs.available: 1Gi}\nevictionMaxPodGracePeriod: 20",
            Ok(|c| c.eviction.minimum_reclaim.len() == 1 && c.eviction.max_pod_grace == 20),
        );
        check("evictionPressureTransitionPeriod: 30s", Ok(|c| c.eviction.transition.as_secs() == 30));
        check("syncFrequency: 1m30s", Ok(|c| c.sync_frequency == Duration::from_secs(90)));
        check("runtimeRequestTimeout: 15m", Ok(|c| c.runtime_request_timeout.as_secs() == 900));
        check("syncFrequency: 0s", Ok(|c| c.sync_frequency == Duration::from_secs(60)));
        // The zero values that kubeadm writes.
        check(
            "memorySwap: {}\nimageMinimumGCAge: 0s\nlogging: {verbosity: 0}\ncgroupDriver: cgroupfs",
            Ok(|_| true),
        );
        check("authorization: {webhook: {cacheAuthorizedTTL: 0s}}", Ok(|_| true));
        check("authorization: {webhook: {cacheAuthorizedTTL: 1s}}", Err("only 5m0s"));
        check("cgroupDriver: runc", Err("cgroupDriver \"runc\""));
        check("serverTLSBootstrap: true", Ok(|c| c.server_tls_bootstrap));
        check(
            "featureGates: {KubeletInUserNamespace: false}",
            Ok(|c| !c.gates.enabled("KubeletInUserNamespace")),
        );
        check("featureGates: {ImageVolume: false}", Err("gate ImageVolume"));
        check("featureGates: {ImageVolume: true}", Ok(|_| true));
        check("cgroupDrivr: cgroupfs", Err("cgroupDrivr"));
        check("authentication: {x509: {ca: x}}", Err("ca"));
        check("authentication: {webhook: {enabled: false}}", Err("only true is supported"));
        check("syncFrequency: soon", Err("syncFrequency \"soon\""));
        let mut config = Config::new("n");
        let process =
            |body: &str| apply(&format!("{HEAD}{body}"), Path::new(""), &mut Config::new("n")).unwrap();
        assert_eq!(process("cgroupDriver: cgroupfs"), ProcessSettings::default());
        assert!(process("protectKernelDefaults: true").protect_kernel_defaults);
        assert!(process("failSwapOn: true").fail_swap_on);
        assert_eq!(process("oomScoreAdj: -450").oom_score_adj, Some(-450));
        let both = ProcessSettings { rotate_certificates: true, ..ProcessSettings::default() };
        assert_eq!(process("rotateCertificates: true\ncgroupDriver: systemd"), both);
        assert!(apply("kind: Pod\napiVersion: v1\n", Path::new(""), &mut config).is_err());
    }

    #[test]
    fn cipher_suites_and_versions() {
        let with = |names: &str| format!("tlsCipherSuites: [{names}]");
        let (built, unsupported) =
            ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_RSA_WITH_AES_256_GCM_SHA384");
        check(
            &with(&format!("{built}, {unsupported}")),
            Ok(|c| c.tls_agreement.suites.len() == 1 && !c.tls_agreement.only_tls13),
        );
        check(&with(unsupported), Err("is not supported"));
        check(&with(&format!("{built}, TLS_NONE")), Err("TLS_NONE is not supported"));
        check("tlsMinVersion: VersionTLS13", Ok(|c| c.tls_agreement.only_tls13));
        check("tlsMinVersion: VersionTLS11", Err("TLS 1.2 is the oldest"));
    }

    #[test]
    fn zero_and_empty_are_the_defaults() {
        check("maxPods: 0", Ok(|c| c.max_pods == 110));
        check("podLogsDir: ''", Ok(|c| c.pod_logs_dir == Path::new("/var/log/pods")));
        check("tlsCertFile: ''", Ok(|c| c.tls_cert_file.as_os_str().is_empty()));
        check("authentication: {x509: {clientCAFile: ''}}", Ok(|c| c.client_ca_file.is_none()));
        check("authorization: {mode: ''}", Ok(|c| c.authorization == Authorization::Webhook));
    }

    #[test]
    fn images_in_the_status() {
        check("nodeStatusMaxImages: 0", Ok(|c| c.node_status_max_images == 0));
        check("singleProcessOOMKill: true", Ok(|c| c.single_process_oom_kill));
        check("nodeStatusMaxImages: -1", Ok(|c| c.node_status_max_images == usize::MAX));
        check("nodeStatusMaxImages: -2", Err("-1 or greater"));
    }
}
