//! Allocates the cluster IPs and node ports of Services, correctly under concurrent writes. Follows
//! upstream's `registry/core/service/storage/alloc.go`.
//!
//! A write reserves what it needs ([`Allocators::reserve`]), writes to the store, and then commits. A failed
//! write releases its reservation.
//!
//! An IP is held by its IPAddress object, which is created and deleted in the same transaction as its Service
//! (`registry::core::service::addresses`). So servers that share a store cannot allocate an IP twice, and
//! none leaks. IPs come from the ServiceCIDRs that are ready. `service::repair` undoes outside changes to
//! IPAddresses, and creates them for Services that predate them. A node port is held in the same way, by a
//! key that is not an API object (`service::node_ports`).

mod carry_over;
pub(crate) mod counts;
mod families;
pub(crate) mod range;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use apimachinery::{
    clock::Entropy,
    field::{self, Path},
    status::Status,
};
use ipnet::IpNet;
use ordered::{CollectOrdered, StableSort};
use tokio::sync::Notify;
use tree::{Value, json};

use self::{
    counts::{Counts, DYNAMIC, STATIC},
    range::{Range, static_band},
};

/// A CIDR, such as `10.96.0.0/12`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cidr(pub IpNet);

/// The error for text that is not a [`Cidr`].
#[derive(Debug, thiserror::Error)]
#[error("invalid CIDR address: {0}")]
pub struct CidrError(String);

impl FromStr for Cidr {
    type Err = CidrError;

    fn from_str(text: &str) -> Result<Self, CidrError> {
        // `IpNet`'s own parser accepts leading zeros, which Go refuses here.
        let parse =
            |(address, length): (&str, &str)| IpNet::new(address.parse().ok()?, length.parse().ok()?).ok();
        let network = text.split_once('/').and_then(parse).ok_or_else(|| CidrError(text.to_owned()))?;
        Ok(Self(network.trunc()))
    }
}

impl std::fmt::Display for Cidr {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl Cidr {
    /// The first address that a Service may have; the `kubernetes` Service holds it.
    pub fn first(&self) -> IpAddr {
        address_of(number(self.0.addr()) + 1, self.0.addr().is_ipv6())
    }

    pub fn contains(&self, address: &IpAddr) -> bool {
        self.0.contains(address)
    }

    /// The usable addresses: without the first, for IPv4 without the last.
    pub(crate) fn range(&self) -> Range {
        let host_bits = u32::from(self.0.max_prefix_len() - self.0.prefix_len());
        let unusable = if self.0.addr().is_ipv4() { 2 } else { 1 };
        // Upstream counts in 64 bits.
        let size = 1u128.checked_shl(host_bits.min(64)).unwrap_or(0).saturating_sub(unusable);
        Range::new(number(self.0.addr()) + 1, size, static_band(size, 16, 256))
    }

    /// `IPv4` or `IPv6`.
    fn family(&self) -> &'static str {
        family(&self.0.addr())
    }
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u32::from(v4).into(),
        IpAddr::V6(v6) => v6.into(),
    }
}

fn address_of(number: u128, v6: bool) -> IpAddr {
    if v6 { Ipv6Addr::from(number).into() } else { Ipv4Addr::from(number as u32).into() }
}

pub(crate) fn family(address: &IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

#[derive(Default)]
pub(crate) struct State {
    /// IPs reserved by writes in progress.
    reserved: BTreeSet<IpAddr>,
    /// IPs of stored Services that have no IPAddress yet.
    unlisted: BTreeSet<IpAddr>,
    /// The same for node ports.
    reserved_ports: BTreeSet<u16>,
    unlisted_ports: BTreeSet<u16>,
    pub(crate) counts: Counts,
}

/// The cluster IP and node port allocators.
pub struct Allocators {
    state: Mutex<State>,
    /// The cluster's families, the default one first.
    families: Vec<&'static str>,
    port_range: (u16, u16),
    pub(crate) ports: Range,
    entropy: Arc<dyn Entropy>,
    /// Notified when a write leaves node port keys for the repair to write.
    pub(crate) left_over: Notify,
}

/// The stored state that an allocation checks, in addition to reservations.
pub struct Addresses<'a> {
    /// Where addresses may come from, in the order in which they are tried.
    pub ranges: Vec<Cidr>,
    /// Whether an IPAddress exists for an IP.
    pub listed: &'a dyn Fn(&IpAddr) -> bool,
    /// Whether a key exists for a node port.
    pub port_listed: &'a dyn Fn(u16) -> bool,
}

