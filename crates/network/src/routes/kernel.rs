//! The rtnetlink calls that routes and both tunnels share.

use std::io;
use std::net::IpAddr;

use linux::netlink::{IpNet, IpNetExt as _, Link, Netlink};
use linux::sysctl;
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::{Handle, LinkUnspec, RouteMessageBuilder};

use super::Config;
use super::plan::{Host, PodRoute};

pub struct Kernel {
    pub netlink: Netlink,
    /// For the calls that [`Netlink`] lacks.
    pub handle: Handle,
}

impl Kernel {
    pub fn connect() -> linux::Result<Kernel> {
        let (connection, handle, _) = rtnetlink::new_connection()
            .map_err(|error| linux::Error::new("opening a netlink socket", error))?;
        tokio::spawn(connection);
        Ok(Kernel { netlink: Netlink::connect()?, handle })
    }

    pub async fn observe(&self) -> linux::Result<Host> {
        Ok(Host { links: self.netlink.links().await?, routes: self.netlink.routes().await? })
    }

    /// The least MTU of the interfaces with the node IP and with the default route.
    pub async fn narrowest_link(&self, config: &Config) -> linux::Result<Option<u32>> {
        let addresses = self.netlink.addresses().await?;
        let has_node_ip = |link: &Link| {
            addresses.iter().any(|it| (it.index, it.prefix.addr()) == (link.index, config.node_ip))
        };
        // Without a network, the node IP is the bridge's, which takes its MTU from the pods.
        let own = self
            .netlink
            .links()
            .await?
            .into_iter()
            .filter(|link| has_node_ip(link) && link.name != config.bridge);
        let primary = self.netlink.primary_link(config.node_ip.is_ipv4()).await?;
        Ok(own.chain(primary).map(|link| link.mtu).min())
    }

    /// Gives a tunnel's interface its MTU and addresses, and brings it up. It keeps its addresses while the Node
    /// has no pod CIDRs.
    pub async fn configure(&self, link: &Link, mtu: u32, pod_cidrs: &[IpNet]) -> linux::Result<()> {
        if !link.up || link.mtu != mtu {
            let message = LinkUnspec::new_with_ifindex(link.index).mtu(mtu).up().build();
            let changed = self.handle.link().set(message).execute().await;
            changed.map_err(|error| explain(format!("bringing up {}", link.name), error))?;
        }
        let desired: Vec<IpNet> = pod_cidrs.iter().map(|cidr| cidr.network().into()).collect();
        let mut present = self.netlink.addresses().await?;
        present.retain(|it| it.index == link.index && it.prefix.prefix_len() == it.prefix.max_prefix_len());
        // Added first: with its last IPv4 address, an interface loses its routes.
        for address in desired.iter().filter(|address| !present.iter().any(|it| it.prefix == **address)) {
            if !address.is_ipv4() {
                sysctl::ensure(&format!("net/ipv6/conf/{}/accept_dad", link.name), "0")?;
            }
            self.netlink.ensure_address(link.index, *address).await?;
        }
        for stale in present.iter().filter(|it| !desired.is_empty() && !desired.contains(&it.prefix)) {
            self.netlink.delete_address(link.index, stale.prefix).await?;
        }
        Ok(())
    }

    pub async fn set_route(&self, route: PodRoute) -> linux::Result<()> {
        let result = self.handle.route().replace(message(route)).execute().await;
        result.map_err(|error| explain(format!("setting the route to {}", route.destination), error))
    }

    /// Only one that [`Kernel::set_route`] has set. It lists no routes for that.
    pub async fn delete_route(&self, route: PodRoute) -> linux::Result<()> {
        let result = self.handle.route().del(message(route)).execute().await;
        result.map_err(|error| explain(format!("removing the route to {}", route.destination), error))
    }
}

fn message(PodRoute { destination, gateway, tunnel }: PodRoute) -> RouteMessage {
    let builder = RouteMessageBuilder::<IpAddr>::new_static()
        .destination_prefix(destination.addr(), destination.prefix_len())
        .gateway(gateway);
    let builder = match tunnel {
        Some(index) if gateway.is_ipv4() => builder.output_interface(index).onlink(),
        Some(index) => builder.output_interface(index),
        None => builder,
    };
    builder.build()
}

pub fn explain(doing: impl Into<String>, error: rtnetlink::Error) -> linux::Error {
    let source = match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other.to_string()),
    };
    linux::Error::new(doing, source)
}
