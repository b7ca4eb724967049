//! Lists and deletes conntrack entries through ctnetlink.

use std::io;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::{DefaultNla, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Protocol, Status, Tuple,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use nix::libc::NETLINK_NETFILTER;
use rtnetlink::sys::Socket;

use crate::{Error, Result};

/// The maximum size of a datagram in a dump.
const MAX_DATAGRAM: usize = 32 << 10;
/// Makes a dump compare only some bits of the status. Linux ignores both before 5.15.
const CTA_STATUS_MASK: u16 = 26;

/// A flow from one client to one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    pub client: IpAddr,
    /// The original destination.
    pub destination: SocketAddr,
    /// The destination after NAT, which is the original one if there is no NAT.
    pub target: SocketAddr,
}

/// Deletes the stale UDP flows of both IP families, in one pass over the table.
pub async fn forget_udp(is_stale: impl Fn(Flow) -> bool + Send + 'static) -> Result<()> {
    forget(Vec::new(), move |entry| flow(entry, Protocol::Udp).is_some_and(&is_stale)).await
}

/// Likewise for the TCP connections that were translated and have had no reply. The kernel lists only those.
pub async fn forget_unreplied_tcp(is_stale: impl Fn(Flow) -> bool + Send + 'static) -> Result<()> {
    let (status, mask) = (Status::DstNat, Status::DstNat | Status::SeenReply);
    let filter = vec![
        ConntrackAttribute::CtaStatus(status),
        ConntrackAttribute::Other(DefaultNla::new(CTA_STATUS_MASK, mask.bits().to_be_bytes().into())),
    ];
    let is_unreplied = move |it: &ConntrackAttribute| matches!(it, ConntrackAttribute::CtaStatus(own) if *own & mask == status);
    forget(filter, move |entry| {
        entry.iter().any(is_unreplied) && flow(entry, Protocol::Tcp).is_some_and(&is_stale)
    })
    .await
}

async fn forget(
    filter: Vec<ConntrackAttribute>,
    is_stale: impl Fn(&[ConntrackAttribute]) -> bool + Send + 'static,
) -> Result<()> {
    let failed = |error| Error::new("deleting conntrack entries", error);
    // Open the sockets on this thread, so that they belong to its network namespace.
    let open = || Socket::new(NETLINK_NETFILTER).map_err(failed);
    let (listing, deleting) = (open()?, open()?);
    let every_family = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, 0);
    let all = NetfilterMessage::new(every_family, ConntrackMessage::Get(filter));
    let each = move |listed: NetfilterMessage| match listed.inner {
        NetfilterMessageInner::Conntrack(ConntrackMessage::New(entry)) if is_stale(&entry) => {
            delete(&deleting, listed.header, entry)
        }
        _ => Ok(()),
    };
    crate::run_blocking(move || ask(&listing, NLM_F_DUMP, all, each)).await.map_err(failed)
}

/// Sends the whole entry back, because its zone and ID distinguish it from others with the same tuple.
fn delete(socket: &Socket, header: NetfilterHeader, entry: Vec<ConntrackAttribute>) -> io::Result<()> {
    match ask(socket, NLM_F_ACK, NetfilterMessage::new(header, ConntrackMessage::Delete(entry)), |_| Ok(())) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        deleted => deleted,
    }
}

/// Sends a request, and streams the messages of the reply to a callback, because there may be millions.
fn ask(
    socket: &Socket,
    flags: u16,
    question: NetfilterMessage,
    mut each: impl FnMut(NetfilterMessage) -> io::Result<()>,
) -> io::Result<()> {
    let mut request = NetlinkMessage::from(question);
    request.header.flags = NLM_F_REQUEST | flags;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    socket.send(&bytes, 0)?;
    bytes.resize(MAX_DATAGRAM, 0);
    loop {
        let length = socket.recv(&mut bytes, 0)?;
        let mut rest = &bytes[..length];
        while !rest.is_empty() {
            let message = NetlinkMessage::deserialize(rest).map_err(io::Error::other)?;
            rest = rest.get((message.header.length as usize).next_multiple_of(4)..).unwrap_or_default();
            match message.payload {
                NetlinkPayload::InnerMessage(inner) => each(inner)?,
                NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                NetlinkPayload::Done(done) if done.code < 0 => {
                    return Err(io::Error::from_raw_os_error(-done.code));
                }
                _ => return Ok(()),
            }
        }
    }
}

fn flow(entry: &[ConntrackAttribute], protocol: Protocol) -> Option<Flow> {
    let (mut original, mut target) = (None, None);
    for attribute in entry {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(there) => original = Some(ends(there, protocol)?),
            ConntrackAttribute::CtaTupleReply(back) => target = Some(ends(back, protocol)?.0),
            _ => {}
        }
    }
    let (client, destination) = original?;
    Some(Flow { client: client.ip(), destination, target: target? })
}

/// Source and destination. The kernel has always written the parts in this order.
fn ends(tuple: &[Tuple], protocol: Protocol) -> Option<(SocketAddr, SocketAddr)> {
    use IPTuple::{DestinationAddress, SourceAddress};
    use ProtoTuple::{DestinationPort, SourcePort};
    let [Tuple::Ip(addresses), Tuple::Proto(ports), ..] = tuple else { return None };
    let [SourceAddress(from), DestinationAddress(to), ..] = addresses[..] else { return None };
    let [ProtoTuple::Protocol(own), SourcePort(from_port), DestinationPort(to_port), ..] = ports[..] else {
        return None;
    };
    (own == protocol).then(|| ((from, from_port).into(), (to, to_port).into()))
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    const RULES: &str = "add table inet t
add chain inet t raw { type filter hook output priority -300; }
add rule inet t raw udp dport 1-100 ct zone set 7
add chain inet t out { type nat hook output priority -100; }
add rule inet t out udp dport 1-500 redirect to :999
";

    async fn listed() -> Vec<Flow> {
        let (seen, all) = std::sync::mpsc::channel();
        forget_udp(move |flow| seen.send(flow).is_err()).await.unwrap();
        all.into_iter().collect()
    }

    #[test]
    fn only_the_stale_are_forgotten_in_any_family_and_zone() {
        if !prerequisites::has_root() || !prerequisites::is_native("netfilter's netlink") {
            return;
        }
        let run = async || {
            crate::netlink::Netlink::connect().unwrap().set_up(1).await.unwrap();
            crate::nftables::apply(RULES).await.unwrap();
            let listener = std::net::TcpListener::bind("127.0.0.1:80").unwrap();
            let _tcp = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            for host in ["127.0.0.1", "::1"] {
                for port in 1..=600 {
                    UdpSocket::bind((host, 2000 + port)).unwrap().send_to(b"x", (host, port)).unwrap();
                }
            }
            assert_eq!(listed().await.len(), 1200);
            forget_udp(|flow| flow.target.port() == 999 && flow.destination.port() <= 400).await.unwrap();
            let left = listed().await;
            assert_eq!(left.len(), 400);
            assert!(left.iter().all(|flow| flow.destination.port() > 400));
        };
        crate::netns::Namespace::new().unwrap().run_async(run).unwrap();
    }
}