impl Allocators {
    /// `cidrs`: one range, or one of each family (the first is the default); `ports`: first and last node
    /// port.
    pub fn new(cidrs: &[Cidr], ports: (u16, u16), entropy: Arc<dyn Entropy>) -> Self {
        let size = u128::from(ports.1.saturating_sub(ports.0)) + 1;
        let range = Range::new(ports.0.into(), size, static_band(size, 32, 128));
        let families = cidrs.iter().map(Cidr::family).collect();
        Self {
            state: Mutex::default(),
            families,
            port_range: ports,
            ports: range,
            entropy,
            left_over: Notify::new(),
        }
    }

    /// At startup, marks as taken the IPs and ports of a stored Service that have no key in the store.
    /// Conflicts between stored Services are left alone.
    pub fn restore(&self, service: &Value, known: &Addresses<'_>) {
        let mut state = self.lock();
        state.unlisted.extend(held_addresses(service).into_iter().filter(|address| !(known.listed)(address)));
        state
            .unlisted_ports
            .extend(held_ports(service).into_iter().filter(|port| !(known.port_listed)(*port)));
    }

    /// After a repair, forgets the IPs and ports that now have keys in the store.
    pub fn settle(&self, known: &Addresses<'_>) {
        let mut state = self.lock();
        state.unlisted.retain(|address| !(known.listed)(address));
        state.unlisted_ports.retain(|port| !(known.port_listed)(*port));
        state.counts.retain(&known.ranges);
    }

    /// Adds the dual-stack fields to a Service from before v1.20, which has only `clusterIP`.
    pub fn fill_old(&self, service: &mut Value) {
        if service["spec"]["type"] != "ExternalName" && service["spec"]["ipFamilies"][0].is_null() {
            carry_over::addresses(service, &Value::Null);
            families::fill_old(&self.families, service);
        }
    }

    /// Releases the IPs and ports of a deleted Service.
    pub fn release(&self, service: &Value) {
        self.written(&[], &held_addresses(service), &held_ports(service));
    }

    /// Records a committed write that has `taken` these node ports, and released `addresses` and `ports`.
    fn written(&self, taken: &[u16], addresses: &[IpAddr], ports: &[u16]) {
        let unwritten = &taken[with_service(taken).len()..];
        let mut state = self.lock();
        state.unlisted.retain(|address| !addresses.contains(address));
        state.unlisted_ports.retain(|port| !ports.contains(port));
        state.unlisted_ports.extend(unwritten);
        if !unwritten.is_empty() || with_service(ports).len() < ports.len() {
            self.left_over.notify_one();
        }
    }

    /// Fills in the IPs and node ports of a Service that is about to be created (`old` is `None`) or updated.
    /// A dry run reserves nothing. The reservation is released unless it is committed.
    ///
    /// # Errors
    /// 422 if a requested value is unavailable, 500 if a range is full.
    pub fn reserve(
        self: &Arc<Self>,
        service: &mut Value,
        old: Option<&Value>,
        dry_run: bool,
        known: &Addresses<'_>,
    ) -> Result<Reservation, Status> {
        let mut reservation = Reservation {
            allocators: self.clone(),
            dry_run,
            addresses: Vec::new(),
            ports: Vec::new(),
            shown: BTreeSet::new(),
            obsolete_addresses: Vec::new(),
            obsolete_ports: Vec::new(),
        };
        carry_over::addresses(service, old.unwrap_or(&Value::Null));
        if let Some(old) = old {
            carry_over::ports(service, old);
        }
        let mut state = self.lock();
        families::fill(&self.families, service, old)?;
        self.addresses(&mut state, service, old, &mut reservation, known)?;
        self.ports(&mut state, service, old, &mut reservation, known)?;
        drop(state);
        Ok(reservation)
    }

