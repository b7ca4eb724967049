//! Reads the part of the cluster that a decision on some names and addresses depends on.
//!
//! Informers only suggest which Nodes and Services may have an address. Those, and the Node of each name, are
//! read from the API server, since an informer that lags would miss a taken name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result};
use api::core::v1::{Node, Service};
use api::discovery::v1::EndpointSlice;
use client::{Client, Gvr, Informer, Key, Kind, ListParams, key_of, optional};
use futures::future::try_join_all;
use machine::configs::membership::JoinedNodesConfig;
use node_link::address_conflicts::ready_status;
use ordered::CollectOrdered;
use process::world::World;
use serde::Deserialize;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::plan::Observed;

const BY_ADDRESS: &str = "addresses";

/// A Node or a Service, with only the fields that name addresses.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct AddressHolder {
    metadata: Identity,
    spec: Addresses,
    status: Addresses,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Identity {
    namespace: String,
    name: String,
    uid: String,
    resource_version: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Addresses {
    addresses: Vec<Entry>,
    #[serde(rename = "externalIPs")]
    external_ips: Vec<String>,
    load_balancer: LoadBalancer,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LoadBalancer {
    ingress: Vec<Entry>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    #[serde(alias = "ip")]
    address: String,
}

impl AddressHolder {
    /// In the one spelling that [`IpAddr`] prints.
    fn addresses(&self) -> Vec<String> {
        let entries = self.status.addresses.iter().chain(&self.status.load_balancer.ingress);
        let texts = entries.map(|entry| &entry.address).chain(&self.spec.external_ips);
        texts.filter_map(|text| Some(parse(text)?.to_string())).collect()
    }
}

impl api::Read for AddressHolder {
    fn read_exactly(json: &str) -> serde_json::Result<AddressHolder> {
        serde_json::from_str(json)
    }
}

impl client::Object for AddressHolder {
    fn namespace(&self) -> &str {
        &self.metadata.namespace
    }

    fn name(&self) -> &str {
        &self.metadata.name
    }

    fn resource_version(&self) -> &str {
        &self.metadata.resource_version
    }

    fn is_same(&self, other: &AddressHolder) -> bool {
        self.metadata.uid == other.metadata.uid
    }
}

fn parse(text: &str) -> Option<IpAddr> {
    text.parse().ok()
}

pub struct Observer {
    client: Client,
    config: JoinedNodesConfig,
    world: World,
    pub nodes: Informer<AddressHolder>,
    services: Informer<AddressHolder>,
    /// A cluster whose nodes ask for no address does not watch its Services.
    needs_services: Notify,
}

impl Observer {
    pub fn new(client: Client, config: JoinedNodesConfig, world: World) -> Observer {
        let [nodes, services] = [Node::gvr(), Service::gvr()].map(|gvr| {
            let informer =
                Informer::compact(client.clone(), gvr, ListParams::default(), |_| {}, world.entropy.clone());
            informer.store().add_index(BY_ADDRESS, AddressHolder::addresses);
            informer
        });
        Observer { client, config, world, nodes, services, needs_services: Notify::new() }
    }

    /// Runs the informers until shutdown.
    pub async fn run(&self, shutdown: &CancellationToken) {
        let services = async {
            self.needs_services.notified().await;
            self.services.run(shutdown.clone()).await;
        };
        tokio::select! {
            biased;
            () = self.nodes.run(shutdown.clone()) => {}
            () = services => {}
        }
    }

    fn without_objects(&self) -> Observed {
        Observed {
            now: self.world.clock.now().as_second(),
            this_server: self.config.node_name.clone(),
            cluster_domain: self.config.cluster_domain.clone(),
            ..Observed::default()
        }
    }

    /// The names of all Nodes, and nothing else.
    pub async fn all_nodes(&self) -> Result<Observed> {
        let nodes = self.client.dynamic(&Node::gvr()).list_metadata("", &ListParams::default()).await;
        let names = nodes.context("listing Nodes")?.items.into_iter().filter_map(|node| node.metadata.name);
        Ok(Observed { nodes: names.map(|name| (name, Vec::new())).collect_map(), ..self.without_objects() })
    }

    /// The Nodes with these names, and everything that has one of these addresses.
    pub async fn observe(&self, names: BTreeSet<String>, addresses: &BTreeSet<IpAddr>) -> Result<Observed> {
        let mut observed = self.without_objects();
        let mut keys = holders(&self.nodes, addresses).await;
        // A CSR may have any name, also one that cannot be part of a URL.
        let names = names.iter().filter(|name| apimachinery::names::is_dns1123_subdomain(name).is_empty());
        keys.extend(names.map(|name| Key::new("", name)));
        for node in self.read::<Node>(keys).await? {
            let name = node.metadata.name.clone().unwrap_or_default();
            observed.silent_nodes.extend((ready_status(&node) == Some("Unknown")).then(|| name.clone()));
            let reported = node.status.and_then(|status| status.addresses).unwrap_or_default();
            observed.nodes.insert(name, reported.iter().filter_map(|entry| parse(&entry.address)).collect());
        }
        if !addresses.is_empty() {
            self.needs_services.notify_one();
            let services = self.read::<Service>(holders(&self.services, addresses).await).await?;
            observed.services = services.into_iter().flat_map(service_addresses).collect();
            (observed.servers, observed.cidrs) = (self.servers().await?, self.cidrs().await?);
        }
        Ok(observed)
    }

    /// Those that exist.
    async fn read<K: Kind>(&self, keys: BTreeSet<Key>) -> Result<Vec<K>> {
        let read = async |key: &Key| {
            let object = optional(self.client.get::<K>(&key.namespace, &key.name).await);
            object.with_context(|| format!("reading the {} {key}", K::KIND))
        };
        Ok(try_join_all(keys.iter().map(read)).await?.into_iter().flatten().collect())
    }

    async fn servers(&self) -> Result<Vec<IpAddr>> {
        let own = ListParams::fields("metadata.name=kubernetes");
        let slices =
            self.client.list::<EndpointSlice>("default", &own).await.context("listing the API servers")?;
        let endpoints = slices.items.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        Ok(endpoints.flat_map(|endpoint| &endpoint.addresses).filter_map(|text| parse(text)).collect())
    }

    async fn cidrs(&self) -> Result<Vec<ipnet::IpNet>> {
        let mut cidrs = Vec::from_iter(self.config.ranges.networks().iter().map(ToString::to_string));
        let more = self.client.dynamic(&Gvr::new("networking.k8s.io", "v1", "servicecidrs"));
        for object in more.list("", &ListParams::default()).await.context("listing ServiceCIDRs")?.items {
            cidrs
                .extend(tree::from_value::<Vec<String>>(object["spec"]["cidrs"].clone()).unwrap_or_default());
        }
        Ok(cidrs.iter().filter_map(|cidr| cidr.parse().ok()).collect())
    }
}

async fn holders(informer: &Informer<AddressHolder>, addresses: &BTreeSet<IpAddr>) -> BTreeSet<Key> {
    // The caller is dropped at shutdown.
    informer.wait_for_sync(&CancellationToken::new()).await;
    let found = informer.store().by_index_any(BY_ADDRESS, addresses.iter().map(IpAddr::to_string));
    found.iter().map(|holder| key_of(&**holder)).collect_set()
}

/// Without those that are nodes' addresses.
fn service_addresses(service: Service) -> Vec<IpAddr> {
    let is_on_nodes = network::load_balancer::node_exposure(&service).is_some();
    let status = service.status.filter(|_| !is_on_nodes);
    let ingress = status.and_then(|status| status.load_balancer?.ingress).unwrap_or_default();
    let external = service.spec.and_then(|spec| spec.external_ips).unwrap_or_default();
    ingress.iter().flat_map(|entry| &entry.ip).chain(&external).filter_map(|text| parse(text)).collect()
}
