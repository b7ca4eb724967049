//! `corten kubelet`: the standalone kubelet, for any CRI runtime.

mod certificates;
mod configuration;
mod credentials;
pub mod in_process;
#[cfg(test)]
mod installer_tests;
mod kernel;
pub mod metrics;
pub mod network_gate;
mod node_flags;
mod numa_flags;
pub mod reservations;
mod resource_flags;
mod serving_certificate;
mod unsupported_fields;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::core::v1::Taint;
use apimachinery::names;
use clap::Args;
use kinds::core::pod::TAINT_EFFECTS;
use kubelet::Config;
use kubelet::config::{Authorization, LogRotation};
use ordered::CollectOrdered;
use process::text::read;
use serde::de::DeserializeOwned;
use settings::eviction_flags::EvictionFlags;

use crate::flags::feature_gates::FeatureGateFlags;
use crate::flags::tls_names;
use crate::flags::unsupported::{KubeletTable, UnsupportedFlags};
use crate::oom_score;
use crate::program::{CommonFlags, Kubeconfig, execute, node_name};
use configuration::ProcessSettings;
use credentials::Credentials;

/// Upstream's: below every pod's, so that the kernel kills the kubelet last.
const DEFAULT_OOM_SCORE_ADJ: i32 = -999;

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    common: CommonFlags,
    #[command(flatten)]
    kubeconfig: Kubeconfig,
    #[command(flatten)]
    eviction: EvictionFlags,
    #[command(flatten)]
    node: node_flags::NodeFlags,
    #[command(flatten)]
    resources: resource_flags::ResourceFlags,
    #[command(flatten)]
    numa: numa_flags::NumaFlags,
    #[command(flatten)]
    absent: UnsupportedFlags<KubeletTable>,
    #[command(flatten)]
    features: FeatureGateFlags,
    /// Kubeconfig for requesting a client certificate when --kubeconfig is missing or has expired
    #[arg(long, value_name = "FILE")]
    bootstrap_kubeconfig: Option<PathBuf>,
    /// Renew the client certificate through CertificateSigningRequests
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    rotate_certificates: Option<bool>,
    /// Refuse to start unless the kernel's sysctls have the values that upstream's kubelet would set
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    protect_kernel_defaults: Option<bool>,
    /// The directory for the certificates that the kubelet generates or requests
    #[arg(long, value_name = "D", default_value = "/var/lib/kubelet/pki")]
    cert_dir: PathBuf,
    /// A KubeletConfiguration; flags override it
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The CRI socket of the container runtime [default: unix:///run/containerd/containerd.sock]
    #[arg(long, value_name = "URL")]
    container_runtime_endpoint: Option<String>,
    /// The timeout of requests to the container runtime, except for pulls and streams [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = settings::flag_values::duration)]
    runtime_request_timeout: Option<Duration>,
    /// The node's name [default: the host name]
    #[arg(long, value_name = "NAME")]
    hostname_override: Option<String>,
    /// The node IP, or one IPv4 and one IPv6 address
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',', action = clap::ArgAction::Set)]
    node_ip: Vec<IpAddr>,
    /// Labels to add when the node is registered
    #[arg(long, value_name = "KEY=VALUE", value_parser = labels)]
    node_labels: Vec<BTreeMap<String, String>>,
    /// The machine's ID at its cloud provider (the Node's spec.providerID)
    #[arg(long, value_name = "ID")]
    provider_id: Option<String>,
    /// Taints to add when the node is registered
    #[arg(long, value_name = "KEY=VALUE:EFFECT")]
    register_with_taints: Option<String>,
    /// The directory for the kubelet's state, such as the volumes of pods
    #[arg(long, value_name = "D", default_value = "/var/lib/kubelet")]
    root_dir: PathBuf,
    /// The IP address that the kubelet's API listens on [default: 0.0.0.0]
    #[arg(long, value_name = "ADDRESS")]
    address: Option<IpAddr>,
    /// The port of the kubelet's API [default: 10250]
    #[arg(long, value_name = "P")]
    port: Option<u16>,
    /// The read-only port is not supported; only 0 is accepted
    #[arg(long, value_name = "P")]
    read_only_port: Option<u16>,
    /// The port of the /healthz endpoint; 0 disables it [default: 10248]
    #[arg(long, value_name = "P")]
    healthz_port: Option<u16>,
    /// The IP address of the /healthz endpoint [default: 127.0.0.1]
    #[arg(long, value_name = "ADDRESS")]
    healthz_bind_address: Option<IpAddr>,
    /// Treat requests without credentials as system:anonymous [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    anonymous_auth: Option<bool>,
    /// How requests are authorized [default: Webhook]
    #[arg(long, value_name = "MODE", value_parser = ["Webhook", "AlwaysAllow"])]
    authorization_mode: Option<String>,
    /// The serving certificate [default: a self-signed one in --cert-dir]
    #[arg(long, value_name = "FILE")]
    tls_cert_file: Option<PathBuf>,
    /// The private key of --tls-cert-file
    #[arg(long, value_name = "FILE")]
    tls_private_key_file: Option<PathBuf>,
    /// The permitted TLS 1.2 cipher suites [default: all supported ones]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    tls_cipher_suites: Option<Vec<String>>,
    /// The minimum TLS version: VersionTLS12 or VersionTLS13 [default: VersionTLS12]
    #[arg(long, value_name = "VERSION")]
    tls_min_version: Option<String>,
    /// The CA of client certificates
    #[arg(long, value_name = "FILE")]
    client_ca_file: Option<PathBuf>,
    /// The IP addresses of the cluster DNS, for pods with dnsPolicy ClusterFirst
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    cluster_dns: Option<Vec<IpAddr>>,
    /// The cluster's DNS domain, for the search list of pods [default: cluster.local]
    #[arg(long, value_name = "DOMAIN")]
    cluster_domain: Option<String>,
    /// The resolv.conf that pods inherit from; empty for none [default: /etc/resolv.conf]
    #[arg(long, value_name = "FILE")]
    resolv_conf: Option<String>,
    /// The maximum number of pods on this node [default: 110]
    #[arg(long, value_name = "N")]
    max_pods: Option<u32>,
    /// The parent cgroup of all pods [default: /]
    #[arg(long, value_name = "GROUP")]
    cgroup_root: Option<String>,
    /// The cgroup driver, if the container runtime does not name its own: cgroupfs or systemd [default:
    /// cgroupfs]
    #[arg(long, value_name = "DRIVER")]
    cgroup_driver: Option<kubelet::config::CgroupDriver>,
    /// The directory of static pod manifests
    #[arg(long, value_name = "D")]
    pod_manifest_path: Option<PathBuf>,
    /// Rotate a container's log at this size; a negative size disables rotation [default: 10Mi]
    #[arg(long, value_name = "QUANTITY", allow_negative_numbers = true)]
    container_log_max_size: Option<String>,
    /// The maximum number of log files per container [default: 5]
    #[arg(long, value_name = "N")]
    container_log_max_files: Option<usize>,
    /// The disk usage at which unused images are removed; 100 disables that [default: 85]
    #[arg(long, value_name = "PERCENT")]
    image_gc_high_threshold: Option<u32>,
    /// The disk usage down to which unused images are removed [default: 80]
    #[arg(long, value_name = "PERCENT")]
    image_gc_low_threshold: Option<u32>,
    /// The minimum age of an unused image before it is removed [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = settings::flag_values::duration)]
    minimum_image_ttl_duration: Option<Duration>,
    /// Resources that are reserved for the operating system: cpu=500m,memory=500Mi
    #[arg(long, value_name = "RESOURCE=AMOUNT", value_delimiter = ',')]
    system_reserved: Option<Vec<String>>,
    /// Resources that are reserved for Kubernetes' own components
    #[arg(long, value_name = "RESOURCE=AMOUNT", value_delimiter = ',')]
    kube_reserved: Option<Vec<String>>,
    /// Unsafe sysctls that pods may set: net.core.somaxconn,kernel.msg*
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    allowed_unsafe_sysctls: Option<Vec<String>>,
    /// Pull one image at a time [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    serialize_image_pulls: Option<bool>,
    /// Use the RuntimeDefault seccomp profile for pods that name none [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    seccomp_default: Option<bool>,
    /// Enforce CPU limits [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    cpu_cfs_quota: Option<bool>,
    /// Do not start on a machine that has swap [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    fail_swap_on: Option<bool>,
    /// The oom_score_adj of this process, from -1000 to 1000 [default: -999, where permitted]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    oom_score_adj: Option<i32>,
    /// How often the node's status is computed [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = settings::flag_values::positive_duration)]
    node_status_update_frequency: Option<Duration>,
    /// The longest time between two syncs of a pod [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = settings::flag_values::positive_duration)]
    sync_frequency: Option<Duration>,
    /// How often the manifests of static pods are read [default: 20s]
    #[arg(long, value_name = "DURATION", value_parser = settings::flag_values::positive_duration)]
    file_check_frequency: Option<Duration>,
}

