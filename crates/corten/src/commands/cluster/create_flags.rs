//! The flags that describe a new test cluster.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, Result};
use apimachinery::version::Release;
use clap::Args;
use serde_json::Value;
use test_cluster::spec::{ClusterSpec, Mount, PublishedPort, Settings};
use test_cluster::{Creation, Home, Source};

#[derive(Args)]
pub struct KubeconfigFlag {
    /// The file that gets the context [default: as kubectl chooses it]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

impl KubeconfigFlag {
    pub fn creation(self) -> Creation {
        Creation { kubeconfig: self.kubeconfig, ..Creation::default() }
    }
}

#[derive(Args)]
pub struct CreateFlags {
    /// Simulate the nodes: no root and no containers
    #[arg(long)]
    simulated: bool,
    /// The number of nodes, servers included [default: that of the servers]
    #[arg(long, value_name = "N")]
    nodes: Option<usize>,
    /// How many of the nodes run the control plane
    #[arg(long, value_name = "N", default_value = "1", conflicts_with = "simulated")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=7))]
    servers: u8,
    /// Serve this version of Kubernetes, such as 1.36 [default: the newest]
    #[arg(long, value_name = "VERSION", value_parser = Release::parse_supported)]
    kubernetes_version: Option<Release>,
    /// Sync writes to disk, so that the cluster survives a power cut of this machine
    #[arg(long)]
    durable: bool,
    /// Start from this snapshot, with its nodes and settings
    #[arg(long, value_name = "SNAPSHOT")]
    #[arg(conflicts_with_all = ["simulated", "nodes", "servers", "durable", "publish", "mount", "set"])]
    #[arg(conflicts_with_all = ["kubernetes_version", "api_address", "api_port", "cluster_cidr", "service_cidr"])]
    from: Option<String>,
    /// Lead a port of this machine to the first node: 8080:80, or 80 for a free one. It is on 127.0.0.1 unless you
    /// give an address
    #[arg(short, long, value_name = "[[ADDRESS:]PORT:]NODE_PORT[/udp]", conflicts_with = "simulated")]
    publish: Vec<PublishedPort>,
    /// Give every node a file or a directory of this machine
    #[arg(long, value_name = "PATH:NODE_PATH[:ro]", value_parser = parse_mount, conflicts_with = "simulated")]
    mount: Vec<Mount>,
    /// Set a key of the nodes' configuration file. A key that is repeated gets a list
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
    /// The address on which the API server can be reached
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1")]
    api_address: IpAddr,
    /// Its port [default: a free one]
    #[arg(long, value_name = "PORT")]
    api_port: Option<u16>,
    /// The pod CIDR, IPv4 or IPv6, or one of each with a comma between them [default: a free one]
    #[arg(long, value_name = "CIDR")]
    cluster_cidr: Option<String>,
    /// The Service CIDR, or one for each IP family of the pods [default: a free one]
    #[arg(long, value_name = "CIDR")]
    service_cidr: Option<String>,
}

fn parse_setting(text: &str) -> Result<(String, String)> {
    let (key, value) = text.split_once('=').context("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn parse_mount(text: &str) -> Result<Mount> {
    let (paths, read_only) = text.strip_suffix(":ro").map_or((text, false), |paths| (paths, true));
    let paths =
        paths.split_once(":/").filter(|(_, node_path)| !node_path.is_empty() && !node_path.contains(':'));
    let (host_path, node_path) =
        paths.context("expected PATH:NODE_PATH[:ro], with an absolute path on the node")?;
    let (host_path, node_path) = (std::path::absolute(host_path)?, format!("/{node_path}").into());
    Ok(Mount { host_path, node_path, read_only, follows_host: false })
}

fn settings(pairs: Vec<(String, String)>) -> Settings {
    let mut all = Settings::new();
    for (key, value) in pairs {
        let merged = match all.remove(&key) {
            None => Value::from(value),
            Some(Value::Array(earlier)) => earlier.into_iter().chain([value.into()]).collect(),
            Some(first) => [first, value.into()].into(),
        };
        all.insert(key, merged);
    }
    all
}

impl CreateFlags {
    pub fn source(mut self, home: &Home) -> Result<Source> {
        if let Some(name) = &self.from {
            return home.snapshot(name).map(Source::Snapshot);
        }
        let emulation = self.kubernetes_version.map(|release| format!("emulated-version={release}"));
        self.set.extend(emulation.map(|argument| ("kube-apiserver-arg".to_owned(), argument)));
        let servers = usize::from(self.servers);
        let mut spec = ClusterSpec {
            durable: self.durable,
            api_address: self.api_address,
            api_port: self.api_port.unwrap_or(0),
            pod_cidr: self.cluster_cidr,
            service_cidr: self.service_cidr,
            settings: settings(self.set),
            ..ClusterSpec::with_nodes(self.simulated, servers, self.nodes.unwrap_or(servers))?
        };
        spec.nodes.iter_mut().for_each(|node| node.mounts.clone_from(&self.mount));
        if let Some(first) = spec.nodes.first_mut() {
            first.ports = self.publish;
        }
        Ok(Source::Spec(spec))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_needs_both_paths() {
        let mount = parse_mount("/a b:/data:ro").unwrap();
        assert_eq!(
            (mount.host_path, mount.node_path, mount.read_only),
            ("/a b".into(), "/data".into(), true)
        );
        assert!(parse_mount("src:/src").unwrap().host_path.is_absolute());
        for text in ["/a", "/a:b", "/a:/", ":/a", "/a:/b:rw"] {
            assert!(parse_mount(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_repeated_key_gets_a_list() {
        let pairs = ["a=1", "b=x=y", "a=2", "a=3"].map(|text| parse_setting(text).unwrap());
        assert_eq!(
            serde_json::json!(settings(pairs.into())),
            serde_json::json!({"a": ["1", "2", "3"], "b": "x=y"})
        );
    }
}
