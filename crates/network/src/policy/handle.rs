//! The kubelet's side of the enforcer: it holds a new pod back until its rules are in force, and serves the
//! metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::meta::v1::ObjectMeta;
use client::{Client, Informer, Key, ListParams, Object as _, Receipt};
use exposition::Samples;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::endpoints::Claim;
use super::objects::NetworkPolicy;
use super::rules::Direction;
use super::{Config, kernel};

const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to an [`Enforcer`](super::Enforcer). Cheap to clone.
#[derive(Clone)]
pub struct Handle(pub(super) Arc<SharedState>);

pub(super) struct SharedState {
    pub config: Config,
    pub client: Client,
    pub policies: Informer<NetworkPolicy>,
    /// At most one for each address of the node, with whether the pod was admitted.
    pub claims: Mutex<BTreeMap<IpAddr, (Claim, bool)>>,
    /// The number of passes that [`Handle::admit`] has requested.
    pub requests: AtomicU64,
    /// Set after a change of a policy or of `dns_port`.
    pub needs_plan: Arc<AtomicBool>,
    pub wake: Arc<Notify>,
    pub outcome: watch::Sender<Outcome>,
    /// 0 until the DNS listens.
    pub dns_port: AtomicU16,
    /// See [`Handle::unprotected`].
    pub unprotected: watch::Sender<BTreeSet<IpAddr>>,
}

/// The result of the enforcer's last pass.
#[derive(Default)]
pub(super) struct Outcome {
    /// The requests that were made before it began.
    pub requests: u64,
    pub error: Option<String>,
    /// `None` if there are no policies.
    pub table: Option<TableSummary>,
}

pub(super) struct TableSummary {
    /// The pods that have their rules.
    pub addresses: Vec<IpAddr>,
    pub counters: BTreeMap<String, (Key, Direction)>,
}

impl SharedState {
    pub fn claims(&self) -> MutexGuard<'_, BTreeMap<IpAddr, (Claim, bool)>> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handle {
    /// Records that a pod's sandbox has these addresses, and waits until the rules say so. Returns at once if
    /// the cluster has no policies, or the pod was admitted with these addresses before.
    ///
    /// # Errors
    /// A policy may select the pod, and is not in force. Its containers must not start; try again later.
    pub async fn admit(&self, pod: &ObjectMeta, addresses: &[IpAddr]) -> Result<(), String> {
        let namespace = pod.namespace.as_deref().unwrap_or_default();
        let key = Key::new(namespace, pod.name.as_deref().unwrap_or_default());
        let claim = Claim { pod: key, uid: pod.uid.clone() };
        {
            let mut claims = self.0.claims();
            let is_known =
                |address| claims.get(address).is_some_and(|(old, is_admitted)| *is_admitted && *old == claim);
            if addresses.iter().all(is_known) {
                // They may be those of a new sandbox, whose interface has no filter yet.
                if !self.0.policies.store().is_empty() {
                    self.0.wake.notify_one();
                }
                return Ok(());
            }
            claims.retain(|_, (old, _)| old.pod != claim.pod);
            claims.extend(addresses.iter().map(|address| (*address, (claim.clone(), false))));
        }
        if !self.has_no_policies() {
            // The cache may lack a policy that was created just before the pod.
            let listed = self.list(namespace).await;
            let cached = self.0.policies.store().list_namespace(namespace);
            let mut known = cached.iter().map(Arc::as_ref).chain(listed.iter().flatten());
            let may_be_selected = known.any(|policy| policy.selects(pod.labels.as_ref()))
                || (listed.is_none() && !self.0.policies.has_synced());
            let rules = self.wait_for_rules(listed.as_deref().unwrap_or_default(), addresses);
            let late = "they were not ready in time; `corten check` on the node shows why";
            let (result, ()) =
                tokio::join!(timeout(self.0.config.admit_timeout, rules), forget_flows(addresses));
            if let Err(reason) = result.unwrap_or_else(|_| Err(late.into()))
                && may_be_selected
            {
                return Err(format!("the pod waits for its NetworkPolicy rules: {reason}"));
            }
        }
        for (address, (now, is_admitted)) in self.0.claims().iter_mut() {
            *is_admitted |= *now == claim && addresses.contains(address);
        }
        Ok(())
    }

