//! Where the other servers reach this one's store.

use std::net::SocketAddr;

use super::Settings;

/// The default port for Raft messages, as etcd's.
const PEER_PORT: u16 = 2380;

pub fn peer_address(settings: &Settings) -> SocketAddr {
    SocketAddr::new(settings.advertise_address, settings.control_plane.peer_port.unwrap_or(PEER_PORT))
}

pub fn peer_url(settings: &Settings) -> String {
    format!("https://{}", peer_address(settings))
}
