//! The checks before `init` and `join` change anything.

use std::net::{IpAddr, Ipv4Addr, TcpListener};

use anyhow::{Result, ensure};

use crate::certificates::KUBECONFIGS;
use crate::config::{Cluster, Component, Node};
use crate::host::{Host, KUBELET_CONFIG, KUBELET_FLAGS, kubeconfig_path};
use crate::{kubelet, manifests};

/// A failed check: its name for `--ignore-preflight-errors`, and what to do.
pub type Failure = (String, String);

/// `control_plane` is the cluster's configuration if this machine is to run a control plane.
pub fn check(host: &Host, node: &Node, control_plane: Option<&Cluster>, ignored: &[String]) -> Result<()> {
    let mut failures = leftovers(host, control_plane);
    for (address, port) in listeners(node, control_plane) {
        // A missing address has a check of its own.
        if let Err(error) = TcpListener::bind((address, port))
            && (address != node.address || error.kind() != std::io::ErrorKind::AddrNotAvailable)
        {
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

/// The addresses and ports that must be free. Another program may have the same port on another address, as a
/// load balancer in front of the API server does.
fn listeners(node: &Node, control_plane: Option<&Cluster>) -> Vec<(IpAddr, u16)> {
    const ALL: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let mut listeners = vec![(ALL, 10250)];
    let Some(cluster) = control_plane else { return listeners };
    let address = |component: &Component| {
        let given = component.extra_args.iter().rfind(|argument| argument.name == "bind-address");
        given.and_then(|argument| argument.value.parse().ok()).unwrap_or(ALL)
    };
    listeners.extend([
        (address(&cluster.api_server), node.port),
        (address(&cluster.controller_manager), 10257),
        (address(&cluster.scheduler), 10259),
        (node.address, 2379),
        (Ipv4Addr::LOCALHOST.into(), 2379),
        (node.address, 2380),
    ]);
    listeners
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Argument;

    #[test]
    fn ports_are_checked_on_the_addresses_that_are_bound() {
        let (mut cluster, node) = crate::config::tests::sample();
        cluster
            .api_server
            .extra_args
            .push(Argument { name: "bind-address".into(), value: "192.0.2.1".into() });
        let all =
            listeners(&node, Some(&cluster)).into_iter().map(|(address, port)| format!("{address}:{port}"));
        let expect = "0.0.0.0:10250 192.0.2.1:6443 0.0.0.0:10257 0.0.0.0:10259 192.0.2.1:2379 127.0.0.1:2379 192.0.2.1:2380";
        assert_eq!(Vec::from_iter(all).join(" "), expect);
        assert_eq!(listeners(&node, None).len(), 1);
    }
}
