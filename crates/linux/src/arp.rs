//! Receives and sends ARP packets (RFC 826) for IPv4 over Ethernet, through a packet socket.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};

use nix::libc;
use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrLike as _, recvfrom, sendto};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::{Error, Result};

pub type Mac = [u8; 6];

pub const BROADCAST: Mac = [0xff; 6];
/// The EtherType of ARP, in network byte order.
const PROTOCOL: u16 = (libc::ETH_P_ARP as u16).to_be();
/// Ethernet, IPv4, the lengths of their addresses, and the high byte of the operation.
const HEADER: [u8; 7] = [0, 1, 8, 0, 6, 4, 0];
const REQUEST: u8 = 1;
const REPLY: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// Otherwise it is a reply.
    pub is_request: bool,
    pub sender: (Mac, Ipv4Addr),
    pub target: (Mac, Ipv4Addr),
}

impl Packet {
    fn parse(bytes: &[u8]) -> Option<Packet> {
        let (operation, rest) = bytes.strip_prefix(&HEADER)?.split_first()?;
        let party = |bytes: &[u8]| {
            let (mac, rest) = bytes.split_first_chunk::<6>()?;
            Some((*mac, Ipv4Addr::from(*rest.first_chunk::<4>()?)))
        };
        let (sender, target) = (party(rest)?, party(rest.get(10..)?)?);
        [REQUEST, REPLY].contains(operation).then_some(Packet {
            is_request: *operation == REQUEST,
            sender,
            target,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = HEADER.to_vec();
        bytes.push(if self.is_request { REQUEST } else { REPLY });
        for (mac, address) in [self.sender, self.target] {
            bytes.extend(mac.into_iter().chain(address.octets()));
        }
        bytes
    }
}

/// Receives the ARP packets of all interfaces in the network namespace in which it was opened.
pub struct Socket(AsyncFd<OwnedFd>);

impl Socket {
    /// Needs `CAP_NET_RAW`, and a tokio runtime.
    pub fn open() -> Result<Socket> {
        let failed = |error: io::Error| Error::new("opening a socket for ARP", error);
        let kind = libc::SOCK_DGRAM | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
        // SAFETY: the call takes no pointers. nix's wrapper has no value for this protocol.
        let descriptor = unsafe { libc::socket(libc::AF_PACKET, kind, PROTOCOL.into()) };
        if descriptor < 0 {
            return Err(failed(io::Error::last_os_error()));
        }
        // SAFETY: the descriptor is open, and nothing else owns it.
        let descriptor = unsafe { OwnedFd::from_raw_fd(descriptor) };
        // SAFETY: an `OwnedFd` keeps its descriptor open for as long as it lives, and is never replaced here.
        let registered = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) };
        registered.map(Socket).map_err(|error| failed(error.into()))
    }

    /// The next valid packet, with the index of its interface. Cancel-safe.
    pub async fn receive(&self) -> Result<(u32, Packet)> {
        let mut bytes = [0; 64];
        loop {
            let read = |socket: &OwnedFd| Ok(recvfrom::<LinkAddr>(socket.as_raw_fd(), &mut bytes)?);
            let (length, from) = self
                .0
                .async_io(Interest::READABLE, read)
                .await
                .map_err(|error| Error::new("receiving an ARP packet", error))?;
            if let Some((from, packet)) = from.zip(Packet::parse(&bytes[..length])) {
                return Ok((from.ifindex() as u32, packet));
            }
        }
    }

    /// Sends a packet out of the interface with this index.
    pub fn send(&self, index: u32, to: Mac, packet: &Packet) -> Result<()> {
        let raw = libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: PROTOCOL,
            sll_ifindex: index as i32,
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 6,
            sll_addr: [to[0], to[1], to[2], to[3], to[4], to[5], 0, 0],
        };
        // SAFETY: the pointer is to a whole `sockaddr_ll`, which is copied. nix has no safe constructor.
        let address = unsafe { LinkAddr::from_raw((&raw const raw).cast(), None) };
        let sent = address
            .ok_or(nix::Error::EINVAL)
            .and_then(|address| sendto(self.0.as_raw_fd(), &packet.encode(), &address, MsgFlags::empty()));
        sent.map(drop).map_err(|error| Error::new("sending an ARP packet", error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_read_as_written_and_short_ones_are_refused() {
        let (sender, target) = (([2, 0, 0, 0, 0, 1], [10, 0, 0, 1].into()), ([0; 6], [10, 0, 0, 2].into()));
        let packet = Packet { is_request: true, sender, target };
        let bytes = packet.encode();
        assert_eq!(
            bytes,
            [0, 1, 8, 0, 6, 4, 0, 1, 2, 0, 0, 0, 0, 1, 10, 0, 0, 1, 0, 0, 0, 0, 0, 0, 10, 0, 0, 2]
        );
        assert_eq!(Packet::parse(&[&bytes[..], &[0; 18]].concat()), Some(packet));
        assert!((0..bytes.len()).all(|length| Packet::parse(&bytes[..length]).is_none()));
    }
}
