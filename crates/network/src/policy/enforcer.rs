//! The loop that keeps the table in line with the cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use apimachinery::clock::Entropy;
use client::{Backoff, Client, Event, Informer, Kind, ListParams};
use ordered::CollectOrdered;
use tasks::Tasks;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::DropGuard;

use super::Config;
use super::endpoints::Cluster;
use super::handle::{Handle, Outcome, SharedState, TableSummary};
use super::interlock::Interlock;
use super::kernel::KernelTable;
use super::objects::{self, Namespace, NetworkPolicy, Node, Pod};
use super::tracker::{Changes, Tracker, Update};
use crate::status::{Failure, Part, Status};

/// After this time, informers that have not synced are reported.
const SYNC_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest pause between two passes while there is work.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Enforces the cluster's policies on one node.
pub struct Enforcer {
    shared: Arc<SharedState>,
    status: Status,
    entropy: Arc<dyn Entropy>,
}

/// What exists only while there are policies.
struct Peers {
    tracker: Tracker,
    /// What the informers of pods, namespaces and nodes have noted.
    changes: Arc<Mutex<Changes>>,
    _stop: DropGuard,
}

impl Enforcer {
    /// `client` must be able to list and watch NetworkPolicies, and once there is one, Pods, Namespaces and
    /// Nodes.
    pub fn build(config: Config, client: Client, status: Status, entropy: Arc<dyn Entropy>) -> Enforcer {
        let wake = Arc::new(Notify::new());
        let needs_plan = Arc::new(AtomicBool::new(false));
        let flag = needs_plan.clone();
        // No update is skipped: `Handle::admit` may wait for its version.
        let policies = informer::<NetworkPolicy>(
            &client,
            &entropy,
            &wake,
            |_, _| false,
            move |_| flag.store(true, Ordering::SeqCst),
        );
        let (claims, requests, outcome, dns_port, unprotected) = Default::default();
        let shared = SharedState {
            config,
            client,
            policies,
            claims,
            requests,
            needs_plan,
            wake,
            outcome,
            dns_port,
            unprotected,
        };
        Enforcer { shared: Arc::new(shared), status, entropy }
    }

    pub fn handle(&self) -> Handle {
        Handle(self.shared.clone())
    }

    /// The rules stay in force after shutdown, and during a restart. New pods wait then.
    pub fn start(self, tasks: &Tasks) {
        self.shared.policies.start(&tasks.named("network-policy"));
        let enforcer = Arc::new(self);
        tasks.restarting("network-policy/rules", move |tasks| enforcer.clone().enforce(tasks));
    }

    async fn enforce(self: Arc<Self>, tasks: Tasks) {
        let shared = &*self.shared;
        let mut kernel = KernelTable::new(&shared.config.table, shared.config.checkpoint.clone());
        let mut interlock = Interlock::new(&shared.config.bridge);
        let mut reloads = kernel.watch_reloads();
        let mut peers = tokio::select! {
            peers = self.first_lists(&tasks) => peers,
            () = kernel.maintain_checkpoint(&mut reloads) => None,
        };
        let mut backoff = Backoff::reflector();
        let mut next_check = Instant::now() + shared.config.check_interval;
        loop {
            if shared.policies.store().is_empty() {
                peers = None;
            } else if peers.is_none() {
                kernel.forget_content();
                peers = self.start_peer_informers(&tasks).await;
            }
            let begin = Instant::now();
            if begin >= next_check {
                kernel.check(peers.as_ref().map(|peers| peers.tracker.members())).await;
                next_check = begin + shared.config.check_interval;
            }
            // Read before the caches, so that the pass includes whatever preceded these requests.
            let requests = shared.requests.load(Ordering::SeqCst);
            let result = match &mut peers {
                _ if shared.policies.store().is_empty() => {
                    // Its sets go with the table.
                    peers = None;
                    self.remove(&mut kernel, &mut interlock).await.map(|()| None)
                }
                Some(peers) => {
                    self.apply(&mut kernel, &mut interlock, self.update(peers, requests)).await.map(Some)
                }
                None => continue,
            };
            let has_failed = result.is_err();
            shared.outcome.send_modify(|outcome| match result {
                Ok(table) => *outcome = Outcome { requests, error: None, table },
                Err(error) => (outcome.requests, outcome.error) = (requests, Some(error)),
            });
            // In a busy cluster, changes are batched so that passes take at most half of the time.
            sleep(begin.elapsed().min(MAX_PAUSE)).await;
            let deadline = if has_failed {
                Some(Instant::now() + backoff.next(&*self.entropy))
            } else {
                backoff.reset();
                peers.is_some().then_some(next_check)
            };
            tokio::select! {
                biased;
                () = reloads.changed() => next_check = Instant::now(),
                () = shared.wake.notified() => {}
                () = sleep_until(deadline.unwrap_or(begin)), if deadline.is_some() => {}
            }
        }
    }

