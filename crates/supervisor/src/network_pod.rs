//! `corten pod-network`: the built-in pod network in a pod, on a node that has joined `corten up` with kubeadm.
//!
//! It runs what a worker's network runs with `--disable kube-proxy`: the bridge, routes and tunnels, masquerading,
//! the firewall rules, NetworkPolicy and the DNS. All but the DNS stay in the kernel while the pod is gone.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use addons::dns_objects;
use anyhow::{Context, Result, bail, ensure};
use api::core::v1::Node;
use client::{Access, Client, HttpTransport, SharedInformers};
use components::kubelet::network_gate;
use machine::configs::network::{HOST_RESOLV_CONF, firewall_config, routes_mode};
use machine::configs::network_pod::{CNI_DIR, NetworkPodConfig, STATE_DIR};
use network::status::Status;
use network::{cni, dns, firewall, policy, routes};
use process::world::World;
use serde::{Deserialize, Serialize};
use settings::Directory;
use tasks::Tasks;
use tokio::sync::watch;

const KUBECONFIG: &str = "/etc/kubernetes/kubelet.conf";

/// The network of one node. The last one is saved, for [`cleanup`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NetworkPod {
    pub node_name: String,
    pub node_ip: IpAddr,
    pub config: NetworkPodConfig,
}

/// The configurations of the parts.
struct Parts {
    cni: cni::Config,
    firewall: firewall::Config,
    policy: policy::Config,
    proxy: proxy::Config,
    routes: routes::Config,
}

fn saved_file() -> PathBuf {
    Path::new(STATE_DIR).join("network.v1.json")
}

impl NetworkPod {
    fn parts(&self) -> Result<Parts> {
        let (directory, ranges) = (Directory::new(Path::new(STATE_DIR))?, self.config.ranges);
        let (names, pods) = (cni::names(&directory.root), ranges.pods.networks());
        Ok(Parts {
            firewall: firewall_config(&directory, ranges),
            policy: policy::Config {
                cluster_cidrs: pods.clone(),
                dns_address: self.config.has_dns.then(|| ranges.dns_address()),
                ..policy::Config::new(&self.node_name, &names)
            },
            proxy: proxy::Config {
                table: names.table.clone(),
                all_services: false,
                loopback_node_ports: false,
                cluster_cidrs: pods.clone(),
                bridge: Some(names.bridge.clone()),
                foreign_interfaces: Some(names.all_bridges.to_owned()),
                ..proxy::Config::new(&self.node_name)
            },
            routes: routes::Config {
                node_name: self.node_name.clone(),
                node_ip: self.node_ip,
                cluster_cidrs: pods,
                mode: routes_mode(self.config.mode).context("the cluster has no built-in pod network")?,
                bridge: names.bridge.clone(),
            },
            cni: cni::Config {
                network: names.table,
                bridge: names.bridge,
                pod_cidrs: Vec::new(),
                service_cidrs: ranges.services.networks(),
                conf_dir: CNI_DIR.into(),
                state_dir: directory.root.join("ipam"),
                mtu: None,
            },
        })
    }

    /// Runs until the shutdown.
    pub async fn run(self, world: World, tasks: Tasks) -> Result<()> {
        // Upstream's kubelet would start isolated pods all the same, so the node gets no network.
        ensure!(
            cni::has_bridge_netfilter(),
            "the kernel has no bridge netfilter: on the node, run `modprobe br_netfilter`, and list it in /etc/modules-load.d"
        );
        let Parts { cni, firewall, policy, proxy, routes } = self.parts()?;
        pki::file::write_file(&saved_file(), &serde_json::to_vec(&self)?, 0o644)?;
        let access = Access::from_kubeconfig(Path::new(KUBECONFIG), None)
            .with_context(|| format!("reading {KUBECONFIG}"))?;
        let client = Client::new(Arc::new(HttpTransport::new(access)?), "corten-pod-network");
        let (informers, status) =
            (SharedInformers::new(client.clone(), world.entropy.clone()), Status::default());
        let nodes = informers.get::<Node>();

        let policies = if self.config.has_network_policy {
            let enforcer =
                policy::Enforcer::build(policy, client.clone(), status.clone(), world.entropy.clone());
            let handle = enforcer.handle();
            enforcer.start(&tasks);
            Some(handle)
        } else {
            policy::cleanup(&policy.table, &policy.bridge)
                .await
                .context("removing the NetworkPolicy rules")?;
            None
        };
        let proxy = proxy::Proxy::build(proxy, &informers, world.entropy.clone()).with_status(status.clone());
        let services = proxy.handle();
        proxy.start(&tasks);
        let cni = cni::Config { mtu: Some(routes::pod_mtu(&routes).await?).filter(|mtu| *mtu < 1500), ..cni };
        let (clock, entropy) = (world.clock.clone(), world.entropy.clone());
        let keys = routes::KeyEnvironment {
            client,
            file: Path::new(STATE_DIR).join("wireguard.key"),
            clock,
            entropy,
        };
        routes::start(routes, informers.clone(), keys, status.clone(), &tasks);

        let (sender, gateway) = watch::channel(None);
        let report = |bridge: cni::BridgeState| _ = sender.send_replace(bridge.gateways.first().copied());
        let guard = Arc::new(cni::SourceGuard::new(cni.clone()));
        // Before the CNI configuration exists, and so before any pod does.
        let (listener, gate) = (network_gate::bind(Path::new(STATE_DIR))?, gate(&guard, policies.clone()));
        let dns = NodeDns { config: &self.config, informers: &informers, services, policies };
        tokio::select! {
            () = tasks.shutdown().cancelled() => Ok(()),
            result = cni::reconcile_bridge(cni, &self.node_name, &nodes, &status, report) => {
                result.context("creating the pod bridge")
            }
            () = firewall::maintain(firewall, &self.node_name, &nodes, &status) => Ok(()),
            result = guard.follow_leases(&status) => result.context("filtering the source addresses of pods"),
            result = network_gate::serve(listener, gate) => result,
            result = dns.serve(gateway, &world, &tasks), if self.config.has_dns => result,
        }
    }
}

