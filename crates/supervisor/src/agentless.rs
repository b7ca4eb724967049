//! What a server without a node still does for the cluster's network: the controllers of the load balancer and the
//! Ingress, the virtual IP, and the objects of the DNS and the runtimes. The workers serve all traffic. It also
//! has the metrics ports of its control plane.

use addons::dns_objects;
use anyhow::{Context, Result};
use client::{Backoff, SharedInformers};
use component_base::endpoints::tls_of_files;
use machine::configs::monitoring::MonitoringConfig;
use network::status::{Failure, Part};
use process::world::World;
use settings::data_dir::reserve;
use settings::options::Feature;
use settings::problems::Problems;
use settings::{Directory, Settings};
use tasks::Tasks;

use crate::edge::{self, Edge};
use crate::monitoring;
use crate::network_status::status;
use crate::node::Clients;
use crate::pod_network::DNS_OBJECTS_REMEDY;

pub fn start(
    directory: &Directory,
    settings: &Settings,
    clients: Clients,
    edge: &Edge,
    world: &World,
    tasks: &Tasks,
) -> Result<()> {
    let admin = clients.admin.context("only a server can run without its agent")?;
    let informers = SharedInformers::new(clients.proxy, world.entropy.clone());
    crate::runtime::create_classes(settings, &informers.get(), admin.client.clone(), tasks);
    let node = edge::Node { informers: &informers, admin: Some(&admin), metrics: Default::default() };
    edge.start_controllers(directory, settings, node, world, tasks)?;
    let pki = directory.pki();
    let tls = tls_of_files(pki.join("kubelet.crt"), pki.join("kubelet.key"))?;
    let identity =
        monitoring::NodeIdentity { name: settings.node_name.clone(), client: clients.kubelet, tls };
    let (config, sources) =
        (MonitoringConfig::of(settings), monitoring::Sources { admin: Some(admin.clone()), node: None });
    monitoring::start(config, identity, sources, &informers, Problems::of(directory), tasks);
    informers.start(tasks);
    tasks.job("disk-reserve", reserve::allocate(directory.clone()));

    let (has_dns, address) = (settings.is_enabled(Feature::Dns), settings.ranges.dns_address());
    let (client, status, entropy) = (admin.client, status(directory), world.entropy.clone());
    tasks.job("dns-objects", async move {
        let mut backoff = Backoff::reflector();
        loop {
            let written = match has_dns {
                true => dns_objects::publish_service(&client, address).await,
                false => dns_objects::withdraw(&client, address).await,
            };
            let Err(error) = written else { return status.report(Part::Dns, None) };
            status.report(Part::Dns, Some(Failure::error(format!("{error:#}"), DNS_OBJECTS_REMEDY)));
            tokio::time::sleep(backoff.next(&*entropy)).await;
        }
    });
    Ok(())
}
