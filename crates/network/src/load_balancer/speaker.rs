//! Replies to ARP requests and neighbour solicitations for the pool addresses that this node has won in their
//! [elections](super::election).
//!
//! The addresses are not added to an interface, so the machine's own ports are not reachable through them.
//! The Service proxy translates their packets before they are routed.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::Service;
use apimachinery::clock::Entropy;
use client::{Client, SharedInformers};
use futures::stream::{FuturesUnordered, StreamExt as _};
use linux::arp::{Mac, Socket};
use linux::netlink::Netlink;
use ordered::CollectOrdered;
use tasks::Tasks;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::election::{Action, Advertisement, Participant, Role};
use super::neighbour_discovery::Responder;
use super::{POOL_ADDRESS, announcers, arp, own_condition};
use crate::announcement;
use crate::status::{Failure, Part, Status};

/// How often the interfaces are looked up again, and how soon after a failure.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Starts with the first Service that has a pool address, and then replies until `tasks` stop. It follows the Leases
/// until `shutdown`, which may be earlier. The caller starts the `informers`; `client` must be able to list and watch
/// the Leases.
pub fn speak(
    (node_name, node_address): (String, IpAddr),
    informers: &SharedInformers,
    client: &Client,
    status: Status,
    entropy: &Arc<dyn Entropy>,
    shutdown: CancellationToken,
    tasks: Tasks,
) -> impl Future<Output = std::io::Result<()>> + use<> {
    let (is_needed, changed) = (CancellationToken::new(), Arc::new(Notify::new()));
    let (need, notify) = (is_needed.clone(), changed.clone());
    informers.get::<Service>().add_handler(move |event| {
        if own_condition(event.object()).is_some_and(|condition| condition.reason == POOL_ADDRESS) {
            need.cancel();
        }
    });
    let leases = announcers::informer(client, entropy);
    leases.add_handler(move |_| notify.notify_one());
    async move {
        is_needed.cancelled().await;
        let (informer, stop) = (leases.clone(), tasks.shutdown().clone());
        let roles = move || {
            informer
                .store()
                .list()
                .iter()
                .filter_map(|lease| announcers::role(lease, &node_name))
                .collect_map()
        };
        // A stalled disk can block all other threads.
        tasks.thread("speaker", move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(stop.run_until_cancelled(follow_roles(roles, &changed, node_address, &status)));
            std::io::Result::Ok(())
        })?;
        Box::pin(leases.run(shutdown)).await;
        tasks.shutdown().cancelled().await;
        Ok(())
    }
}

