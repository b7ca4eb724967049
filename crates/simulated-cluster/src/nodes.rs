//! Creates hollow nodes, takes them down, and waits until they show it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::core::v1::{self, ServiceAccount};
use api::meta::v1::ObjectMeta;
use apiserver::server::ApiServer;
use client::{Client, Event, Informer, ListParams, Patch};
use hollow::Scope;
use hollow::node::{DOWN, SIMULATED_LABEL, is_hollow, is_settled};
use hollow::script::SIMULATE;
use ordered::CollectOrdered;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tree::json;

use crate::transport::administrator;

/// Generous: upstream supports 5,000.
pub const MAX_NODES: usize = 20_000;
/// A wait fails if no node makes progress for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default)]
pub struct Node {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// Each as `KEY=VALUE:EFFECT`.
    pub taints: Vec<String>,
}

impl Node {
    fn object(&self) -> Result<v1::Node> {
        let flag = format!("node {}: taint", self.name);
        let taints = self.taints.iter().map(|taint| components::kubelet::taint(&flag, taint));
        Ok(hollow::node::new(&self.name, self.labels.clone(), taints.collect::<Result<_>>()?))
    }
}

pub(crate) fn client(server: &Arc<ApiServer>) -> Client {
    server.client(administrator(), "corten")
}

/// Creates what the pods of a new cluster need: the default ServiceAccount and StorageClass.
pub async fn add_defaults(server: &Arc<ApiServer>) -> Result<()> {
    let (client, name) = (client(server), Some("default".to_owned()));
    let metadata = ObjectMeta { name: name.clone(), namespace: name, ..ObjectMeta::default() };
    let account =
        client.create_without_response(&ServiceAccount { metadata, ..ServiceAccount::default() }).await;
    let class = client.create_without_response(&hollow::default_storage_class()).await;
    for (result, what) in [(account, "ServiceAccount"), (class, "StorageClass")] {
        match result {
            Err(error) if error.is_already_exists() => {}
            result => result.with_context(|| format!("creating the default {what}"))?,
        }
    }
    Ok(())
}

/// Creates the nodes that do not exist, and waits until all are Ready, except those that were taken down. With
/// `needs_pod_cidrs` it also waits for the node IPAM controller.
pub async fn add_nodes(server: &Arc<ApiServer>, nodes: &[Node], needs_pod_cidrs: bool) -> Result<()> {
    let (client, objects) = (client(server), nodes.iter().map(Node::object).collect::<Result<_>>()?);
    hollow::register(&client, &Scope::Cluster, objects).await.context("creating the nodes")?;
    let is_ready = move |node: &v1::Node| {
        let has_cidr = node.spec.as_ref().is_some_and(|spec| spec.pod_cidr.is_some());
        !is_hollow(node) || is_settled(node) && (has_cidr || !needs_pod_cidrs)
    };
    wait_until(
        server,
        ListParams::default(),
        nodes.iter().map(|node| node.name.clone()).collect_set(),
        is_ready,
    )
    .await
}

/// Sets or removes the annotation, and waits until the node's status and taints follow.
pub(crate) async fn set_down(server: &Arc<ApiServer>, name: &str, is_down: bool) -> Result<()> {
    let client = client(server);
    let node = match client.get::<v1::Node>("", name).await {
        Err(error) if error.is_not_found() => {
            bail!("there is no node {name:?}: kubectl get nodes lists them")
        }
        result => result.with_context(|| format!("reading node {name}"))?,
    };
    ensure!(is_hollow(&node), "node {name} is not simulated: give it the label {SIMULATED_LABEL}=true");
    let patch = Patch::Merge(json!({"metadata": {"annotations": {SIMULATE: is_down.then_some(DOWN)}}}));
    let patched = client.patch_without_response::<v1::Node>("", name, &patch, "").await;
    patched.with_context(|| format!("annotating node {name}"))?;
    wait_until(
        server,
        ListParams::fields(format!("metadata.name={name}")),
        ordered::btree_set([name.to_owned()]),
        is_settled,
    )
    .await
}

pub(crate) async fn bring_back_all(server: &Arc<ApiServer>) -> Result<()> {
    let nodes =
        client(server).list::<v1::Node>("", &ListParams::default()).await.context("listing the nodes")?;
    for node in nodes.items.iter().filter(|node| is_hollow(node) && hollow::node::is_down(node)) {
        set_down(server, node.metadata.name.as_deref().unwrap_or_default(), false).await?;
    }
    Ok(())
}

/// Waits until each of the nodes has been seen in that state, or was deleted.
async fn wait_until(
    server: &Arc<ApiServer>,
    params: ListParams,
    names: BTreeSet<String>,
    is_done: impl Fn(&v1::Node) -> bool + Send + 'static,
) -> Result<()> {
    let informer = Informer::<v1::Node>::new(client(server), "", params, server.entropy.clone());
    let (sender, mut pending) = watch::channel(names);
    informer.add_handler(move |event| {
        if matches!(event, Event::Deleted(_)) || is_done(event.object()) {
            sender.send_if_modified(|names| {
                names.remove(event.object().metadata.name.as_deref().unwrap_or_default())
            });
        }
    });
    let waiting = async {
        loop {
            let Some(name) = pending.borrow_and_update().first().cloned() else { return Ok(()) };
            if !matches!(tokio::time::timeout(PROGRESS_TIMEOUT, pending.changed()).await, Ok(Ok(()))) {
                bail!(
                    "node {name} has not got its status: check the admission webhooks and policies for Nodes"
                );
            }
        }
    };
    tokio::select! {
        biased;
        result = waiting => result,
        () = informer.run(CancellationToken::new()) => bail!("the watch of the nodes has ended"),
    }
}
