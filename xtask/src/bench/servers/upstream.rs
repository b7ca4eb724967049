//! Upstream's control plane on the three machines, with default timeouts and the certificates that Corten left.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};

use super::lan::{HOSTS, Lan, address};
use super::until;
use crate::bench::testbed::Process;
use crate::run::output;

pub const LOG: &str = "upstream.log";
const CLIENT_URL: &str = "http://127.0.0.1:2379";
const START_TIMEOUT: Duration = Duration::from_secs(300);

pub struct Upstream {
    /// Has `kube-apiserver`, `kube-controller-manager` and `kube-scheduler`.
    pub directory: PathBuf,
    pub etcd: PathBuf,
}

impl Upstream {
    /// Returns each machine's processes. The first machine leads etcd, and holds the Leases.
    pub fn start(&self, lan: &Lan) -> Result<[Vec<Process>; 3]> {
        let mut processes = [Vec::new(), Vec::new(), Vec::new()];
        let mut spawn = |host: usize, program: &Path, flags: &[(&str, String)]| {
            spawn(lan, host, program, flags).map(|process| processes[host].push(process))
        };
        for host in HOSTS {
            spawn(host, &self.etcd, &etcd_flags(lan, host))?;
        }
        for host in HOSTS {
            spawn(host, &self.directory.join("kube-apiserver"), &api_server_flags(lan, host))?;
        }
        for host in HOSTS {
            until("upstream's API server", START_TIMEOUT, || lan.kubectl(host, &["get", "--raw=/readyz"]))?;
        }
        for host in HOSTS {
            for name in ["kube-controller-manager", "kube-scheduler"] {
                let flags = [
                    ("kubeconfig", lan.path(host, "admin.conf")),
                    ("master", format!("https://{}:6443", address(host))),
                ];
                spawn(host, &self.directory.join(name), &flags)?;
                until(name, START_TIMEOUT, || {
                    lan.kubectl(host, &["get", "-n", "kube-system", "lease", name])
                })?;
            }
        }
        lead_etcd(lan)?;
        Ok(processes)
    }
}

/// Starts a program on a machine. It appends to the machine's [`LOG`].
pub fn spawn(lan: &Lan, host: usize, program: &Path, flags: &[(&str, String)]) -> Result<Process> {
    let log = File::options().create(true).append(true).open(lan.path(host, LOG))?;
    let mut command = lan.on(host, program);
    command.args(flags.iter().map(|(flag, value)| format!("--{flag}={value}")));
    let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
    Ok(Process::new(child.with_context(|| format!("starting {}", program.display()))?))
}

fn lead_etcd(lan: &Lan) -> Result<()> {
    let etcdctl = |host: usize, args: &[&str]| {
        lan.corten(host, &[&["etcdctl", "--endpoints", CLIENT_URL], args].concat())
    };
    let status: serde_json::Value =
        serde_json::from_str(&etcdctl(0, &["endpoint", "status", "-w", "json"])?)?;
    let id = status[0]["Status"]["header"]["member_id"].as_u64().context("etcd's status has no member ID")?;
    // Only the leader accepts it.
    let moved = HOSTS.into_iter().any(|host| etcdctl(host, &["move-leader", &format!("{id:x}")]).is_ok());
    anyhow::ensure!(moved, "moving etcd's leader failed");
    output(&mut lan.kubectl(0, &["wait", "--for=create", "serviceaccount/default", "--timeout=120s"]))
        .map(drop)
}

fn etcd_flags(lan: &Lan, host: usize) -> Vec<(&'static str, String)> {
    let url = |host: usize| format!("https://{}:2380", address(host));
    vec![
        ("name", host.to_string()),
        ("data-dir", lan.path(host, "upstream-etcd")),
        ("listen-client-urls", CLIENT_URL.to_owned()),
        ("advertise-client-urls", CLIENT_URL.to_owned()),
        ("listen-peer-urls", url(host)),
        ("initial-advertise-peer-urls", url(host)),
        ("initial-cluster", HOSTS.map(|host| format!("{host}={}", url(host))).join(",")),
        ("peer-client-cert-auth", "true".to_owned()),
        ("peer-trusted-ca-file", lan.path(host, "pki/peer-ca.crt")),
        ("peer-cert-file", lan.path(host, "pki/peer.crt")),
        ("peer-key-file", lan.path(host, "pki/peer.key")),
    ]
}

pub fn api_server_flags(lan: &Lan, host: usize) -> Vec<(&'static str, String)> {
    vec![
        ("etcd-servers", CLIENT_URL.to_owned()),
        ("advertise-address", address(host)),
        ("authorization-mode", "Node,RBAC".to_owned()),
        ("service-cluster-ip-range", "10.96.0.0/16".to_owned()),
        ("service-account-issuer", "https://kubernetes.default.svc".to_owned()),
        ("tls-cert-file", lan.path(host, "pki/apiserver.crt")),
        ("tls-private-key-file", lan.path(host, "pki/apiserver.key")),
        ("client-ca-file", lan.path(host, "pki/ca.crt")),
        ("service-account-key-file", lan.path(host, "pki/sa.pub")),
        ("service-account-signing-key-file", lan.path(host, "pki/sa.key")),
    ]
}
