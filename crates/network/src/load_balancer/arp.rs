//! Speaks ARP (RFC 826, RFC 5227) for IPv4 addresses that no interface has.
//!
//! An announcement has its [`Claim`] as the target's MAC address, which other machines ignore in a request.

use std::net::{IpAddr, Ipv4Addr};

use linux::arp::{BROADCAST, Mac, Packet, Socket};

use super::election::{Advertisement, AdvertisementKind, Claim, Participant};

/// Asks one machine, or all. Without a sender's address, it changes no neighbour's cache.
pub fn probe(
    socket: &Socket,
    (index, mac): (u32, Mac),
    address: Ipv4Addr,
    to: Option<Mac>,
) -> linux::Result<()> {
    let packet = Packet { is_request: true, sender: (mac, Ipv4Addr::UNSPECIFIED), target: ([0; 6], address) };
    socket.send(index, to.unwrap_or(BROADCAST), &packet)
}

/// Replies to requests until an advertisement arrives, which it returns with its interface's index. `find` has this
/// node's MAC address and its part for an address on an interface. Cancel-safe.
pub async fn receive<'a>(
    socket: &Socket,
    find: impl Fn(u32, IpAddr) -> Option<(Mac, &'a Participant)>,
) -> linux::Result<(u32, Advertisement)> {
    loop {
        let (index, Packet { is_request, sender, target }) = socket.receive().await?;
        let kind = if !is_request {
            AdvertisementKind::Reply
        } else if sender.1 == target.1 {
            AdvertisementKind::Announcement(Claim::decode(target.0))
        } else {
            if let Some((own_mac, participant)) = find(index, target.1.into())
                && let Some(mac) = participant.reply(own_mac, sender.1.is_unspecified())
            {
                let reply = Packet { is_request: false, sender: (mac, target.1), target: sender };
                // If the send queue is full, the neighbour asks again.
                let _ = socket.send(index, sender.0, &reply);
            }
            continue;
        };
        return Ok((index, Advertisement { address: sender.1.into(), mac: sender.0, kind }));
    }
}
