//! `corten kube-proxy`: the standalone Service proxy.

mod configuration;
pub mod health;
pub mod health_check_ports;
pub mod in_process;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::Args;
use client::SharedInformers;
use component_base::endpoints;
use linux::netlink::IpNet;
use proxy::{Config, NodePortAddresses, Proxy};

use super::{CommonFlags, client_of, execute, node_name, oom_score};
use crate::flags::feature_gates::FeatureGateFlags;
use configuration::{ProxySettings, bind_address, load};

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    common: CommonFlags,
    #[command(flatten)]
    features: FeatureGateFlags,
    /// A KubeProxyConfiguration; flags override it
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Kubeconfig with the API server's address and this component's credentials
    #[arg(long, value_name = "FILE", required_unless_present_any = ["cleanup", "config"])]
    kubeconfig: Option<PathBuf>,
    /// The node's name [default: the host name]
    #[arg(long, value_name = "NAME")]
    hostname_override: Option<String>,
    /// The pod CIDRs of the cluster
    #[arg(long, value_name = "RANGES", value_delimiter = ',', action = clap::ArgAction::Set)]
    cluster_cidr: Option<Vec<String>>,
    /// Serve node ports on the local addresses in these CIDRs; primary means the node IPs [default: primary]
    #[arg(long, value_name = "RANGES", value_delimiter = ',')]
    nodeport_addresses: Option<Vec<String>>,
    /// The proxy mode; only nftables is supported
    #[arg(long, value_name = "MODE")]
    proxy_mode: Option<String>,
    /// Masquerade all traffic to cluster IPs [default: false]
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    masquerade_all: Option<bool>,
    /// The address of the health endpoints; port 0 disables them [default: 0.0.0.0:10256]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = |text: &str| bind_address(text, health::HEALTH.port()))]
    healthz_bind_address: Option<SocketAddr>,
    /// The address of the metrics endpoint; port 0 disables it [default: 127.0.0.1:10249]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = |text: &str| bind_address(text, health::METRICS.port()))]
    metrics_bind_address: Option<SocketAddr>,
    /// The maximum number of conntrack entries per CPU; 0 leaves the limit unchanged [default: 0]
    #[arg(long, value_name = "N")]
    conntrack_max_per_core: Option<u32>,
    /// The oom_score_adj of this process, from -1000 to 1000
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    oom_score_adj: Option<i32>,
    /// Remove the proxy's rules and exit
    #[arg(long)]
    cleanup: bool,
}

/// An empty list means the node IPs, as in upstream's nftables mode: other interfaces may be public.
fn node_ports(given: &[String]) -> Result<NodePortAddresses> {
    if given.iter().all(|text| text == "primary") {
        return Ok(NodePortAddresses::Primary);
    }
    let ranges = given.iter().map(|range| range.parse::<IpNet>()).collect::<Result<Vec<_>, _>>();
    Ok(NodePortAddresses::Within(ranges.context("--nodeport-addresses, or nodePortAddresses")?))
}

impl Flags {
    /// The settings from `--config`.
    fn file(&self) -> Result<ProxySettings> {
        Ok(self.config.as_deref().map(load).transpose()?.unwrap_or_default())
    }

    /// The file's settings, overridden by the flags.
    fn over(self, mut file: ProxySettings) -> Result<ProxySettings> {
        self.features.check_unused("kube-proxy")?;
        file.conntrack.max_per_core = self.conntrack_max_per_core.or(file.conntrack.max_per_core);
        Ok(ProxySettings {
            kubeconfig: self.kubeconfig.or(file.kubeconfig),
            hostname_override: self.hostname_override.or(file.hostname_override),
            cluster_cidrs: self.cluster_cidr.or(file.cluster_cidrs),
            node_port_addresses: self.nodeport_addresses.or(file.node_port_addresses),
            mode: self.proxy_mode.or(file.mode),
            masquerade_all: self.masquerade_all.or(file.masquerade_all),
            healthz: self.healthz_bind_address.or(file.healthz),
            metrics: self.metrics_bind_address.or(file.metrics),
            oom_score_adj: self.oom_score_adj.or(file.oom_score_adj),
            ..file
        })
    }
}

/// Applies the settings that affect the rules to `config`.
fn apply(said: &ProxySettings, config: &mut Config) -> Result<()> {
    if let Some(mode) = said.mode.as_ref().filter(|mode| *mode != "nftables") {
        bail!("--proxy-mode {mode}: only nftables is supported");
    }
    if let Some(addresses) = &said.node_port_addresses {
        config.node_ports = node_ports(addresses)?;
    }
    config.masquerade_all = said.masquerade_all.unwrap_or(config.masquerade_all);
    config.sync_period = said.sync_period.unwrap_or(config.sync_period);
    config.min_sync_period = said.min_sync_period.unwrap_or(config.min_sync_period);
    Ok(())
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    execute(&flags.common.clone(), |world, shutdown| async move {
        let (cleanup, file) = (flags.cleanup, flags.file()?);
        let said = flags.over(file)?;
        let parse =
            |range: &String| range.parse::<IpNet>().with_context(|| format!("--cluster-cidr {range}"));
        let mut config = Config {
            table: "kube-proxy".to_owned(),
            cluster_cidrs: said.cluster_cidrs.iter().flatten().map(parse).collect::<Result<_>>()?,
            masquerade_pods: false,
            node_ports: NodePortAddresses::Primary,
            ..Config::new(&node_name(said.hostname_override.as_deref())?)
        };
        apply(&said, &mut config)?;
        if cleanup {
            return proxy::cleanup(&config).await.context("removing the rules");
        }
        let kubeconfig =
            said.kubeconfig.context("--kubeconfig or clientConnection.kubeconfig is required")?;
        let client = client_of(&kubeconfig, "kube-proxy")?;
        oom_score::adjust(said.oom_score_adj)?;
        said.conntrack.apply().await.context("conntrack")?;
        let informers = SharedInformers::new(client.clone(), world.entropy.clone());
        let node = config.node_name.clone();
        let proxy = Proxy::build(config, &informers, world.entropy.clone());
        health_check_ports::start(proxy.handle(), client, &node, &world, &shutdown);
        let at = said.healthz.unwrap_or(health::HEALTH);
        endpoints::start_plain(at, health::health_handler(proxy.handle(), world.clock.clone()), &shutdown)
            .await?;
        let at = said.metrics.unwrap_or(health::METRICS);
        endpoints::start_plain(at, health::metrics_handler(proxy.handle()), &shutdown).await?;
        proxy.run(shutdown).await;
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_of_installers() {
        use clap::Parser as _;
        let talos = "corten kube-proxy --cluster-cidr=10.244.0.0/16 --conntrack-max-per-core=0 --kubeconfig=k --proxy-mode=nftables";
        assert!(crate::Cli::try_parse_from(talos.split(' ').chain(["--oom-score-adj=-998"])).is_ok());
    }

    #[test]
    fn where_node_ports_answer() {
        let check = |given: &[&str], expect: Option<NodePortAddresses>| {
            let given: Vec<String> = given.iter().map(|text| (*text).to_owned()).collect();
            assert_eq!(node_ports(&given).ok(), expect, "{given:?}");
        };
        check(&[], Some(NodePortAddresses::Primary));
        check(&["primary"], Some(NodePortAddresses::Primary));
        check(&["10.0.0.0/8"], Some(NodePortAddresses::Within(vec!["10.0.0.0/8".parse().unwrap()])));
        check(&["primary", "10.0.0.0/8"], None);
    }
}
