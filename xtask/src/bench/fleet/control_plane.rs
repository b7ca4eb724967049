//! Starts and restarts the control plane of each side. All have the same CIDRs, certificates and tokens.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::options::{Options, Run, Side};
use crate::bench::servers::lan::{Lan, address};
use crate::bench::servers::upstream::{self, Upstream};
use crate::bench::servers::{join_server, until, wait_for_voters};
use crate::bench::testbed::Process;
use crate::run::output;

const POD_CIDR: &str = "100.64.0.0/10";
const POD_CIDR_PREFIX: u32 = 10;
const START_TIMEOUT: Duration = Duration::from_secs(300);
const UPSTREAM_DATA: &str = "upstream-etcd";

pub struct ControlPlane<'a> {
    lan: &'a Lan,
    run: Run,
    tokens: String,
    /// Only on that side.
    upstream: Option<&'a Upstream>,
    upstream_processes: Vec<Process>,
}

/// The default /24, or else the largest that gives a pod CIDR to each node, the servers' included.
fn node_cidr_mask_size(nodes: usize) -> u32 {
    (POD_CIDR_PREFIX + (nodes + 3).next_power_of_two().ilog2()).max(24)
}

impl<'a> ControlPlane<'a> {
    pub fn start(lan: &'a Lan, options: &'a Options, run: Run) -> Result<ControlPlane<'a>> {
        let (tokens, resolv_conf) =
            ["tokens.csv", "resolv.conf"].map(|name| std::env::temp_dir().join(name)).into();
        std::fs::write(
            &tokens,
            output(Command::new(&options.generator).args(["fleet", "tokens"]).arg(run.nodes.to_string()))?,
        )?;
        // The machine's own may be a link into /run.
        std::fs::write(&resolv_conf, "")?;
        let of_each_server = [
            "--cgroup-driver=cgroupfs".to_owned(),
            format!("--resolv-conf={}", resolv_conf.display()),
            format!("--kube-apiserver-arg=token-auth-file={}", tokens.display()),
            format!("--kube-controller-manager-arg=node-cidr-mask-size={}", node_cidr_mask_size(run.nodes)),
        ];
        let (flags, node_ip) = (of_each_server.each_ref().map(String::as_str), address(0));
        let up = ["up", "--detach", "--node-name=s0", "--node-ip", &node_ip, "--cluster-cidr", POD_CIDR];
        lan.corten(0, &[&up[..], &flags].concat())?;
        let upstream = options.upstream.as_ref().filter(|_| run.side == Side::Upstream);
        let tokens = tokens.display().to_string();
        let mut control_plane = ControlPlane { lan, run, tokens, upstream, upstream_processes: Vec::new() };
        match run.side {
            Side::Corten => {}
            Side::Servers => {
                (1..run.servers()).try_for_each(|host| join_server(lan, host, &flags))?;
                wait_for_voters(lan)?;
            }
            Side::Upstream => {
                // It has left its certificates.
                lan.corten(0, &["down", "--grace-period=0"])?;
                control_plane.start_upstream()?;
            }
        }
        Ok(control_plane)
    }

    /// Restarts all of the machine's programs, and returns when its API server is ready.
    pub fn restart_first_server(&mut self) -> Result<()> {
        if self.upstream.is_none() {
            return self.lan.corten(0, &["restart"]).map(drop);
        }
        // They are killed, since kube-apiserver would wait a minute for its watches.
        self.upstream_processes.clear();
        self.start_upstream()
    }

    pub fn data_directories(&self) -> Vec<String> {
        let name = if self.upstream.is_some() { UPSTREAM_DATA } else { "" };
        (0..self.run.servers()).map(|host| self.lan.path(host, name)).collect()
    }

    /// Of the first server.
    pub fn end_of_log(&self) -> String {
        let name = if self.upstream.is_some() { upstream::LOG } else { "logs/corten.log" };
        let log = std::fs::read_to_string(self.lan.path(0, name)).unwrap_or_else(|error| error.to_string());
        let lines = Vec::from_iter(log.lines());
        format!("The end of {name}:\n{}", lines[lines.len().saturating_sub(20)..].join("\n"))
    }

    /// As kubeadm configures it, but without client rate limits and leader election.
    fn start_upstream(&mut self) -> Result<()> {
        let (lan, Upstream { directory, etcd }) = (self.lan, self.upstream.context("upstream is not given")?);
        let mut spawn = |program: &std::path::Path, flags: &[(&str, String)]| {
            upstream::spawn(lan, 0, program, flags).map(|process| self.upstream_processes.push(process))
        };
        spawn(
            etcd,
            &[("data-dir", lan.path(0, UPSTREAM_DATA)), ("quota-backend-bytes", (8_u64 << 30).to_string())],
        )?;
        let mut flags = upstream::api_server_flags(lan, 0);
        flags.extend([
            ("enable-admission-plugins", "NodeRestriction".into()),
            ("token-auth-file", self.tokens.clone()),
            ("http2-max-streams-per-connection", "1000".into()),
        ]);
        spawn(&directory.join("kube-apiserver"), &flags)?;
        until("upstream's API server", START_TIMEOUT, || lan.kubectl(0, &["get", "--raw=/readyz"]))?;
        let mut flags = vec![
            ("kubeconfig", lan.path(0, "admin.conf")),
            ("leader-elect", "false".into()),
            ("kube-api-qps", "10000".into()),
            ("kube-api-burst", "10000".into()),
        ];
        spawn(&directory.join("kube-scheduler"), &flags)?;
        flags.extend([
            ("use-service-account-credentials", "true".into()),
            ("root-ca-file", lan.path(0, "pki/ca.crt")),
            ("allocate-node-cidrs", "true".into()),
            ("cluster-cidr", POD_CIDR.into()),
            ("node-cidr-mask-size", node_cidr_mask_size(self.run.nodes).to_string()),
        ]);
        spawn(&directory.join("kube-controller-manager"), &flags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_gets_a_pod_cidr() {
        assert_eq!([1, 16_381, 16_382, 100_000].map(node_cidr_mask_size), [24, 24, 25, 27]);
    }
}
