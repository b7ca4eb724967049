//! Keeps the status, the taints and the Lease of each hollow node.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::coordination::v1::Lease;
use api::core::v1::Node;
use client::{Client, Event, Informer, Key, Kind as _, Patch, Store, WorkQueue, key_of};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use ordered::CollectOrdered;
use tree::json;

use crate::Scope;
use crate::addresses::AddressPool;
use crate::context::{Context, lock, pool_of, uid};
use crate::node::{self, LEASE_NAMESPACE, STATUS_REPORT_INTERVAL, is_down, is_hollow};

/// The kubelet's, in seconds.
const LEASE_RENEW_INTERVAL: usize = 10;
/// With more nodes, each renews less often, so that an idle cluster stays idle.
const MAX_RENEWALS_PER_SECOND: usize = 50;
/// With it, the node lifecycle controller does not suspend evictions when most nodes are down.
const EXCLUDE_DISRUPTION: &str = "node.kubernetes.io/exclude-disruption";

/// Creates the nodes that do not exist. Start with [`node::new`].
pub async fn register(client: &Client, scope: &Scope, nodes: Vec<Node>) -> client::Result<()> {
    let existing = client.dynamic(&Node::gvr()).list_metadata("", &scope.nodes()).await?.items;
    let existing: BTreeSet<_> = existing.into_iter().map(|node| node.metadata.name).collect_set();
    let missing: Vec<Node> =
        nodes.into_iter().filter(|node| !existing.contains(&node.metadata.name)).collect();
    let create = |node: Node| async move {
        match client.create_without_response(&node).await {
            Err(error) if error.is_already_exists() => Ok(()),
            result => result,
        }
    };
    stream::iter(missing).map(create).buffered(16).try_collect().await
}

struct NodeSync {
    context: Context,
    nodes: Store<Node>,
    pool: Arc<Mutex<AddressPool>>,
    queue: WorkQueue<Key>,
    leases: WorkQueue<Key>,
}

pub(crate) fn start(context: &Context, nodes: &Informer<Node>) {
    let (pool, queue) = (pool_of(nodes, node::node_ips), context.queue_of(nodes));
    let leases = WorkQueue::with_delays(Duration::from_millis(200), Duration::from_secs(7));
    let renewals = leases.clone();
    let is_up = |node: &Node| is_hollow(node) && !is_down(node);
    nodes.add_handler(move |event| match event {
        Event::Added(node) => renewals.add(key_of(&**node)),
        Event::Updated { old, new } if !is_up(old) && is_up(new) => renewals.add(key_of(&**new)),
        _ => {}
    });
    let this =
        Arc::new(NodeSync { context: context.clone(), nodes: nodes.store().clone(), pool, queue, leases });
    context.work("nodes", &this.queue, this.clone(), NodeSync::sync);
    context.work("leases", &this.leases, this.clone(), NodeSync::renew_lease);
}

impl NodeSync {
    async fn sync(self: Arc<Self>, key: Key) -> client::Result<()> {
        let Some(cached) = self.nodes.get_key(&key).filter(|node| is_hollow(node)) else { return Ok(()) };
        let (context, now) = (&self.context, self.context.now());
        node::warning(&cached).inspect(|warning| context.warn_once(&*cached, "InvalidAnnotation", warning));
        self.queue.add_after(key.clone(), STATUS_REPORT_INTERVAL);
        let Some(node_ips) = lock(&self.pool).allocate(uid(&*cached), &context.config.network.nodes, &[])
        else {
            context.warn_once(&*cached, "NoAddress", "No node IP is left: delete other nodes");
            return Ok(());
        };
        let mut node = node::with_status(Node::clone(&cached), &node_ips, now);
        if node != *cached {
            node.metadata = context.client.update_status_brief(&node, &node).await?.metadata;
        }
        // A node's own identity may not change its taints.
        if context.config.scope != Scope::Cluster {
            return Ok(());
        }
        let mut labels = node::default_labels(&key.name);
        labels.insert(EXCLUDE_DISRUPTION.into(), String::new());
        labels.retain(|label, _| !node.metadata.labels.as_ref().is_some_and(|own| own.contains_key(label)));
        let taints = node::taints(&node, now);
        if labels.is_empty() && taints.is_none() {
            return Ok(());
        }
        // Taints are an atomic list, so the patch is conditional.
        let mut patch =
            json!({"metadata": {"resourceVersion": node.metadata.resource_version, "labels": labels}});
        if let Some(taints) = taints {
            patch["spec"] = json!({"taints": taints});
        }
        context.client.patch_without_response::<Node>("", &key.name, &Patch::Merge(patch), "").await
    }

    async fn renew_lease(self: Arc<Self>, key: Key) -> client::Result<()> {
        let Some(node) = self.nodes.get_key(&key).filter(|node| is_hollow(node) && !is_down(node)) else {
            return Ok(());
        };
        let interval = LEASE_RENEW_INTERVAL.max(self.nodes.len() / MAX_RENEWALS_PER_SECOND);
        let interval = Duration::from_secs(interval as u64);
        self.leases.add_after(key.clone(), interval);
        let lease = node::lease(&key.name, uid(&*node), interval, self.context.clock.now());
        let (client, patch) = (&self.context.client, Patch::Merge(json!({"spec": lease.spec})));
        match client.patch_without_response::<Lease>(LEASE_NAMESPACE, &key.name, &patch, "").await {
            Err(error) if error.is_not_found() => client.create_without_response(&lease).await,
            result => result,
        }
    }
}
