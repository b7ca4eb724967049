//! Chooses the node that announces each pool address, and its standbys, and records them in a Lease. A Lease is
//! written only when they change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::coordination::v1::Lease;
use api::core::v1::Node;
use api::meta::v1::MicroTime;
use apimachinery::clock::{Clock, Entropy};
use client::{Client, Event, Informer, ListParams, Object as _, Store};
use jiff::{SignedDuration, Timestamp};
use ordered::CollectOrdered;
use tasks::Tasks;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use super::election::{Claim, Role};
use super::plan::{internal_addresses, prefer};
use super::{LEASE_LABEL, LEASE_NAMESPACE};

/// A kubelet renews its own Lease every ten seconds. A node that misses two renewals counts as lost.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(22);

/// The holder and two standbys. Each standby sends a probe every second.
const NODES_PER_ADDRESS: usize = 3;
/// The annotations of a Lease: the standbys in their order, with commas, and the holder's node IP.
const STANDBYS: &str = "corten.dev/standby-nodes";
const HOLDER_IP: &str = "corten.dev/holder-ip";

/// The nodes that can serve each address.
pub type Candidates = BTreeMap<IpAddr, Vec<String>>;

/// For each address, its holder and then its standbys.
type Assignments = BTreeMap<IpAddr, Vec<String>>;

