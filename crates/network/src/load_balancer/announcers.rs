//! Chooses the node that announces each pool address, and records it in a Lease.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::coordination::v1::Lease;
use api::meta::v1::MicroTime;
use apimachinery::clock::{Clock, Entropy};
use client::{Client, Event, Informer, ListParams, Object as _};
use tasks::Tasks;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use super::plan::prefer;
use super::{LEASE_LABEL, LEASE_NAMESPACE};

/// A kubelet renews its own Lease every ten seconds. A node that misses two renewals counts as lost.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(22);

/// The nodes that can serve each address.
pub type Candidates = BTreeMap<IpAddr, Vec<String>>;

/// A holder stays while it can serve, since a move breaks connections. A free address goes to the node that has
/// the fewest. Pure.
fn plan(
    candidates: &Candidates,
    holders: &BTreeMap<IpAddr, String>,
    lost: &BTreeSet<String>,
) -> BTreeMap<IpAddr, String> {
    let mut candidates = candidates.clone();
    for nodes in candidates.values_mut() {
        prefer(nodes, |node| !lost.contains(node));
    }
    let mut chosen = holders.clone();
    chosen.retain(|address, holder| candidates.get(address).is_some_and(|nodes| nodes.contains(holder)));
    for (address, nodes) in candidates {
        let load = |node: &String| chosen.values().filter(|holder| *holder == node).count();
        if !chosen.contains_key(&address)
            && let Some(node) = nodes.into_iter().min_by_key(load)
        {
            chosen.insert(address, node);
        }
    }
    chosen
}

/// A label cannot have colons, nor end in a dash.
fn label(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).join("-"),
    }
}

/// The address of one of our Leases, and the node that holds it.
pub fn holder(lease: &Lease) -> Option<(IpAddr, String)> {
    let address = lease.metadata.labels.as_ref()?.get(LEASE_LABEL)?.replace('-', ":").parse().ok()?;
    Some((address, lease.spec.as_ref()?.holder_identity.clone()?))
}

pub fn informer(client: &Client, entropy: &Arc<dyn Entropy>) -> Informer<Lease> {
    Informer::new(client.clone(), LEASE_NAMESPACE, ListParams::labels(LEASE_LABEL), entropy.clone())
}

/// Watches the nodes' heartbeats until it is dropped.
pub struct Heartbeats {
    /// By this machine's clock, which is the only one that is trusted.
    last: Arc<Mutex<BTreeMap<String, Instant>>>,
    _stop: DropGuard,
}

impl Heartbeats {
    pub fn start(client: &Client, entropy: &Arc<dyn Entropy>, tasks: &Tasks) -> Heartbeats {
        let leases =
            Informer::<Lease>::new(client.clone(), "kube-node-lease", ListParams::default(), entropy.clone());
        let last = Arc::<Mutex<BTreeMap<String, Instant>>>::default();
        let (record, (tasks, stop)) = (last.clone(), tasks.scoped());
        leases.add_handler(move |event| {
            let (mut last, name) =
                (record.lock().unwrap_or_else(PoisonError::into_inner), event.object().name());
            match event {
                Event::Updated { old, new } if old.spec == new.spec => {}
                Event::Deleted(_) => drop(last.remove(name)),
                _ => drop(last.insert(name.to_owned(), Instant::now())),
            }
        });
        leases.start(&tasks);
        Heartbeats { last, _stop: stop }
    }

    pub fn lost_nodes(&self) -> BTreeSet<String> {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.iter()
            .filter(|(_, time)| time.elapsed() > HEARTBEAT_TIMEOUT)
            .map(|(name, _)| name.clone())
            .collect()
    }
}

/// Brings the Leases in line with the plan, and returns the addresses that have a new holder.
pub async fn reconcile(
    client: &Client,
    clock: &dyn Clock,
    candidates: &Candidates,
    lost: &BTreeSet<String>,
) -> client::Result<Vec<(IpAddr, String)>> {
    let mut leases = client.list::<Lease>(LEASE_NAMESPACE, &ListParams::labels(LEASE_LABEL)).await?.items;
    let holders = BTreeMap::from_iter(leases.iter().filter_map(holder));
    let mut moved = Vec::new();
    for (address, node) in plan(candidates, &holders, lost) {
        let name = format!("corten-lb-{}", label(address).replace('.', "-"));
        let present = leases.iter().position(|lease| lease.name() == name).map(|at| leases.swap_remove(at));
        if holders.get(&address) == Some(&node) {
            continue;
        }
        let (exists, mut lease) = (present.is_some(), present.unwrap_or_default());
        (lease.metadata.namespace, lease.metadata.name) = (Some(LEASE_NAMESPACE.into()), Some(name));
        lease.metadata.labels.get_or_insert_default().insert(LEASE_LABEL.into(), label(address));
        let spec = lease.spec.get_or_insert_default();
        spec.holder_identity = Some(node.clone());
        spec.acquire_time = Some(MicroTime(clock.now()));
        spec.lease_transitions = Some(spec.lease_transitions.map_or(0, |count| count.saturating_add(1)));
        if exists { client.update(&lease).await } else { client.create(&lease).await }?;
        moved.push((address, node));
    }
    for lease in leases {
        client.delete::<Lease>(LEASE_NAMESPACE, lease.name(), &client::background()).await?;
    }
    Ok(moved)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_moves_only_when_its_node_cannot_serve_it() {
        let words = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        let addresses = || (1..).map(|last| IpAddr::from([192, 0, 2, last]));
        for (nodes, holders, lost, expect) in [
            ("a b", "", "", "a b a"),
            ("a b", "b b b", "", "b b b"),
            ("a b c", "b a b", "b", "c a a"),
            ("a", "b b b", "", "a a a"),
            ("a b", "b b b b", "a b", "b b b"),
            ("", "a", "", ""),
        ] {
            let candidates = addresses().take(3).map(|address| (address, words(nodes))).collect();
            let holders = addresses().zip(words(holders)).collect();
            let chosen = plan(&candidates, &holders, &words(lost).into_iter().collect());
            assert_eq!(Vec::from_iter(chosen.into_values()), words(expect), "{nodes}; {lost}");
        }
    }
}
