//! Approves the first client certificate of a node that joins with a token, and the serving certificates of
//! all joined nodes. Upstream's approver gives a token any name, and approves no serving certificate, since it
//! cannot tell which node owns a name or an address.
//!
//! Here the [`ledger`] records that. Every server runs this approver, and writes a claim before it approves its
//! CSR. A decision reads only the claims and objects that have the request's name or addresses.

#[cfg(test)]
mod cluster_tests;
mod invitations;
mod kubeadm_network;
mod kubeadm_proxy;
mod ledger;
mod observer;
mod plan;
#[cfg(test)]
mod tests;
mod volume_policy;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use api::core::v1::Node;
use client::{Client, Event, Informer, Kind as _, ListParams, Object as _, Patch, WorkQueue, optional};
use machine::configs::membership::JoinedNodesConfig;
use ordered::CollectOrdered;
use process::world::World;
use settings::Directory;
use settings::data_dir::trial::Trial;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use ledger::Ledger;
use observer::Observer;
use plan::{Claim, Claims, Decision, Origin, Request};

/// A node asks again after this many seconds, so an older CSR is no longer awaited.
const AWAITED_SECONDS: i64 = 15 * 60;
/// So many items share one write of the ledger.
const MAX_BATCH: usize = 64;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    /// The name of a pending CSR.
    Request(String),
    /// The name of a Node that may be new.
    Node(String),
}

struct Approver {
    directory: Directory,
    config: JoinedNodesConfig,
    client: Client,
    world: World,
    requests: Informer<CertificateSigningRequest>,
    observer: Observer,
    queue: WorkQueue<Item>,
    /// Set once the policy for joined nodes is in place. A cluster without any does not pay for it.
    volume_policy: OnceCell<()>,
    kubeadm_add_ons: OnceCell<()>,
    migration: OnceCell<()>,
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
    let observer = Observer::new(client.clone(), config.clone(), world.clone());
    let queue = WorkQueue::new();
    let (for_requests, for_nodes) = (queue.clone(), queue.clone());
    requests.add_handler(move |event: &Event<CertificateSigningRequest>| {
        if !matches!(event, Event::Deleted(_)) && Request::pending(event.object()).is_some() {
            for_requests.add(Item::Request(event.object().name().to_owned()));
        }
    });
    observer.nodes.add_handler(move |event| {
        if let Event::Added(node) = event {
            for_nodes.add(Item::Node(node.name().to_owned()));
        }
    });
    // A server without a kubelet has a claim too.
    queue.add(Item::Node(config.node_name.clone()));
    let approver = Approver {
        directory,
        config,
        client,
        world,
        requests,
        observer,
        queue,
        volume_policy: OnceCell::new(),
        kubeadm_add_ons: OnceCell::new(),
        migration: OnceCell::new(),
    };
    tokio::select! {
        biased;
        () = approver.requests.run(shutdown.clone()) => {}
        () = approver.observer.run(&shutdown) => {}
        () = approver.work() => {}
    }
}

/// Whether a machine has joined under this name.
pub async fn has_claim(client: &Client, name: &str) -> Result<bool> {
    Ok(Ledger::read(client).await?.get(name).is_some())
}

/// The names of the workers that have joined.
pub async fn workers(client: &Client) -> Result<BTreeSet<String>> {
    let ledger = Ledger::read(client).await?;
    Ok(ledger
        .all()
        .filter(|(_, claim)| claim.origin != Origin::Server)
        .map(|(name, _)| name.clone())
        .collect_set())
}

impl Approver {
    async fn work(&self) {
        let (queue, mut ledger) = (&self.queue, Ledger::default());
        while let Some(first) = queue.get().await {
            let mut batch = vec![first];
            while batch.len() < MAX_BATCH && !queue.is_empty() {
                batch.extend(queue.get().await);
            }
            let synced = self.sync(&mut ledger, &batch).await;
            if let Err(error) = &synced
                && !error.downcast_ref().is_some_and(|error: &client::Error| error.code() == 409)
            {
                tracing::warn!("approving the certificates of nodes: {error:#}; trying again");
            }
            for item in batch {
                match synced {
                    Ok(()) => queue.forget(&item),
                    Err(_) => queue.add_rate_limited(item.clone()),
                }
                queue.done(&item);
            }
        }
    }

