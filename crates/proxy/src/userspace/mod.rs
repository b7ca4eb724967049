//! The `userspace` mode: the proxy itself accepts connections, and opens its own to an endpoint.
//!
//! Each Service port has a relay for each traffic policy, on a free port of the node IP. The rules are those of
//! the iptables mode, with the relay as the only target. So a change of endpoints changes no rule. SCTP has no
//! relay, and is translated by those rules.

mod balancer;
mod relay;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use linux::Error;
use linux::netlink::Netlink;
use shedding::{Pool, Share};
use tasks::Tasks;
use tokio::time::Instant;

use crate::iptables::{self, Ruleset};
use crate::model::{Policy, Protocol, Route, Scope};
use relay::Relay;

/// Whether the family is IPv4, the route's name, and the policy.
type RelayKey = (bool, String, Policy);

pub struct Userspace {
    relays: BTreeMap<RelayKey, Relay>,
    /// The address of the relays, by whether it is IPv4.
    addresses: BTreeMap<bool, IpAddr>,
    /// TCP connections and UDP flows together.
    pool: Pool,
    tasks: Tasks,
}

impl Userspace {
    pub fn new(tasks: Tasks) -> Userspace {
        let pool = Pool::new(Share::SERVICE_RELAYS.capacity());
        Userspace { relays: BTreeMap::new(), addresses: BTreeMap::new(), pool, tasks }
    }
}

/// The relays that `routes` need.
fn relays<'a>(
    scope: Scope<'_>,
    routes: &'a [Route<'a>],
) -> impl Iterator<Item = (RelayKey, &'a Route<'a>)> + use<'a> {
    let ipv4 = scope.ipv4;
    routes.iter().filter(|route| route.port.protocol != Protocol::Sctp).flat_map(move |route| {
        let policies =
            [Policy::Cluster, Policy::Local].into_iter().filter(|it| !route.targets(*it).is_empty());
        policies.map(move |policy| ((ipv4, route.name(), policy), route))
    })
}

/// The node IP, or else any address of the machine that pods can reach.
async fn relay_address(scope: Scope<'_>) -> linux::Result<IpAddr> {
    let is_routable = |address: &IpAddr| match address {
        IpAddr::V4(address) => !address.is_loopback(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    };
    let machine = Netlink::connect()?.addresses().await?.into_iter().map(|own| own.prefix.addr());
    let usable = machine.filter(|address| scope.has(address) && is_routable(address));
    usable.min_by_key(|address| !scope.node.addresses.contains(address)).ok_or_else(|| {
        let family = if scope.ipv4 { "IPv4" } else { "IPv6" };
        Error::new(
            "opening a port for a Service",
            io::Error::other(format!("the machine has no {family} address")),
        )
    })
}

impl Userspace {
    /// Opens the relays that are missing, and gives all of them their targets.
    async fn open(&mut self, scope: Scope<'_>, routes: &[Route<'_>]) -> linux::Result<()> {
        for (key, route) in Vec::from_iter(relays(scope, routes)) {
            let ip = match self.addresses.get(&scope.ipv4) {
                Some(ip) => *ip,
                None => relay_address(scope).await?,
            };
            self.addresses.insert(scope.ipv4, ip);
            let relay = match self.relays.remove(&key).filter(|relay| relay.address.ip() == ip) {
                Some(relay) => relay,
                None => Relay::open(route.port.protocol, ip, self.pool.clone(), &self.tasks)
                    .await
                    .map_err(|error| Error::new(format!("opening a port on {ip} for {}", key.1), error))?,
            };
            let serving = route.port.endpoints.iter().filter(|it| it.ready || it.draining);
            let mut balancer = relay.balancer();
            balancer.targets = route.targets(key.2).to_vec();
            balancer.serving = serving.map(|it| SocketAddr::new(it.address, it.port)).collect();
            balancer.affinity = route.affinity.map(|seconds| Duration::from_secs(seconds.into()));
            drop(balancer);
            self.relays.insert(key, relay);
        }
        Ok(())
    }

    fn rules(&self, scope: Scope<'_>, routes: &[Route<'_>]) -> Ruleset {
        let (mut routes, mut ports) = (routes.to_vec(), Vec::new());
        for route in routes.iter_mut().filter(|route| route.port.protocol != Protocol::Sctp) {
            let (name, protocol) = (route.name(), route.port.protocol);
            for (policy, targets) in
                [(Policy::Cluster, &mut route.cluster), (Policy::Local, &mut route.local)]
            {
                let relay =
                    self.relays.get(&(scope.ipv4, name.clone(), policy)).filter(|_| !targets.is_empty());
                *targets = Vec::from_iter(relay.map(|relay| relay.address));
                ports.extend(relay.map(|relay| (protocol, relay.address)));
            }
            (route.affinity, route.hairpin) = (None, Vec::new());
        }
        let mut rules = iptables::plan(scope, &routes, None);
        // A direct connection would bypass the Service's source ranges, or expose a cluster IP.
        for (protocol, address) in ports {
            iptables::allow_only_translated(scope, &mut rules, &protocol.to_string(), address);
        }
        rules
    }

    pub async fn replace(&mut self, scope: Scope<'_>, routes: &[Route<'_>]) -> linux::Result<()> {
        self.addresses.remove(&scope.ipv4);
        self.open(scope, routes).await?;
        iptables::replace(scope.config, scope.ipv4, &self.rules(scope, routes)).await?;
        let desired = ordered::btree_set(relays(scope, routes).map(|(key, _)| key));
        self.relays.retain(|key, _| key.0 != scope.ipv4 || desired.contains(key));
        Ok(())
    }

    /// Returns whether a rule changed.
    pub async fn update(
        &mut self,
        scope: Scope<'_>,
        old: &[Route<'_>],
        new: &[Route<'_>],
    ) -> linux::Result<bool> {
        self.open(scope, new).await?;
        let has_changed =
            iptables::update(scope.ipv4, &self.rules(scope, old), &self.rules(scope, new)).await?;
        let desired = ordered::btree_set(relays(scope, new).map(|(key, _)| key));
        for (key, _) in relays(scope, old).filter(|(key, _)| !desired.contains(key)) {
            self.relays.remove(&key);
        }
        Ok(has_changed)
    }

    pub fn forget_expired_clients(&self) {
        self.relays.values().for_each(|relay| relay.balancer().forget_expired(Instant::now()));
    }
}
