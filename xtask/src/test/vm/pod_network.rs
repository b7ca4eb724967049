//! The protections of the pod network, on a kernel that has to load their modules.

use anyhow::{Result, ensure};

use super::guest::{Guest, eventually};
use super::{Scenario, cluster, service};

/// A prefix that runs a command in the witness's network.
const IN_WITNESS: &str = "nsenter -n -t $(pgrep -oxf 'sleep 1000000')";

pub fn protections(Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_running(guest)?;
    ensure_own_source_only(guest)?;

    service::create_hogs(guest)?;
    guest.kubectl(&["wait", "--for=condition=Ready", "--timeout=280s", "pod/cpu-hog"])?;
    guest.sh("nft flush ruleset")?;
    eventually("the node port is back", || guest.guestbook(&[]))?;
    eventually("the host port is back", || {
        guest.expect("nft list ruleset; iptables -t nat -S", "dport 8099")
    })?;
    service::delete_hogs(guest)?;
    ensure_own_source_only(guest)
}

/// The witness pings its gateway from its own address, and from an unused one of its node's pod CIDR.
pub fn ensure_own_source_only(guest: &Guest) -> Result<()> {
    let own =
        guest.kubectl(&["get", "pods", "-l", "app=witness", "-o", "jsonpath={.items[0].status.podIP}"])?;
    let network = own.trim_end_matches(|c: char| c.is_ascii_digit());
    let other = format!("{network}254");
    let ping =
        |source: &str| guest.sh(&format!("{IN_WITNESS} busybox ping -c 1 -W 10 -I {source} {network}1"));
    eventually("the witness reaches its gateway", || ping(&own))?;
    guest.sh(&format!("{IN_WITNESS} ip address add {other}/32 dev eth0"))?;
    let forged = ping(&other);
    guest.sh(&format!("{IN_WITNESS} ip address delete {other}/32 dev eth0"))?;
    ensure!(forged.is_err(), "the pod with the address {own} can send from {other}");
    Ok(())
}
