//! Subscribes to the kernel's route change notifications.

use super::{Route, route_of};
use crate::{Error, Result};
use nix::libc::NETLINK_ROUTE;
use nix::libc::{RTMGRP_IPV4_ROUTE, RTMGRP_IPV6_ROUTE};
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute};
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, SocketAddr, TokioSocket};

/// Reports the first change of any route since the watch was opened.
///
/// The kernel sends no notification for IPv4 routes that disappear with their link. But when the link
/// returns, so does the route to its own subnet, and that is notified. So links, of which every container
/// adds one, need not be watched.
pub struct RouteWatch(TokioSocket);

impl RouteWatch {
    /// Watches IPv4 routes, and IPv6 routes if `ipv6` is set, in the calling thread's network namespace. Must
    /// be called within a tokio runtime.
    pub fn open(ipv6: bool) -> Result<Self> {
        let failed = |e: std::io::Error| Error::new("watching for route changes", e);
        let groups = if ipv6 { RTMGRP_IPV4_ROUTE | RTMGRP_IPV6_ROUTE } else { RTMGRP_IPV4_ROUTE };
        let socket = TokioSocket::new(NETLINK_ROUTE).map_err(failed)?;
        socket.socket_ref().bind(&SocketAddr::new(0, groups.cast_unsigned())).map_err(failed)?;
        Ok(RouteWatch(socket))
    }

    pub async fn changed(self) {
        // An error means that the socket's buffer overflowed, which also signals a change.
        let _ = self.0.recv_from_full().await;
    }

    /// Waits for a change that is not of an IPv6 link alone, as those of each pod's interface are, and that
    /// `is_expected` does not accept. That gets a route of the main table, and whether it exists now. Cancel safe.
    pub async fn changed_except(&self, is_expected: impl Fn(Route, bool) -> bool) {
        let is_of_link = |attribute: &RouteAttribute| {
            matches!(attribute, RouteAttribute::Destination(RouteAddress::Inet6(address))
                if address.is_unicast_link_local() || address.is_multicast())
        };
        // The kernel sends each notification by itself.
        while let Ok((datagram, _)) = self.0.recv_from_full().await {
            let (message, exists) = match NetlinkMessage::deserialize(&datagram).map(|it| it.payload) {
                Ok(NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewRoute(route))) => (route, true),
                Ok(NetlinkPayload::InnerMessage(RouteNetlinkMessage::DelRoute(route))) => (route, false),
                _ => return,
            };
            if !message.attributes.iter().any(is_of_link)
                && !route_of(&message).is_some_and(|route| is_expected(route, exists))
            {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::Netlink;
    use crate::netns::Namespace;
    use std::time::Duration;
    use tokio::time::timeout;

    #[test]
    fn a_link_is_reported_only_if_it_brings_a_route() {
        if !prerequisites::has_root() {
            return;
        }
        let run = async || {
            let net = Netlink::connect().unwrap();
            let watch = RouteWatch::open(false).unwrap();
            net.add_veth("v0", "v1").await.unwrap();
            net.set_up(net.expect_link("v1").await.unwrap().index).await.unwrap();
            assert!(timeout(Duration::from_millis(100), watch.changed()).await.is_err());

            let index = net.expect_link("v0").await.unwrap().index;
            net.ensure_address(index, "10.9.0.1/24".parse().unwrap()).await.unwrap();
            let watch = RouteWatch::open(false).unwrap();
            net.set_up(index).await.unwrap();
            timeout(Duration::from_secs(60), watch.changed()).await.unwrap();

            let (watch, gateway) = (RouteWatch::open(true).unwrap(), Some([10, 9, 0, 2].into()));
            net.add_veth("v2", "v3").await.unwrap();
            for name in ["v2", "v3"] {
                net.set_up(net.expect_link(name).await.unwrap().index).await.unwrap();
            }
            let destination = "10.8.0.0/24".parse().unwrap();
            let route = Route { destination, gateway, index: Some(index), source: None, metric: 0 };
            net.ensure_route(route).await.unwrap();
            let unexpected = || watch.changed_except(|found, exists| found == route && exists);
            assert!(timeout(Duration::from_millis(100), unexpected()).await.is_err());
            net.delete_route(destination, index).await.unwrap();
            timeout(Duration::from_secs(60), unexpected()).await.unwrap();
        };
        Namespace::new().unwrap().run_async(run).unwrap();
    }
}
