//! Decides when this node needs a new key, and which peers to change. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use linux::netlink::IpNet;
use ordered::CollectOrdered;

use super::PORT;
use crate::routes::peers::Peer;

const KEY_LIFETIME_SECONDS: u64 = 7 * 24 * 3600;
/// WireGuard repeats the handshake every two minutes, and ends a session after three.
const SESSION_SECONDS: u64 = 200;

pub type Key = [u8; 32];

/// A peer as the kernel has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KernelPeer {
    pub key: Key,
    /// What was set, or where the peer's last packet has come from.
    pub endpoint: Option<SocketAddr>,
    pub allowed: BTreeSet<IpNet>,
    /// In Unix seconds; 0 for never.
    pub last_handshake: i64,
}

impl KernelPeer {
    pub fn is_connected(&self, now: Timestamp) -> bool {
        self.last_handshake != 0 && self.last_handshake.abs_diff(now.as_second()) < SESSION_SECONDS
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Without an endpoint, the peer keeps the one that it has.
    Set {
        key: Key,
        endpoint: Option<SocketAddr>,
        allowed: BTreeSet<IpNet>,
    },
    Remove(Key),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    Current,
    /// It works, but is old or has lost its creation time.
    Due,
    /// The kernel has none, or other nodes know another.
    Unusable,
}

/// Not `Debug`, because it has the private key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyCopy {
    ToKernel(Key),
    ToFile(Key),
}

/// The kernel's private key is the one in use. It has none after a boot.
pub fn key_copy(in_kernel: Option<Key>, in_file: Option<Key>) -> Option<KeyCopy> {
    match in_kernel {
        None => in_file.map(KeyCopy::ToKernel),
        Some(key) => (in_file != in_kernel).then_some(KeyCopy::ToFile(key)),
    }
}

pub fn public_key(peer: &Peer) -> Option<Key> {
    STANDARD.decode(peer.public_key.as_ref()?).ok()?.try_into().ok()
}

pub fn key_state(in_kernel: Option<Key>, own: &Peer, now: Timestamp) -> KeyState {
    let is_young = |created: Timestamp| created.as_second().abs_diff(now.as_second()) < KEY_LIFETIME_SECONDS;
    if in_kernel.is_none() || in_kernel != public_key(own) {
        KeyState::Unusable
    } else if own.key_created.is_some_and(is_young) {
        KeyState::Current
    } else {
        KeyState::Due
    }
}

/// Where to send to a peer that has not sent anything yet. Nodes behind one NAT meet inside it.
pub fn endpoint(own: &Peer, peer: &Peer) -> Option<SocketAddr> {
    let is_behind_same_nat = peer.external_ips.iter().any(|address| own.external_ips.contains(address));
    let mut candidates = peer.external_ips.iter().filter(|_| !is_behind_same_nat).chain(&peer.internal_ips);
    let has_family = |address: &&IpAddr| {
        own.internal_ips.iter().chain(&own.external_ips).any(|own| own.is_ipv4() == address.is_ipv4())
    };
    candidates.find(has_family).map(|address| SocketAddr::new(*address, PORT))
}