/// Empty entries are skipped, as upstream.
fn labels(list: &str) -> Result<BTreeMap<String, String>> {
    let label = |text: &str| match text.split_once('=').unwrap_or((text, "")) {
        ("", _) => bail!("expected KEY=VALUE"),
        (key, value) => Ok((key.to_owned(), value.to_owned())),
    };
    list.split(',').filter(|text| !text.is_empty()).map(label).try_collect_map()
}

/// Parses `KEY=VALUE:EFFECT`. `flag` names the flag in errors.
pub fn taint(flag: &str, text: &str) -> Result<Taint> {
    let usage_error = || format!("{flag} {text:?}: expected KEY=VALUE:EFFECT");
    let (pair, effect) = text.split_once(':').with_context(usage_error)?;
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    if !TAINT_EFFECTS.contains(&effect) {
        bail!("{}, with one of the effects {}", usage_error(), TAINT_EFFECTS.join(", "));
    }
    // Otherwise the API server would reject every attempt to register the node.
    let faults = [names::is_qualified_name(key), names::is_label_value(value)].concat();
    if !faults.is_empty() {
        bail!("{flag} {text:?}: {}", faults.join("; "));
    }
    Ok(Taint {
        key: key.to_owned(),
        value: (!value.is_empty()).then(|| value.to_owned()),
        effect: effect.to_owned(),
        ..Taint::default()
    })
}

