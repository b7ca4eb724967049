//! Handles an `ip filter` or `ip6 filter` table that was written with `nft`, and that `iptables` cannot read. Only its policy
//! is inspected: if that drops forwarded packets, the rules for pods are inserted first.

use linux::nftables::{self, Family};
use sha2::{Digest as _, Sha256};

use super::{Config, comment};
use crate::ip_family::IpFamily;

/// The conditions of the rules that [`super::plan`] puts into `FORWARD`, in nft's syntax.
pub fn forward_matches(config: &Config, family: IpFamily) -> Vec<String> {
    let (bridge, ip) = (&config.bridge, family.keyword());
    let mut rules =
        vec![format!("iifname \"{bridge}\""), format!("oifname \"{bridge}\" ct state established,related")];
    let services = config.service_cidr(family).map(|cidr| format!(" ct original {ip} daddr != {cidr}"));
    let published = format!("ct status dnat{}", services.unwrap_or_default());
    for pods in config.cluster_cidrs.iter().filter(|cidr| family.has(cidr.addr())) {
        rules.extend(["daddr", "saddr"].map(|side| format!("{ip} {side} {pods} {published}")));
    }
    let peers = config.peers(family).unwrap_or_default();
    rules.extend(peers.iter().map(|peer| format!("{ip} saddr {peer} oifname \"{bridge}\"")));
    rules
}

/// Returns whether anything changed.
pub async fn allow_forwarding(config: &Config, family: IpFamily) -> linux::Result<bool> {
    replace(config, family, &forward_matches(config, family)).await
}

pub async fn forbid_forwarding(config: &Config, family: IpFamily) -> linux::Result<()> {
    replace(config, family, &[]).await.map(drop)
}

async fn replace(config: &Config, family: IpFamily, matches: &[String]) -> linux::Result<bool> {
    let table_family = if family == IpFamily::V4 { Family::Ip } else { Family::Ip6 };
    let Some(chain) = nftables::list_chain(table_family, "filter", "FORWARD").await? else {
        return Ok(false);
    };
    let matches = if chain.policy == "drop" { matches } else { &[] };
    // The kernel returns rules in another form, so their comment identifies the version.
    let (owner, ip) = (comment(&config.bridge), family.keyword());
    let digest = hex::encode(&Sha256::digest(matches.concat())[..8]);
    let (versioned, current) = (format!("{owner} "), format!("{owner} {digest}"));
    let ours =
        Vec::from_iter(chain.rules.iter().filter(|(_, it)| *it == owner || it.starts_with(&versioned)));
    let is_current = ours.len() == matches.len() && ours.iter().all(|(_, comment)| *comment == current);
    let may_allow_nodes = config.nodes.is_none() && ours.iter().any(|(_, it)| it.starts_with(&versioned));
    if is_current || (may_allow_nodes && !matches.is_empty()) {
        return Ok(false);
    }
    let deleted = ours.iter().map(|(handle, _)| format!("delete rule {ip} filter FORWARD handle {handle}\n"));
    let inserted = matches
        .iter()
        .map(|rule| format!("insert rule {ip} filter FORWARD {rule} accept comment \"{current}\"\n"));
    nftables::apply(&deleted.chain(inserted).collect::<String>()).await.map(|()| true)
}
