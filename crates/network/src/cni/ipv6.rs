//! What a pod network with IPv6 needs from the kernel.

use std::net::IpAddr;
use std::time::Duration;

use linux::netlink::{IpNetExt as _, Netlink};
use linux::sysctl;

const FORWARDING: &str = "net/ipv6/conf/all/forwarding";
const TENTATIVE_POLL: Duration = Duration::from_millis(10);
/// Long enough for duplicate address detection, in case it is forced on for all interfaces.
const TENTATIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Call it before forwarding is switched on. With `accept_ra=1`, that would drop the machine's default route and
/// ignore its router from then on.
pub async fn keep_router_advertisements(netlink: &Netlink) -> linux::Result<()> {
    if sysctl::read(FORWARDING)? != "0" {
        return Ok(());
    }
    let mut routes = netlink.routes().await?;
    routes.retain(|route| route.destination.prefix_len() == 0);
    // IPv6's own default route may not have arrived yet. Without one, that of IPv4 tells the uplink.
    let has_own = routes.iter().any(|route| !route.destination.is_ipv4());
    routes.retain(|route| route.destination.is_ipv4() != has_own);
    for link in netlink.links().await? {
        let is_physical = link.kind.is_none() && !link.loopback;
        let name = format!("net/ipv6/conf/{}/accept_ra", link.name);
        if (is_physical || routes.iter().any(|route| route.index == Some(link.index)))
            && sysctl::read(&name).is_ok_and(|value| value == "1")
        {
            sysctl::ensure(&name, "2")?;
        }
    }
    Ok(())
}

/// Pods must not become the node's routers, and no other machine has the bridge's addresses.
pub fn configure_bridge(bridge: &str) -> linux::Result<()> {
    ["accept_ra", "accept_dad", "disable_ipv6"]
        .into_iter()
        .try_for_each(|name| sysctl::ensure(&format!("net/ipv6/conf/{bridge}/{name}"), "0").map(drop))
}

/// A new address is tentative for a moment, during which neither a route nor a socket can use it.
pub async fn wait_until_usable(address: IpAddr) {
    let wait = async {
        while linux::tcp::is_foreign(address) {
            tokio::time::sleep(TENTATIVE_POLL).await;
        }
    };
    // After a timeout, its first use reports the error.
    let _ = tokio::time::timeout(TENTATIVE_TIMEOUT, wait).await;
}
