//! `corten kubelet`: the kubelet over HTTPS, beside any container runtime.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::core::v1::Taint;
use apimachinery::names;
use clap::Args;
use kinds::core::pod::TAINT_EFFECTS;
use kubelet::config::LogRotation;
use kubelet::{Config, Kubelet};

use super::absent::{Absent, OfKubelet};
use super::kubelet_certificates as certificates;
use super::kubelet_configuration::Asked;
use super::kubelet_eviction::EvictionFlags;
use super::{
    Common, Kubeconfig, execute, kubelet_configuration, kubelet_kernel, node_name, oom_score, tls_names,
};
use crate::certificates::requested::{Purpose, Requested};

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    kubeconfig: Kubeconfig,
    #[command(flatten)]
    eviction: EvictionFlags,
    #[command(flatten)]
    absent: Absent<OfKubelet>,
    /// Who asks for the first client certificate when --kubeconfig is not there yet, or has run out
    #[arg(long, value_name = "FILE")]
    bootstrap_kubeconfig: Option<PathBuf>,
    /// Renew the client certificate through requests that somebody signs
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    rotate_certificates: Option<bool>,
    /// Do not start unless the kernel is set as upstream's kubelet would set it
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    protect_kernel_defaults: Option<bool>,
    /// Where the certificates lie that the kubelet is not given
    #[arg(long, value_name = "D", default_value = "/var/lib/kubelet/pki")]
    cert_dir: PathBuf,
    /// A KubeletConfiguration; flags come before what it says
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// [default: unix:///run/containerd/containerd.sock]
    #[arg(long, value_name = "URL")]
    container_runtime_endpoint: Option<String>,
    /// How long a call to the container runtime may take, but for pulls and streams [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = super::duration)]
    runtime_request_timeout: Option<Duration>,
    /// The node's name [default: the host name]
    #[arg(long, value_name = "NAME")]
    hostname_override: Option<String>,
    /// The node's addresses: one, or one of each family
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',', action = clap::ArgAction::Set)]
    node_ip: Vec<IpAddr>,
    /// Labels of the node when it is made
    #[arg(long, value_name = "KEY=VALUE", value_parser = labels)]
    node_labels: Vec<BTreeMap<String, String>>,
    /// What the machine is called where it was made
    #[arg(long, value_name = "ID")]
    provider_id: Option<String>,
    /// Taints of the node when it is made
    #[arg(long, value_name = "KEY=VALUE:EFFECT")]
    register_with_taints: Option<String>,
    #[arg(long, value_name = "D", default_value = "/var/lib/kubelet")]
    root_dir: PathBuf,
    /// [default: 0.0.0.0]
    #[arg(long, value_name = "ADDRESS")]
    address: Option<IpAddr>,
    /// [default: 10250]
    #[arg(long, value_name = "P")]
    port: Option<u16>,
    /// There is none: only 0 is taken
    #[arg(long, value_name = "P")]
    read_only_port: Option<u16>,
    /// 0 for none [default: 10248]
    #[arg(long, value_name = "P")]
    healthz_port: Option<u16>,
    /// [default: one that is made, in --cert-dir]
    #[arg(long, value_name = "FILE")]
    tls_cert_file: Option<PathBuf>,
    #[arg(long, value_name = "FILE")]
    tls_private_key_file: Option<PathBuf>,
    /// Cipher suites of TLS 1.2 [default: all that there are]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    tls_cipher_suites: Option<Vec<String>>,
    /// The oldest version of TLS: VersionTLS12 or VersionTLS13 [default: VersionTLS12]
    #[arg(long, value_name = "VERSION")]
    tls_min_version: Option<String>,
    #[arg(long, value_name = "FILE")]
    client_ca_file: Option<PathBuf>,
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    cluster_dns: Option<Vec<IpAddr>>,
    /// [default: cluster.local]
    #[arg(long, value_name = "DOMAIN")]
    cluster_domain: Option<String>,
    /// The resolv.conf that pods inherit from; empty for none [default: /etc/resolv.conf]
    #[arg(long, value_name = "FILE")]
    resolv_conf: Option<String>,
    /// [default: 110]
    #[arg(long, value_name = "N")]
    max_pods: Option<u32>,
    /// [default: /]
    #[arg(long, value_name = "GROUP")]
    cgroup_root: Option<String>,
    /// Manifests of static pods
    #[arg(long, value_name = "D")]
    pod_manifest_path: Option<PathBuf>,
    /// From this size on a container's log is rotated; a negative one for never [default: 10Mi]
    #[arg(long, value_name = "QUANTITY", allow_negative_numbers = true)]
    container_log_max_size: Option<String>,
    /// How many files of a container's log are kept [default: 5]
    #[arg(long, value_name = "N")]
    container_log_max_files: Option<usize>,
    /// Unused images are removed when their file system is so full; 100 for never [default: 85]
    #[arg(long, value_name = "PERCENT")]
    image_gc_high_threshold: Option<u32>,
    /// Images are removed until their file system is only so full [default: 80]
    #[arg(long, value_name = "PERCENT")]
    image_gc_low_threshold: Option<u32>,
    /// A younger image is not removed [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = super::duration)]
    minimum_image_ttl_duration: Option<Duration>,
}