    /// Tells on which port of the gateway the DNS listens, so that policies apply to queries that bypass its Service.
    pub fn set_dns_port(&self, port: u16) {
        self.0.dns_port.store(port, Ordering::SeqCst);
        self.0.needs_plan.store(true, Ordering::SeqCst);
        self.0.wake.notify_one();
    }

    /// The addresses of running pods that a policy isolates, on a kernel that cannot. They must be stopped.
    pub fn unprotected(&self) -> watch::Receiver<BTreeSet<IpAddr>> {
        self.0.unprotected.subscribe()
    }

    /// Whether the cache is empty, and can be trusted because its watch is running.
    fn has_no_policies(&self) -> bool {
        let store = self.0.policies.store();
        // Every store is past the version 0, unless its watch was interrupted.
        let is_current = store.is_past(Receipt::of(&NetworkPolicy::default()));
        self.0.policies.has_synced() && store.is_empty() && is_current
    }

    async fn list(&self, namespace: &str) -> Option<Vec<NetworkPolicy>> {
        let all = ListParams::default();
        Some(timeout(LIST_TIMEOUT, self.0.client.list(namespace, &all)).await.ok()?.ok()?.items)
    }

    async fn wait_for_rules(&self, listed: &[NetworkPolicy], addresses: &[IpAddr]) -> Result<(), String> {
        let version = |policy: &NetworkPolicy| Receipt::of(policy).version;
        let is_cached = |policy: &NetworkPolicy| {
            let cached = self.0.policies.store().get(policy.namespace(), policy.name());
            cached.is_some_and(|cached| version(&cached) >= version(policy))
        };
        // Each change of the cache leads to an outcome. The sender lives as long as `self`.
        let mut outcomes = self.0.outcome.subscribe();
        let _ = outcomes.wait_for(|_| listed.iter().all(is_cached)).await;
        let request = self.0.requests.fetch_add(1, Ordering::SeqCst) + 1;
        self.0.wake.notify_one();
        let is_decided = |outcome: &Outcome| {
            let has_pod = outcome
                .table
                .as_ref()
                .is_none_or(|table| addresses.iter().all(|it| table.addresses.contains(it)));
            outcome.requests >= request && (has_pod || outcome.error.is_some())
        };
        let outcome = outcomes.wait_for(is_decided).await.map_err(|error| error.to_string())?;
        outcome.error.clone().map_or(Ok(()), Err)
    }

    /// Waits until the policies have been listed, and returns whether there are any.
    pub async fn has_policies(&self) -> bool {
        self.0.policies.wait_for_sync(&Default::default()).await;
        !self.0.policies.store().is_empty()
    }

    /// Waits until the cluster has a policy.
    pub async fn wait_for_policy(&self) {
        let found = Arc::new(Notify::new());
        let sender = Arc::downgrade(&found);
        self.0.policies.add_handler(move |_| {
            if let Some(found) = sender.upgrade() {
                found.notify_one();
            }
        });
        found.notified().await;
    }

    /// The packets that each policy has denied on this node, in Prometheus' text format.
    pub async fn metrics(&self) -> String {
        let counters = self.0.outcome.borrow().table.as_ref().map(|table| table.counters.clone());
        let mut text = String::new();
        let Some(counters) = counters.filter(|counters| !counters.is_empty()) else { return text };
        let counts = kernel::denied_packets(&self.0.config.table).await.unwrap_or_else(|error| {
            tracing::warn!("the metrics lack the packets denied by NetworkPolicy: {}", error.chain());
            BTreeMap::new()
        });
        let help = "Packets dropped because no NetworkPolicy of a pod allowed them, counted for each of those policies.";
        let mut samples = Samples::counter(&mut text, "corten_network_policy_denied_packets_total", help);
        for (name, (policy, direction)) in &counters {
            if let Some(count) = counts.get(name) {
                let labels = [
                    ("namespace", &*policy.namespace),
                    ("policy", &*policy.name),
                    ("direction", direction.name()),
                ];
                samples.sample(&labels, count);
            }
        }
        text
    }
}

/// Replies always pass, so a new pod must not inherit the UDP flows of the last pod with its address.
async fn forget_flows(addresses: &[IpAddr]) {
    let addresses = addresses.to_vec();
    let forgotten = linux::conntrack::forget_udp(move |flow| {
        addresses.contains(&flow.client) || addresses.contains(&flow.target.ip())
    });
    if let Err(error) = forgotten.await {
        tracing::warn!("a new pod may inherit UDP flows of a deleted one: {}", error.chain());
    }
}