    async fn first_lists(&self, tasks: &Tasks) -> Option<Peers> {
        let policies = &self.shared.policies;
        self.wait_for_lists("NetworkPolicies", policies.wait_for_sync(tasks.shutdown())).await;
        if policies.store().is_empty() { None } else { self.start_peer_informers(tasks).await }
    }

    /// Waits for `lists`, and reports it if that takes long.
    async fn wait_for_lists<T>(&self, kinds: &str, lists: impl Future<Output = T>) -> T {
        let mut lists = std::pin::pin!(lists);
        if let Ok(result) = timeout(SYNC_TIMEOUT, &mut lists).await {
            return result;
        }
        let failure = Failure::error(
            format!("{kinds} cannot be listed, so the rules stay as they are, and new pods may have to wait"),
            "check that the server is running, is not older than this node, and does not disable network-policy",
        );
        self.status.report(Part::NetworkPolicy, Some(failure));
        lists.await
    }

    /// Returns when the informers have synced, or `None` when the last policy is deleted before that.
    async fn start_peer_informers(&self, tasks: &Tasks) -> Option<Peers> {
        let (SharedState { client, wake, policies, .. }, entropy) = (&*self.shared, &self.entropy);
        let (changes, node_name) = (Arc::<Mutex<Changes>>::default(), &self.shared.config.node_name);
        let is_same_pod = |old: &Pod, new: &Pod| {
            (
                &old.spec,
                &old.status,
                &old.metadata.labels,
                &old.metadata.deletion_timestamp,
                &old.metadata.uid,
            ) == (
                &new.spec,
                &new.status,
                &new.metadata.labels,
                &new.metadata.deletion_timestamp,
                &new.metadata.uid,
            )
        };
        let pods =
            informer(client, entropy, wake, is_same_pod, note_in(&changes, node_name, Changes::note_pod));
        let is_same_namespace = |old: &Namespace, new: &Namespace| old.metadata.labels == new.metadata.labels;
        let note = note_in(&changes, node_name, Changes::note_namespace);
        let namespaces = informer(client, entropy, wake, is_same_namespace, note);
        let is_same_node =
            |old: &Node, new: &Node| old.spec == new.spec && old.metadata.labels == new.metadata.labels;
        let nodes =
            informer(client, entropy, wake, is_same_node, note_in(&changes, node_name, Changes::note_node));
        let (tasks, stop) = tasks.scoped();
        let lists = async {
            tokio::select! {
                _ = async { tokio::join!(start(&pods, &tasks), start(&namespaces, &tasks), start(&nodes, &tasks)) } => true,
                () = async { while !policies.store().is_empty() { wake.notified().await } } => false,
            }
        };
        self.wait_for_lists("Pods, Namespaces or Nodes", lists).await.then(|| {
            let cluster =
                Cluster::new(node_name, policies.store(), pods.store(), namespaces.store(), nodes.store());
            Peers { tracker: Tracker::new(cluster), changes, _stop: stop }
        })
    }

