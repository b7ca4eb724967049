//! The cluster domain's DNS records, computed from Services and EndpointSlices.

use super::address_index::AddressIndex;
use super::entry::{Host, Port, ServiceEntry, SliceEntry};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use linux::netlink::IpNet;
use ordered::CollectOrdered;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::str::FromStr;

/// The maximum number of address and port pairs in one answer: more than a message can hold.
const MAX_TARGETS: usize = 4096;

/// The cluster's names.
#[derive(Default)]
pub struct Zone {
    /// Labels of the cluster domain, lower case: `["cluster", "local"]`.
    domain: Vec<String>,
    /// By `NAMESPACE/NAME`.
    services: AddressIndex<ServiceEntry>,
    /// By `NAMESPACE/SERVICE/NAME`.
    slices: AddressIndex<SliceEntry>,
    /// The CIDRs for whose reverse names we are authoritative, even for unknown addresses.
    reverse: Vec<IpNet>,
    ttl: u32,
}

struct Service<'a> {
    namespace: &'a str,
    name: &'a str,
    entry: &'a ServiceEntry,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    pub name: Name,
    pub kind: RecordType,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resolution {
    Records {
        answers: Vec<Record>,
        additionals: Vec<Record>,
    },
    /// A CNAME. Stub resolvers expect the whole chain in one response, so the caller continues with the
    /// target.
    Alias {
        record: Box<Record>,
        target: Name,
    },
    /// The name exists, but has no record of that type; the authority section gets this SOA.
    NoData(Box<Record>),
    /// There is no such name.
    NoSuchName(Box<Record>),
    /// The name is outside the cluster's zones, and must be resolved elsewhere.
    Foreign,
}

impl Zone {
    /// `domain` is for example `cluster.local`. `ttl` is in seconds, and applies to all records and to
    /// NXDOMAIN.
    pub(super) fn configure(&mut self, domain: &str, ttl: u32, reverse: Vec<IpNet>) {
        self.domain = domain.trim_matches('.').to_lowercase().split('.').map(str::to_owned).collect();
        (self.ttl, self.reverse) = (ttl, reverse);
    }

    pub(super) fn set_service(&mut self, key: &str, service: Option<ServiceEntry>) {
        self.services.set(key, service, |service| service.cluster_ips.clone());
    }

    pub(super) fn set_slice(&mut self, key: &str, slice: Option<SliceEntry>) {
        self.slices.set(key, slice, |slice| slice.hosts.iter().map(|host| host.address).collect());
    }

