//! Cuts isolated pods off while the table is missing, as after `nft flush ruleset`.
//!
//! The table marks the packets that it has checked. Classic BPF filters, which a firewall cannot remove, drop
//! the packets of isolated pods that lack the mark. They see every packet on its way out of the bridge: at each
//! port towards a pod, and at the bridge's own interface towards the node and beyond.
//!
//! A chain sets a mark only together with its check, so a packet that is under way when the table comes or goes
//! is either checked or dropped. A node without isolated pods has no filters.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use linux::netlink::{Hook, Instruction, Netlink};
use nix::libc::{self, BPF_ABS, BPF_B, BPF_H, BPF_JA, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W};
use ordered::CollectOrdered;

// Neither bit is in the marks of kube-proxy (0xc000), portmap (0x2000), Calico and Tailscale (0xffff0000), or
// wg-quick (0xca6c).
pub const EGRESS_CHECKED: u32 = 0x1000;
pub const INGRESS_CHECKED: u32 = 0x0400;

/// The addresses of a node's pods, by what the filters do with unmarked packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Isolation {
    /// The pods that are isolated for egress.
    pub denied_sources: BTreeSet<IpAddr>,
    /// The node's addresses on the bridge, behind which masquerading can hide those pods. Empty without them.
    pub gateways: BTreeSet<IpAddr>,
    /// The pods that are not isolated for ingress; `None` if that is all of them. Listing the others would let
    /// broadcasts, multicasts and link-local packets reach them.
    pub allowed_destinations: Option<BTreeSet<IpAddr>>,
}

/// The filters in the kernel.
pub struct Interlock {
    bridge: String,
    /// With the indexes of the interfaces. `None` at first, and after an error.
    applied: Option<(Isolation, BTreeSet<u32>)>,
}

impl Interlock {
    pub fn new(bridge: &str) -> Interlock {
        Interlock { bridge: bridge.to_owned(), applied: None }
    }

    /// Call it after the table is applied, which must mark what the filters expect.
    pub async fn apply(&mut self, isolation: Isolation) -> linux::Result<()> {
        let current = self.applied.take().filter(|(old, _)| *old == isolation).map(|(_, indexes)| indexes);
        let indexes = match current {
            Some(indexes) if isolation == Isolation::default() => indexes,
            current => self.update_interfaces(&isolation, &current.unwrap_or_default()).await?,
        };
        self.applied = Some((isolation, indexes));
        Ok(())
    }

    /// Call it before the table is removed.
    pub async fn remove(&mut self) -> linux::Result<()> {
        self.apply(Isolation::default()).await
    }

    /// Updates the interfaces that are not in `current`, and returns the indexes of all.
    async fn update_interfaces(
        &self,
        isolation: &Isolation,
        current: &BTreeSet<u32>,
    ) -> linux::Result<BTreeSet<u32>> {
        let netlink = Netlink::connect()?;
        let Some(bridge) = netlink.link(&self.bridge).await? else { return Ok(BTreeSet::new()) };
        let egress = isolation.egress_check(bridge.mac.try_into().unwrap_or_default());
        let to_pod = program([egress.clone(), isolation.ingress_check()].concat());
        let to_node = program(egress);
        let ports = netlink.veth_ports(&self.bridge).await?;
        let ports = ports.iter().map(|port| (port.index, Hook::Egress, &to_pod));
        let filters = Vec::from_iter(ports.chain([(bridge.index, Hook::Ingress, &to_node)]));
        let mut result = Ok(filters.iter().map(|filter| filter.0).collect_set());
        for (index, hook, program) in filters {
            let updated = match program {
                _ if current.contains(&index) => continue,
                Some(program) => netlink.set_filter(index, hook, program).await,
                None => netlink.delete_filter(index, hook).await,
            };
            result = updated.and(result);
        }
        result
    }
}

type Program = Vec<Instruction>;

// Offsets in an Ethernet frame.
const SOURCE_MAC: u32 = 6;
const ETHER_TYPE: u32 = 12;
const IPV4_LENGTH: u32 = 16;
const IPV4_PROTOCOL: u32 = 23;
const IPV6_PAYLOAD_LENGTH: u32 = 18;
const IPV6_NEXT_HEADER: u32 = 20;
const IPV6_HOP_LIMIT: u32 = 21;
const ICMPV6_TYPE: u32 = 54;
/// For IPv4 and for IPv6.
const SOURCE: [u32; 2] = [26, 22];
const DESTINATION: [u32; 2] = [30, 38];
const TCP_FLAGS: [u32; 2] = [47, 67];
const MARK: u32 = (libc::SKF_AD_OFF + libc::SKF_AD_MARK) as u32;

const LINK_LOCAL_PREFIX: u32 = 0xfe80;
const RST_AND_ACK: u32 = 0x14;
/// Of IPv4 and of TCP, without options.
const HEADER_BYTES: u32 = 20;
/// The ICMPv6 types of neighbour solicitations and advertisements.
const NEIGHBOUR_DISCOVERY: [u32; 2] = [135, 136];

/// `TC_ACT_UNSPEC`, so that other filters still see the frame.
const PASS: u32 = u32::MAX;
/// `TC_ACT_SHOT`.
const DROP: u32 = 2;

