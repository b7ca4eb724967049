//! Machines on a switch without an uplink: network namespaces, each with a data directory.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;
use tempfile::TempDir;

use crate::run::{command, output};

pub const HOSTS: [usize; 3] = [0, 1, 2];
const NETWORK: &str = "10.203.61";

pub struct Lan {
    corten: PathBuf,
    directory: TempDir,
    switch: String,
    hosts: usize,
}

fn ip(words: &str) -> Result<()> {
    output(command("ip", &[]).args(words.split(' '))).map(drop)
}

pub fn address(host: usize) -> String {
    format!("{NETWORK}.{}", 11 + host)
}

fn inside(namespace: &str, program: &Path) -> Command {
    let mut nsenter = command("nsenter", &[&format!("--net=/run/netns/{namespace}")]);
    nsenter.arg(program).env("NO_PROXY", "*");
    nsenter
}

impl Lan {
    /// With the machines [`HOSTS`].
    pub fn new(corten: &Path) -> Result<Lan> {
        Lan::with_hosts(corten, HOSTS.len())
    }

    pub fn with_hosts(corten: &Path, hosts: usize) -> Result<Lan> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let switch = format!("bench{}.{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let lan =
            Lan { corten: corten.to_owned(), directory: tempfile::tempdir()?, switch: switch.clone(), hosts };
        ip(&format!("netns add {switch}"))?;
        ip(&format!("-n {switch} link add name sw up type bridge"))?;
        ip(&format!("-n {switch} addr add {NETWORK}.1/24 dev sw"))?;
        for host in 0..hosts {
            let namespace = lan.namespace(host);
            ip(&format!("netns add {namespace}"))?;
            ip(&format!(
                "-n {switch} link add name p{host} up master sw type veth peer name eth0 netns {namespace}"
            ))?;
            let (own, route) = (
                format!("addr add {}/24 dev eth0", address(host)),
                format!("route add default via {NETWORK}.1"),
            );
            for words in ["link set lo up", "link set eth0 up", &own, &route] {
                ip(&format!("-n {namespace} {words}"))?;
            }
        }
        Ok(lan)
    }

    fn namespace(&self, host: usize) -> String {
        format!("{}-{host}", self.switch)
    }

    pub fn namespace_file(&self, host: usize) -> PathBuf {
        Path::new("/run/netns").join(self.namespace(host))
    }

    /// Stops Corten on all machines, and deletes its data.
    pub fn stop_all(&self) {
        (0..self.hosts).for_each(|host| drop(self.corten(host, &["down", "--purge", "--grace-period=0"])));
    }

    /// A file in the machine's data directory.
    pub fn path(&self, host: usize, name: &str) -> String {
        self.directory.path().join(host.to_string()).join(name).display().to_string()
    }

    pub fn on(&self, host: usize, program: &Path) -> Command {
        inside(&self.namespace(host), program)
    }

    pub fn corten(&self, host: usize, args: &[&str]) -> Result<String> {
        output(self.on(host, &self.corten).args(args).env("CORTEN_DATA_DIR", self.path(host, "")))
    }

    /// `corten kubectl` on the switch, against that machine's API server.
    pub fn kubectl(&self, host: usize, args: &[&str]) -> Command {
        let mut kubectl = inside(&self.switch, &self.corten);
        kubectl.args(["kubectl", &format!("--server=https://{}:6443", address(host))]).args(args);
        kubectl
            .env("KUBECONFIG", self.path(0, "admin.conf"))
            .env("KUBECACHEDIR", self.directory.path().join("cache"));
        kubectl
    }

    /// Plugs the machine's cable in, or pulls it.
    pub fn connect(&self, host: usize, is_connected: bool) -> Result<()> {
        ip(&format!("-n {} link set p{host} {}", self.switch, if is_connected { "up" } else { "down" }))
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        self.stop_all();
        for host in 0..self.hosts {
            let _ = ip(&format!("netns del {}", self.namespace(host)));
        }
        let _ = ip(&format!("netns del {}", self.switch));
    }
}
