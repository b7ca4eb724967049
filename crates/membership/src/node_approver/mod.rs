//! Approves the first client certificate of a node that joins with a token, and the serving certificates of
//! all joined nodes. Upstream's approver gives a token any name, and approves no serving certificate, since it
//! cannot tell which node owns a name or an address.
//!
//! Here one ConfigMap records that. Every server runs this approver: a claim is written before its CSR is
//! approved, and the ConfigMap's resourceVersion keeps two servers from giving away the same thing.

mod kubeadm_network;
mod kubeadm_proxy;
mod plan;
#[cfg(test)]
mod tests;
mod volume_policy;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use api::core::v1::{ConfigMap, Node, Service};
use api::discovery::v1::EndpointSlice;
use api::meta::v1::ObjectMeta;
use client::{Client, Event, Gvr, Informer, Kind as _, ListParams, PartialObject, Patch, WorkQueue};
use components::world::World;
use kubeadm::token::NAMESPACE;
use machine::Directory;
use machine::configs::membership::JoinedNodesConfig;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use crate::address_conflicts::ready_status;
use plan::{Claim, Claims, Decision, Observed, Origin, Request};

const CONFIG_MAP: &str = "corten-node-claims";
/// The key's suffix is the version of the format.
const KEY: &str = "claims.v1";
/// A node asks again after this many seconds, so an older CSR is no longer awaited.
const AWAITED_SECONDS: i64 = 15 * 60;

struct Approver {
    directory: Directory,
    config: JoinedNodesConfig,
    client: Client,
    world: World,
    requests: Informer<CertificateSigningRequest>,
    nodes: Informer<PartialObject>,
    /// Set once the policy for joined nodes is in place. A cluster without any does not pay for it.
    volume_policy: OnceCell<()>,
    kubeadm_add_ons: OnceCell<()>,
}

/// Runs until shutdown. The client is an administrator's.
pub async fn run(
    directory: Directory,
    config: JoinedNodesConfig,
    client: Client,
    world: World,
    shutdown: CancellationToken,
) {
    let requests = Informer::new(client.clone(), "", ListParams::default(), world.entropy.clone());
    let nodes =
        Informer::metadata(client.clone(), Node::gvr(), "", ListParams::default(), world.entropy.clone());
    let queue: WorkQueue<()> = WorkQueue::new();
    let (for_requests, for_nodes) = (queue.clone(), queue.clone());
    requests.add_handler(move |event: &Event<CertificateSigningRequest>| {
        if !matches!(event, Event::Deleted(_)) && Request::pending(event.object()).is_some() {
            for_requests.add(());
        }
    });
    nodes.add_handler(move |event: &Event<PartialObject>| {
        if matches!(event, Event::Added(_)) {
            for_nodes.add(());
        }
    });
    queue.add(());
    let approver = Approver {
        directory,
        config,
        client,
        world,
        requests,
        nodes,
        volume_policy: OnceCell::new(),
        kubeadm_add_ons: OnceCell::new(),
    };
    let work = async {
        while queue.get().await.is_some() {
            match approver.sync().await {
                Ok(recheck) => {
                    queue.forget(&());
                    recheck.into_iter().for_each(|delay| queue.add_after((), delay));
                }
                Err(error) => {
                    let is_race = |error: &client::Error| error.code() == 409;
                    if !error.downcast_ref().is_some_and(is_race) {
                        tracing::warn!("approving the certificates of nodes: {error:#}; trying again");
                    }
                    queue.add_rate_limited(());
                }
            }
            queue.done(&());
        }
    };
    tokio::select! {
        biased;
        () = approver.requests.run(shutdown.clone()) => {}
        () = approver.nodes.run(shutdown.clone()) => {}
        () = work => {}
    }
}

/// Whether a machine has joined under this name.
pub async fn has_claim(client: &Client, name: &str) -> Result<bool> {
    Ok(read_claims(client).await?.1.0.contains_key(name))
}

/// The names of the workers that have joined.
pub async fn workers(client: &Client) -> Result<Vec<String>> {
    let claims = read_claims(client).await?.1.0.into_iter();
    Ok(claims.filter(|(_, claim)| claim.origin != Origin::Server).map(|(name, _)| name).collect())
}

