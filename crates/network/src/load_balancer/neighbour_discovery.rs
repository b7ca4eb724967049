//! Answers neighbour solicitations (RFC 4861) for IPv6 addresses that no interface has.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};

use linux::arp::Mac;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};
use tokio::net::UdpSocket;

const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;
/// The type of the option for the target's link-layer address, and its length in units of eight bytes.
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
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
            let socket = UdpSocket::from_std(raw.into())?;
            socket.set_multicast_loop_v6(false)?;
            for group in BTreeSet::from_iter(addresses.iter().map(|address| solicited_node_group(*address))) {
                socket.join_multicast_v6(&group, index)?;
            }
            Ok(socket)
        };
        let socket = open().map_err(|error| {
            linux::Error::new(format!("opening a socket for neighbour discovery on {name}"), error)
        })?;
        Ok(Responder { socket, index, mac, addresses })
    }

    /// Tells all neighbours that the addresses are here.
    pub async fn announce(&self) -> linux::Result<()> {
        for &address in &self.addresses {
            let sent = self.advertise(address, ALL_NODES).await;
            sent.map_err(|error| linux::Error::new(format!("announcing {address}"), error))?;
        }
        Ok(())
    }

    pub async fn reply(&self) -> linux::Result<Infallible> {
        let mut message = [0; 64];
        loop {
            let received = self.socket.recv_from(&mut message).await;
            let (length, from) =
                received.map_err(|error| linux::Error::new("receiving an ICMPv6 packet", error))?;
            if let SocketAddr::V6(from) = from
                && let Some(target) =
                    solicited_target(&message[..length]).filter(|it| self.addresses.contains(it))
            {
                // A machine that checks whether the address is free has no source address.
                let to = if from.ip().is_unspecified() { ALL_NODES } else { *from.ip() };
                // If this fails, the neighbour asks again.
                let _ = self.advertise(target, to).await;
            }
        }
    }

    async fn advertise(&self, target: Ipv6Addr, to: Ipv6Addr) -> io::Result<()> {
        let flags = if to.is_multicast() { OVERRIDE } else { OVERRIDE | SOLICITED };
        let header = [ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0];
        let message = [&header[..], &target.octets(), &TARGET_MAC_OPTION, &self.mac].concat();
        self.socket.send_to(&message, SocketAddrV6::new(to, 0, 0, self.index)).await.map(drop)
    }
}

fn solicited_node_group(address: Ipv6Addr) -> Ipv6Addr {
    let [.., high, low] = address.segments();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low)
}

/// The address that an ICMPv6 message asks for, if it is a neighbour solicitation.
fn solicited_target(message: &[u8]) -> Option<Ipv6Addr> {
    let target = message.strip_prefix(&[SOLICITATION, 0])?.get(6..)?.first_chunk::<16>()?;
    Some(Ipv6Addr::from(*target))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_solicitation_has_a_target() {
        let address: Ipv6Addr = "2001:db8::abcd:1234".parse().unwrap();
        assert_eq!(solicited_node_group(address).to_string(), "ff02::1:ffcd:1234");
        let message = |kind: u8| [&[kind, 0, 9, 9, 0, 0, 0, 0][..], &address.octets()].concat();
        assert_eq!(solicited_target(&message(SOLICITATION)), Some(address));
        assert_eq!(solicited_target(&message(ADVERTISEMENT)), None);
        assert!((0..24).all(|length| solicited_target(&message(SOLICITATION)[..length]).is_none()));
    }
}
