//! A UDP port that is bound to the wildcard address, and replies from the address that each client has sent to.
//! Otherwise the routing table would choose the source, and a client of another address would drop the reply.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// The two ends of a client's datagrams. IPv4 addresses are never in IPv6's form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Flow {
    pub client: SocketAddr,
    pub local: SocketAddr,
}

pub struct PortSocket {
    socket: UdpSocket,
    pub address: SocketAddr,
}

impl PortSocket {
    pub fn new(socket: OwnedFd) -> io::Result<PortSocket> {
        let socket = std::net::UdpSocket::from(socket);
        let address = socket.local_addr()?;
        socket.set_nonblocking(true)?;
        // An IPv6 socket also receives IPv4.
        setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        if address.is_ipv6() {
            setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        }
        Ok(PortSocket { socket: UdpSocket::from_std(socket)?, address })
    }

    /// The length and flow of the next datagram. `None` for a broadcast or multicast, to which every server
    /// would reply.
    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<(usize, Flow)>> {
        self.socket.async_io(Interest::READABLE, || self.try_receive(buffer)).await
    }

    fn try_receive(&self, buffer: &mut [u8]) -> io::Result<Option<(usize, Flow)>> {
        let (mut parts, mut control) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(in_pktinfo, in6_pktinfo));
        let socket = self.socket.as_raw_fd();
        let message = recvmsg::<SockaddrStorage>(socket, &mut parts, Some(&mut control), MsgFlags::empty())?;
        let local = message.cmsgs()?.find_map(unicast_destination);
        let flow = message.address.as_ref().and_then(canonical).zip(local);
        let flow = flow.map(|(client, ip)| Flow { client, local: SocketAddr::new(ip, self.address.port()) });
        Ok(flow.map(|flow| (message.bytes, flow)))
    }

    /// Drops the datagram if it cannot be sent at once, as a router would.
    pub fn reply(&self, flow: Flow, datagram: &[u8]) {
        let send = |source: ControlMessage<'_>| {
            // Linux takes an IPv4 destination on an IPv6 socket too.
            let (parts, client) = ([IoSlice::new(datagram)], SockaddrStorage::from(flow.client));
            sendmsg(self.socket.as_raw_fd(), &parts, &[source], MsgFlags::empty(), Some(&client))
        };
        let result = match flow.local.ip() {
            IpAddr::V4(ip) => send(ControlMessage::Ipv4PacketInfo(&in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr { s_addr: ip.to_bits().to_be() },
                ipi_addr: in_addr { s_addr: 0 },
            })),
            IpAddr::V6(ip) => send(ControlMessage::Ipv6PacketInfo(&in6_pktinfo {
                ipi6_ifindex: 0,
                ipi6_addr: in6_addr { s6_addr: ip.octets() },
            })),
        };
        if let Err(error) = result {
            tracing::debug!("sending a datagram to {}: {error}", flow.client);
        }
    }
}

fn unicast_destination(message: ControlMessageOwned) -> Option<IpAddr> {
    match message {
        // The first is the address in the header, and the second the machine's own.
        ControlMessageOwned::Ipv4PacketInfo(info) if info.ipi_addr.s_addr == info.ipi_spec_dst.s_addr => {
            Some(Ipv4Addr::from_bits(u32::from_be(info.ipi_addr.s_addr)).into())
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => {
            let ip = Ipv6Addr::from(info.ipi6_addr.s6_addr);
            (!ip.is_multicast() && ip.to_ipv4_mapped().is_none()).then_some(ip.into())
        }
        _ => None,
    }
}

fn canonical(address: &SockaddrStorage) -> Option<SocketAddr> {
    if let Some(address) = address.as_sockaddr_in() {
        return Some(SocketAddr::V4((*address).into()));
    }
    let address = address.as_sockaddr_in6()?;
    Some(match address.ip().to_ipv4_mapped() {
        Some(ip) => SocketAddr::new(ip.into(), address.port()),
        None => SocketAddr::V6((*address).into()),
    })
}
