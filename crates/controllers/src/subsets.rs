//! The canonical form of an Endpoints object's subsets: ports that have the same addresses share one subset
//! (upstream's `RepackSubsets`).

use std::collections::BTreeMap;

use api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset};
use ordered::StableSort;

/// Name, protocol, number, application protocol.
type PortKey = (Option<String>, Option<String>, i32, Option<String>);
/// The IP address, and the UID of its target.
type AddressKey = (String, Option<String>);

/// The index of an address, and whether it is ready.
type Member = (usize, bool);

/// The maximum number of address and port pairs. More are dropped. Neither input list has a limit, and only a
/// thousand addresses are kept in the end.
const MAX_PAIRS: usize = 1_000_000;

/// The maximum bytes of repeated addresses. More are dropped. The canonical form can be quadratic: if each
/// port has one address of its own, all shared addresses are repeated for every port, in slices too.
const MAX_REPEATED_BYTES: usize = 32 << 20;

/// The approximate size of an address as an endpoint. Its target reference is unbounded.
fn size(address: &EndpointAddress) -> usize {
    let reference = address.target_ref.iter().flat_map(|to| {
        [&to.api_version, &to.field_path, &to.kind, &to.name, &to.namespace, &to.resource_version, &to.uid]
    });
    let texts = reference.chain([&address.hostname, &address.node_name]);
    512 + texts.flatten().map(String::len).sum::<usize>()
}

/// A builder that collects addresses and ports for the canonical form.
#[derive(Default)]
pub(crate) struct Subsets {
    /// Each distinct address, with the index by which ports refer to it.
    addresses: BTreeMap<AddressKey, (usize, EndpointAddress)>,
    /// The addresses of each port. `None` holds those without ports.
    ports: BTreeMap<Option<PortKey>, Vec<Member>>,
    pairs: usize,
    /// How often an address was dropped from some of its ports.
    left_out: usize,
}

impl Subsets {
    /// Starts from an object's existing subsets.
    pub(crate) fn read(subsets: &[EndpointSubset]) -> Subsets {
        let mut all = Subsets::default();
        for subset in subsets {
            let ports = subset.ports.as_deref().unwrap_or_default();
            for (list, ready) in [(&subset.addresses, true), (&subset.not_ready_addresses, false)] {
                for address in list.iter().flatten() {
                    all.add(address, ports, ready);
                }
            }
        }
        all
    }

    /// Adds an address with its ports, if it has any. Not ready takes precedence over ready.
    pub(crate) fn add(&mut self, address: &EndpointAddress, ports: &[EndpointPort], ready: bool) {
        let uid = address.target_ref.as_ref().and_then(|target| target.uid.clone());
        let next = self.addresses.len();
        // The first occurrence of an address represents all later ones.
        let number =
            self.addresses.entry((address.ip.clone(), uid)).or_insert_with(|| (next, address.clone())).0;
        let text = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let keys =
            ports.iter().map(|p| Some((text(&p.name), text(&p.protocol), p.port, text(&p.app_protocol))));
        for key in keys.chain(ports.is_empty().then_some(None)) {
            if self.pairs == MAX_PAIRS {
                self.left_out += 1;
                break;
            }
            self.ports.entry(key).or_default().push((number, ready));
            self.pairs += 1;
        }
    }

