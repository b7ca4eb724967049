//! `corten kube-proxy`: the standalone Service proxy.

mod configuration;
pub mod health;
pub mod health_check_ports;
pub mod in_process;
mod modes;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Args;
use client::SharedInformers;
use component_base::endpoints;
use linux::netlink::IpNet;
use proxy::{Config, Mode, NodePortAddresses, Proxy};

use crate::flags::feature_gates::FeatureGateFlags;
use crate::oom_score;
use crate::program::{CommonFlags, access, execute, measured, node_name};
use configuration::{ProxySettings, bind_address, load};
use modes::{ModeFlags, parse_mode};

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
    /// Serve node ports on the local addresses in these CIDRs; the list may also have primary (the node IPs),
    /// localhost and all [default: primary in the mode nftables, and otherwise all]
    #[arg(long, value_name = "RANGES", value_delimiter = ',')]
    nodeport_addresses: Option<Vec<String>>,
    /// nftables, iptables, ipvs or userspace [default: nftables, or iptables where the kernel lacks that]
    #[arg(long, value_name = "MODE", value_parser = parse_mode)]
    proxy_mode: Option<Mode>,
    #[command(flatten)]
    of_mode: ModeFlags,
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
    /// Remove the proxy's rules of every mode and exit
    #[arg(long)]
    cleanup: bool,
}

/// An empty list means the node IPs, as in upstream's nftables mode: other interfaces may be public.
fn node_ports(given: &[String]) -> Result<NodePortAddresses> {
    const FIELD: &str = "--nodeport-addresses, or nodePortAddresses";
    let (mut keywords, mut cidrs) = (BTreeSet::new(), Vec::new());
    for text in given.iter().map(String::as_str) {
        match text {
            "primary" | "localhost" | "all" => {
                ensure!(keywords.insert(text), "{FIELD}: {text} is there twice")
            }
            _ => cidrs.push(text.parse::<IpNet>().ok().with_context(|| {
                format!(
                    "{FIELD}: {text:?} must be a valid CIDR or one of the keywords primary, localhost and all"
                )
            })?),
        }
    }
    if keywords.contains("localhost") {
        cidrs.extend(["127.0.0.0/8".parse::<IpNet>()?, "::1/128".parse()?]);
    }
    Ok(if keywords.contains("all") {
        NodePortAddresses::All
    } else if cidrs.is_empty() {
        NodePortAddresses::Primary
    } else if keywords.contains("primary") {
        NodePortAddresses::PrimaryAnd(cidrs)
    } else {
        NodePortAddresses::Within(cidrs)
    })
}

impl Flags {
    /// The settings from `--config`.
    fn file(&self) -> Result<ProxySettings> {
        Ok(self.config.as_deref().map(|path| load(path, self.proxy_mode)).transpose()?.unwrap_or_default())
    }

    /// The file's settings, overridden by the flags.
    fn over(self, mut file: ProxySettings) -> Result<ProxySettings> {
        let (gates, mode) = (self.features.apply(file.gates.clone())?, self.proxy_mode.or(file.mode));
        ensure!(
            mode != Some(Mode::Ipvs) || gates.enabled("KubeProxyIPVS"),
            "the mode ipvs needs the feature gate KubeProxyIPVS; turn it on, or use the mode nftables"
        );
        file.conntrack.max_per_core = self.conntrack_max_per_core.or(file.conntrack.max_per_core);
        Ok(ProxySettings {
            kubeconfig: self.kubeconfig.or(file.kubeconfig),
            hostname_override: self.hostname_override.or(file.hostname_override),
            cluster_cidrs: self.cluster_cidr.or(file.cluster_cidrs),
            node_port_addresses: self.nodeport_addresses.or(file.node_port_addresses),
            mode,
            gates,
            of_mode: self.of_mode.over(file.of_mode),
            masquerade_all: self.masquerade_all.or(file.masquerade_all),
            healthz: self.healthz_bind_address.or(file.healthz),
            metrics: self.metrics_bind_address.or(file.metrics),
            oom_score_adj: self.oom_score_adj.or(file.oom_score_adj),
            ..file
        })
    }
}

/// Applies the settings that affect the rules to `config`.
fn apply(settings: &ProxySettings, config: &mut Config) -> Result<()> {
    (config.mode, config.falls_back_to_iptables) =
        (settings.mode.unwrap_or_default(), settings.mode.is_none());
    // In the other modes, upstream takes an empty list for all addresses.
    if let Some(addresses) =
        settings.node_port_addresses.as_ref().filter(|it| config.mode == Mode::Nftables || !it.is_empty())
    {
        config.node_ports = node_ports(addresses)?;
    }
    config.masquerade_all = settings.masquerade_all.unwrap_or(config.masquerade_all);
    settings.of_mode.apply(config)
}

