//! Speaks neighbour discovery (RFC 4861) for IPv6 addresses that no interface has.
//!
//! An advertisement has its [`Claim`] in an option, which other machines ignore. That option also marks a standby's
//! solicitation as a probe.

use std::collections::BTreeSet;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd as _;

use linux::arp::Mac;
use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, recvmsg,
    setsockopt, socket, sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use super::election::{Advertisement, AdvertisementKind, Claim, Participant};

const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;
/// The types of options, each with its length in units of eight bytes. The last is for experiments (RFC 4727).
const SOURCE_MAC_OPTION: [u8; 2] = [1, 1];
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
const CLAIM_OPTION: [u8; 2] = [253, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Neighbours ignore any other, which shows that a packet was not routed.
const HOP_LIMIT: i32 = 255;

/// Speaks for some addresses on one interface.
pub struct Responder {
    /// A raw ICMPv6 socket, which is used as a datagram socket is. The kernel computes the checksums.
    socket: UdpSocket,
    index: u32,
    mac: Mac,
    addresses: BTreeSet<Ipv6Addr>,
}

impl Responder {
    pub fn open(
        name: &str,
        (index, mac): (u32, Mac),
        addresses: BTreeSet<Ipv6Addr>,
    ) -> linux::Result<Responder> {
        let open = || -> io::Result<UdpSocket> {
            let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
            let raw = socket(AddressFamily::Inet6, SockType::Raw, flags, SockProtocol::IcmpV6)?;
            setsockopt(&raw, sockopt::BindToDevice, &name.into())?;
            setsockopt(&raw, sockopt::Ipv6Ttl, &HOP_LIMIT)?;
            setsockopt(&raw, sockopt::Ipv6MulticastHops, &HOP_LIMIT)?;
            setsockopt(&raw, sockopt::Ipv6RecvHopLimit, &true)?;
            let socket = UdpSocket::from_std(raw.into())?;
            socket.set_multicast_loop_v6(false)?;
            for group in ordered::btree_set(addresses.iter().map(|address| solicited_node_group(*address))) {
                socket.join_multicast_v6(&group, index)?;
            }
            Ok(socket)
        };
        let socket = open().map_err(|error| {
            linux::Error::new(format!("opening a socket for neighbour discovery on {name}"), error)
        })?;
        Ok(Responder { socket, index, mac, addresses })
    }

    pub fn is_for(&self, mac: Mac, addresses: &BTreeSet<Ipv6Addr>) -> bool {
        self.mac == mac && self.addresses == *addresses
    }

    /// Tells all neighbours that the address is here.
    pub async fn announce(&self, address: Ipv6Addr, claim: Claim) -> linux::Result<()> {
        let sent = self.advertise(address, self.mac, claim, ALL_NODES).await;
        sent.map_err(|error| linux::Error::new(format!("announcing {address}"), error))
    }

    /// Asks who has the address.
    pub async fn probe(&self, address: Ipv6Addr, claim: Claim) -> linux::Result<()> {
        let sent = self.send(&encode_probe(address, self.mac, claim), solicited_node_group(address)).await;
        sent.map_err(|error| linux::Error::new(format!("probing {address}"), error))
    }

    /// Replies to solicitations until an advertisement arrives, which it returns with the interface's index.
    /// `find` has this node's part for an address.
    pub async fn receive<'a>(
        &self,
        find: impl Fn(IpAddr) -> Option<&'a Participant>,
    ) -> linux::Result<(u32, Advertisement)> {
        let mut message = [0; 64];
        loop {
            let received = self.socket.async_io(Interest::READABLE, || self.read(&mut message)).await;
            let received =
                received.map_err(|error| linux::Error::new("receiving an ICMPv6 packet", error))?;
            let Some((length, from)) = received else { continue };
            if let Some(advertisement) = parse_advertisement(&message[..length], *from.ip()) {
                return Ok((self.index, advertisement));
            }
            // A machine that checks whether the address is free has no source address.
            let is_checking = from.ip().is_unspecified();
            if let Some((target, is_probe)) = parse_solicitation(&message[..length])
                && let Some(participant) = find(target.into())
                && let Some(mac) = participant.reply(self.mac, is_probe || is_checking)
            {
                let to = if is_checking { ALL_NODES } else { *from.ip() };
                // If this fails, the neighbour asks again.
                let _ = self.advertise(target, mac, participant.role().claim, to).await;
            }
        }
    }

    /// `None` for a packet that has been routed (RFC 4861, section 7.1).
    fn read(&self, message: &mut [u8]) -> io::Result<Option<(usize, SocketAddrV6)>> {
        let (mut buffers, mut control) = ([IoSliceMut::new(message)], nix::cmsg_space!(i32));
        let packet = recvmsg::<SockaddrIn6>(
            self.socket.as_raw_fd(),
            &mut buffers,
            Some(&mut control),
            MsgFlags::empty(),
        )?;
        let is_local = packet.cmsgs()?.any(|control| control == ControlMessageOwned::Ipv6HopLimit(HOP_LIMIT));
        Ok(packet.address.filter(|_| is_local).map(|from| (packet.bytes, from.into())))
    }

    async fn advertise(&self, target: Ipv6Addr, mac: Mac, claim: Claim, to: Ipv6Addr) -> io::Result<()> {
        let flags = if to.is_multicast() { OVERRIDE } else { OVERRIDE | SOLICITED };
        self.send(&encode_advertisement(flags, target, mac, claim), to).await
    }

    async fn send(&self, message: &[u8], to: Ipv6Addr) -> io::Result<()> {
        self.socket.send_to(message, SocketAddrV6::new(to, 0, 0, self.index)).await.map(drop)
    }
}

