//! The checks before `init` and `join` change anything.

use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Result, ensure};

use crate::certificates::KUBECONFIGS;
use crate::config::{Cluster, Node};
use crate::host::{Host, KUBELET_CONFIG, KUBELET_FLAGS, kubeconfig_path};
use crate::{kubelet, manifests};

/// A failed check: its name for `--ignore-preflight-errors`, and what to do.
pub type Failure = (String, String);

/// `control_plane` is the cluster's configuration if this machine is to run a control plane.
pub fn check(host: &Host, node: &Node, control_plane: Option<&Cluster>, ignored: &[String]) -> Result<()> {
    let mut failures = leftovers(host, control_plane);
    let mut ports = vec![10250];
    ports.extend(control_plane.iter().flat_map(|_| [node.port, 10257, 10259, 2379, 2380]));
    for port in ports {
        if let Err(error) = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)) {
            failures.push((
                format!("Port-{port}"),
                format!("port {port}: {error}; stop the program that uses it"),
            ));
        }
    }
    if TcpListener::bind((node.address, 0)).is_err() {
        let message = format!("this machine does not have the address {}", node.address);
        failures.push(("AdvertiseAddress".to_owned(), message));
    }
    if host.read("/proc/sys/net/ipv4/ip_forward").is_ok_and(|value| value.trim() != "1") {
        let message =
            "pods need IP forwarding: run `sysctl -w net.ipv4.ip_forward=1`, and set it in /etc/sysctl.d";
        failures.push(("FileContent--proc-sys-net-ipv4-ip_forward".to_owned(), message.to_owned()));
    }
    if kubelet::has_unsuitable_unit(host) {
        let message =
            format!("kubelet.service does not read {KUBELET_FLAGS}: remove it, or add kubeadm's drop-in");
        failures.push(("Service-Kubelet".to_owned(), message));
    }
    judge(failures, ignored)
}

/// Warns of the failures that are `ignored`, and fails if there are others.
pub fn judge(failures: Vec<Failure>, ignored: &[String]) -> Result<()> {
    let mut errors = String::new();
    for (name, message) in failures {
        if ignored.iter().any(|it| it == "all" || it.eq_ignore_ascii_case(&name)) {
            eprintln!("warning: [{name}] {message}");
        } else {
            errors.push_str(&format!("\n  [{name}] {message}"));
        }
    }
    ensure!(
        errors.is_empty(),
        "nothing was changed, because these checks failed (--ignore-preflight-errors takes their names):{errors}"
    );
    Ok(())
}

/// The files of an earlier cluster, which would be overwritten.
fn leftovers(host: &Host, control_plane: Option<&Cluster>) -> Vec<Failure> {
    let name = |check: &str, path: &str| format!("{check}-{}", path.replace('/', "-"));
    if host.path(KUBELET_FLAGS).exists() {
        let message = "kubeadm has already run on this machine: run `kubeadm reset` first";
        return vec![(name("FileAvailable", KUBELET_FLAGS), message.to_owned())];
    }
    let kubeconfigs =
        KUBECONFIGS.into_iter().chain(["kubelet.conf", "bootstrap-kubelet.conf"]).map(kubeconfig_path);
    let files =
        kubeconfigs.chain(manifests::COMPONENTS.map(manifests::path)).chain([KUBELET_CONFIG.to_owned()]);
    let existing = files.filter(|file| host.path(file).exists());
    let mut failures: Vec<Failure> =
        existing.map(|file| (name("FileAvailable", &file), format!("{file} exists: move it away"))).collect();
    if let Some(data) = control_plane.map(|cluster| &cluster.etcd.local.data_dir)
        && !host.entries(data).is_empty()
    {
        failures.push((name("DirAvailable", data), format!("{data} is not empty: move its contents away")));
    }
    failures
}