/// The configuration of a proxy that takes the place of upstream's.
fn standalone_config(settings: &ProxySettings) -> Result<Config> {
    let parse =
        |range: &String| range.trim().parse::<IpNet>().with_context(|| format!("--cluster-cidr {range}"));
    let is_nftables = settings.mode.unwrap_or_default() == Mode::Nftables;
    let mut config = Config {
        table: "kube-proxy".to_owned(),
        cluster_cidrs: settings.cluster_cidrs.iter().flatten().map(parse).collect::<Result<_>>()?,
        masquerade_pods: false,
        node_ports: if is_nftables { NodePortAddresses::Primary } else { NodePortAddresses::All },
        ..Config::new(&node_name(settings.hostname_override.as_deref())?)
    };
    (config.ipvs.binds_external_addresses, config.ipvs.exclude_cidrs) = (true, Some(Vec::new()));
    apply(settings, &mut config)?;
    config.loopback_node_ports &= match &config.node_ports {
        NodePortAddresses::All => true,
        NodePortAddresses::Primary => false,
        NodePortAddresses::Within(cidrs) | NodePortAddresses::PrimaryAnd(cidrs) => {
            cidrs.iter().any(|cidr| cidr.contains(&IpAddr::from([127, 0, 0, 1])))
        }
    };
    Ok(config)
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    execute(&flags.common.over_file(flags.config.as_deref()), |world, tasks| async move {
        let (cleanup, file) = (flags.cleanup, flags.file()?);
        let settings = flags.over(file)?;
        let config = standalone_config(&settings)?;
        if cleanup {
            return proxy::cleanup(&config).await.context("removing the rules");
        }
        if config.mode == Mode::Ipvs {
            tracing::warn!(
                "the mode ipvs is deprecated: Kubernetes turns it off by default in v1.40, and removes it in v1.43; \
                 use nftables"
            );
        }
        let kubeconfig =
            settings.kubeconfig.context("--kubeconfig or clientConnection.kubeconfig is required")?;
        let (client, _) = measured(&access(&kubeconfig)?, "kube-proxy")?;
        oom_score::adjust(settings.oom_score_adj)?;
        settings.conntrack.apply().await.context("conntrack")?;
        let informers = SharedInformers::new(client.clone(), world.entropy.clone());
        let node = config.node_name.clone();
        let proxy = Proxy::build(config, &informers, world.entropy.clone()).with_clock(world.clock.clone());
        let metrics = health::ProxyMetrics { proxy: proxy.handle(), client: client.metrics().cloned() };
        health_check_ports::start(proxy.handle(), client, &node, &world, &tasks);
        let at = settings.healthz.unwrap_or(health::HEALTH);
        endpoints::start_plain(at, health::health_handler(proxy.handle(), world.clock.clone()), &tasks)
            .await?;
        let at = settings.metrics.unwrap_or(health::METRICS);
        endpoints::start_plain(at, health::metrics_handler(metrics, tasks.registry().clone()), &tasks)
            .await?;
        proxy.start(&tasks);
        tasks.shutdown().cancelled().await;
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    fn config_of(arguments: &str) -> Result<Config> {
        let command = Flags::augment_args(clap::Command::new("kube-proxy").no_binary_name(true));
        let flags = Flags::from_arg_matches(&command.try_get_matches_from(arguments.split(' '))?)?;
        let file = flags.file()?;
        standalone_config(&flags.over(file)?)
    }

    #[test]
    fn the_defaults_of_installers() {
        let file = |name: &str| {
            format!(
                "--config={}/tests/golden/installers/proxy/{name}.yaml --hostname-override=n",
                env!("CARGO_MANIFEST_DIR")
            )
        };
        let talos = "--cluster-cidr=10.244.0.0/16 --conntrack-max-per-core=0 --hostname-override=n \
                     --kubeconfig=/etc/kubernetes/kubeconfig --proxy-mode=nftables --oom-score-adj=-998";
        for (arguments, mode, node_ports) in [
            (file("kubeadm"), Mode::Nftables, NodePortAddresses::Primary),
            (file("kubespray"), Mode::Ipvs, NodePortAddresses::All),
            (file("kind"), Mode::Iptables, NodePortAddresses::All),
            (file("minikube"), Mode::Nftables, NodePortAddresses::Primary),
            (file("k0s"), Mode::Iptables, NodePortAddresses::All),
            (talos.to_owned(), Mode::Nftables, NodePortAddresses::Primary),
        ] {
            let config = config_of(&arguments).unwrap_or_else(|error| panic!("{arguments}: {error:#}"));
            assert_eq!((config.mode, config.node_ports), (mode, node_ports), "{arguments}");
        }
    }

    #[test]
    fn each_mode_reads_its_own_section() {
        let check = |body: &str, flags: &str, expect: Result<fn(&Config) -> bool, &str>| {
            let file = tempfile::NamedTempFile::new().unwrap();
            let header = "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration";
            std::fs::write(&file, format!("{header}\n{body}")).unwrap();
            match (config_of(format!("--config={} {flags}", file.path().display()).trim()), expect) {
                (Ok(config), Ok(is)) => assert!(is(&config), "{body} {flags}: {config:?}"),
                (Err(error), Err(words)) => {
                    assert!(format!("{error:#}").contains(words), "{body}: {error:#}")
                }
                (got, _) => panic!("{body} {flags}: {got:?}"),
            }
        };
        let all = "nftables: {minSyncPeriod: 2s, syncPeriod: 0m}\niptables: {minSyncPeriod: 3s, masqueradeBit: 9}\n\
                   ipvs: {minSyncPeriod: 4s, scheduler: lc, excludeCIDRs: [10.0.0.0/8], udpTimeout: 7s}";
        check(
            all,
            "--proxy-mode=nftables",
            Ok(|c| (c.min_sync_period.as_secs(), c.sync_period.as_secs()) == (2, 30)),
        );
        check(all, "", Ok(|c| c.mode == Mode::Iptables && c.min_sync_period.as_secs() == 3));
        check(all, "--proxy-mode=ipvs", Ok(|c| (c.min_sync_period.as_secs(), c.masquerade_bit) == (4, 9)));
        check(
            all,
            "--proxy-mode=ipvs",
            Ok(|c| c.ipvs.scheduler == "lc" && c.ipvs.timeouts[2].as_secs() == 7),
        );
        check(all, "--proxy-mode=ipvs --ipvs-scheduler=mh", Ok(|c| c.ipvs.scheduler == "mh"));
        check("", "", Ok(|c| c.falls_back_to_iptables && !c.loopback_node_ports));
        check("mode: userspace", "", Ok(|c| !c.falls_back_to_iptables && c.loopback_node_ports));
        check("mode: iptables\niptables: {localhostNodePorts: false}", "", Ok(|c| !c.loopback_node_ports));
        check("mode: iptables\nnodePortAddresses: [10.0.0.0/8]", "", Ok(|c| !c.loopback_node_ports));
        check("clusterCIDR: 10.0.0.0/8,fd00::/56", "", Ok(|c| c.cluster_cidrs.len() == 2));
        check("mode: iptables\nnodePortAddresses: [primary, localhost]", "", Ok(|c| c.loopback_node_ports));
        let without_ipvs = "featureGates: {KubeProxyIPVS: false}";
        check(without_ipvs, "--proxy-mode=ipvs", Err("needs the feature gate KubeProxyIPVS"));
        check(
            "mode: ipvs",
            "--feature-gates=KubeProxyIPVS=false",
            Err("needs the feature gate KubeProxyIPVS"),
        );
        check(
            without_ipvs,
            "--proxy-mode=ipvs --feature-gates=KubeProxyIPVS=true",
            Ok(|c| c.mode == Mode::Ipvs),
        );
        check("mode: kernelspace", "", Err("give nftables, iptables, ipvs or userspace"));
        check("mode: ipvs\nipvs: {scheduler: fast}", "", Err("is not one of rr, wrr"));
        check("mode: ipvs\nipvs: {strictArp: true}", "", Err("strictArp"));
        check("nftables: {masqueradeBit: 32}", "", Err("from 0 to 31"));
    }

    #[test]
    fn node_port_addresses() {
        let check = |given: &[&str], expect: Option<NodePortAddresses>| {
            let given: Vec<String> = given.iter().map(|text| (*text).to_owned()).collect();
            assert_eq!(node_ports(&given).ok(), expect, "{given:?}");
        };
        check(&[], Some(NodePortAddresses::Primary));
        check(&["primary"], Some(NodePortAddresses::Primary));
        check(&["10.0.0.0/8"], Some(NodePortAddresses::Within(vec!["10.0.0.0/8".parse().unwrap()])));
        let cidrs = |text: &str| text.split(' ').map(|cidr| cidr.parse().unwrap()).collect();
        check(&["primary", "10.0.0.0/8"], Some(NodePortAddresses::PrimaryAnd(cidrs("10.0.0.0/8"))));
        check(&["localhost"], Some(NodePortAddresses::Within(cidrs("127.0.0.0/8 ::1/128"))));
        check(&["localhost", "all"], Some(NodePortAddresses::All));
        check(&["all", "all"], None);
        check(&["all", "local"], None);
    }
}
