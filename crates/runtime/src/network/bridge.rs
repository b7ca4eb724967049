//! Connects a pod to the node's bridge with a veth pair.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd as _;

use ipnet::IpNet;
use linux::netlink::{Netlink, Route, Sources};
use linux::netns::Namespace;
use linux::sysctl;
use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::{LinkBridgePort, LinkUnspec, LinkVeth};

use super::conflist::BridgeNetwork;
use super::{Error, INTERFACE};

const DEFAULT_MTU: u32 = 1500;

/// A netlink connection inside the namespace.
pub fn enter(namespace: &Namespace) -> linux::Result<Netlink> {
    let runtime = tokio::runtime::Handle::current();
    namespace.run(|| {
        let _context = runtime.enter();
        Netlink::connect()
    })?
}

/// The node's end of the pair. A name has at most 15 bytes.
fn host_interface(id: &str) -> String {
    "veth".chars().chain(id.chars().take(11)).collect()
}

/// It follows from the IP, so a neighbour's ARP entry stays right when another pod gets that IP.
fn mac_address(address: IpAddr) -> [u8; 6] {
    let [a, b, c, d] = match address {
        IpAddr::V4(address) => address.octets(),
        IpAddr::V6(address) => (u128::from(address) as u32).to_be_bytes(),
    };
    // Bridges have 0a:58.
    [0x0a, 0x59, a, b, c, d]
}

/// `addresses` has one for each of the network's ranges.
pub async fn connect(
    network: &BridgeNetwork,
    id: &str,
    namespace: &Namespace,
    inside: &Netlink,
    addresses: &[IpAddr],
) -> Result<(), Error> {
    let node = Netlink::connect()?;
    let bridge = find_or_create(&node, network).await?;
    let (name, mtu) = (host_interface(id), network.mtu.unwrap_or(DEFAULT_MTU));
    let failed = |error: io::Error| linux::Error::new(format!("creating the interface {name}"), error);

    // Created in its namespace: moving it there would wait for the kernel's RCU grace period.
    let mac = addresses.iter().min().copied().map(mac_address).unwrap_or_default();
    let peer =
        LinkUnspec::new_with_name(INTERFACE).setns_by_fd(namespace.as_raw_fd()).mtu(mtu).address(mac.into());
    let pair =
        LinkVeth::new(&name, INTERFACE).set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer.build())]));
    let (connection, handle, _) = rtnetlink::new_connection().map_err(failed)?;
    tokio::spawn(connection);
    let created = handle.link().add(pair.mtu(mtu).controller(bridge).up().build()).execute().await;
    created.map_err(|error| failed(io::Error::other(error)))?;
    let port_index = node.expect_link(&name).await?.index;
    node.ensure_source_filter(port_index, &Sources { mac, addresses: addresses.to_vec() }).await?;
    // Lets a pod reach itself through a Service.
    let port = LinkBridgePort::new(port_index).hairpin(true).build();
    handle.link().set_port(port).execute().await.map_err(|error| failed(io::Error::other(error)))?;

    if addresses.iter().any(IpAddr::is_ipv6) {
        // Duplicate address detection would make the address unusable for a second or two.
        let set = |name: &str| sysctl::ensure(&format!("net/ipv6/conf/{INTERFACE}/{name}"), "0");
        namespace.run(|| {
            ["disable_ipv6", "accept_dad", "accept_ra"].map(set).into_iter().try_for_each(|it| it.map(drop))
        })??;
    }
    let index = inside.expect_link(INTERFACE).await?.index;
    inside.set_up(index).await?;
    for (range, address) in network.ranges.iter().zip(addresses) {
        inside.ensure_address(index, IpNet::new_assert(*address, range.subnet.prefix_len())).await?;
        let any = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let (destination, gateway) = (IpNet::new_assert(any, 0), Some(range.gateway));
        inside
            .ensure_route(Route { destination, gateway, index: Some(index), source: None, metric: 0 })
            .await?;
    }
    Ok(())
}

/// The bridge's index. Like the `bridge` plugin, this creates a bridge that is missing.
async fn find_or_create(node: &Netlink, network: &BridgeNetwork) -> linux::Result<u32> {
    if let Some(bridge) = node.link(&network.bridge).await?.filter(|bridge| bridge.up) {
        return Ok(bridge.index);
    }
    let index = node.ensure_bridge(&network.bridge).await?.index;
    for range in &network.ranges {
        node.ensure_address(index, IpNet::new_assert(range.gateway, range.subnet.prefix_len())).await?;
    }
    Ok(index)
}

/// Deletes the pair. The namespace's end may come much later, and another pod may have the address by then.
pub async fn disconnect(id: &str) -> linux::Result<()> {
    let name = host_interface(id);
    // The kernel keeps the sender of this request waiting for tens of milliseconds, so it gets a thread and a
    // runtime of its own.
    let node = Namespace::current()?;
    linux::run_blocking(move || node.run_async(async || Netlink::connect()?.delete_link(&name).await)?).await
}