async fn follow_roles(
    roles: impl Fn() -> BTreeMap<IpAddr, Role>,
    changed: &Notify,
    node_address: IpAddr,
    status: &Status,
) -> Infallible {
    let mut speaker = Speaker::default();
    loop {
        speaker.set_roles(roles());
        let is_idle = speaker.addresses.is_empty();
        if is_idle {
            speaker.close_sockets();
            status.report(Part::LoadBalancer, None);
        }
        tokio::select! {
            () = changed.notified() => {}
            Err(error) = speaker.serve(node_address, status), if !is_idle => {
                speaker.close_sockets();
                status.report(Part::LoadBalancer, Some(failure(&error)));
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

fn failure(error: &linux::Error) -> Failure {
    let remedy = "the nodes need an Ethernet interface on the pool's network; label other nodes \
                  node.kubernetes.io/exclude-from-external-load-balancers";
    Failure::error(format!("addresses of the pool cannot be announced: {}", error.chain()), remedy)
}

/// The sockets outlast a change of the Leases, because other nodes announce at just that moment.
#[derive(Default)]
struct Speaker {
    addresses: BTreeMap<IpAddr, PoolAddress>,
    arp_socket: Option<Socket>,
    /// By the index of their interface.
    responders: BTreeMap<u32, Responder>,
}

struct PoolAddress {
    participant: Participant,
    /// The index and MAC address of the interface on which it is announced.
    interface: Option<(u32, Mac)>,
    failure: Option<Failure>,
}

impl Speaker {
    fn set_roles(&mut self, roles: BTreeMap<IpAddr, Role>) {
        let now = Instant::now();
        self.addresses.retain(|address, _| roles.contains_key(address));
        for (address, role) in roles {
            let new = || PoolAddress {
                participant: Participant::new(address, role, now),
                interface: None,
                failure: None,
            };
            self.addresses.entry(address).or_insert_with(new).participant.set_role(role, now);
        }
    }

    fn close_sockets(&mut self) {
        self.arp_socket = None;
        self.responders.clear();
    }

    /// Cancel-safe.
    async fn serve(&mut self, node_address: IpAddr, status: &Status) -> linux::Result<Infallible> {
        let mut refresh_due = Instant::now();
        loop {
            if Instant::now() >= refresh_due {
                self.refresh_interfaces(node_address).await?;
                refresh_due = Instant::now() + REFRESH_INTERVAL;
            }
            self.send_due().await;
            // A standby may well be on another network.
            let mut held = self.addresses.values().filter(|it| it.participant.role().is_holder());
            let failure = held.find_map(|it| it.failure.clone());
            if failure.is_some() {
                refresh_due = refresh_due.min(Instant::now() + RETRY_INTERVAL);
            }
            status.report(Part::LoadBalancer, failure);
            let usable = self.addresses.values().filter(|it| it.interface.is_some());
            let due = usable.map(|it| it.participant.due()).fold(refresh_due, Instant::min);
            let Ok(received) = timeout_at(due, self.receive()).await else { continue };
            let (arrived_on, advertisement) = received?;
            for PoolAddress { participant, interface, .. } in self.addresses.values_mut() {
                if let Some((_, mac)) = interface.filter(|(index, _)| *index == arrived_on) {
                    participant.hear(advertisement, mac, Instant::now());
                }
            }
        }
    }

    /// Finds each address's interface, and opens the sockets for them.
    async fn refresh_interfaces(&mut self, node_address: IpAddr) -> linux::Result<()> {
        let netlink = Netlink::connect()?;
        let (own, links) = (netlink.addresses().await?, netlink.links().await?);
        let mut ipv6 = BTreeMap::<(u32, Mac), BTreeSet<Ipv6Addr>>::new();
        for (&address, entry) in &mut self.addresses {
            let found = announcement::interface(address, node_address, &own, &links);
            let interface = found.as_ref().ok().copied();
            let is_unannounced = entry.interface != interface || entry.failure.is_some();
            if is_unannounced && entry.participant.active_claim().is_some() {
                entry.participant.activate(Instant::now());
            }
            (entry.interface, entry.failure) = (interface, found.as_ref().err().map(failure));
            if let (IpAddr::V6(address), Some(interface)) = (address, interface) {
                ipv6.entry(interface).or_default().insert(address);
            }
        }
        if !self.addresses.keys().any(IpAddr::is_ipv4) {
            self.arp_socket = None;
        } else if self.arp_socket.is_none() {
            self.arp_socket = Some(Socket::open()?);
        }
        // The old ones stay open until the new ones are, so that the interfaces stay in their multicast groups.
        let mut former = std::mem::take(&mut self.responders);
        for ((index, mac), addresses) in ipv6 {
            let Some(link) = links.iter().find(|link| link.index == index) else { continue };
            let responder = match former.remove(&index) {
                Some(responder) if responder.is_for(mac, &addresses) => responder,
                _old => Responder::open(&link.name, (index, mac), addresses)?,
            };
            self.responders.insert(index, responder);
        }
        Ok(())
    }

    async fn send_due(&mut self) {
        let now = Instant::now();
        for (&address, entry) in &mut self.addresses {
            let Some(interface) = entry.interface.filter(|_| entry.participant.due() <= now) else {
                continue;
            };
            for action in entry.participant.tick(now) {
                let (arp_socket, responder) = (self.arp_socket.as_ref(), self.responders.get(&interface.0));
                let result = match (action, address, arp_socket, responder) {
                    (Action::Announce(claim), IpAddr::V4(address), Some(socket), _) => {
                        announcement::send(socket, address, interface, claim.encode())
                    }
                    (Action::Announce(claim), IpAddr::V6(address), _, Some(responder)) => {
                        responder.announce(address, claim).await
                    }
                    (Action::Probe { address: IpAddr::V4(target), to }, _, Some(socket), _) => {
                        arp::probe(socket, interface, target, to)
                    }
                    (Action::Probe { address: IpAddr::V6(target), .. }, _, _, Some(responder)) => {
                        responder.probe(target, entry.participant.role().claim).await
                    }
                    _ => continue,
                };
                entry.failure = result.as_ref().err().map(failure);
            }
        }
    }

    /// Replies to requests until an advertisement arrives, which it returns with its interface's index.
    async fn receive(&self) -> linux::Result<(u32, Advertisement)> {
        let find = |index: u32, address: IpAddr| {
            let entry = self.addresses.get(&address)?;
            let (_, mac) = entry.interface.filter(|(own, _)| *own == index)?;
            Some((mac, &entry.participant))
        };
        let over_ipv4 = async {
            let socket = self.arp_socket.as_ref()?;
            Some(arp::receive(socket, find).await)
        };
        let mut over_ipv6 = FuturesUnordered::new();
        for (&index, responder) in &self.responders {
            over_ipv6.push(
                responder.receive(move |address| find(index, address).map(|(_, participant)| participant)),
            );
        }
        tokio::select! {
            Some(received) = over_ipv4 => received,
            Some(received) = over_ipv6.next() => received,
            else => std::future::pending().await,
        }
    }
}