impl Isolation {
    fn egress_check(&self, bridge_mac: [u8; 6]) -> Program {
        if self.denied_sources.is_empty() {
            return Program::new();
        }
        let isolated = match_addresses(SOURCE, &self.denied_sources, DROP);
        // These two kinds of address tell nothing about the sender.
        let link_local = when_ipv6(when(BPF_H, SOURCE[1], LINK_LOCAL_PREFIX, verdict(DROP)));
        let masqueraded = match_addresses(SOURCE, &self.gateways, DROP);
        // A frame that stays on the bridge keeps its pod's MAC address. The node's own have the bridge's.
        let [a, b, c, d, e, f] = bridge_mac;
        let skip = vec![jump(BPF_JA, masqueraded.len() as u32, [0, 0])];
        let skip = when(BPF_H, SOURCE_MAC + 4, u16::from_be_bytes([e, f]).into(), skip);
        let skip = when(BPF_W, SOURCE_MAC, u32::from_be_bytes([a, b, c, d]), skip);
        unless_marked(EGRESS_CHECKED, [isolated, link_local, skip, masqueraded].concat())
    }

    fn ingress_check(&self) -> Program {
        let Some(allowed) = &self.allowed_destinations else { return Program::new() };
        let checks = [match_addresses(DESTINATION, allowed, PASS), pass_refusal(), verdict(DROP)];
        unless_marked(INGRESS_CHECKED, checks.concat())
    }
}

/// The reset of a `reject` rule, as for a Service without endpoints, goes straight to the bridge's port, so no chain
/// marks it. It has no payload, and opens nothing.
fn pass_refusal() -> Program {
    let [ipv4, ipv6] = TCP_FLAGS.map(|flags| when(BPF_B, flags, RST_AND_ACK, verdict(PASS)));
    let tcp = libc::IPPROTO_TCP as u32;
    let ipv4 = when(BPF_H, IPV4_LENGTH, 2 * HEADER_BYTES, when(BPF_B, IPV4_PROTOCOL, tcp, ipv4));
    let ipv6 = when(BPF_H, IPV6_PAYLOAD_LENGTH, HEADER_BYTES, when(BPF_B, IPV6_NEXT_HEADER, tcp, ipv6));
    [when(BPF_H, ETHER_TYPE, libc::ETH_P_IP as u32, ipv4), when_ipv6(ipv6)].concat()
}

/// `None` if it would drop nothing.
fn program(checks: Program) -> Option<Program> {
    (!checks.is_empty()).then(|| [pass_address_resolution(), checks, verdict(PASS)].concat())
}

fn pass_address_resolution() -> Program {
    let by_type = NEIGHBOUR_DISCOVERY.map(|kind| when(BPF_B, ICMPV6_TYPE, kind, verdict(PASS))).concat();
    let unrouted = when(BPF_B, IPV6_HOP_LIMIT, 255, by_type);
    let discovery = when_ipv6(when(BPF_B, IPV6_NEXT_HEADER, libc::IPPROTO_ICMPV6 as u32, unrouted));
    [when(BPF_H, ETHER_TYPE, libc::ETH_P_ARP as u32, verdict(PASS)), discovery].concat()
}

/// Returns `action` if the frame has one of the addresses. A program holds 4096 instructions, so the addresses
/// that differ only in their last word take one each.
fn match_addresses(offsets: [u32; 2], addresses: &BTreeSet<IpAddr>, action: u32) -> Program {
    let mut ipv4 = Vec::new();
    let mut ipv6: BTreeMap<[u32; 3], Vec<u32>> = BTreeMap::new();
    for address in addresses {
        match address {
            IpAddr::V4(address) => ipv4.push(address.to_bits()),
            IpAddr::V6(address) => {
                let [prefix @ .., last] = [96, 64, 32, 0].map(|shift| (address.to_bits() >> shift) as u32);
                ipv6.entry(prefix).or_default().push(last);
            }
        }
    }
    let by_prefix = ipv6.iter().flat_map(|(prefix, last_words)| {
        let words = prefix.iter().zip((offsets[1]..).step_by(4));
        let last = match_words(offsets[1] + 12, last_words, action);
        words.fold(last, |then, (word, offset)| when(BPF_W, offset, *word, then))
    });
    let ipv4 = when(BPF_H, ETHER_TYPE, libc::ETH_P_IP as u32, match_words(offsets[0], &ipv4, action));
    [ipv4, when_ipv6(by_prefix.collect())].concat()
}

fn match_words(offset: u32, words: &[u32], action: u32) -> Program {
    let mut program = vec![load(BPF_W, offset)];
    // A comparison skips at most 255 instructions.
    for chunk in words.chunks(u8::MAX.into()) {
        let distances = (1..=chunk.len() as u8).rev();
        program.extend(chunk.iter().zip(distances).map(|(word, it)| jump(BPF_JEQ, *word, [it, 0])));
        program.push(jump(BPF_JA, 1, [0, 0]));
        program.extend(verdict(action));
    }
    program
}

/// Runs `then` if the frame has `value` at `offset`.
fn when(size: u32, offset: u32, value: u32, then: Program) -> Program {
    let skip = jump(BPF_JA, then.len() as u32, [0, 0]);
    [vec![load(size, offset), jump(BPF_JEQ, value, [1, 0]), skip], then].concat()
}

fn when_ipv6(then: Program) -> Program {
    when(BPF_H, ETHER_TYPE, libc::ETH_P_IPV6 as u32, then)
}

fn unless_marked(bit: u32, then: Program) -> Program {
    let skip = jump(BPF_JA, then.len() as u32, [0, 0]);
    [vec![load(BPF_W, MARK), jump(BPF_JSET, bit, [0, 1]), skip], then].concat()
}

fn load(size: u32, offset: u32) -> Instruction {
    Instruction { code: BPF_LD | BPF_ABS | size, skips: [0, 0], operand: offset }
}

fn jump(condition: u32, operand: u32, skips: [u8; 2]) -> Instruction {
    Instruction { code: BPF_JMP | condition, skips, operand }
}

fn verdict(action: u32) -> Program {
    vec![Instruction { code: BPF_RET, skips: [0, 0], operand: action }]
}