/// Parses `RESOURCE=AMOUNT` entries. The last amount of a resource wins.
pub fn reservations(entries: &[String]) -> Result<BTreeMap<String, String>> {
    let mut amounts = BTreeMap::new();
    for entry in entries.iter().filter(|entry| !entry.is_empty()) {
        let wrong = || format!("{entry:?}: give RESOURCE=AMOUNT, such as memory=500Mi");
        let (name, amount) = entry.split_once('=').with_context(wrong)?;
        amounts.insert(name.trim().to_owned(), amount.trim().to_owned());
    }
    reservations::sum(amounts.into_iter())
}

/// One top-level field of a KubeletConfiguration; the default if it is absent.
fn field_of_file<T: DeserializeOwned + Default>(file: &Path, field: &str) -> Result<T> {
    let reading = || format!("reading the kubelet's configuration {}", file.display());
    let all = apimachinery::codec::yaml::settings(&read(file)?).with_context(reading)?;
    all.get(field).cloned().map_or_else(|| Ok(T::default()), tree::from_value).with_context(reading)
}

/// The sum of both reservations, if a flag gives one. Each flag replaces its field of the file, and not the
/// other.
fn reserved(flags: &Flags) -> Result<Option<BTreeMap<String, String>>> {
    if flags.system_reserved.is_none() && flags.kube_reserved.is_none() {
        return Ok(None);
    }
    let one = |given: &Option<Vec<String>>, flag: &'static str, field: &str| match (given, &flags.config) {
        (Some(entries), _) => reservations(entries).context(flag),
        (None, Some(file)) => field_of_file(file, field),
        (None, None) => Ok(BTreeMap::new()),
    };
    let system = one(&flags.system_reserved, "--system-reserved", "systemReserved")?;
    let kube = one(&flags.kube_reserved, "--kube-reserved", "kubeReserved")?;
    reservations::sum(system.into_iter().chain(kube)).map(Some)
}

