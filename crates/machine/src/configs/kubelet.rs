//! The configuration of the kubelet under `up` and `join`.

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use api::core::v1::Taint;
use apimachinery::names;
use apimachinery::quantity::Quantity;
use components::kubelet::{in_process, reservations, taint};
use kubelet::config::{Signal, Threshold};
use settings::error_list::ErrorList;
use settings::ip::dual_stack::NodeIps;
use settings::options::CgroupDriver;
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings};

use super::component_options;
use crate::pod_logs;

/// Pods cannot reach the stub resolver of systemd-resolved. As with kubeadm, they get its upstream servers.
const RESOLVED_STUB: &str = "nameserver 127.0.0.53";
const RESOLVED: &str = "/run/systemd/resolve/resolv.conf";

/// The configuration for this start. Reports the warnings about it.
pub fn config(directory: &Directory, settings: &Settings, endpoint: &str) -> Result<kubelet::Config> {
    let mut warnings = Vec::new();
    let mut config = requested(directory, settings, &mut warnings)?;
    warnings.iter().for_each(|warning| Problems::of(directory).report(warning));
    config.container_runtime_endpoint = endpoint.to_owned();
    crate::memory::reserve(&mut config, settings)?;
    config.external_ips = settings.node.node_external_ip.into_iter().flat_map(NodeIps::iter).collect();
    // With any other label the Node could not register; `node_metadata` sets those.
    config.node_labels.retain(|label, _| is_allowed_for_kubelet(label));
    Ok(config)
}

/// The validated configuration from the settings. Changes nothing.
pub fn requested(
    directory: &Directory,
    settings: &Settings,
    warnings: &mut Vec<Problem>,
) -> Result<kubelet::Config> {
    let node = &settings.node;
    let (mut errors, mut options) = (ErrorList::default(), component_options::kubelet(settings));
    // Validated before they become kubelet flags, so that an error names the flag that the user set.
    if options.max_pods.take_if(|pods| *pods == 0).is_some() {
        errors.push(anyhow!("--max-pods must be at least 1; --node-taint keeps pods off a node"));
    }
    if errors.keep(reservations(&node.system_reserved).context("--system-reserved")).is_none() {
        options.system_reserved.clear();
    }
    options
        .resolv_conf
        .take_if(|file| errors.keep(check_resolv_conf(file).context("--resolv-conf")).is_none());
    let mut labels = Vec::new();
    for text in node.node_label.iter().filter(|text| !text.is_empty()) {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        errors.keep(check_label("--node-label", key, value));
        labels.push((key.to_owned(), value.to_owned()));
    }
    let taints = node.node_taint.iter().filter(|text| !text.is_empty());
    let taints = Vec::from_iter(taints.filter_map(|text| errors.keep(taint("--node-taint", text))));
    if options.protect_kernel_defaults == Some(true) {
        options.protect_kernel_defaults = errors.keep(in_process::check_kernel()).map(|()| true);
    }
    let config = in_process::COMPONENT.configure(warnings, || {
        let defaults = defaults(directory, settings);
        let resolv_conf = defaults.resolver_config.clone();
        let config = in_process::config(&options, defaults)?;
        if config.resolver_config != resolv_conf && !config.resolver_config.is_empty() {
            check_resolv_conf(Path::new(&config.resolver_config)).context("resolv-conf")?;
        }
        config.node_labels.iter().try_for_each(|(key, value)| check_label("label", key, value))?;
        Ok(config)
    });
    let mut config = match config.and_then(|config| check_reserved(&config).map(|()| config)) {
        Ok(config) => errors.finish().map(|()| config)?,
        Err(error) => return Err(errors.ending_with(error)),
    };
    config.node_labels.extend(labels);
    for new in std::mem::take(&mut config.register_with_taints).into_iter().chain(taints) {
        config.register_with_taints.retain(|old| !is_same_slot(old, &new));
        config.register_with_taints.push(new);
    }
    Ok(config)
}

/// The kubelet reads the file itself, as plain UTF-8.
fn check_resolv_conf(file: &Path) -> Result<()> {
    let bytes = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    if !str::from_utf8(&bytes).is_ok_and(|text| !text.contains(['\0', '\u{feff}'])) {
        bail!("{}: save it as UTF-8 without a byte order mark", file.display());
    }
    Ok(())
}

fn check_label(source: &str, key: &str, value: &str) -> Result<()> {
    let errors = [names::is_qualified_name(key), names::is_label_value(value)].concat();
    if !errors.is_empty() {
        bail!("{source} {:?}: {}", format!("{key}={value}"), errors.join("; "));
    }
    Ok(())
}