    fn addresses(
        &self,
        state: &mut State,
        service: &mut Value,
        old: Option<&Value>,
        reservation: &mut Reservation,
        known: &Addresses<'_>,
    ) -> Result<(), Status> {
        let external = |s: &Value| s["spec"]["type"] == "ExternalName";
        if let Some(old) = old {
            if external(service) {
                if !external(old) {
                    reservation.obsolete_addresses = held_addresses(old);
                }
                return Ok(());
            }
            if !external(old) && is_headless(old) {
                return Ok(());
            }
        }
        if external(service) || is_headless(service) {
            return Ok(());
        }
        let kept = old.filter(|o| !external(o)).map(held_addresses).unwrap_or_default();
        let families = strings(&service["spec"]["ipFamilies"]);
        let mut addresses = strings(&service["spec"]["clusterIPs"]);
        let shown = service["spec"]["clusterIPs"].clone();
        for (index, family) in families.iter().enumerate() {
            let requested = addresses.get(index).cloned().unwrap_or_default();
            if !self.families.contains(&family.as_str()) {
                continue;
            }
            if !requested.is_empty() {
                // An unchanged value is not parsed: upstream once stored addresses with leading zeros.
                if old.is_some_and(|old| old["spec"]["clusterIPs"][index] == requested.as_str()) {
                    continue;
                }
                let address: IpAddr = requested.parse().map_err(|_| {
                    Status::internal(format_args!("failed to parse service IP {}", field::quote(&requested)))
                })?;
                // Validation rejects a change of an existing IP.
                if index < kept.len() {
                    continue;
                }
                // The first or last address of one range may be a usable address of a wider range.
                let gives = |cidr: &&Cidr| cidr.contains(&address) && cidr.range().contains(number(address));
                let range = known.ranges.iter().find(gives);
                let taken = match range {
                    None => Err("the provided network does not match the current range"),
                    Some(_) if reservation.dry_run => Ok(()),
                    Some(_) if state.is_taken(&address, known) => Err("provided IP is already allocated"),
                    Some(_) => Ok(()),
                };
                if let Some(range) = range.filter(|_| !reservation.dry_run) {
                    state.counts.address(range, STATIC, taken.is_ok());
                }
                taken.map_err(|why| {
                    invalid_addresses(service, &shown, format!("failed to allocate IP {requested}: {why}"))
                })?;
                if !reservation.dry_run {
                    state.reserved.insert(address);
                    reservation.addresses.push(address);
                }
                continue;
            }
            let mut ranges = known.ranges.iter().filter(|cidr| cidr.family() == family);
            let v6 = family == "IPv6";
            let found = match reservation.dry_run {
                true => ranges.next().map(|cidr| cidr.0.addr()),
                false => ranges.find_map(|cidr| {
                    let taken = |number| state.is_taken(&address_of(number, v6), known);
                    let free = cidr.range().free(&*self.entropy, taken);
                    state.counts.address(cidr, DYNAMIC, free.is_some());
                    Some(address_of(free?, v6))
                }),
            };
            let address = found.ok_or_else(|| {
                Status::internal(format_args!(
                    "failed to allocate a serviceIP for Service {}: range is full",
                    field::quote(service["metadata"]["name"].as_str().unwrap_or_default()),
                ))
            })?;
            if !reservation.dry_run {
                state.reserved.insert(address);
                reservation.addresses.push(address);
            }
            if addresses.len() <= index {
                addresses.resize(index + 1, String::new());
            }
            addresses[index] = address.to_string();
        }
        if let Some(old) = old.filter(|o| !external(o)) {
            let now: Vec<IpAddr> = addresses.iter().filter_map(|a| a.parse().ok()).collect();
            reservation.obsolete_addresses =
                held_addresses(old).into_iter().filter(|a| !now.contains(a)).collect();
        }
        if let Some(first) = addresses.first() {
            service["spec"]["clusterIP"] = json!(first);
            service["spec"]["clusterIPs"] = json!(addresses);
        }
        Ok(())
    }