/// Flags override the file, which overrides upstream's defaults.
fn configure(flags: Flags) -> Result<(Config, ProcessSettings)> {
    let mut config = Config::new(&node_name(flags.hostname_override.as_deref())?);
    let process = load_file(&flags, &mut config)?;
    apply_flags(flags, config, process)
}

fn load_file(flags: &Flags, config: &mut Config) -> Result<ProcessSettings> {
    flags
        .config
        .as_ref()
        .map_or_else(|| Ok(ProcessSettings::default()), |path| configuration::load(path, config))
}

fn apply_flags(
    flags: Flags,
    mut config: Config,
    mut process: ProcessSettings,
) -> Result<(Config, ProcessSettings)> {
    config.gates = flags.features.apply(config.gates)?;
    config.memory_qos.check(&config.gates).map_err(anyhow::Error::msg)?;
    config.reserved = reserved(&flags)?.unwrap_or(config.reserved);
    process.fail_swap_on = flags.fail_swap_on.unwrap_or(process.fail_swap_on);
    process.oom_score_adj = flags.oom_score_adj.or(process.oom_score_adj);
    process.rotate_certificates = flags.rotate_certificates.unwrap_or(process.rotate_certificates);
    process.protect_kernel_defaults =
        flags.protect_kernel_defaults.unwrap_or(process.protect_kernel_defaults);
    crate::flags::eviction::apply(&flags.eviction, &mut config.eviction)?;
    let set = |field: &mut PathBuf, given: Option<PathBuf>| {
        if let Some(given) = given {
            *field = given;
        }
    };
    set(&mut config.tls_cert_file, flags.tls_cert_file);
    set(&mut config.tls_private_key_file, flags.tls_private_key_file);
    if config.tls_cert_file.as_os_str().is_empty() != config.tls_private_key_file.as_os_str().is_empty() {
        bail!(
            "--tls-cert-file and --tls-private-key-file must be set together, as must tlsCertFile and \
             tlsPrivateKeyFile"
        );
    }
    if let Some(names) = &flags.tls_cipher_suites {
        config.tls_agreement.suites = tls_names::suites("--tls-cipher-suites", names)?;
    }
    if let Some(oldest) = &flags.tls_min_version {
        config.tls_agreement.only_tls13 = tls_names::only_tls13("--tls-min-version", oldest)?;
    }
    if flags.read_only_port.is_some_and(|port| port != 0) {
        bail!("--read-only-port is not supported: it can only be 0");
    }
    config.root_dir = flags.root_dir;
    config.container_runtime_endpoint =
        flags.container_runtime_endpoint.unwrap_or(config.container_runtime_endpoint);
    if let Some(timeout) = flags.runtime_request_timeout.filter(|timeout| !timeout.is_zero()) {
        config.runtime_request_timeout = timeout;
    }
    config.address = flags.address.unwrap_or(config.address);
    config.port = flags.port.unwrap_or(config.port);
    if let Some(port) = flags.healthz_port {
        let address = config.healthz.map_or(IpAddr::from([127, 0, 0, 1]), |at| at.ip());
        config.healthz = (port != 0).then(|| (address, port).into());
    }
    match (flags.healthz_bind_address, &mut config.healthz) {
        (Some(address), Some(healthz)) => healthz.set_ip(address),
        (Some(_), None) => {
            crate::flags::warnings::warn("--healthz-bind-address has no effect without --healthz-port")
        }
        (None, _) => {}
    }
    config.anonymous_auth = flags.anonymous_auth.unwrap_or(config.anonymous_auth);
    config.authorization = match flags.authorization_mode.as_deref() {
        Some("AlwaysAllow") => Authorization::AlwaysAllow,
        Some(_) => Authorization::Webhook,
        None => config.authorization,
    };
    config.allowed_unsafe_sysctls = flags.allowed_unsafe_sysctls.unwrap_or(config.allowed_unsafe_sysctls);
    config.serialize_image_pulls = flags.serialize_image_pulls.unwrap_or(config.serialize_image_pulls);
    config.seccomp_default = flags.seccomp_default.unwrap_or(config.seccomp_default);
    config.cpu_cfs_quota = flags.cpu_cfs_quota.unwrap_or(config.cpu_cfs_quota);
    config.node_status_update_frequency =
        flags.node_status_update_frequency.unwrap_or(config.node_status_update_frequency);
    config.sync_frequency = flags.sync_frequency.unwrap_or(config.sync_frequency);
    config.file_check_frequency = flags.file_check_frequency.unwrap_or(config.file_check_frequency);
    config.client_ca_file = flags.client_ca_file.or(config.client_ca_file);
    config.cluster_dns = flags.cluster_dns.unwrap_or(config.cluster_dns);
    config.cluster_domain = flags.cluster_domain.unwrap_or(config.cluster_domain);
    config.resolver_config = flags.resolv_conf.unwrap_or(config.resolver_config);
    config.max_pods = flags.max_pods.unwrap_or(config.max_pods);
    config.cgroup_driver = flags.cgroup_driver.unwrap_or(config.cgroup_driver);
    config.cgroup_root = flags.cgroup_root.unwrap_or(config.cgroup_root);
    config.static_pod_path = flags.pod_manifest_path.or(config.static_pod_path);
    let logs = &mut config.log_rotation;
    if let Some(size) = &flags.container_log_max_size {
        logs.max_size = LogRotation::parse_size(size).map_err(anyhow::Error::msg)?;
    }
    logs.max_files = flags.container_log_max_files.unwrap_or(logs.max_files);
    logs.check().map_err(anyhow::Error::msg)?;
    let images = &mut config.image_gc;
    images.high_percent = flags.image_gc_high_threshold.unwrap_or(images.high_percent);
    images.low_percent = flags.image_gc_low_threshold.unwrap_or(images.low_percent);
    images.min_age = flags.minimum_image_ttl_duration.unwrap_or(images.min_age);
    images.check().map_err(anyhow::Error::msg)?;
    config.node_ips = flags.node_ip;
    config.node_labels = flags.node_labels.into_iter().flatten().collect_map();
    config.provider_id = flags.provider_id.unwrap_or(config.provider_id);
    if let Some(list) = &flags.register_with_taints {
        let entries = list.split(',').filter(|text| !text.is_empty());
        config.register_with_taints =
            entries.map(|text| taint("--register-with-taints", text)).collect::<Result<_>>()?;
    }
    flags.node.apply(&mut config)?;
    flags.resources.apply(&mut config)?;
    flags.numa.apply(&mut config)?;
    Ok((config, process))
}