/// What Corten's kubelet waits for, as on any other node: a pod's source filter, and its NetworkPolicy rules.
fn gate(guard: &Arc<cni::SourceGuard>, policies: Option<policy::Handle>) -> kubelet::NetworkGate {
    let guard = guard.clone();
    Box::new(move |pod, addresses| {
        let (guard, policies) = (guard.clone(), policies.clone());
        Box::pin(async move {
            guard.filter_new_pods().await.map_err(|error| error.chain())?;
            match policies {
                Some(policies) => policies.admit(&pod, &addresses).await,
                None => Ok(()),
            }
        })
    })
}

/// The node's own DNS server. NetworkPolicies that allow the cluster DNS would not allow that of another node.
struct NodeDns<'a> {
    config: &'a NetworkPodConfig,
    informers: &'a SharedInformers,
    services: proxy::Handle,
    policies: Option<policy::Handle>,
}

impl NodeDns<'_> {
    async fn serve(
        self,
        mut gateways: watch::Receiver<Option<IpAddr>>,
        world: &World,
        tasks: &Tasks,
    ) -> Result<()> {
        let gateway = (*gateways.wait_for(Option::is_some).await?).context("the bridge has no address")?;
        let sockets = dns::bind(SocketAddr::new(gateway, 0))
            .with_context(|| format!("listening for DNS on {gateway}"))?;
        let (address, cluster_ip) = (sockets.0.local_addr()?, self.config.ranges.dns_address());
        let config = dns::Config {
            domain: self.config.cluster_domain.clone(),
            reverse: self.config.ranges.networks(),
            resolv_conf: Some(dns::ResolvConf {
                path: HOST_RESOLV_CONF.into(),
                own: vec![gateway, cluster_ip],
            }),
            ..dns::Config::default()
        };
        let custom = dns_objects::custom_informer(self.informers.client().clone(), world);
        custom.start(tasks);
        let mut feed = dns::Feed::new(config, self.informers);
        feed.follow_custom(&custom, vec![cluster_ip]);
        self.services.override_slice(dns::service_objects(cluster_ip, address).1);
        self.policies.iter().for_each(|policies| policies.set_dns_port(address.port()));
        tokio::select! {
            () = feed.serve(sockets, world.entropy.clone(), tasks.named("dns")) => Ok(()),
            _ = gateways.wait_for(|now| *now != Some(gateway)) => bail!("the node has another pod CIDR; starting again"),
        }
    }
}

/// Removes the node's interfaces, routes, rules and files. Call it on the node, when its pods are gone. Returns
/// whether there was a network.
pub async fn cleanup() -> Result<bool> {
    let file = saved_file();
    if !file.exists() {
        return Ok(false);
    }
    let saved: NetworkPod = serde_json::from_str(&process::text::read(&file)?)
        .with_context(|| format!("reading {}", file.display()))?;
    let Parts { cni, firewall, policy, proxy, routes } = saved.parts()?;
    proxy::cleanup(&proxy).await.context("removing the pod network's rules")?;
    policy::cleanup(&policy.table, &policy.bridge).await.context("removing the NetworkPolicy rules")?;
    cni::cleanup(&cni).await.context("removing the pod bridge")?;
    firewall::cleanup(&firewall).await.context("removing the firewall rules")?;
    routes::cleanup(&routes).await.context("removing the routes to other nodes")?;
    std::fs::remove_dir_all(STATE_DIR).with_context(|| format!("removing {STATE_DIR}"))?;
    Ok(true)
}