    fn ports(
        &self,
        state: &mut State,
        service: &mut Value,
        old: Option<&Value>,
        reservation: &mut Reservation,
        known: &Addresses<'_>,
    ) -> Result<(), Status> {
        let held = old.map(held_ports).unwrap_or_default();
        let kind = service["spec"]["type"].as_str().unwrap_or_default().to_owned();
        let name = service["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        if matches!(kind.as_str(), "NodePort" | "LoadBalancer") {
            let allocate = kind == "NodePort" || service["spec"]["allocateLoadBalancerNodePorts"] != false;
            let mut ports = match service["spec"]["ports"].take() {
                Value::Array(ports) => ports,
                _ => tree::List::new(),
            };
            // Ports with the same number and different protocols share a node port.
            let mut by_port: BTreeMap<i64, u16> = BTreeMap::new();
            let asking = ports.iter().rev().filter(|port| old.is_none() && node_port(port) != 0);
            let requested_ports: BTreeMap<i64, u16> =
                asking.map(|port| (port["port"].as_i64().unwrap_or_default(), node_port(port))).collect_map();
            for index in 0..ports.len() {
                let own = node_port(&ports[index]);
                let refuse = |desired: i64, why: String| {
                    let path = Path::new("spec.ports");
                    let error = field::Error::invalid(&path.index(index).child("nodePort"), desired, why);
                    Status::invalid("", "Service", &name, &[error])
                };
                if let Some(desired) =
                    ports[index]["nodePort"].as_i64().filter(|desired| *desired != i64::from(own))
                {
                    return Err(refuse(desired, self.out_of_range()));
                }
                if own == 0 && !allocate {
                    continue;
                }
                let number = ports[index]["port"].as_i64().unwrap_or_default();
                let shared = by_port.get(&number).copied();
                let requested = match (own, shared) {
                    (0, Some(shared)) => {
                        ports[index]["nodePort"] = json!(shared);
                        continue;
                    }
                    (own, Some(shared)) if own == shared => continue,
                    (0, None) => requested_ports.get(&number).copied(),
                    (own, _) => Some(own),
                };
                let given = match requested {
                    Some(desired) if held.contains(&desired) => desired,
                    // Only an update may give one node port to ports of different numbers.
                    Some(desired) if reservation.has_port(desired) => match old {
                        Some(_) => desired,
                        None => return Err(refuse(desired.into(), PORT_TAKEN.into())),
                    },
                    Some(desired) => {
                        self.take_port(state, desired, reservation, known)
                            .map_err(|why| refuse(desired.into(), why))?;
                        desired
                    }
                    None => self.next_port(state, reservation, known).map_err(|why| {
                        Status::internal(format_args!("failed to allocate a nodePort: {why}"))
                    })?,
                };
                ports[index]["nodePort"] = json!(given);
                by_port.entry(number).or_insert(given);
            }
            service["spec"]["ports"] = Value::Array(ports);
        }
        if needs_health_check(service) && !old.is_some_and(needs_health_check) {
            let desired = service["spec"]["healthCheckNodePort"].as_i64().unwrap_or(0);
            if desired == 0 {
                let port = self.next_port(state, reservation, known).map_err(|why| {
                    Status::internal(format_args!("failed to allocate a HealthCheck NodePort 0: {why}"))
                })?;
                service["spec"]["healthCheckNodePort"] = json!(port);
            } else if let Ok(desired) = u16::try_from(desired) {
                // Validation rejects values that are not port numbers.
                self.take_port(state, desired, reservation, known).map_err(|why| {
                    Status::internal(format_args!(
                        "failed to allocate requested HealthCheck NodePort {desired}: {why}"
                    ))
                })?;
            }
        }
        let now = held_ports(service);
        reservation.obsolete_ports = held.into_iter().filter(|port| !now.contains(port)).collect();
        Ok(())
    }

    fn take_port(
        &self,
        state: &mut State,
        port: u16,
        reservation: &mut Reservation,
        known: &Addresses<'_>,
    ) -> Result<(), String> {
        let (within, taken) = (self.ports.contains(port.into()), state.is_port_taken(port, known));
        // Upstream's dry run only checks whether the port is taken.
        if !reservation.dry_run {
            state.counts.port(STATIC, within && !taken);
            if !within {
                return Err(self.out_of_range());
            }
        }
        if taken {
            return Err(PORT_TAKEN.into());
        }
        reservation.hold_port(state, port);
        Ok(())
    }

    fn out_of_range(&self) -> String {
        let (first, last) = self.port_range;
        format!("provided port is not in the valid range. The range of valid ports is {first}-{last}")
    }

