//! Opens the UDP port of the tunnel between nodes in iptables. The tunnel accepts only packets of other nodes.

use super::{apply, list_if_used, plan};
use crate::ip_family::IpFamily;

/// Makes `port` the one that is open for this interface, if `INPUT` denies by default. With `None`, removes the
/// rule.
pub async fn open_udp_port(interface: &str, port: Option<u16>, node_ip: IpFamily) -> linux::Result<()> {
    for family in IpFamily::ALL {
        let opened = async {
            let lines = list_if_used(family).await?.map(|listing| plan::udp_port(interface, port, &listing));
            apply(family, &lines.unwrap_or_default()).await
        };
        // The machine may lack the other family.
        opened.await.map(drop).or_else(|error| if family == node_ip { Err(error) } else { Ok(()) })?;
    }
    Ok(())
}