/// Refuses a host that is not set up as the configuration demands.
fn check_host(process: &ProcessSettings) -> Result<()> {
    if process.protect_kernel_defaults {
        kernel::check(|name| Ok(linux::sysctl::read(name)?))?;
    }
    if process.fail_swap_on {
        kernel::check_swap(linux::sysinfo::memory()?.swap_total)?;
    }
    Ok(())
}

/// As upstream, systemd restarts a kubelet that stays unhealthy if its unit has `WatchdogSec`.
fn notify_watchdog(tasks: &tasks::Tasks) {
    let Some(interval) = systemd::notify::watchdog_interval() else { return };
    let registry = tasks.registry().clone();
    tasks.job("watchdog", async move {
        loop {
            match registry.health() {
                Ok(()) => systemd::notify::alive(),
                Err(reason) => tracing::warn!("not notifying systemd's watchdog: {reason}"),
            }
            tokio::time::sleep(interval).await;
        }
    });
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    execute(&flags.common.over_file(flags.config.as_deref()), |world, tasks| async move {
        flags.absent.warn_of_ignored();
        notify_watchdog(&tasks);
        let (kubeconfig, cert_dir) = (flags.kubeconfig.kubeconfig.clone(), flags.cert_dir.clone());
        let bootstrap_kubeconfig = flags.bootstrap_kubeconfig.clone();
        let (mut config, process) = configure(flags)?;
        check_host(&process)?;
        oom_score::adjust(process.oom_score_adj)?;
        if process.oom_score_adj.is_none()
            && let Err(error) = linux::process::set_oom_score_adj(None, DEFAULT_OOM_SCORE_ADJ)
        {
            // Lowering a score needs CAP_SYS_RESOURCE, which a container often lacks.
            tracing::debug!("keeping the inherited OOM score: {}", error.chain());
        }

        let credentials = Credentials {
            kubeconfig,
            bootstrap_kubeconfig,
            cert_dir: cert_dir.clone(),
            node: config.node_name.clone(),
            rotate: process.rotate_certificates,
            renewals: Default::default(),
            world: world.clone(),
            tasks: tasks.clone(),
        };
        let has_static_pods = config.static_pod_path.is_some() || config.static_pod_url.is_some();
        let (server, renewals) = (credentials.server(), credentials.renewals.clone());
        let client = credentials.client(has_static_pods).await?;
        if config.server_tls_bootstrap {
            serving_certificate::start(
                &mut config,
                cert_dir,
                client.clone(),
                renewals.clone(),
                world.clone(),
                &tasks,
            )?;
        } else if config.tls_cert_file.as_os_str().is_empty() {
            let (node, addresses) = (config.node_name.clone(), config.node_ips.clone());
            (config.tls_cert_file, config.tls_private_key_file) =
                certificates::serving(&cert_dir, &node, &addresses, world.clock.now())?;
            let (world, shutdown) = (world.clone(), tasks.shutdown().clone());
            tasks.vital(
                "self-signed-certificate",
                certificates::renew_serving(cert_dir, node, addresses, world, shutdown),
            );
        }
        if linux::is_root()
            && let Err(error) = crate::mounts::make_shared(&config.root_dir)
        {
            tracing::warn!("the mounts of CSI drivers will not reach pods: {error:#}");
        }
        let kubelet = metrics::build_kubelet(config, client, &server, renewals, &world, &tasks)
            .await
            .context("starting the kubelet")?;
        metrics::add_process(&kubelet);
        kubelet.add_network_gate(Box::new(|pod, addresses| {
            Box::pin(network_gate::ask(Path::new(network_gate::STATE_DIR), pod, addresses))
        }));
        kubelet.run(tasks.shutdown().clone()).await;
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser};

    use super::*;
    use crate::flags::go_compat::without_empty_flags;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: Flags,
    }

    fn parse(line: &str) -> Result<Config> {
        let words =
            ["kubelet", "--kubeconfig=k", "--hostname-override=n"].into_iter().chain(line.split_whitespace());
        Ok(configure(Line::try_parse_from(without_empty_flags(&Line::command(), words))?.flags)?.0)
    }

    #[test]
    fn the_flags_of_installers() {
        let kind = parse("--node-labels= --provider-id=kind://docker/a/b --runtime-cgroups=/system.slice/c")
            .unwrap();
        assert!(kind.node_labels.is_empty());
        assert_eq!(kind.provider_id, "kind://docker/a/b");
        let kops = parse("--resolv-conf=/r --runtime-request-timeout=15m --volume-plugin-dir=/d").unwrap();
        assert_eq!((kops.resolver_config.as_str(), kops.runtime_request_timeout.as_secs()), ("/r", 900));
        assert!(parse("--pod-infra-container-image=registry.k8s.io/pause:3.10.1").is_ok());
        assert!(parse("--node-labels==a").is_err());
        let labels = parse("--node-labels=a=1,,b --node-labels=a=2").unwrap().node_labels;
        assert_eq!(format!("{labels:?}"), r#"{"a": "2", "b": ""}"#);
    }

    #[test]
    fn taints() {
        let given = parse("--register-with-taints=a=b:NoSchedule,c=:NoExecute").unwrap().register_with_taints;
        let parts: Vec<_> =
            given.iter().map(|t| (t.key.as_str(), t.value.as_deref(), t.effect.as_str())).collect();
        assert_eq!(parts, [("a", Some("b"), "NoSchedule"), ("c", None, "NoExecute")]);
        for bad in ["a=b", "a:Never", ":NoSchedule", "a/b/c:NoSchedule", "a=b=c:NoSchedule"] {
            assert!(parse(&format!("--register-with-taints={bad}")).is_err(), "{bad}");
        }
    }

    #[test]
    fn an_empty_name_is_the_hosts() {
        assert_eq!(parse("--hostname-override=").unwrap().node_name, node_name(None).unwrap());
    }
}