/// Empty entries are passed over, as upstream does.
fn labels(list: &str) -> Result<BTreeMap<String, String>, &'static str> {
    let label = |text: &str| match text.split_once('=').unwrap_or((text, "")) {
        ("", _) => Err("KEY=VALUE is wanted"),
        (key, value) => Ok((key.to_owned(), value.to_owned())),
    };
    list.split(',').filter(|text| !text.is_empty()).map(label).collect()
}

fn taint(text: &str) -> Result<Taint> {
    let wanted = || format!("--register-with-taints {text:?}: KEY=VALUE:EFFECT is wanted");
    let (pair, effect) = text.split_once(':').with_context(wanted)?;
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    if !TAINT_EFFECTS.contains(&effect) {
        bail!("{}", wanted());
    }
    // The API server would refuse the node, again and again.
    let faults = [names::is_qualified_name(key), names::is_label_value(value)].concat();
    if !faults.is_empty() {
        bail!("--register-with-taints {text:?}: {}", faults.join("; "));
    }
    Ok(Taint {
        key: key.to_owned(),
        value: (!value.is_empty()).then(|| value.to_owned()),
        effect: effect.to_owned(),
        ..Taint::default()
    })
}

/// Flags come before the file, the file before upstream's defaults.
fn configure(flags: Flags) -> Result<(Config, Asked)> {
    let mut config = Config::new(&node_name(flags.hostname_override.as_deref())?);
    let mut asked = Asked::default();
    if let Some(path) = &flags.config {
        asked = kubelet_configuration::load(path, &mut config)?;
    }
    asked.rotate_certificates = flags.rotate_certificates.unwrap_or(asked.rotate_certificates);
    asked.protect_kernel_defaults = flags.protect_kernel_defaults.unwrap_or(asked.protect_kernel_defaults);
    flags.eviction.apply(&mut config.eviction).map_err(anyhow::Error::msg)?;
    let set = |field: &mut PathBuf, given: Option<PathBuf>| {
        if let Some(given) = given {
            *field = given;
        }
    };
    set(&mut config.tls_cert_file, flags.tls_cert_file);
    set(&mut config.tls_private_key_file, flags.tls_private_key_file);
    if config.tls_cert_file.as_os_str().is_empty() != config.tls_private_key_file.as_os_str().is_empty() {
        bail!(
            "--tls-cert-file and --tls-private-key-file go together, as do tlsCertFile and tlsPrivateKeyFile"
        );
    }
    if let Some(names) = &flags.tls_cipher_suites {
        config.tls_agreement.suites = tls_names::suites("--tls-cipher-suites", names)?;
    }
    if let Some(oldest) = &flags.tls_min_version {
        config.tls_agreement.only_tls13 = tls_names::only_tls13("--tls-min-version", oldest)?;
    }
    if flags.read_only_port.is_some_and(|port| port != 0) {
        bail!("--read-only-port is not built: it can only be 0");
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
    config.client_ca_file = flags.client_ca_file.or(config.client_ca_file);
    config.cluster_dns = flags.cluster_dns.unwrap_or(config.cluster_dns);
    config.cluster_domain = flags.cluster_domain.unwrap_or(config.cluster_domain);
    config.resolver_config = flags.resolv_conf.unwrap_or(config.resolver_config);
    config.max_pods = flags.max_pods.unwrap_or(config.max_pods);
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
    config.node_labels = flags.node_labels.into_iter().flatten().collect();
    config.provider_id = flags.provider_id.unwrap_or(config.provider_id);
    if let Some(list) = &flags.register_with_taints {
        config.register_with_taints =
            list.split(',').filter(|text| !text.is_empty()).map(taint).collect::<Result<_>>()?;
    }
    Ok((config, asked))
}

/// Who makes the control groups of pods, kubelet and runtime must agree on. A runtime that tells (`RuntimeConfig`,
/// containerd 2 on) decides, as with upstream's kubelet; the configuration counts for one that does not.
///
/// # Errors
/// When it would be systemd: then a runtime wants names of slices for parents, which this kubelet does not make.
async fn check_cgroup_driver(endpoint: &str, systemd: bool) -> Result<()> {
    use cri::v1::CgroupDriver;
    let told = match cri::Client::lazy(endpoint)?.runtime_config().await {
        Ok(answer) => answer.linux.map(|linux| linux.cgroup_driver),
        Err(error) => {
            tracing::debug!("asking the container runtime for its cgroup driver: {error}");
            None
        }
    };
    let runtime = told.map(|driver| driver == CgroupDriver::Systemd as i32);
    if runtime == Some(true) {
        bail!(
            "the container runtime at {endpoint} uses the systemd cgroup driver, and only cgroupfs is built: set \
             SystemdCgroup = false in its configuration"
        );
    }
    if systemd && runtime.is_none() {
        bail!(
            "cgroupDriver: systemd is not built: set cgroupDriver: cgroupfs, and SystemdCgroup = false in the \
             configuration of containerd"
        );
    }
    if systemd {
        tracing::info!("cgroupDriver: the container runtime uses cgroupfs, and so does the kubelet");
    }
    Ok(())
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    execute(&flags.common.clone(), |world, shutdown| async move {
        flags.absent.note();
        let (kubeconfig, cert_dir) = (flags.kubeconfig.kubeconfig.clone(), flags.cert_dir.clone());
        let bootstrap = flags.bootstrap_kubeconfig.clone();
        let (mut config, asked) = configure(flags)?;
        if asked.protect_kernel_defaults {
            kubelet_kernel::check(|name| Ok(linux::sysctl::read(name)?))?;
        }
        if asked.fail_swap_on {
            kubelet_kernel::check_swap(linux::sysinfo::memory()?.swap_total)?;
        }
        oom_score::adjust(asked.oom_score_adj)?;
        check_cgroup_driver(&config.container_runtime_endpoint, asked.systemd).await?;

        let own = Requested::new(cert_dir.clone(), &config.node_name, Purpose::Client, world.clone());
        if let Some(bootstrap) = bootstrap.filter(|file| file.exists() || !kubeconfig.exists()) {
            certificates::bootstrap(&own, &bootstrap, &kubeconfig, world.clock.now(), &shutdown).await?;
        }
        let access = super::access(&kubeconfig)?;
        let client = if asked.rotate_certificates {
            let client = certificates::client_of(own.adopt(access)?)?;
            tokio::spawn(own.rotate(client.clone(), shutdown.clone()));
            client
        } else {
            certificates::client_of(access)?
        };
        if config.tls_cert_file.as_os_str().is_empty() {
            let (node, addresses) = (config.node_name.clone(), config.node_ips.clone());
            (config.tls_cert_file, config.tls_private_key_file) =
                certificates::serving(&cert_dir, &node, &addresses, world.clock.now())?;
            let (world, shutdown) = (world.clone(), shutdown.clone());
            tokio::spawn(certificates::keep_serving(cert_dir, node, addresses, world, shutdown));
        }
        let kubelet = Kubelet::build(config, client, world.clock.clone(), world.entropy.clone())
            .await
            .context("starting the kubelet")?;
        kubelet.run(shutdown).await;
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser};

    use super::*;
    use crate::components::command_line::without_empty;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: Flags,
    }

    fn parse(line: &str) -> Result<Config> {
        let words =
            ["kubelet", "--kubeconfig=k", "--hostname-override=n"].into_iter().chain(line.split_whitespace());
        Ok(configure(Line::try_parse_from(without_empty(&Line::command(), words))?.flags)?.0)
    }

    #[test]
    fn the_flags_of_installers() {
        let kind = parse("--node-labels= --provider-id=kind://docker/a/b --runtime-cgroups=/system.slice/c")
            .unwrap();
        assert!(kind.node_labels.is_empty());
        assert_eq!(kind.provider_id, "kind://docker/a/b");
        let kops = parse("--resolv-conf=/r --runtime-request-timeout=15m --volume-plugin-dir=/d").unwrap();
        assert_eq!((kops.resolver_config.as_str(), kops.runtime_request_timeout.as_secs()), ("/r", 900));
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