/// The kubelet checks this too, but only after the settings are saved.
fn check_reserved(config: &kubelet::Config) -> Result<()> {
    if config.reserved.is_empty() {
        return Ok(());
    }
    let memory = i64::try_from(linux::sysinfo::memory()?.total)?;
    let cpus = i64::try_from(linux::sysinfo::cpu_count())?;
    for (name, capacity) in
        [("cpu", cpus), ("memory", memory - config.eviction.hard_threshold(Signal::Memory, memory))]
    {
        if let Some(text) = config.reserved.get(name)
            && Quantity::parse(text).is_ok_and(|amount| amount.value() > capacity)
        {
            bail!(
                "{name}={text} reserves more {name} than this machine has ({capacity}): lower --system-reserved"
            );
        }
    }
    Ok(())
}

/// The configuration without the user's settings.
fn defaults(directory: &Directory, settings: &Settings) -> kubelet::Config {
    let mut config = kubelet::Config::new(&settings.node_name);
    crate::kubelet_root::configure(&mut config, directory);
    pod_logs::configure(&mut config, directory);
    let named = std::fs::read_to_string(&config.resolver_config).unwrap_or_default();
    if named.lines().any(|line| line.trim() == RESOLVED_STUB) && Path::new(RESOLVED).exists() {
        config.resolver_config = RESOLVED.into();
    }
    config.container_runtime_endpoint = directory.runtime_endpoint(settings);
    config.cluster_dns = vec![settings.ranges.dns_address()];
    config.cluster_domain = settings.cluster_domain.clone();
    if settings.node.k3s.single_bind_address().is_some() {
        config.address = settings.advertise_address;
    }
    config.port = settings.kubelet_port;
    config.healthz = None;
    // The Lease is the heartbeat. A status without news would only make every server write to its disk.
    config.node_status_report_frequency = std::time::Duration::from_hours(1);
    config.tls_cert_file = directory.pki().join("kubelet.crt");
    config.tls_private_key_file = directory.pki().join("kubelet.key");
    config.client_ca_file = Some(directory.authority());
    config.node_ips = settings.node_ips().iter().collect();
    // Imported images cannot be pulled again, and the runtime may have other users.
    config.image_gc.only_pulled = true;
    // The disk is shared with other software, and often nearly full. With upstream's percentages, every image
    // would be removed and every pod evicted. On a small disk, the thresholds are no stricter than
    // upstream's.
    (config.image_gc.high_percent, config.image_gc.low_percent) = (95, 90);
    // Removing an image would free nothing. As upstream, 100 turns the collection off.
    if crate::test_node::shared_images().is_some() {
        config.image_gc.high_percent = 100;
    }
    let (bytes, inodes) = (Threshold::Lesser(500 << 20, 0.10), Threshold::Lesser(10_000, 0.05));
    config.eviction.hard.extend([
        (Signal::NodeBytes, bytes),
        (Signal::NodeInodes, inodes),
        (Signal::ImageBytes, bytes),
        (Signal::ImageInodes, inodes),
    ]);
    crate::memory::set_threshold(&mut config, settings);
    // An unrelated download that fills the disk is no reason to evict every pod in turn.
    config.eviction.only_if_it_helps = true;
    config
}

/// The cgroup driver that the user asks for: by `--cgroup-driver`, by `--kubelet-arg cgroup-driver=`, or in
/// the kubelet's configuration file.
pub fn cgroup_driver(settings: &Settings) -> Option<CgroupDriver> {
    // A start reports the error; `down` must work although the file is gone.
    in_process::cgroup_driver(&component_options::kubelet(settings)).unwrap_or(settings.node.cgroup_driver)
}

/// Whether NodeRestriction lets a kubelet set this label on its Node.
pub fn is_allowed_for_kubelet(label: &str) -> bool {
    let prefix = label.split_once('/').map_or("", |(prefix, _)| prefix);
    let within = |domain: &str| prefix == domain || prefix.ends_with(&format!(".{domain}"));
    let well_known = [
        "beta.kubernetes.io/arch",
        "beta.kubernetes.io/instance-type",
        "beta.kubernetes.io/os",
        "failure-domain.beta.kubernetes.io/region",
        "failure-domain.beta.kubernetes.io/zone",
        "kubernetes.io/arch",
        "kubernetes.io/hostname",
        "kubernetes.io/os",
        "topology.kubernetes.io/region",
        "topology.kubernetes.io/zone",
    ];
    let is_reserved = within("kubernetes.io") || within("k8s.io");
    !is_reserved
        || within("kubelet.kubernetes.io")
        || within("node.kubernetes.io")
        || well_known.contains(&label)
}

/// A Node has one taint at most for each key and effect.
pub fn is_same_slot(one: &Taint, other: &Taint) -> bool {
    one.key == other.key && one.effect == other.effect
}
