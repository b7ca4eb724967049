//! Upstream's whole node: etcd, the control plane, kube-proxy, the kubelet and containerd. It has no DNS server.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::cluster::Cluster;
use super::isolation::NODE_IP;
use super::standalone::{NODE, StandaloneNode};
use crate::bench::testbed::Process;

const ETCD_URL: &str = "http://127.0.0.1:2379";

/// Stops Corten, and starts upstream's programs with its certificates and on its port.
pub fn replace(cluster: &Cluster, directory: &Path, etcd: &Path) -> Result<(StandaloneNode, Vec<Process>)> {
    cluster.bed.down()?;
    let mut processes = Vec::new();
    let mut spawn = |program: &Path, flags: &[(&str, &str)], files: &[(&str, &str)]| {
        let mut command = Command::new(program);
        command.args(flags.iter().map(|(flag, value)| format!("--{flag}={value}")));
        command.args(files.iter().map(|(flag, name)| format!("--{flag}={}", cluster.path(name))));
        let name = program.file_name().unwrap_or_default().to_string_lossy();
        cluster.spawn(&format!("upstream-{name}"), &mut command).map(|process| processes.push(process))
    };
    let urls = [("listen-client-urls", ETCD_URL), ("advertise-client-urls", ETCD_URL)];
    spawn(etcd, &urls, &[("data-dir", "upstream-etcd")])?;
    let port = cluster.bed.server().port().to_string();
    let flags = [
        ("etcd-servers", ETCD_URL),
        ("advertise-address", NODE_IP),
        ("secure-port", &port),
        ("authorization-mode", "Node,RBAC"),
        ("service-cluster-ip-range", "10.96.0.0/16"),
        ("service-account-issuer", "https://kubernetes.default.svc"),
    ];
    let files = [
        ("tls-cert-file", "pki/apiserver.crt"),
        ("tls-private-key-file", "pki/apiserver.key"),
        ("client-ca-file", "pki/ca.crt"),
        ("service-account-key-file", "pki/sa.pub"),
        ("service-account-signing-key-file", "pki/sa.key"),
    ];
    spawn(&directory.join("kube-apiserver"), &flags, &files)?;
    cluster.wait_for("--raw /readyz", "ok")?;
    let kubeconfig = [("kubeconfig", "admin.conf")];
    spawn(&directory.join("kube-controller-manager"), &[], &kubeconfig)?;
    spawn(&directory.join("kube-scheduler"), &[], &kubeconfig)?;
    let node = StandaloneNode::start(cluster, Command::new(directory.join("kubelet")))?;
    // The size of the conntrack table is the machine's, so it is left alone.
    let flags = [("hostname-override", NODE), ("conntrack-max-per-core", "0"), ("oom-score-adj", "0")];
    spawn(&directory.join("kube-proxy"), &flags, &kubeconfig)?;
    cluster.wait_for("serviceaccount default -o name", "serviceaccount/default")?;
    cluster.wait_for(&format!("node {NODE} -o jsonpath={{.spec.taints[*].key}}"), "")?;
    Ok((node, processes))
}