    fn service<'a>(&'a self, namespace: &'a str, name: &'a str) -> Option<Service<'a>> {
        Some(Service { namespace, name, entry: self.services.get(&format!("{namespace}/{name}"))? })
    }

    fn name(&self, labels: &[&str]) -> Option<Name> {
        let all = labels.iter().copied().chain(self.domain.iter().map(String::as_str));
        let mut name = Name::from_labels(all.map(str::as_bytes)).ok()?;
        name.set_fqdn(true);
        Some(name)
    }

    fn record(&self, name: &Name, data: RData) -> Record {
        Record::from_rdata(name.clone(), self.ttl, data)
    }

    /// The SOA record, which sets the negative caching TTL (RFC 2308). The serial is constant, because no
    /// secondary server compares it.
    fn authority(&self) -> Box<Record> {
        let apex = self.name(&[]).unwrap_or_else(Name::root);
        let (server, contact) = (self.name(&["ns", "dns"]), self.name(&["hostmaster"]));
        let soa = SOA::new(
            server.unwrap_or_else(Name::root),
            contact.unwrap_or_else(Name::root),
            1,
            7200,
            1800,
            86400,
            self.ttl,
        );
        Box::new(Record::from_rdata(apex, self.ttl, RData::SOA(soa)))
    }

    fn no_data(&self) -> Resolution {
        Resolution::NoData(self.authority())
    }

    fn no_such_name(&self) -> Resolution {
        Resolution::NoSuchName(self.authority())
    }

    fn records(&self, answers: Vec<Record>) -> Resolution {
        if answers.is_empty() {
            self.no_data()
        } else {
            Resolution::Records { answers, additionals: Vec::new() }
        }
    }

    fn endpoints(&self, service: &Service<'_>) -> impl Iterator<Item = &SliceEntry> + use<'_> {
        self.slices.with_prefix(format!("{}/{}/", service.namespace, service.name))
    }

    fn hosts(&self, service: &Service<'_>) -> impl Iterator<Item = &Host> + use<'_> {
        self.endpoints(service).flat_map(|slice| &slice.hosts)
    }

    /// The address records of the requested type.
    pub(super) fn address_records(
        &self,
        name: &Name,
        addresses: impl IntoIterator<Item = IpAddr>,
        kind: RecordType,
    ) -> Vec<Record> {
        let unique: BTreeSet<IpAddr> = addresses.into_iter().collect();
        unique
            .into_iter()
            .filter_map(|address| match address {
                IpAddr::V4(ip) if matches!(kind, RecordType::A | RecordType::ANY) => {
                    Some(self.record(name, RData::A(A(ip))))
                }
                IpAddr::V6(ip) if matches!(kind, RecordType::AAAA | RecordType::ANY) => {
                    Some(self.record(name, RData::AAAA(AAAA(ip))))
                }
                _ => None,
            })
            .collect()
    }
}

/// Answers a question from the cluster's records. Pure.
pub fn resolve(zone: &Zone, question: &Question) -> Resolution {
    let labels: Vec<String> =
        question.name.iter().map(|l| String::from_utf8_lossy(l).to_lowercase()).collect();
    if let Some(rest) = labels.strip_suffix(zone.domain.as_slice()) {
        let rest: Vec<&str> = rest.iter().map(String::as_str).collect();
        return match rest.as_slice() {
            [] => apex(zone, question),
            ["dns-version"] => {
                let text =
                    TXT::try_new([*b"1.1.0"].into_iter()).ok().filter(|_| question.kind == RecordType::TXT);
                zone.records(text.map(|t| zone.record(&question.name, RData::TXT(t))).into_iter().collect())
            }
            ["svc"] | ["pod"] | ["dns"] => zone.no_data(),
            ["ns", "dns"] => zone.no_data(),
            [namespace, "svc" | "pod"]
                if zone.services.with_prefix(format!("{namespace}/")).next().is_some() =>
            {
                zone.no_data()
            }
            [service, namespace, "svc"] => service_name(zone, question, namespace, service),
            [label, service, namespace, "svc"] => below_service(zone, question, namespace, service, label),
            [port, protocol, service, namespace, "svc"] => {
                port_name(zone, question, namespace, service, protocol, port)
            }
            [dashed, _, "pod"] => match undash(dashed) {
                Some(address) => zone.records(zone.address_records(&question.name, [address], question.kind)),
                None => zone.no_such_name(),
            },
            _ => zone.no_such_name(),
        };
    }
    match reverse_address(&labels) {
        Some(address) => reverse(zone, question, address),
        None => Resolution::Foreign,
    }
}

fn apex(zone: &Zone, question: &Question) -> Resolution {
    match question.kind {
        RecordType::SOA => zone.records(vec![*zone.authority()]),
        RecordType::NS => {
            let server = zone.name(&["ns", "dns"]).map(|n| zone.record(&question.name, RData::NS(NS(n))));
            zone.records(server.into_iter().collect())
        }
        _ => zone.no_data(),
    }
}

/// `SERVICE.NAMESPACE.svc`: the cluster IPs, or a headless Service's ready endpoints. Without any, the name
/// does not exist (specification, 2.4.1).
fn service_name(zone: &Zone, question: &Question, namespace: &str, name: &str) -> Resolution {
    let Some(service) = zone.service(namespace, name) else { return zone.no_such_name() };
    if let Some(target) = external_name(&service) {
        let alias = zone.record(&question.name, RData::CNAME(CNAME(target.clone())));
        return match question.kind {
            RecordType::CNAME | RecordType::ANY => zone.records(vec![alias]),
            // As in CoreDNS, with port 0.
            RecordType::SRV => {
                zone.records(vec![zone.record(&question.name, RData::SRV(SRV::new(0, 100, 0, target)))])
            }
            _ => Resolution::Alias { record: Box::new(alias), target },
        };
    }
    let mut ips = service.entry.cluster_ips.clone();
    if ips.is_empty() {
        ips.extend(zone.hosts(&service).map(|host| host.address));
    }
    if ips.is_empty() {
        return zone.no_such_name();
    }
    // Not in the specification, but CoreDNS answers it, and the members of StatefulSets find one another by it.
    if question.kind == RecordType::SRV {
        return srv_records(zone, question, &service, targets(zone, &service, |_| true));
    }
    zone.records(zone.address_records(&question.name, ips, question.kind))
}

/// `HOSTNAME.SERVICE.NAMESPACE.svc`, as in CoreDNS even for a Service that is not headless, and the empty
/// non-terminal `_PROTOCOL.SERVICE.…` names. NXDOMAIN for those would also deny the port names below them
/// (RFC 8020).
fn below_service(zone: &Zone, question: &Question, namespace: &str, name: &str, label: &str) -> Resolution {
    let Some(service) = zone.service(namespace, name) else { return zone.no_such_name() };
    if external_name(&service).is_some() {
        return zone.no_such_name();
    }
    let named = zone.hosts(&service).filter(|host| host.label() == label);
    let found: Vec<IpAddr> = named.map(|host| host.address).collect();
    if found.is_empty() {
        let protocol = label.strip_prefix('_').unwrap_or(label);
        let has_ports = service.entry.ports.iter().any(|port| port.protocol == protocol);
        return if has_ports { zone.no_data() } else { zone.no_such_name() };
    }
    if question.kind == RecordType::SRV {
        let targets = endpoint_targets(zone, &service, Some(label), |_| true);
        return srv_records(zone, question, &service, targets);
    }
    zone.records(zone.address_records(&question.name, found, question.kind))
}

/// `_PORT._PROTOCOL.SERVICE.NAMESPACE.svc`: SRV records for the Service, or for each endpoint of a headless
/// one, with the targets' addresses as additional records. As in CoreDNS, the underscores are optional, and
/// the name also resolves to those addresses.
fn port_name(
    zone: &Zone,
    question: &Question,
    namespace: &str,
    name: &str,
    protocol: &str,
    port: &str,
) -> Resolution {
    let [protocol, port] = [protocol, port].map(|label| label.strip_prefix('_').unwrap_or(label));
    let Some(service) = zone.service(namespace, name) else { return zone.no_such_name() };
    let targets = targets(zone, &service, |it| it.name.as_deref() == Some(port) && it.protocol == protocol);
    if targets.is_empty() {
        return zone.no_such_name();
    }
    if !matches!(question.kind, RecordType::SRV | RecordType::ANY) {
        return zone.records(zone.address_records(
            &question.name,
            targets.into_values().flatten(),
            question.kind,
        ));
    }
    srv_records(zone, question, &service, targets)
}

/// Addresses by endpoint label (empty for the Service itself) and port.
type Targets = BTreeMap<(String, u16), BTreeSet<IpAddr>>;

/// The targets of the ports that match `predicate`.
fn targets(zone: &Zone, service: &Service<'_>, predicate: impl Fn(&Port) -> bool) -> Targets {
    if external_name(service).is_some() {
        return Targets::new();
    }
    let ips = ordered::btree_set(service.entry.cluster_ips.iter().copied());
    if ips.is_empty() {
        return endpoint_targets(zone, service, None, predicate);
    }
    let ports = service.entry.ports.iter().filter(|port| predicate(port)).take(MAX_TARGETS);
    ports.map(|port| ((String::new(), port.number), ips.clone())).collect_map()
}

/// As [`targets`], for all ready endpoints, or only those with one label.
fn endpoint_targets(
    zone: &Zone,
    service: &Service<'_>,
    only: Option<&str>,
    predicate: impl Fn(&Port) -> bool,
) -> Targets {
    let (mut targets, mut left) = (Targets::new(), MAX_TARGETS);
    for slice in zone.endpoints(service) {
        let numbers =
            Vec::from_iter(slice.ports.iter().filter(|port| predicate(port)).map(|port| port.number));
        let hosts = slice.hosts.iter().map(|host| (host.label(), host.address));
        for (label, address) in hosts.filter(|(label, _)| only.is_none_or(|only| only == label)) {
            for number in numbers.iter().take(left) {
                targets.entry((label.clone(), *number)).or_default().insert(address);
            }
            left = left.saturating_sub(numbers.len());
        }
    }
    targets
}

fn srv_records(zone: &Zone, question: &Question, service: &Service<'_>, targets: Targets) -> Resolution {
    if targets.is_empty() {
        return zone.no_data();
    }
    let Service { namespace, name, .. } = *service;
    // A target with several ports has its addresses listed once.
    let mut seen = BTreeSet::new();
    let weight = u16::try_from(100 / targets.len()).unwrap_or(1).max(1);
    let (mut answers, mut additionals) = (Vec::new(), Vec::new());
    for ((host, number), addresses) in targets {
        let target = match host.as_str() {
            "" => zone.name(&[name, namespace, "svc"]),
            host => zone.name(&[host, name, namespace, "svc"]),
        };
        let Some(target) = target else { continue };
        if seen.insert(host) {
            additionals.extend(zone.address_records(&target, addresses, RecordType::ANY));
        }
        answers.push(zone.record(&question.name, RData::SRV(SRV::new(0, weight, number, target))));
    }
    Resolution::Records { answers, additionals }
}

/// The PTR records of a cluster IP or of a headless Service's endpoint; failing that, as in CoreDNS, of any
/// other endpoint.
fn reverse(zone: &Zone, question: &Question, address: IpAddr) -> Resolution {
    let (mut names, mut others) = (BTreeSet::<Name>::new(), BTreeSet::new());
    for (namespace, name) in zone.services.with_address(address).filter_map(|(key, _)| key.split_once('/')) {
        names.extend(zone.name(&[name, namespace, "svc"]));
    }
    for (key, slice) in zone.slices.with_address(address) {
        let mut parts = key.split('/');
        let Some((namespace, name)) = parts.next().zip(parts.next()) else { continue };
        let Some(service) = zone.service(namespace, name).filter(|it| external_name(it).is_none()) else {
            continue;
        };
        let into = if service.entry.cluster_ips.is_empty() { &mut names } else { &mut others };
        for host in slice.hosts.iter().filter(|host| host.address == address) {
            into.extend(zone.name(&[&host.label(), name, namespace, "svc"]));
        }
    }
    let names = if names.is_empty() { others } else { names };
    if names.is_empty() {
        let ours = zone.reverse.iter().any(|r| r.contains(&address));
        return if ours { zone.no_such_name() } else { Resolution::Foreign };
    }
    if !matches!(question.kind, RecordType::PTR | RecordType::ANY) {
        return zone.no_data();
    }
    zone.records(names.into_iter().map(|n| zone.record(&question.name, RData::PTR(PTR(n)))).collect())
}

fn external_name(service: &Service<'_>) -> Option<Name> {
    let mut name = Name::from_str(service.entry.external_name.as_deref()?).ok()?;
    name.set_fqdn(true);
    Some(name)
}

/// `10-244-0-5` and `fd00--5`.
fn undash(label: &str) -> Option<IpAddr> {
    label.replace('-', ".").parse().ok().or_else(|| label.replace('-', ":").parse().ok())
}

/// The address that `….in-addr.arpa` or `….ip6.arpa` stands for; `None` for other names and partial ones.
fn reverse_address(labels: &[String]) -> Option<IpAddr> {
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    match labels.as_slice() {
        [digits @ .., "in-addr", "arpa"] if digits.len() == 4 => {
            let text: Vec<&str> = digits.iter().rev().copied().collect();
            text.join(".").parse::<std::net::Ipv4Addr>().ok().map(IpAddr::V4)
        }
        [digits @ .., "ip6", "arpa"] if digits.len() == 32 => {
            let nibble = |value: u128, digit: &&str| {
                (digit.len() == 1).then(|| u128::from_str_radix(digit, 16).ok())?.map(|d| value << 4 | d)
            };
            let value = digits.iter().rev().try_fold(0u128, nibble)?;
            Some(IpAddr::V6(value.into()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
