//! Limits a bridge port to the frames that have its own addresses as their source.
//!
//! The filter is a classic BPF program on the port's ingress hook. Unlike an nftables rule, it needs no other
//! program, survives a reload of the firewall, and is deleted with its interface. It runs before the bridge
//! learns a MAC address.

use std::net::{IpAddr, Ipv6Addr};

use nix::libc;

use super::{Instruction, Netlink};
use crate::{Error, Result};

/// The addresses that a port may send from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sources {
    pub mac: [u8; 6],
    /// Without the link-local IPv6 address, which follows from `mac`.
    pub addresses: Vec<IpAddr>,
}

impl Netlink {
    /// Drops what the port receives from any other source. A port that has the filter keeps its sources.
    pub async fn ensure_source_filter(&self, index: u32, sources: &Sources) -> Result<()> {
        let doing = |module: &str| {
            format!("filtering the source addresses of interface {index} (kernel module {module})")
        };
        // NetworkPolicy needs the other hook of `clsact`, and could not replace a qdisc without losing this filter.
        self.replace_qdisc(index).await.map_err(|error| Error::new(doing("sch_ingress"), error))?;
        self.ensure_first_filter(index, &program(sources))
            .await
            .map_err(|error| Error::new(doing("cls_bpf"), error))
    }
}

type Program = Vec<Instruction>;

// Offsets in an Ethernet frame.
const SOURCE_MAC: u32 = 6;
const ETHER_TYPE: u32 = 12;
const ARP_SENDER: u32 = 22;
const IPV4_SOURCE: u32 = 26;
const IPV4_END: u32 = 34;
const IPV6_NEXT_HEADER: u32 = 20;
const IPV6_HOP_LIMIT: u32 = 21;
const IPV6_SOURCE: u32 = 22;
const ICMPV6_TYPE: u32 = 54;
const NEIGHBOUR_TARGET: u32 = 62;

const IPV4: [u8; 2] = [0x08, 0x00];
const IPV6: [u8; 2] = [0x86, 0xdd];
/// The EtherType, and the header of ARP for IPv4 over Ethernet.
const ARP: [u8; 8] = [0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4];
const ICMPV6: u8 = 58;
/// Hop-by-hop options, routing, fragment, authentication and destination options.
const EXTENSION_HEADERS: [u8; 5] = [0, 43, 44, 51, 60];
const ROUTER_ADVERTISEMENT: u8 = 134;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const REDIRECT: u8 = 137;

/// `TC_ACT_UNSPEC`, so that other filters still see the frame.
const PASS: u32 = u32::MAX;
/// `TC_ACT_SHOT`.
const DROP: u32 = 2;

fn program(Sources { mac, addresses }: &Sources) -> Program {
    let (mut ipv4, mut ipv6) = (Vec::new(), vec![link_local(*mac).octets()]);
    for address in addresses {
        match address {
            IpAddr::V4(address) => ipv4.push(address.octets()),
            IpAddr::V6(address) => ipv6.push(address.octets()),
        }
    }
    let arp_senders = Vec::from_iter(ipv4.iter().map(|address| [&mac[..], &address[..]].concat()));
    let from_own_ipv6 = when_any(IPV6_SOURCE, &ipv6, &[neighbour_discovery(&ipv6), verdict(PASS)].concat());
    let by_protocol = [
        when(ETHER_TYPE, &IPV4, when_any(IPV4_SOURCE, &ipv4, &verdict(PASS))),
        when(ETHER_TYPE, &IPV6, [require_length(ICMPV6_TYPE), from_own_ipv6].concat()),
        when(ETHER_TYPE, &ARP, when_any(ARP_SENDER, &arp_senders, &verdict(PASS))),
    ];
    // The kernel has moved a VLAN tag out of the frame. Bridge netfilter skips tagged frames.
    let has_tag = (libc::SKF_AD_OFF + libc::SKF_AD_VLAN_TAG_PRESENT) as u32;
    let untagged = when(has_tag, &[0; 4], when(SOURCE_MAC, mac, by_protocol.concat()));
    [require_length(IPV4_END), untagged, verdict(DROP)].concat()
}

/// Drops the messages that would draw the traffic of another address. Receivers ignore them unless the hop
/// limit is 255, but do look for them behind extension headers.
fn neighbour_discovery(own: &[[u8; 16]]) -> Program {
    let own_target = when_any(NEIGHBOUR_TARGET, own, &verdict(PASS));
    let advertisement = [require_length(NEIGHBOUR_TARGET + 16), own_target, verdict(DROP)];
    let by_type = [
        require_length(ICMPV6_TYPE + 1),
        when_any(ICMPV6_TYPE, &[[ROUTER_ADVERTISEMENT], [REDIRECT]], &verdict(DROP)),
        when(ICMPV6_TYPE, &[NEIGHBOUR_ADVERTISEMENT], advertisement.concat()),
    ];
    let by_header = [
        when_any(IPV6_NEXT_HEADER, &EXTENSION_HEADERS.map(|header| [header]), &verdict(DROP)),
        when(IPV6_NEXT_HEADER, &[ICMPV6], by_type.concat()),
    ];
    when(IPV6_HOP_LIMIT, &[255], by_header.concat())
}