fn encode_advertisement(flags: u8, target: Ipv6Addr, mac: Mac, claim: Claim) -> Vec<u8> {
    let header = [ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0];
    [&header[..], &target.octets(), &TARGET_MAC_OPTION, &mac, &CLAIM_OPTION, &claim.encode()].concat()
}

fn encode_probe(target: Ipv6Addr, mac: Mac, claim: Claim) -> Vec<u8> {
    let header = [SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
    [&header[..], &target.octets(), &SOURCE_MAC_OPTION, &mac, &CLAIM_OPTION, &claim.encode()].concat()
}

fn find_option(mut options: &[u8], header: [u8; 2]) -> Option<[u8; 6]> {
    while !options.starts_with(&header) {
        let units = options.get(1).filter(|units| **units > 0)?;
        options = options.get(usize::from(*units) * 8..)?;
    }
    options[2..].first_chunk::<6>().copied()
}

/// An announcement counts only from a link-local address, which no router forwards.
fn parse_advertisement(message: &[u8], from: Ipv6Addr) -> Option<Advertisement> {
    let (&[ADVERTISEMENT, 0, _, _, flags, ..], rest) = message.split_first_chunk::<8>()? else { return None };
    let (target, options) = rest.split_first_chunk::<16>()?;
    let option = |header| find_option(options, header);
    let kind = match flags & SOLICITED {
        0 if from.is_unicast_link_local() => {
            AdvertisementKind::Announcement(option(CLAIM_OPTION).and_then(Claim::decode))
        }
        0 => return None,
        _ => AdvertisementKind::Reply,
    };
    Some(Advertisement { address: IpAddr::from(*target), mac: option(TARGET_MAC_OPTION)?, kind })
}

fn solicited_node_group(address: Ipv6Addr) -> Ipv6Addr {
    let [.., high, low] = address.segments();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low)
}

/// The address that a neighbour solicitation asks for, and whether it is a standby's probe.
fn parse_solicitation(message: &[u8]) -> Option<(Ipv6Addr, bool)> {
    let (target, options) = message.strip_prefix(&[SOLICITATION, 0])?.get(6..)?.split_first_chunk::<16>()?;
    Some((Ipv6Addr::from(*target), find_option(options, CLAIM_OPTION).is_some()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn advertisements_are_read_as_written(
            target: [u8; 16], mac: Mac, term: u32, rank: u8, options in prop::collection::vec(0..4_u8, 0..40),
        ) {
            let (address, claim) = (Ipv6Addr::from(target), Claim { term, rank });
            let [local, global] = ["fe80::1", "2001:db8::1"].map(|text| text.parse::<Ipv6Addr>().unwrap());
            let expect = |kind| Some(Advertisement { address: address.into(), mac, kind });
            let message = encode_advertisement(OVERRIDE, address, mac, claim);
            prop_assert_eq!(parse_advertisement(&message, local), expect(AdvertisementKind::Announcement(Some(claim))));
            prop_assert_eq!(parse_advertisement(&message, global), None);
            prop_assert!((0..32).all(|length| parse_advertisement(&message[..length], local).is_none()));
            let other = parse_advertisement(&[&message[..32], &options[..]].concat(), local);
            prop_assert_eq!(other, expect(AdvertisementKind::Announcement(None)));
            let reply = encode_advertisement(SOLICITED, address, mac, claim);
            prop_assert_eq!(parse_advertisement(&reply, global), expect(AdvertisementKind::Reply));
        }
    }

    #[test]
    fn only_a_whole_solicitation_has_a_target() {
        let address: Ipv6Addr = "2001:db8::abcd:1234".parse().unwrap();
        assert_eq!(solicited_node_group(address).to_string(), "ff02::1:ffcd:1234");
        let message = |kind: u8| [&[kind, 0, 9, 9, 0, 0, 0, 0][..], &address.octets()].concat();
        assert_eq!(parse_solicitation(&message(SOLICITATION)), Some((address, false)));
        let probe = encode_probe(address, [2; 6], Claim { term: 1, rank: 1 });
        assert_eq!(parse_solicitation(&probe), Some((address, true)));
        assert_eq!(parse_solicitation(&message(ADVERTISEMENT)), None);
        assert!((0..24).all(|length| parse_solicitation(&message(SOLICITATION)[..length]).is_none()));
    }
}
