//! Adds the controllers, the scheduler and the hollow nodes to an API server of this process. There is no leader
//! election.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use apimachinery::version::Release;
use apiserver::connection::EgressRoute;
use apiserver::request::UserInfo;
use apiserver::server::ApiServer;
use client::SharedInformers;
use components::component_args::last_value;
use components::controller_manager::in_process as controller_args;
use components::scheduler::in_process as scheduler_args;
use controllers::Controllers;
use hollow::Network;
use ipnet::IpNet;
use scheduler::Scheduler;
use tasks::Tasks;
use tokio::runtime::Handle;

use crate::transport::{Connector, administrator};

const CONTROLLER_MANAGER: &str = "kube-controller-manager";
const SCHEDULER: &str = "kube-scheduler";

/// What runs beside an API server.
#[derive(Clone)]
pub struct ControlPlane {
    pub controllers: controllers::Config,
    pub scheduler: Option<scheduler::Config>,
    /// With it, hollow nodes are kept. [`crate::add_nodes`] creates them.
    pub network: Option<Network>,
}

impl ControlPlane {
    /// All three parts, without keys and CAs. The arguments are `FLAG=VALUE`.
    pub fn new(
        release: Release,
        pod_cidr: &str,
        node_count: usize,
        controller_args: &[String],
        scheduler_args: &[String],
    ) -> Result<ControlPlane> {
        let pod_cidrs = parse_cidrs(pod_cidr).context("the pod CIDR")?;
        let options = controller_args::Options {
            release,
            arguments: controller_args.to_vec(),
            pod_cidrs: pod_cidr.to_owned(),
            has_ipv6: pod_cidrs.iter().any(|cidr| cidr.addr().is_ipv6()),
            certificate_validity: None,
        };
        let mut controllers = controller_args::config(&options).context("the controllers' arguments")?;
        let is_given = |flag: &str| last_value(controller_args, flag).is_some();
        // A hollow node reports by itself that it is down. No heartbeat is missed because the clock was moved.
        if !is_given("node-monitor-grace-period") {
            controllers.node_monitor_grace_period = Duration::MAX;
        }
        // The last of thousands may wait that long for its first status, and other Nodes are left alone.
        if !is_given("node-startup-grace-period") {
            controllers.node_startup_grace_period = Duration::MAX;
        }
        if !["", "-ipv4", "-ipv6"].iter().any(|family| is_given(&format!("node-cidr-mask-size{family}"))) {
            for cidr in &pod_cidrs {
                let size = &mut controllers.node_cidr_mask_sizes[usize::from(cidr.addr().is_ipv6())];
                *size = node_mask_size(cidr, *size, node_count)?;
            }
        }
        // The paths of volumes are not this machine's.
        controllers.remove_host_path = Some(|_| Box::pin(async { Ok(()) }));
        let options = scheduler_args::Options { release, arguments: scheduler_args.to_vec() };
        let scheduler = scheduler_args::config(&options).context("the scheduler's arguments")?;
        Ok(ControlPlane {
            controllers,
            scheduler: Some(scheduler),
            network: Some(Network::with_pod_cidrs(pod_cidrs)),
        })
    }

    /// Keeps an API server from connecting to simulated addresses, which may be real ones of this machine's network.
    pub fn confine(&self, config: &mut apiserver::server::Config) {
        let (Some(network), EgressRoute::Direct) = (&self.network, &config.egress.cluster) else { return };
        let services = config.service_cidrs.iter().map(|cidr| &cidr.0);
        let all = network.pods.iter().chain(&network.nodes).chain(&network.load_balancers).chain(services);
        config.egress.cluster = EgressRoute::Simulated(all.copied().collect());
        // A node's name would be resolved.
        config.kubelet_address_types = vec!["InternalIP".into()];
    }
}

fn parse_cidrs(text: &str) -> Result<Vec<IpNet>> {
    let parse = |cidr: &str| cidr.trim().parse::<IpNet>().with_context(|| format!("{cidr:?} is not a CIDR"));
    text.split(',').map(|cidr| Ok(parse(cidr)?.trunc())).collect()
}

