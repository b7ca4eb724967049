//! Handles an `ip filter` or `ip6 filter` table that was written with `nft`, and that `iptables` cannot read. Only its policy
//! is inspected: if that drops forwarded packets, rules that accept the bridge's traffic are inserted first.

use linux::nftables::{self, Family};

use super::comment;
use crate::ip_family::IpFamily;

fn table_family(family: IpFamily) -> Family {
    if family == IpFamily::V4 { Family::Ip } else { Family::Ip6 }
}

pub async fn allow_forwarding(family: IpFamily, bridge: &str) -> Result<(), linux::Error> {
    let Some(chain) = nftables::list_chain(table_family(family), "filter", "FORWARD").await? else {
        return Ok(());
    };
    let (ours, ip) = (comment(bridge), family.keyword());
    if chain.policy != "drop" || chain.rules.iter().any(|(_, comment)| *comment == ours) {
        return Ok(());
    }
    let rule = |direction: &str| {
        format!("insert rule {ip} filter FORWARD {direction}ifname \"{bridge}\" accept comment \"{ours}\"\n")
    };
    nftables::apply(&(rule("i") + &rule("o"))).await
}

pub async fn forbid_forwarding(family: IpFamily, bridge: &str) -> Result<(), linux::Error> {
    let Some(chain) = nftables::list_chain(table_family(family), "filter", "FORWARD").await? else {
        return Ok(());
    };
    let (ours, ip) = (comment(bridge), family.keyword());
    let rules = chain.rules.iter().filter(|(_, comment)| *comment == ours);
    let text: String =
        rules.map(|(handle, _)| format!("delete rule {ip} filter FORWARD handle {handle}\n")).collect();
    if text.is_empty() { Ok(()) } else { nftables::apply(&text).await }
}
