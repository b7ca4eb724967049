//! Handles an `ip filter` table that was written with `nft`, and that `iptables` cannot read. Only its policy
//! is inspected: if that drops forwarded packets, rules that accept the bridge's traffic are inserted first.

use linux::nftables::{self, Family};

use super::comment;

pub async fn allow_forwarding(bridge: &str) -> Result<(), linux::Error> {
    let Some(chain) = nftables::list_chain(Family::Ip, "filter", "FORWARD").await? else { return Ok(()) };
    let ours = comment(bridge);
    if chain.policy != "drop" || chain.rules.iter().any(|(_, comment)| *comment == ours) {
        return Ok(());
    }
    let rule = |direction: &str| {
        format!("insert rule ip filter FORWARD {direction}ifname \"{bridge}\" accept comment \"{ours}\"\n")
    };
    nftables::apply(&(rule("i") + &rule("o"))).await
}

pub async fn forbid_forwarding(bridge: &str) -> Result<(), linux::Error> {
    let Some(chain) = nftables::list_chain(Family::Ip, "filter", "FORWARD").await? else { return Ok(()) };
    let ours = comment(bridge);
    let rules = chain.rules.iter().filter(|(_, comment)| *comment == ours);
    let text: String =
        rules.map(|(handle, _)| format!("delete rule ip filter FORWARD handle {handle}\n")).collect();
    if text.is_empty() { Ok(()) } else { nftables::apply(&text).await }
}