/// The modified EUI-64 address of RFC 4291, which the kernel gives an interface by default.
fn link_local([a, b, c, d, e, f]: [u8; 6]) -> Ipv6Addr {
    [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f].into()
}

/// `skip` is the number of instructions that a comparison skips if it holds.
fn instruction(code: u32, skip: u8, operand: u32) -> Instruction {
    Instruction { code, skips: [skip, 0], operand }
}

fn verdict(action: u32) -> Program {
    vec![instruction(libc::BPF_RET | libc::BPF_K, 0, action)]
}

/// Drops shorter frames. A load past the end would return 0, which accepts the frame.
fn require_length(length: u32) -> Program {
    let load = instruction(libc::BPF_LD | libc::BPF_LEN, 0, 0);
    [vec![load, instruction(libc::BPF_JMP | libc::BPF_JGE, 1, length)], verdict(DROP)].concat()
}

/// Runs `then` if the frame has `bytes` at `offset`.
fn when(offset: u32, bytes: &[u8], then: Program) -> Program {
    let (size, value, length) = match *bytes {
        [] => return then,
        [a, b, c, d, ..] => (libc::BPF_W, u32::from_be_bytes([a, b, c, d]), 4),
        [a, b, ..] => (libc::BPF_H, u32::from_be_bytes([0, 0, a, b]), 2),
        [a] => (libc::BPF_B, u32::from(a), 1),
    };
    let rest = when(offset + length, &bytes[length as usize..], then);
    let test = vec![
        instruction(libc::BPF_LD | libc::BPF_ABS | size, 0, offset),
        instruction(libc::BPF_JMP | libc::BPF_JEQ, 1, value),
        instruction(libc::BPF_JMP | libc::BPF_JA, 0, rest.len() as u32),
    ];
    [test, rest].concat()
}

fn when_any(offset: u32, values: &[impl AsRef<[u8]>], then: &[Instruction]) -> Program {
    values.iter().flat_map(|value| when(offset, value.as_ref(), then.to_vec())).collect()
}

#[cfg(test)]
mod tests {
    use std::os::fd::{AsRawFd as _, OwnedFd};

    use nix::ifaddrs::getifaddrs;
    use nix::sys::socket::{
        AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, sendto, setsockopt, socket, sockopt,
    };
    use nix::sys::time::TimeVal;

    use super::*;

    const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
    const OTHER_MAC: [u8; 6] = [2, 0, 0, 0, 0, 2];

    fn octets(address: &str) -> Vec<u8> {
        match address.parse().unwrap() {
            IpAddr::V4(address) => address.octets().into(),
            IpAddr::V6(address) => address.octets().into(),
        }
    }

    fn ipv4(source: &str) -> Vec<u8> {
        [&IPV4[..], &[0x45; 12], &octets(source), &[0; 4]].concat()
    }

    fn arp(mac: [u8; 6], sender: &str) -> Vec<u8> {
        [&ARP[..], &[0, 2], &mac, &octets(sender), &[0; 10]].concat()
    }

    fn ipv6(source: &str, next_header: u8, hop_limit: u8, payload: &[u8]) -> Vec<u8> {
        [&IPV6[..], &[0x60, 0, 0, 0, 0, 0, next_header, hop_limit], &octets(source), &[0; 16], payload]
            .concat()
    }

    fn discovery(kind: u8, target: &str) -> Vec<u8> {
        ipv6("fd00::2", ICMPV6, 255, &[&[kind, 0, 0, 0, 0, 0, 0, 0][..], &octets(target)].concat())
    }