/// `peers` has the oldest first, which keeps a key that another has copied. A removal comes after the change
/// that takes over its CIDRs.
pub fn changes(own: &Peer, peers: &[&Peer], present: &[KernelPeer], now: Timestamp) -> Vec<Change> {
    let by_key: BTreeMap<Key, &KernelPeer> = present.iter().map(|peer| (peer.key, peer)).collect_map();
    let (mut changes, mut keys, mut cidrs) =
        (Vec::new(), ordered::btree_set(public_key(own)), BTreeSet::new());
    for peer in peers {
        let Some(key) = public_key(peer).filter(|key| keys.insert(*key)) else { continue };
        let allowed: BTreeSet<IpNet> =
            peer.pod_cidrs.iter().copied().filter(|cidr| cidrs.insert(*cidr)).collect_set();
        let found = by_key.get(&key).copied();
        // Only its packets tell the port that a NAT has given it, so that outlives a rotation.
        let former = found.or_else(|| present.iter().find(|old| old.allowed == allowed));
        let learned = former.filter(|old| old.is_connected(now)).and_then(|old| old.endpoint);
        let endpoint = learned.or_else(|| endpoint(own, peer));
        let endpoint = endpoint.filter(|it| found.is_none_or(|old| old.endpoint != Some(*it)));
        if endpoint.is_some() || found.is_none_or(|old| old.allowed != allowed) {
            changes.push(Change::Set { key, endpoint, allowed });
        }
    }
    changes.extend(by_key.into_keys().filter(|key| !keys.contains(key)).map(Change::Remove));
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::peers::example;

    const NOW: i64 = 1_800_000_000;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn with_key(text: &str, key: u8) -> Peer {
        Peer { public_key: Some(STANDARD.encode([key; 32])), ..example(text) }
    }

    #[test]
    fn a_key_is_replaced_when_it_is_old_or_unknown() {
        const DAY: i64 = 24 * 3600;
        for (in_kernel, age, expect) in [
            (Some(1), Some(6 * DAY), KeyState::Current),
            (Some(1), Some(7 * DAY), KeyState::Due),
            // The clock was wrong when it was created.
            (Some(1), Some(-400 * DAY), KeyState::Due),
            (Some(1), None, KeyState::Due),
            (Some(2), Some(0), KeyState::Unusable),
            (None, Some(0), KeyState::Unusable),
        ] {
            let own = Peer { key_created: age.map(|age| at(NOW - age)), ..with_key("here", 1) };
            assert_eq!(
                key_state(in_kernel.map(|key| [key; 32]), &own, at(NOW)),
                expect,
                "{in_kernel:?} {age:?}"
            );
        }
    }

    #[test]
    fn the_key_in_use_is_saved_and_comes_back_after_a_boot() {
        let (old, new) = ([1; 32], [2; 32]);
        for (case, in_kernel, in_file, expect) in [
            ("first start", None, None, None),
            ("first key", Some(old), None, Some(KeyCopy::ToFile(old))),
            ("restart", Some(old), Some(old), None),
            ("rotation", Some(new), Some(old), Some(KeyCopy::ToFile(new))),
            ("boot", None, Some(new), Some(KeyCopy::ToKernel(new))),
        ] {
            assert!(key_copy(in_kernel, in_file) == expect, "{case}");
        }
    }

    #[test]
    fn a_peer_is_first_tried_at_its_external_ip() {
        for (own, peer, expect) in [
            ("10.0.0.1", "10.0.0.2", Some("10.0.0.2:51820")),
            ("10.0.0.1", "10.0.0.2 @192.0.2.2", Some("192.0.2.2:51820")),
            ("10.0.0.1 @192.0.2.1", "10.0.0.2 @192.0.2.2", Some("192.0.2.2:51820")),
            ("10.0.0.1 @192.0.2.2", "10.0.0.2 @192.0.2.2", Some("10.0.0.2:51820")),
            ("fd01::1", "10.0.0.2 fd01::2 @192.0.2.2", Some("[fd01::2]:51820")),
            ("10.0.0.1", "fd01::2", None),
        ] {
            let found = endpoint(&example(own), &example(peer)).map(|it| it.to_string());
            assert_eq!(found.as_deref(), expect, "{own} to {peer}");
        }
    }

    #[test]
    fn peers_follow_the_nodes_and_keep_what_they_have_learned() {
        let own = with_key("here 10.0.0.1", 1);
        let peers = [
            with_key("there 10.244.1.0/24 10.0.0.2", 2),
            // None of these becomes a peer.
            with_key("copy 10.244.2.0/24 10.0.0.3", 2),
            with_key("mirror 10.244.3.0/24 10.0.0.4", 1),
            Peer { public_key: Some("short".into()), ..example("damaged 10.244.4.0/24 10.0.0.5") },
            example("new 10.244.5.0/24 10.0.0.6"),
        ];
        let (configured, learned, cidr) = ("10.0.0.2:51820", "192.0.2.2:40000", "10.244.1.0/24");
        for (present, expect) in [
            (None, "set 2 10.0.0.2:51820;"),
            (Some((2, configured, cidr, 0)), ""),
            (Some((2, learned, cidr, NOW - 130)), ""),
            (Some((2, learned, cidr, NOW - 600)), "set 2 10.0.0.2:51820;"),
            (Some((2, learned, "10.244.9.0/24", NOW)), "set 2 -;"),
            (Some((3, learned, cidr, NOW)), "set 2 192.0.2.2:40000;remove 3;"),
            (Some((3, learned, "10.244.9.0/24", NOW)), "set 2 10.0.0.2:51820;remove 3;"),
        ] {
            let present = Vec::from_iter(present.map(|(key, endpoint, cidr, last_handshake)| KernelPeer {
                key: [key; 32],
                endpoint: endpoint.parse().ok(),
                allowed: [cidr.parse().unwrap()].into(),
                last_handshake,
            }));
            let describe = |change| match change {
                Change::Set { key, endpoint, .. } => {
                    format!("set {} {};", key[0], endpoint.map_or("-".to_owned(), |it| it.to_string()))
                }
                Change::Remove(key) => format!("remove {};", key[0]),
            };
            let changes = changes(&own, &Vec::from_iter(&peers), &present, at(NOW));
            assert_eq!(String::from_iter(changes.into_iter().map(describe)), expect, "{present:?}");
        }
    }
}