    fn update<'a>(&self, peers: &'a mut Peers, requests: u64) -> Update<'a> {
        let shared = &*self.shared;
        let mut changes = std::mem::take(&mut *peers.changes.lock().unwrap_or_else(PoisonError::into_inner));
        // A request may concern a policy that is in the cache, although its handler has not run yet.
        changes.needs_plan |=
            shared.needs_plan.swap(false, Ordering::SeqCst) || requests != shared.outcome.borrow().requests;
        let dns_port = Some(shared.dns_port.load(Ordering::SeqCst)).filter(|port| *port != 0);
        let claims =
            shared.claims().iter().map(|(address, (claim, _))| (*address, claim.clone())).collect_map();
        peers.tracker.update(&Config { dns_port, ..shared.config.clone() }, claims, changes)
    }

    async fn apply(
        &self,
        kernel: &mut KernelTable,
        interlock: &mut Interlock,
        update: Update<'_>,
    ) -> Result<TableSummary, String> {
        let plan = update.plan;
        let summary =
            TableSummary { addresses: plan.addresses.clone(), counters: plan.table.counters.clone() };
        let applied = kernel.apply(&update).await;
        let is_bridge_filtered = crate::cni::has_bridge_netfilter();
        let can_filter = is_bridge_filtered && (applied.is_ok() || !linux::nftables::is_unsupported());
        self.set_unprotected(plan.isolated.iter().copied().filter(|_| !can_filter).collect_set());
        if let Err(error) = applied {
            let message = format!("the rules could not be updated: {}", error.chain());
            let remedy =
                "install nftables 1.0 or later, on a kernel with nf_tables' inet family and conntrack";
            self.status.report(Part::NetworkPolicy, Some(Failure::error(&message, remedy)));
            return Err(message);
        }
        if !plan.isolated.is_empty() && !is_bridge_filtered {
            let message = "pods that a policy selects cannot run, because the kernel has no bridge netfilter";
            let remedy = "sudo modprobe br_netfilter (in a container: on its host)";
            self.status.report(Part::NetworkPolicy, Some(Failure::error(message, remedy)));
            return Err(message.to_owned());
        }
        if let Err(error) = interlock.apply(plan.isolation.clone()).await {
            let message = format!("pods would not stay isolated in a firewall reload: {}", error.chain());
            let remedy = "install the kernel modules sch_ingress and cls_bpf, and run `corten restart`";
            self.status.report(Part::NetworkPolicy, Some(Failure::error(&message, remedy)));
            return Err(message);
        }
        self.status.report(Part::NetworkPolicy, None);
        Ok(summary)
    }

    /// Pods that wait in [`Handle::admit`] are left out: they run nothing, and would get one sandbox after another.
    fn set_unprotected(&self, mut addresses: BTreeSet<IpAddr>) {
        addresses
            .retain(|address| self.shared.claims().get(address).is_none_or(|(_, is_admitted)| *is_admitted));
        self.shared.unprotected.send_if_modified(|old| std::mem::replace(old, addresses) != *old);
    }

    async fn remove(&self, kernel: &mut KernelTable, interlock: &mut Interlock) -> Result<(), String> {
        self.set_unprotected(BTreeSet::new());
        let removal = async {
            interlock.remove().await?;
            kernel.remove().await
        };
        let result = removal.await.map_err(|error| error.chain());
        let failure = result.as_ref().err().map(|error| {
            let remedy = format!("if it exists, run `nft delete table inet {}`", self.shared.config.table);
            Failure::warning(format!("rules of deleted policies may be left: {error}"), remedy)
        });
        self.status.report(Part::NetworkPolicy, failure);
        result
    }
}

fn note_in<K>(
    changes: &Arc<Mutex<Changes>>,
    node_name: &str,
    note: fn(&mut Changes, &str, &K),
) -> impl Fn(&K) + use<K> {
    let (changes, node_name) = (changes.clone(), node_name.to_owned());
    move |object| note(&mut changes.lock().unwrap_or_else(PoisonError::into_inner), &node_name, object)
}

/// An informer that passes each changed object to `note`, as it was and as it is, and notifies `wake`. It skips the
/// updates that `is_equivalent` accepts.
fn informer<K: Kind>(
    client: &Client,
    entropy: &Arc<dyn Entropy>,
    wake: &Arc<Notify>,
    is_equivalent: fn(&K, &K) -> bool,
    note: impl Fn(&K) + Send + 'static,
) -> Informer<K> {
    let trim = |object: &mut K| objects::trim(object.metadata_mut());
    let informer = Informer::compact(client.clone(), K::gvr(), ListParams::default(), trim, entropy.clone());
    let wake = wake.clone();
    informer.add_handler(move |event: &Event<K>| {
        match event {
            Event::Updated { old, new } if is_equivalent(old, new) => return,
            Event::Updated { old, .. } => note(old),
            _ => {}
        }
        note(event.object());
        wake.notify_one();
    });
    informer
}

/// Runs an informer until shutdown, and waits for its first list.
async fn start<K: Kind>(informer: &Informer<K>, tasks: &Tasks) {
    informer.start(tasks);
    informer.wait_for_sync(tasks.shutdown()).await;
}