async fn read_claims(client: &Client) -> Result<(ConfigMap, Claims)> {
    let map = match client.get::<ConfigMap>(NAMESPACE, CONFIG_MAP).await {
        Err(error) if error.is_not_found() => {
            let (name, namespace) = (Some(CONFIG_MAP.to_owned()), Some(NAMESPACE.to_owned()));
            let metadata = ObjectMeta { name, namespace, ..ObjectMeta::default() };
            return Ok((ConfigMap { metadata, ..ConfigMap::default() }, Claims::default()));
        }
        map => map.with_context(|| format!("reading the ConfigMap {CONFIG_MAP}"))?,
    };
    let text = map.data.as_ref().and_then(|data| data.get(KEY));
    let claims = text.and_then(|text| serde_json::from_str(text).ok()).with_context(|| {
        format!("the ConfigMap {NAMESPACE}/{CONFIG_MAP} is damaged, or from a newer version of Corten")
    })?;
    Ok((map, claims))
}

impl Approver {
    /// Returns when to look again at a CSR that is left pending. A node that has moved asks before its Node has
    /// the new address, and perhaps before another node has given that up.
    async fn sync(&self) -> Result<Option<Duration>> {
        let (stored, before) = read_claims(&self.client).await?;
        let mut claims = before.clone();
        self.add_own_claims(&mut claims)?;
        claims.mark_registered(|name| self.nodes.store().get("", name).is_some());

        let requests = self.requests.store().list();
        let pending = Vec::from_iter(requests.iter().filter_map(|csr| Some((csr, Request::pending(csr)?))));
        let mut decisions = Vec::new();
        if !pending.is_empty() {
            // After the claims: a Node that they call registered, and that is missing here, has been deleted.
            let observed = self.observe().await?;
            decisions.extend(pending.iter().map(|(csr, request)| (csr, claims.decide(request, &observed))));
        }
        if claims != before {
            let data = Some(BTreeMap::from([(KEY.to_owned(), serde_json::to_string(&claims)?)]));
            let map = ConfigMap { data, ..stored };
            let written = match map.metadata.resource_version {
                Some(_) => self.client.update(&map).await,
                None => self.client.create(&map).await,
            };
            written.with_context(|| format!("writing the ConfigMap {CONFIG_MAP}"))?;
        }
        if claims.0.values().any(|claim| claim.origin != Origin::Server) {
            self.directory.pin_address()?;
            self.volume_policy.get_or_try_init(|| volume_policy::apply(&self.client)).await?;
        }
        let left = decisions.iter().filter(|(_, decision)| matches!(decision, Decision::Leave(_)));
        let ages = left.filter_map(|(csr, _)| {
            Some(self.now() - csr.metadata.creation_timestamp.as_ref()?.0.as_second())
        });
        let age = ages.min().filter(|age| *age < AWAITED_SECONDS);
        for (csr, decision) in decisions {
            self.apply(csr, decision).await?;
        }
        self.select_kubeadm_nodes(&claims).await?;
        Ok(age.map(|age| Duration::from_secs((age / 4).clamp(1, 30).unsigned_abs())))
    }

    /// Gives the nodes that have joined with kubeadm the labels of their DaemonSets. A label that the user has set
    /// to another value stays.
    async fn select_kubeadm_nodes(&self, claims: &Claims) -> Result<()> {
        let (client, config) = (&self.client, &self.config);
        let create = async || {
            if config.has_kube_proxy {
                kubeadm_proxy::create(client, config).await?;
            }
            kubeadm_network::apply(client, config.network_pod.as_ref()).await
        };
        let labels = [
            (kubeadm_proxy::LABEL, config.has_kube_proxy),
            (kubeadm_network::LABEL, config.network_pod.is_some()),
        ];
        for (name, _) in claims.0.iter().filter(|(_, claim)| claim.kubeadm) {
            let Some(node) = self.nodes.store().get("", name) else { continue };
            self.kubeadm_add_ons.get_or_try_init(&create).await?;
            let is_set =
                |label: &str| node.metadata.labels.as_ref().is_some_and(|all| all.contains_key(label));
            let missing = labels.iter().filter(|(label, is_enabled)| *is_enabled && !is_set(label));
            let missing = BTreeMap::from_iter(missing.map(|(label, _)| (*label, "true")));
            if !missing.is_empty() {
                let patch = Patch::Merge(tree::json!({"metadata": {"labels": missing}}));
                client
                    .patch::<Node>("", name, &patch)
                    .await
                    .with_context(|| format!("labelling the Node {name}"))?;
            }
        }
        Ok(())
    }