    fn packet_socket() -> OwnedFd {
        socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll).unwrap()
    }

    /// The name of each frame, whether it passes, its source MAC, and the rest from the EtherType on.
    fn frames() -> Vec<(&'static str, bool, [u8; 6], Vec<u8>)> {
        vec![
            ("own IPv4", true, MAC, ipv4("10.0.0.2")),
            ("other IPv4", false, MAC, ipv4("10.0.0.3")),
            ("other MAC", false, OTHER_MAC, ipv4("10.0.0.2")),
            ("VLAN 0", false, MAC, [vec![0x81, 0, 0, 0], ipv4("10.0.0.2")].concat()),
            ("short", false, MAC, IPV4.into()),
            ("other protocol", false, MAC, [vec![0x88, 0xb5], vec![0; 60]].concat()),
            ("own ARP", true, MAC, arp(MAC, "10.0.0.2")),
            ("ARP for another address", false, MAC, arp(MAC, "10.0.0.1")),
            ("ARP with another MAC", false, MAC, arp(OTHER_MAC, "10.0.0.2")),
            ("own IPv6", true, MAC, ipv6("fd00::2", 17, 64, &[])),
            ("own link-local", true, MAC, ipv6("fe80::ff:fe00:1", 17, 255, &[])),
            ("other IPv6", false, MAC, ipv6("fd00::3", 17, 64, &[])),
            ("other link-local", false, MAC, ipv6("fe80::1", 17, 64, &[])),
            ("fragment", true, MAC, ipv6("fd00::2", 44, 64, &[0; 8])),
            ("solicitation", true, MAC, discovery(135, "fd00::1")),
            ("own advertisement", true, MAC, discovery(NEIGHBOUR_ADVERTISEMENT, "fd00::2")),
            ("other advertisement", false, MAC, discovery(NEIGHBOUR_ADVERTISEMENT, "fd00::1")),
            ("short advertisement", false, MAC, ipv6("fd00::2", ICMPV6, 255, &[NEIGHBOUR_ADVERTISEMENT])),
            ("router advertisement", false, MAC, discovery(ROUTER_ADVERTISEMENT, "fd00::2")),
            ("redirect", false, MAC, discovery(REDIRECT, "fd00::2")),
            ("behind an extension header", false, MAC, ipv6("fd00::2", 60, 255, &[ICMPV6; 32])),
            ("last", true, MAC, ipv4("10.0.0.2")),
        ]
    }

    #[test]
    fn only_frames_with_own_sources_cross_the_bridge() {
        if !prerequisites::has_root() || !prerequisites::is_native("traffic control") {
            return;
        }
        let receiver = crate::netns::Namespace::new().unwrap();
        let run = async || {
            // Bridge netfilter would drop these frames for their checksums.
            for family in ["ip", "ip6", "arp"] {
                crate::sysctl::ensure(&format!("net/bridge/bridge-nf-call-{family}tables"), "0").unwrap();
            }
            let net = Netlink::connect().unwrap();
            let index = async |name: &str| net.expect_link(name).await.unwrap().index;
            let bridge = net.ensure_bridge("bridge0").await.unwrap().index;
            for (port, peer) in [("filtered", "sender"), ("plain", "receiver")] {
                net.add_veth(port, peer).await.unwrap();
                net.set_master(index(port).await, bridge).await.unwrap();
                net.set_up(index(port).await).await.unwrap();
            }
            net.set_up(index("sender").await).await.unwrap();
            net.move_to(index("receiver").await, &receiver).await.unwrap();
            let listen = async || {
                let net = Netlink::connect().unwrap();
                net.set_up(net.expect_link("receiver").await.unwrap().index).await.unwrap();
                packet_socket()
            };
            let listener = receiver.run_async(listen).unwrap();
            setsockopt(&listener, sockopt::ReceiveTimeout, &TimeVal::new(0, 200_000)).unwrap();
            let addresses = vec!["10.0.0.2".parse().unwrap(), "fd00::2".parse().unwrap()];
            // The second call changes nothing.
            for sources in [Sources { mac: MAC, addresses }, Sources::default()] {
                net.ensure_source_filter(index("filtered").await, &sources).await.unwrap();
            }

            let mut own = getifaddrs().unwrap().filter(|it| it.interface_name == "sender");
            let link = own.find_map(|it| it.address?.as_link_addr().copied()).unwrap();
            let (sender, frames) = (packet_socket(), frames());
            let mut arrived = std::collections::BTreeSet::new();
            // The bridge forwards only once it has noticed the ports' carriers. So all are sent twice after that.
            let mut rounds = 0;
            for _ in 0..300 {
                for (number, (_, _, mac, rest)) in frames.iter().enumerate() {
                    let frame = [&[6, 0, 0, 0, 0, number as u8][..], mac, rest].concat();
                    // The veth reports a frame that its peer has dropped.
                    let _ = sendto(sender.as_raw_fd(), &frame, &link, MsgFlags::empty());
                }
                let mut frame = [0; 6];
                while recv(listener.as_raw_fd(), &mut frame, MsgFlags::empty()).is_ok() {
                    arrived.extend((frame[..5] == [6, 0, 0, 0, 0]).then(|| frames[usize::from(frame[5])].0));
                }
                rounds += usize::from(arrived.contains("last"));
                if rounds == 2 {
                    break;
                }
            }
            assert_eq!(arrived, frames.iter().filter(|frame| frame.1).map(|frame| frame.0).collect());
        };
        crate::netns::Namespace::new().unwrap().run_async(run).unwrap();
    }
}