    fn next_port(
        &self,
        state: &mut State,
        reservation: &mut Reservation,
        known: &Addresses<'_>,
    ) -> Result<u16, &'static str> {
        let free = self.ports.free(&*self.entropy, |port| {
            reservation.shown.contains(&(port as u16)) || state.is_port_taken(port as u16, known)
        });
        if !reservation.dry_run {
            state.counts.port(DYNAMIC, free.is_some());
        }
        let port = free.ok_or("range is full")? as u16;
        reservation.hold_port(state, port);
        Ok(port)
    }

    fn give_back(&self, addresses: &[IpAddr], ports: &[u16]) {
        let mut state = self.lock();
        for address in addresses {
            state.reserved.remove(address);
        }
        for port in ports {
            state.reserved_ports.remove(port);
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_taken(&self, address: &IpAddr, known: &Addresses<'_>) -> bool {
        self.reserved.contains(address) || self.unlisted.contains(address) || (known.listed)(address)
    }

    fn is_port_taken(&self, port: u16, known: &Addresses<'_>) -> bool {
        self.reserved_ports.contains(&port)
            || self.unlisted_ports.contains(&port)
            || (known.port_listed)(port)
    }
}

const PORT_TAKEN: &str = "provided port is already allocated";

/// The IPs and ports that are reserved for a write in progress.
#[must_use = "dropping a reservation releases its IPs and ports"]
pub struct Reservation {
    allocators: Arc<Allocators>,
    dry_run: bool,
    addresses: Vec<IpAddr>,
    ports: Vec<u16>,
    /// The ports chosen by a dry run, so that it finds the range full whenever a real write would.
    shown: BTreeSet<u16>,
    obsolete_addresses: Vec<IpAddr>,
    obsolete_ports: Vec<u16>,
}

impl Reservation {
    /// The IPs that this write takes, and those that it releases.
    pub fn changes(&self) -> (&[IpAddr], &[IpAddr]) {
        if self.dry_run { (&[], &[]) } else { (&self.addresses, &self.obsolete_addresses) }
    }

    /// The same for node ports.
    pub fn port_changes(&self) -> (&[u16], &[u16]) {
        if self.dry_run { (&[], &[]) } else { (&self.ports, &self.obsolete_ports) }
    }

    fn has_port(&self, port: u16) -> bool {
        self.ports.contains(&port) || self.shown.contains(&port)
    }

    /// A dry run reports a port, but does not reserve it.
    fn hold_port(&mut self, state: &mut State, port: u16) {
        if self.dry_run {
            self.shown.insert(port);
        } else {
            state.reserved_ports.insert(port);
            self.ports.push(port);
        }
    }

    /// Marks the write as committed. The store now holds the allocations, so the in-memory reservation is
    /// dropped.
    pub fn commit(self) {
        if !self.dry_run {
            self.allocators.written(&self.ports, &self.obsolete_addresses, &self.obsolete_ports);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if !self.addresses.is_empty() || !self.ports.is_empty() {
            self.allocators.give_back(&self.addresses, &self.ports);
        }
    }
}

fn invalid_addresses(service: &Value, shown: &Value, why: String) -> Status {
    let path = Path::new("spec");
    let error = field::Error::invalid(&path.child("clusterIPs"), shown.clone(), why);
    Status::invalid("", "Service", service["metadata"]["name"].as_str().unwrap_or_default(), &[error])
}

fn is_headless(service: &Value) -> bool {
    service["spec"]["clusterIPs"][0] == "None" || service["spec"]["clusterIP"] == "None"
}

fn needs_health_check(service: &Value) -> bool {
    service["spec"]["type"] == "LoadBalancer" && service["spec"]["externalTrafficPolicy"] == "Local"
}

fn strings(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn node_port(port: &Value) -> u16 {
    port["nodePort"].as_u64().and_then(|p| u16::try_from(p).ok()).unwrap_or(0)
}

pub(crate) fn held_addresses(service: &Value) -> Vec<IpAddr> {
    if service["spec"]["type"] == "ExternalName" {
        return Vec::new();
    }
    let mut addresses = strings(&service["spec"]["clusterIPs"]);
    if addresses.is_empty() {
        addresses.extend(service["spec"]["clusterIP"].as_str().map(str::to_owned));
    }
    addresses.iter().filter_map(|a| a.parse().ok()).collect()
}

pub(crate) fn held_ports(service: &Value) -> Vec<u16> {
    let mut ports: Vec<u16> = service["spec"]["ports"]
        .as_array()
        .into_iter()
        .flatten()
        .map(node_port)
        .filter(|p| *p != 0)
        .collect();
    if needs_health_check(service) {
        let health = service["spec"]["healthCheckNodePort"].as_u64().unwrap_or(0) as u16;
        ports.extend((health != 0).then_some(health));
    }
    ports.stable_sort();
    ports.dedup();
    ports
}

/// The ports whose keys are written in the Service's transaction. The limit exceeds the default range, and
/// still fits into an etcd request. A repair writes the other keys right afterwards.
pub(crate) fn with_service(ports: &[u16]) -> &[u16] {
    &ports[..ports.len().min(3000)]
}

#[cfg(test)]
mod tests;