    /// Adds what only this server's data directory knows, for the other servers.
    fn add_own_claims(&self, claims: &mut Claims) -> Result<()> {
        for (node, since) in self.directory.invitations() {
            claims.invite(&node.name, node.address, since);
        }
        // Whatever is in a server's certificate is reserved: its IP, `--tls-san`, and a virtual IP.
        let file = self.directory.pki().join("apiserver.crt");
        let own = pki::plan::parse_certificate(&components::text::read(&file)?);
        let own = own.with_context(|| format!("{} is not a certificate", file.display()))?;
        let claim =
            Claim { names: own.names, addresses: own.addresses, ..Claim::new(Origin::Server, self.now()) };
        claims.set_server(&self.config.node_name, claim);
        Ok(())
    }

    fn now(&self) -> i64 {
        self.world.clock.now().as_second()
    }

    /// Reads from the API server, since an informer that lags would miss a taken name.
    async fn observe(&self) -> Result<Observed> {
        let (client, all) = (&self.client, ListParams::default());
        let parse = |text: &String| text.parse::<IpAddr>().ok();
        let nodes = client.list::<Node>("", &all).await.context("listing Nodes")?.items;
        let silent = nodes.iter().filter(|node| ready_status(node) == Some("Unknown"));
        let silent_nodes = silent.filter_map(|node| node.metadata.name.clone()).collect();
        let nodes = nodes.into_iter().map(|node| {
            let addresses = node.status.and_then(|status| status.addresses).unwrap_or_default();
            let addresses = addresses.iter().filter_map(|entry| parse(&entry.address)).collect();
            (node.metadata.name.unwrap_or_default(), addresses)
        });
        let mut services = Vec::new();
        for service in client.list::<Service>("", &all).await.context("listing Services")?.items {
            let is_on_nodes = network::load_balancer::node_exposure(&service).is_some();
            let status = service.status.filter(|_| !is_on_nodes);
            let ingress = status.and_then(|status| status.load_balancer?.ingress).unwrap_or_default();
            let external = service.spec.and_then(|spec| spec.external_ips).unwrap_or_default();
            services.extend(ingress.iter().flat_map(|entry| &entry.ip).chain(&external).filter_map(parse));
        }
        let own = ListParams::fields("metadata.name=kubernetes");
        let slices =
            client.list::<EndpointSlice>("default", &own).await.context("listing the API servers")?;
        let endpoints = slices.items.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let servers = endpoints.flat_map(|endpoint| &endpoint.addresses).filter_map(parse).collect();

        let mut cidrs = Vec::from_iter(self.config.ranges.networks().iter().map(ToString::to_string));
        let more = client.dynamic(&Gvr::new("networking.k8s.io", "v1", "servicecidrs"));
        for object in more.list("", &all).await.context("listing ServiceCIDRs")?.items {
            cidrs
                .extend(tree::from_value::<Vec<String>>(object["spec"]["cidrs"].clone()).unwrap_or_default());
        }
        Ok(Observed {
            now: self.now(),
            this_server: self.config.node_name.clone(),
            cluster_domain: self.config.cluster_domain.clone(),
            nodes: nodes.collect(),
            silent_nodes,
            servers,
            services,
            cidrs: cidrs.iter().filter_map(|cidr| cidr.parse().ok()).collect(),
        })
    }

    async fn apply(&self, csr: &CertificateSigningRequest, decision: Decision) -> Result<()> {
        let name = csr.metadata.name.as_deref().unwrap_or_default();
        let (type_, reason, message) = match decision {
            Decision::Approve => {
                ("Approved", "AutoApproved", "The node owns these names and addresses.".to_owned())
            }
            Decision::Deny(why) => ("Denied", "NotAvailable", why),
            Decision::Leave(why) => {
                tracing::info!(csr = name, "not approving a node's certificate: {why}");
                return Ok(());
            }
        };
        let mut csr = csr.clone();
        let conditions = csr.status.get_or_insert_default().conditions.get_or_insert_default();
        conditions.push(CertificateSigningRequestCondition {
            type_: type_.into(),
            status: "True".into(),
            reason: Some(reason.into()),
            message: Some(message),
            ..CertificateSigningRequestCondition::default()
        });
        match self.client.update_subresource(&csr, "approval").await {
            // After a conflict, the informer delivers the newer version.
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
            updated => updated.map(drop).with_context(|| format!("updating the CSR {name}")),
        }
    }
}
