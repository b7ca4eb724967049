//! The canonical form of an Endpoints object: every address stands with all the ports that it shares with the same
//! others (upstream's `RepackSubsets`).

use std::collections::BTreeMap;

use api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset};

/// Name, protocol, number, application protocol.
type PortKey = (Option<String>, Option<String>, i32, Option<String>);
/// Address, and the uid of what has it.
type AddressKey = (String, Option<String>);

/// Pairs of an address and a port; more are left out. Neither list has a limit, and only a thousand addresses are kept in the end.
const MOST_PAIRS: usize = 1_000_000;

/// For how many pairs one with this address counts. Each may come to hold a copy, and what it refers to has no limit.
fn weight(address: &EndpointAddress) -> usize {
    let Some(to) = &address.target_ref else { return 1 };
    let texts =
        [&to.api_version, &to.field_path, &to.kind, &to.name, &to.namespace, &to.resource_version, &to.uid];
    let bytes: usize = texts.into_iter().flatten().map(String::len).sum();
    1 + bytes.saturating_sub(256) / 32
}

/// Addresses and their ports under way to their canonical form.
#[derive(Default)]
pub(crate) struct Subsets {
    addresses: BTreeMap<AddressKey, EndpointAddress>,
    /// By port, or for those without any; true for what is ready.
    ports: BTreeMap<Option<PortKey>, BTreeMap<AddressKey, bool>>,
    pairs: usize,
}

impl Subsets {
    /// From what an object has.
    pub(crate) fn read(subsets: &[EndpointSubset]) -> Subsets {
        let mut all = Subsets::default();
        for subset in subsets {
            let ports = subset.ports.as_deref().unwrap_or_default();
            for (list, ready) in [(&subset.addresses, true), (&subset.not_ready_addresses, false)] {
                for address in list.iter().flatten() {
                    match ports {
                        _ if all.pairs >= MOST_PAIRS => return all,
                        [] => all.add(address, None, ready),
                        ports => ports.iter().for_each(|port| all.add(address, Some(port), ready)),
                    }
                }
            }
        }
        all
    }

    /// Adds an address with one port, or one that has none. Not ready anywhere is not ready.
    pub(crate) fn add(&mut self, address: &EndpointAddress, port: Option<&EndpointPort>, ready: bool) {
        if self.pairs >= MOST_PAIRS {
            return;
        }
        let uid = address.target_ref.as_ref().and_then(|target| target.uid.clone());
        let key = (address.ip.clone(), uid);
        let text = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let port = port.map(|p| (text(&p.name), text(&p.protocol), p.port, text(&p.app_protocol)));
        // The first of an address stands for all that come after it, however short those are.
        let kept = self.addresses.entry(key.clone()).or_insert_with(|| address.clone());
        self.pairs += weight(kept);
        *self.ports.entry(port).or_default().entry(key).or_insert(true) &= ready;
    }

    pub(crate) fn pack(self) -> Vec<EndpointSubset> {
        let mut by_addresses: BTreeMap<BTreeMap<AddressKey, bool>, Vec<EndpointPort>> = BTreeMap::new();
        for (port, addresses) in self.ports {
            let ports = by_addresses.entry(addresses).or_default();
            let port = port.map(|(name, protocol, port, app_protocol)| EndpointPort {
                name,
                protocol,
                port,
                app_protocol,
            });
            ports.extend(port);
        }
        let list = |addresses: &BTreeMap<AddressKey, bool>, wanted: bool| {
            let chosen = addresses.iter().filter(|(_, ready)| **ready == wanted);
            let chosen: Vec<_> = chosen.filter_map(|(key, _)| self.addresses.get(key).cloned()).collect();
            (!chosen.is_empty()).then_some(chosen)
        };
        by_addresses
            .into_iter()
            .map(|(addresses, ports)| EndpointSubset {
                addresses: list(&addresses, true),
                not_ready_addresses: list(&addresses, false),
                ports: (!ports.is_empty()).then_some(ports),
            })
            .collect()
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
            let packed = Subsets::read(&read).pack();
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
            assert_eq!(Subsets::read(&packed).pack(), packed);
        };
        check(json!([]), json!([]));
        check(json!([[["1"], [], []]]), json!([[["1"], [], []]]));
        check(json!([[["1"], [], [80]], [["1"], [], [80]]]), json!([[["1"], [], [80]]]));
        check(json!([[["1"], [], [80]], [["2"], [], [80]]]), json!([[["1", "2"], [], [80]]]));
        check(json!([[["1"], [], [80]], [["1"], [], [81]]]), json!([[["1"], [], [80, 81]]]));
        check(json!([[["1/a"], [], [80]], [["1/b"], [], [80]]]), json!([[["1/a", "1/b"], [], [80]]]));
        check(json!([[["1"], [], [80]], [[], ["1"], [80]]]), json!([[[], ["1"], [80]]]));
        // Two have both ports, the third has one of them: that one's addresses are three.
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
        let mut all = Subsets { pairs: MOST_PAIRS - 2, ..Subsets::default() };
        for ip in ["1", "2", "3"] {
            all.add(&address(ip), None, true);
        }
        assert_eq!(all.pack()[0].addresses, Some(vec![address("1"), address("2")]));
    }

    #[test]
    fn a_long_reference_is_not_copied_for_every_port() {
        let address = json!({"ip": "1", "targetRef": {"uid": "u".repeat(1 << 20)}});
        let ports: Value = (1..=100).map(|port: i32| json!({"port": port})).collect();
        let read: Vec<EndpointSubset> =
            tree::from_value(json!([{"addresses": [address], "ports": ports}])).unwrap();
        assert!((1..50).contains(&Subsets::read(&read).ports.len()));
    }

    #[test]
    fn a_long_reference_counts_where_its_address_comes_again_without_it() {
        let long = json!({"ip": "1", "targetRef": {"name": "n".repeat(1 << 20)}});
        let ports: Value = (1..=100).map(|port: i32| json!({"port": port})).collect();
        let subsets = json!([{"addresses": [long]}, {"addresses": [{"ip": "1"}], "ports": ports}]);
        let read: Vec<EndpointSubset> = tree::from_value(subsets).unwrap();
        assert!((2..50).contains(&Subsets::read(&read).ports.len()));
    }
}
