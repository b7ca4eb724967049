//! Queries a name server as a client would, to check that it works.

use std::io;
use std::net::{IpAddr, SocketAddr};

use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RData, RecordType};

/// The addresses that `server` has for `name` in its own IP family, by one UDP query. The caller sets a timeout.
pub async fn look_up(server: SocketAddr, name: &str) -> io::Result<Vec<IpAddr>> {
    let mut name = Name::from_ascii(name).map_err(io::Error::other)?;
    name.set_fqdn(true);
    let mut query = Message::new(1, MessageType::Query, OpCode::Query);
    query.add_query(Query::query(name, if server.is_ipv4() { RecordType::A } else { RecordType::AAAA }));
    let response = super::forward::ask_udp(server, &query).await?;
    let addresses = response.answers.iter().filter_map(|record| match &record.data {
        RData::A(address) => Some(IpAddr::V4(address.0)),
        RData::AAAA(address) => Some(IpAddr::V6(address.0)),
        _ => None,
    });
    Ok(addresses.collect())
}