    /// The subsets, and how often an address was left out of one.
    pub(crate) fn pack(mut self) -> (Vec<EndpointSubset>, usize) {
        // Renumber in sorted order, so that the result does not depend on the input order.
        let (mut places, mut addresses) = (vec![0; self.addresses.len()], Vec::new());
        for (number, address) in self.addresses.into_values() {
            places[number] = addresses.len();
            addresses.push(address);
        }
        let mut by_members: BTreeMap<Vec<Member>, Vec<EndpointPort>> = BTreeMap::new();
        for (port, mut members) in self.ports {
            members.iter_mut().for_each(|member| member.0 = places[member.0]);
            // Not ready sorts first, so it survives deduplication.
            members.stable_sort();
            members.dedup_by_key(|member| member.0);
            let port = port.map(|(name, protocol, port, app_protocol)| EndpointPort {
                name,
                protocol,
                port,
                app_protocol,
            });
            by_members.entry(members).or_default().extend(port);
        }
        let (mut stands, mut room, mut subsets) =
            (vec![false; addresses.len()], MAX_REPEATED_BYTES, Vec::new());
        for (members, ports) in by_members {
            let mut subset = EndpointSubset::default();
            for (place, ready) in members {
                if std::mem::replace(&mut stands[place], true) {
                    let Some(left) = room.checked_sub(size(&addresses[place])) else {
                        self.left_out += 1;
                        continue;
                    };
                    room = left;
                }
                let list = if ready { &mut subset.addresses } else { &mut subset.not_ready_addresses };
                list.get_or_insert_default().push(addresses[place].clone());
            }
            if subset.addresses.is_some() || subset.not_ready_addresses.is_some() {
                subset.ports = (!ports.is_empty()).then_some(ports);
                subsets.push(subset);
            }
        }
        (subsets, self.left_out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    /// `TestPackSubsets`, on `[[ready], [not ready], [ports]]`.
    #[test]
    fn packing() {
        let check = |subsets: Value, expect: Value| {
            let address = |text: &Value| {
                let (ip, uid) =
                    text.as_str().unwrap().split_once('/').unwrap_or((text.as_str().unwrap(), ""));
                let target = (!uid.is_empty()).then(|| json!({"uid": uid}));
                json!({"ip": ip, "targetRef": target})
            };
            let list = |all: &Value| all.as_array().unwrap().iter().map(address).collect::<Value>();
            let ports = |all: &Value| {
                all.as_array().unwrap().iter().map(|port| json!({"port": port})).collect::<Value>()
            };
            let read = subsets.as_array().unwrap().iter().map(|s| {
                json!({"addresses": list(&s[0]), "notReadyAddresses": list(&s[1]), "ports": ports(&s[2])})
            });
            let read: Vec<EndpointSubset> = tree::from_value(read.collect::<Value>()).unwrap();
            let (packed, _) = Subsets::read(&read).pack();
            let show = |list: &Option<Vec<EndpointAddress>>| -> Vec<String> {
                let one = |a: &EndpointAddress| match a.target_ref.as_ref().and_then(|t| t.uid.clone()) {
                    Some(uid) => format!("{}/{uid}", a.ip),
                    None => a.ip.clone(),
                };
                list.iter().flatten().map(one).collect()
            };
            let got: Value = packed
                .iter()
                .map(|s| {
                    let ports: Vec<i32> = s.ports.iter().flatten().map(|p| p.port).collect();
                    json!([show(&s.addresses), show(&s.not_ready_addresses), ports])
                })
                .collect();
            assert_eq!(got, expect, "{subsets}");
            assert_eq!(Subsets::read(&packed).pack(), (packed, 0));
        };
        check(json!([]), json!([]));
        check(json!([[["1"], [], []]]), json!([[["1"], [], []]]));
        check(json!([[["1"], [], [80]], [["1"], [], [80]]]), json!([[["1"], [], [80]]]));
        check(json!([[["1"], [], [80]], [["2"], [], [80]]]), json!([[["1", "2"], [], [80]]]));
        check(json!([[["1"], [], [80]], [["1"], [], [81]]]), json!([[["1"], [], [80, 81]]]));
        check(json!([[["1/a"], [], [80]], [["1/b"], [], [80]]]), json!([[["1/a", "1/b"], [], [80]]]));
        check(json!([[["1"], [], [80]], [[], ["1"], [80]]]), json!([[[], ["1"], [80]]]));
        // Two addresses have both ports and a third has only one, so that port has three addresses.
        check(
            json!([[["1", "2"], [], [80, 81]], [["3"], [], [81]]]),
            json!([[["1", "2"], [], [80]], [["1", "2", "3"], [], [81]]]),
        );
        check(
            json!([[["1"], ["2"], [80]], [["1", "2"], [], [81]]]),
            json!([[["1"], ["2"], [80]], [["1", "2"], [], [81]]]),
        );
    }

    #[test]
    fn pairs_beyond_the_most_are_left_out() {
        let address = |ip: &str| EndpointAddress { ip: ip.into(), ..EndpointAddress::default() };
        let mut all = Subsets { pairs: MAX_PAIRS - 2, ..Subsets::default() };
        for ip in ["1", "2", "3"] {
            all.add(&address(ip), &[], true);
        }
        let (packed, left_out) = all.pack();
        assert_eq!(packed[0].addresses, Some(vec![address("1"), address("2")]));
        assert_eq!(left_out, 1);
    }

    #[test]
    fn a_long_reference_keeps_all_its_ports() {
        let address = json!({"ip": "1", "targetRef": {"uid": "u".repeat(1 << 20)}});
        let ports: Value = (1..=100).map(|port: i32| json!({"port": port})).collect();
        let read: Vec<EndpointSubset> =
            tree::from_value(json!([{"addresses": [address], "ports": ports}])).unwrap();
        assert!(Subsets::read(&read).pack() == (read, 0));
    }

    /// Some addresses have all ports, and each port has one of its own.
    #[test]
    fn addresses_are_not_repeated_without_end() {
        let check = |common: &[EndpointAddress], ports: usize| {
            let port = |n: usize| EndpointPort { port: n.try_into().unwrap(), ..EndpointPort::default() };
            let ports: Vec<EndpointPort> = (1..=ports).map(port).collect();
            let mut all = Subsets::default();
            common.iter().for_each(|address| all.add(address, &ports, true));
            for port in &ports {
                let own = EndpointAddress { ip: format!("own{}", port.port), ..EndpointAddress::default() };
                all.add(&own, std::slice::from_ref(port), true);
            }
            let (packed, left_out) = all.pack();
            let copies = packed.iter().flat_map(|subset| subset.addresses.iter().flatten());
            let (own, copies): (Vec<&EndpointAddress>, Vec<&EndpointAddress>) =
                copies.partition(|address| address.ip.starts_with("own"));
            assert_eq!(own.len(), ports.len());
            assert_eq!(copies.len() + left_out, common.len() * ports.len());
            assert_eq!(copies.len() - common.len(), MAX_REPEATED_BYTES / size(&common[0]));
        };
        let plain = |n: i32| EndpointAddress { ip: n.to_string(), ..EndpointAddress::default() };
        check(&(0..300).map(plain).collect::<Vec<_>>(), 300);
        let long = json!({"ip": "1", "targetRef": {"name": "n".repeat(1 << 20)}});
        let long: EndpointAddress = tree::from_value(long).unwrap();
        check(&[long], 100);
    }
}