/// A holder stays while it can serve, since a move breaks connections. Its successor is its first standby, which has
/// already taken over if it has died. A free place goes to the node that has the fewest such places. Pure.
fn plan(candidates: &Candidates, current: &Assignments, lost: &BTreeSet<String>) -> Assignments {
    let (mut candidates, mut chosen) = (candidates.clone(), Assignments::new());
    for (address, nodes) in &mut candidates {
        prefer(nodes, |node| !lost.contains(node));
        let kept = current.get(address).into_iter().flatten().filter(|node| nodes.contains(node));
        chosen.insert(*address, kept.cloned().collect());
    }
    for rank in 0..NODES_PER_ADDRESS {
        for (address, nodes) in &candidates {
            if chosen[address].len() != rank {
                continue;
            }
            let load = |node: &&String| chosen.values().filter(|all| all.get(rank) == Some(*node)).count();
            let node = nodes.iter().filter(|node| !chosen[address].contains(node)).min_by_key(load);
            chosen.entry(*address).or_default().extend(node.cloned());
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

fn annotation<'a>(lease: &'a Lease, key: &str) -> Option<&'a str> {
    lease.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// The address of one of our Leases, with its holder and then its standbys.
fn assignment(lease: &Lease) -> Option<(IpAddr, Vec<String>)> {
    let address = lease.metadata.labels.as_ref()?.get(LEASE_LABEL)?.replace('-', ":").parse().ok()?;
    let holder = lease.spec.as_ref()?.holder_identity.as_deref()?;
    let standbys = annotation(lease, STANDBYS).unwrap_or_default().split_terminator(',');
    Some((address, [holder].into_iter().chain(standbys).map(str::to_owned).collect()))
}

/// The address of one of our Leases, and a node's role for it, if it has one.
pub fn role(lease: &Lease, node_name: &str) -> Option<(IpAddr, Role)> {
    let ((address, nodes), spec) = (assignment(lease)?, lease.spec.as_ref()?);
    let rank = nodes.iter().position(|node| node == node_name)?.try_into().ok()?;
    // Not the number of transitions, which starts again when an address is given to another Service.
    let term = spec.acquire_time.as_ref().and_then(|time| time.0.as_second().try_into().ok()).unwrap_or(0);
    let role = Role {
        claim: Claim { term, rank },
        has_rivals: nodes.len() > 1 || spec.lease_transitions.is_some_and(|count| count > 0),
        holder_ip: annotation(lease, HOLDER_IP).and_then(|text| text.parse().ok()),
        is_saved: lease.metadata.resource_version.is_none(),
    };
    Some((address, role))
}

/// Records an assignment in a Lease. Returns whether the holder is new. Pure.
fn assign(
    lease: &mut Lease,
    holder: &str,
    holder_ip: Option<IpAddr>,
    standbys: &[String],
    now: Timestamp,
) -> bool {
    let annotations = lease.metadata.annotations.get_or_insert_default();
    annotations.insert(STANDBYS.into(), standbys.join(","));
    annotations.insert(HOLDER_IP.into(), holder_ip.map(|address| address.to_string()).unwrap_or_default());
    let spec = lease.spec.get_or_insert_default();
    let is_new = spec.holder_identity.as_deref() != Some(holder);
    if is_new {
        // The second is the holder's term, and so must grow whatever the clock does.
        let earliest =
            spec.acquire_time.as_ref().and_then(|last| last.0.checked_add(SignedDuration::from_secs(1)).ok());
        spec.acquire_time = Some(MicroTime(earliest.map_or(now, |earliest| earliest.max(now))));
        spec.holder_identity = Some(holder.to_owned());
        spec.lease_transitions = Some(spec.lease_transitions.map_or(0, |count| count.saturating_add(1)));
    }
    is_new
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
            .collect_set()
    }
}

/// Brings the Leases in line with the plan, and returns the addresses that have a new holder.
pub async fn reconcile(
    client: &Client,
    clock: &dyn Clock,
    nodes: &Store<Node>,
    candidates: &Candidates,
    lost: &BTreeSet<String>,
) -> client::Result<Vec<(IpAddr, String)>> {
    let mut leases = client.list::<Lease>(LEASE_NAMESPACE, &ListParams::labels(LEASE_LABEL)).await?.items;
    let current = ordered::btree_map(leases.iter().filter_map(assignment));
    let mut moved = Vec::new();
    for (address, chosen) in plan(candidates, &current, lost) {
        let Some((holder, standbys)) = chosen.split_first() else { continue };
        let name = format!("corten-lb-{}", label(address).replace('.', "-"));
        let present = leases.iter().position(|lease| lease.name() == name).map(|at| leases.swap_remove(at));
        let mut lease = present.clone().unwrap_or_default();
        (lease.metadata.namespace, lease.metadata.name) = (Some(LEASE_NAMESPACE.into()), Some(name));
        lease.metadata.labels.get_or_insert_default().insert(LEASE_LABEL.into(), label(address));
        let node = nodes.get("", holder);
        let holder_ip =
            node.and_then(|node| internal_addresses(&node).find(|it| it.is_ipv4() == address.is_ipv4()));
        let has_moved = assign(&mut lease, holder, holder_ip, standbys, clock.now());
        match present {
            Some(present) if present == lease => {}
            Some(_) => drop(client.update(&lease).await?),
            None => drop(client.create(&lease).await?),
        }
        if has_moved {
            moved.push((address, holder.clone()));
        }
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
            let holders = addresses().zip(words(holders).into_iter().map(|node| vec![node])).collect();
            let chosen = plan(&candidates, &holders, &words(lost).into_iter().collect());
            let holders = Vec::from_iter(chosen.into_values().filter_map(|all| all.into_iter().next()));
            assert_eq!(holders, words(expect), "{nodes}; {lost}");
        }
    }

    #[test]
    fn the_first_standby_succeeds_the_holder() {
        let of_address = |text: &str| {
            Assignments::from([([192, 0, 2, 1].into(), text.split_whitespace().map(str::to_owned).collect())])
        };
        for (nodes, current, lost, expect) in [
            ("a b c d", "", "", "a b c"),
            ("a b c d", "c d b", "", "c d b"),
            ("a b c d", "c d b", "c", "d b a"),
            ("a b c", "c d b", "", "c b a"),
            ("a b", "b", "", "b a"),
        ] {
            let chosen = plan(&of_address(nodes), &of_address(current), &[lost.to_owned()].into());
            assert_eq!(chosen, of_address(expect), "{nodes}; {current}; {lost}");
        }
    }

    #[test]
    fn only_a_new_holder_starts_a_term_and_it_is_later_whatever_the_clock_says() {
        let (address, holder_ip) = ("2001:db8::50".parse().unwrap(), "2001:db8::1".parse().ok());
        let (mut lease, at) = (Lease::default(), |second| Timestamp::from_second(second).unwrap());
        lease.metadata.labels = Some([(LEASE_LABEL.to_owned(), label(address))].into());
        let expect = |term, rank, has_rivals| {
            Some((address, Role { claim: Claim { term, rank }, has_rivals, holder_ip, is_saved: true }))
        };
        assert!(assign(&mut lease, "a", holder_ip, &[], at(1000)));
        assert_eq!([role(&lease, "a"), role(&lease, "b")], [expect(1000, 0, false), None]);
        let before = lease.clone();
        assert!(!assign(&mut lease, "a", holder_ip, &[], at(2000)) && lease == before);
        assert!(!assign(&mut lease, "a", holder_ip, &["b".into(), "c".into()], at(2000)));
        assert_eq!(role(&lease, "c"), expect(1000, 2, true));
        assert!(assign(&mut lease, "b", holder_ip, &[], at(500)));
        assert_eq!(role(&lease, "b"), expect(1001, 0, true));
    }
}
