//! The configuration of the kubelet under `up` and `join`.

use anyhow::Result;
use kubelet::config::{Signal, Threshold};

use crate::cluster::Directory;
use crate::cluster::directory::Settings;

/// systemd-resolved listens where no pod can ask. As under kubeadm, pods get the servers that it asks itself.
const RESOLVED_STUB: &str = "nameserver 127.0.0.53";
const RESOLVED: &str = "/run/systemd/resolve/resolv.conf";

pub fn config(directory: &Directory, settings: &Settings, endpoint: &str) -> Result<kubelet::Config> {
    let mut config = kubelet::Config::new(&settings.node_name);
    config.root_dir = directory.kubelet();
    config.pod_logs_dir = directory.logs().join("pods");
    config.container_logs_dir = None;
    let named = std::fs::read_to_string(&config.resolver_config).unwrap_or_default();
    if named.lines().any(|line| line.trim() == RESOLVED_STUB) && std::path::Path::new(RESOLVED).exists() {
        config.resolver_config = RESOLVED.into();
    }
    config.container_runtime_endpoint = endpoint.to_owned();
    config.cluster_dns = vec![settings.ranges.dns_address()];
    config.cluster_domain = settings.cluster_domain.clone();
    config.port = settings.kubelet_port;
    config.healthz = None;
    config.tls_cert_file = directory.pki().join("kubelet.crt");
    config.tls_private_key_file = directory.pki().join("kubelet.key");
    config.client_ca_file = Some(directory.authority());
    config.node_ips = vec![settings.advertise_address];
    // What was imported cannot be pulled again, and the runtime may be somebody else's too.
    config.image_gc.only_pulled = true;
    // The disk is not the cluster's alone, and often nearly full: by upstream's shares of it, no image would stay and every
    // pod would be evicted. Of a small disk no more is asked than upstream asks.
    (config.image_gc.high_percent, config.image_gc.low_percent) = (95, 90);
    let (bytes, inodes) = (Threshold::Lesser(500 << 20, 0.10), Threshold::Lesser(10_000, 0.05));
    config.eviction.hard.extend([
        (Signal::NodeBytes, bytes),
        (Signal::NodeInodes, inodes),
        (Signal::ImageBytes, bytes),
        (Signal::ImageInodes, inodes),
    ]);
    // A download that fills the disk is no reason to end every pod, one after the other.
    config.eviction.only_if_it_helps = true;
    settings.eviction.merge_into(&mut config.eviction).map_err(anyhow::Error::msg)?;
    config.allowed_unsafe_sysctls = settings.allowed_unsafe_sysctls.clone();
    Ok(config)
}