/// The prefix length nearest to `preferred` with which every node gets a part of the CIDR.
fn node_mask_size(cidr: &IpNet, preferred: u8, node_count: usize) -> Result<u8> {
    let least = cidr.prefix_len() + node_count.next_power_of_two().trailing_zeros() as u8;
    ensure!(
        least <= cidr.max_prefix_len(),
        "the pod CIDR {cidr} is too small for {node_count} nodes: give a larger one"
    );
    // The node IPAM controller divides a CIDR into at most 2^16 parts.
    Ok(preferred.max(least).min(cidr.prefix_len() + 16))
}

/// Starts the parts on the current runtime, which must be the API server's. A part that fails is restarted.
pub fn start_controllers(server: &Arc<ApiServer>, control_plane: ControlPlane, tasks: &Tasks) -> Result<()> {
    start(&Connector { server: server.clone(), runtime: Handle::current() }, control_plane, tasks)
}

/// Starts the parts on the current runtime.
pub(crate) fn start(connector: &Connector, control_plane: ControlPlane, tasks: &Tasks) -> Result<()> {
    let ControlPlane { controllers, scheduler, network } = control_plane;
    let (clock, entropy) = (connector.server.clock.clone(), connector.server.entropy.clone());
    let component =
        |name| connector.client(UserInfo::new(format!("system:{name}"), &["system:authenticated"]), name);
    if let Some(network) = network {
        let own = (connector.client(administrator(), "kubelet"), clock.clone(), entropy.clone());
        tasks.restarting("nodes", move |tasks| {
            let (client, clock, entropy) = own.clone();
            hollow::start(hollow::Config::of_cluster(network.clone()), client, clock, entropy, &tasks);
            std::future::pending::<()>()
        });
    }
    if let Some(config) = scheduler {
        let own = (config, component(SCHEDULER), clock.clone(), entropy.clone());
        let build = move || {
            let (config, client, clock, entropy) = own.clone();
            let informers = SharedInformers::new(client.clone(), entropy.clone());
            Scheduler::build(config, client, clock, entropy, informers).context("configuring the scheduler")
        };
        keep_running(SCHEDULER, build, Scheduler::run, tasks)?;
    }
    let own = (controllers, component(CONTROLLER_MANAGER), clock, entropy, connector.clone());
    let build = move || {
        let (config, client, clock, entropy, connector) = own.clone();
        let built =
            Controllers::build(config, client, clock, entropy).context("configuring the controllers")?;
        Ok(built.with_identities(move |account| {
            connector
                .client(controller_args::service_account(account), &format!("{CONTROLLER_MANAGER}/{account}"))
        }))
    };
    keep_running(CONTROLLER_MANAGER, build, Controllers::run, tasks)
}

/// The first instance is built at once, so that an invalid configuration fails the start.
fn keep_running<T: Send + 'static, F: Future<Output = ()> + Send + 'static>(
    name: &str,
    build: impl Fn() -> Result<T> + Send + 'static,
    run: fn(T, Tasks) -> F,
    tasks: &Tasks,
) -> Result<()> {
    let mut first = Some(build()?);
    tasks.restarting(name, move |tasks| {
        let built = first.take().map_or_else(&build, Ok);
        async move {
            run(built?, tasks).await;
            anyhow::Ok(())
        }
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_gets_a_pod_cidr() {
        for (cidr, preferred, nodes, expected) in [
            ("10.244.0.0/16", 24, 0, Some(24)),
            ("10.244.0.0/16", 24, 256, Some(24)),
            ("10.244.0.0/16", 24, 257, Some(25)),
            ("10.244.0.0/16", 24, 5000, Some(29)),
            ("10.244.0.0/28", 24, 2, Some(29)),
            ("10.244.0.0/28", 24, 17, None),
            ("fd00::/32", 64, 3, Some(48)),
        ] {
            assert_eq!(
                node_mask_size(&cidr.parse().unwrap(), preferred, nodes).ok(),
                expected,
                "{cidr} {nodes}"
            );
        }
    }
}
