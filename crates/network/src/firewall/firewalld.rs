//! Opens firewalld for pods. It rejects their traffic unless their CIDR is a source of its `trusted` zone.
//! k3s asks its users to configure that; we add it to the runtime configuration, which a reload discards.
//!
//! The state is read from firewalld's nftables table, because `firewall-cmd` is slow to start, and reaches
//! the machine's daemon from any network namespace.

use linux::netlink::IpNet;

use super::listing::Table;
use crate::ip_family::IpFamily;
use crate::program;
use crate::status::Failure;

pub const TABLE: &str = "inet firewalld";
const ZONE: &str = "--zone=trusted";

/// The CIDRs that no zone has as a source. If the administrator has chosen another zone for one, that stays.
pub fn without_zone(table: &Table, cidrs: &[IpNet]) -> Vec<IpNet> {
    let rules = || table.chains.iter().flat_map(|chain| &chain.rules);
    let has_zone = |cidr: &IpNet| {
        let dispatch = ["goto", "jump"]
            .map(|verb| format!("{} saddr {cidr} {verb} ", IpFamily::of(cidr.addr()).keyword()));
        rules().any(|rule| dispatch.iter().any(|start| rule.starts_with(start)))
    };
    cidrs.iter().copied().filter(|cidr| !has_zone(cidr)).collect()
}

/// The commands that open firewalld permanently.
pub fn commands(cidrs: &[IpNet]) -> String {
    let add = |cidr| format!("sudo firewall-cmd --permanent {ZONE} --add-source={cidr}\n");
    cidrs.iter().map(add).collect::<String>() + "sudo firewall-cmd --reload"
}

pub async fn open(table: &Table, cidrs: &[IpNet]) -> Option<Failure> {
    let closed = without_zone(table, cidrs);
    for cidr in &closed {
        if let Err(error) = firewall_cmd(&[ZONE, &format!("--add-source={cidr}")]).await {
            let message =
                format!("it rejects the traffic of pods, and could not be opened: {}", error.chain());
            return Some(Failure::error(message, commands(&closed)));
        }
        tracing::info!("added {cidr} to the zone trusted of firewalld");
    }
    None
}

/// Removes what [`open`] added. A source that is in the permanent configuration is the administrator's.
pub async fn close(table: &Table, cidrs: &[IpNet]) -> linux::Result<()> {
    let closed = without_zone(table, cidrs);
    for cidr in cidrs.iter().filter(|cidr| !closed.contains(cidr)) {
        // A query exits with an error to say "no".
        let query = format!("--query-source={cidr}");
        if firewall_cmd(&[ZONE, &query]).await.is_ok()
            && firewall_cmd(&["--permanent", ZONE, &query]).await.is_err()
        {
            firewall_cmd(&[ZONE, &format!("--remove-source={cidr}")]).await?;
        }
    }
    Ok(())
}

async fn firewall_cmd(args: &[&str]) -> linux::Result<String> {
    program::output("firewall-cmd", args, "").await
}