    async fn sync(&self, ledger: &mut Ledger, batch: &[Item]) -> Result<()> {
        self.migration
            .get_or_try_init(|| invitations::migrate(&self.directory, &self.client, ledger))
            .await?;
        self.refresh(ledger).await?;
        let mut names = BTreeSet::from([self.config.node_name.clone()]);
        let mut pending = Vec::new();
        for item in batch {
            match item {
                Item::Node(name) => drop(names.insert(name.clone())),
                Item::Request(name) => {
                    let csr = self.requests.store().get("", name);
                    pending.extend(csr.and_then(|csr| Some((Request::pending(&csr)?, csr))));
                }
            }
        }
        names.extend(pending.iter().map(|(request, _)| request.node().to_owned()));
        let addresses = pending.iter().flat_map(|(request, _)| request.addresses()).copied().collect_set();
        let mut claims = ledger.relevant(&names, &addresses);
        self.add_own_claim(&mut claims)?;
        claims.mark_registered(|name| self.observer.nodes.store().get("", name).is_some());

        let mut decisions = Vec::new();
        if !pending.is_empty() {
            names.extend(claims.0.keys().cloned());
            // After the claims: a Node that they call registered, and that is missing here, has been deleted.
            let observed = self.observer.observe(names, &addresses).await?;
            decisions.extend(pending.iter().map(|(request, csr)| (csr, claims.decide(request, &observed))));
        }
        ledger.record(&self.client, &claims).await?;
        if ledger.all().any(|(_, claim)| claim.origin != Origin::Server) {
            self.directory.pin_address()?;
            self.volume_policy.get_or_try_init(|| volume_policy::apply(&self.client)).await?;
        }
        for (csr, decision) in decisions {
            self.apply(csr, decision).await?;
        }
        self.select_kubeadm_nodes(&claims).await
    }

    /// Reads the ledger's news, and makes space in its head.
    async fn refresh(&self, ledger: &mut Ledger) -> Result<()> {
        ledger.refresh(&self.client).await?;
        if !ledger.is_full() || Trial::holds_formats(&self.directory) {
            return Ok(());
        }
        if !ledger.needs_compaction() {
            return ledger.archive(&self.client).await;
        }
        let observed = self.observer.all_nodes().await?;
        ledger.compact(&self.client, |name, claim| observed.is_in_force(name, claim)).await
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
            let node = optional(client.dynamic(&Node::gvr()).get_metadata("", name).await);
            let Some(node) = node.with_context(|| format!("reading the Node {name}"))? else { continue };
            self.kubeadm_add_ons.get_or_try_init(&create).await?;
            let is_set =
                |label: &str| node.metadata.labels.as_ref().is_some_and(|all| all.contains_key(label));
            let missing = labels.iter().filter(|(label, is_enabled)| *is_enabled && !is_set(label));
            let missing = ordered::btree_map(missing.map(|(label, _)| (*label, "true")));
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
    fn add_own_claim(&self, claims: &mut Claims) -> Result<()> {
        // Whatever is in a server's certificate is reserved: its IP, `--tls-san`, and a virtual IP.
        let file = self.directory.pki().join("apiserver.crt");
        let own = pki::plan::parse_certificate(&process::text::read(&file)?);
        let own = own.with_context(|| format!("{} is not a certificate", file.display()))?;
        let claim =
            Claim { names: own.names, addresses: own.addresses, ..Claim::new(Origin::Server, self.now()) };
        claims.set_server(&self.config.node_name, claim);
        Ok(())
    }

    fn now(&self) -> i64 {
        self.world.clock.now().as_second()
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
                // A node that has moved asks before its Node has the new address, and perhaps before another node
                // has given that up.
                let age =
                    csr.metadata.creation_timestamp.as_ref().map(|time| self.now() - time.0.as_second());
                if let Some(age) = age.filter(|age| *age < AWAITED_SECONDS) {
                    let delay = Duration::from_secs((age / 4).clamp(1, 30).unsigned_abs());
                    self.queue.add_after(Item::Request(name.to_owned()), delay);
                }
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
