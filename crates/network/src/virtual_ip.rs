//! The control plane's virtual IP, which the leading server has on its interface.
//!
//! The address is added with a short lifetime, and renewed. If the process is killed or hangs, the kernel removes
//! it before the leader's lease runs out, so two machines never reply for it.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use linux::arp;
use linux::netlink::{IpNet, Netlink};
use tokio_util::sync::CancellationToken;

use crate::announcement;

const LIFETIME_SECONDS: u32 = 3;
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// The address is announced at the first renewals, and then at every so many.
const FIRST_ANNOUNCEMENTS: u64 = 3;
const ANNOUNCE_EVERY: u64 = 30;

/// Holds the address until `ended`, and then leaves it for as many seconds as `linger` returns. `report` gets the
/// result of each renewal.
pub async fn hold(
    address: Ipv4Addr,
    node_address: IpAddr,
    ended: CancellationToken,
    linger: impl Future<Output = u32>,
    report: impl Fn(Option<&linux::Error>),
) {
    let (prefix, mut held_on) = (IpNet::from(IpAddr::V4(address)), None);
    let mut renewals = 0;
    while !ended.is_cancelled() {
        let renew = async {
            let netlink = Netlink::connect()?;
            let mut addresses = netlink.addresses().await?;
            addresses.retain(|own| own.prefix != prefix);
            let interface =
                announcement::interface(address.into(), node_address, &addresses, &netlink.links().await?)?;
            netlink.lease_address(interface.0, prefix, LIFETIME_SECONDS).await?;
            held_on = Some(interface.0);
            if renewals < FIRST_ANNOUNCEMENTS || renewals % ANNOUNCE_EVERY == 0 {
                announcement::send(&arp::Socket::open()?, address, interface, [0; 6])?;
            }
            linux::Result::Ok(())
        };
        let result = renew.await;
        renewals = if result.is_ok() { renewals + 1 } else { 0 };
        report(result.as_ref().err());
        ended.run_until_cancelled(tokio::time::sleep(RENEW_INTERVAL)).await;
    }
    report(None);
    if let (Some(index), Ok(netlink)) = (held_on, Netlink::connect()) {
        // If this fails, the address expires.
        let _ = match linger.await {
            0 => netlink.delete_address(index, prefix).await,
            seconds => netlink.lease_address(index, prefix, seconds).await,
        };
    }
}
