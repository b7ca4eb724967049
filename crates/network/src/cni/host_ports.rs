//! Reads and removes the rules of the `portmap` plugin in the iptables `nat` table.
//!
//! The plugin creates a chain `CNI-DN-…` for each pod with a host port, and three chains that all its users
//! on the machine share. It never removes the shared ones, and removes a pod's only if the runtime deletes
//! the sandbox's network.

use std::collections::BTreeSet;

use ordered::CollectOrdered;

use crate::ip_family::IpFamily;
use crate::iptables;

/// Has one rule for each pod, which jumps to the pod's chain.
pub(super) const DISPATCH: &str = "CNI-HOSTPORT-DNAT";
const SET_MARK: &str = "CNI-HOSTPORT-SETMARK";
const MASQUERADE: &str = "CNI-HOSTPORT-MASQ";
const SHARED: [&str; 3] = [DISPATCH, SET_MARK, MASQUERADE];

/// The lines for `iptables-restore` that leave port 53 of the loopback addresses to the machine's own resolver, unless
/// a `hostIP` names one. Without its resolver, the node could not pull the image of the pod that has taken the port.
/// The plugin's `conditionsV4` would apply to all ports.
pub(super) fn resolver_exemptions(network: &str, listing: &str) -> String {
    let chains: BTreeSet<&str> = pod_rules(network, listing).map(|(.., chain)| chain).collect_set();
    let present: BTreeSet<&str> = rules(listing).map(|(_, rule, _)| rule).collect_set();
    let exemption = |(chain, rule, _): (&str, &str, &str)| {
        let (matches, _) = rule.strip_prefix(chain)?.split_once(" -j DNAT")?;
        // An address would come first.
        let takes_resolver = matches.starts_with(" -p ") && matches.ends_with(" --dport 53");
        takes_resolver.then(|| format!("{chain} -d 127.0.0.0/8{matches} -j RETURN"))
    };
    let exemptions = rules(listing).filter(|(chain, ..)| chains.contains(chain)).filter_map(exemption);
    exemptions.filter(|rule| !present.contains(rule.as_str())).map(|rule| format!("-I {rule}\n")).collect()
}

/// The sandboxes of a network whose host ports are reached, according to a listing of the table.
pub(super) fn published<'a>(network: &str, listing: &'a str) -> BTreeSet<&'a str> {
    let jumps = [("PREROUTING", DISPATCH), ("OUTPUT", DISPATCH), ("POSTROUTING", MASQUERADE)];
    let jumps = jumps.into_iter().chain([(SET_MARK, "MARK"), (MASQUERADE, "MASQUERADE")]);
    let found: BTreeSet<(&str, &str)> =
        rules(listing).map(|(chain, _, target)| (chain, target)).collect_set();
    let has_shared_rules = found.is_superset(&jumps.collect_set());
    pod_rules(network, listing).map(|(id, ..)| id).filter(|_| has_shared_rules).collect_set()
}

/// Removes the host ports of a network, and then the shared chains if no other network has a rule in them.
pub async fn remove(network: &str, family: IpFamily) -> linux::Result<()> {
    let list = || iptables::list(family, "nat");
    // The plugin cannot have written to a table that iptables cannot read.
    let Ok(mut listing) = list().await else { return Ok(()) };
    let own = pod_removal(network, &listing, |_| true);
    if !own.is_empty() {
        iptables::apply(family, "nat", &own).await?;
        listing = list().await?;
    }
    let shared = shared_removal(&listing);
    if !shared.is_empty()
        && let Err(error) = iptables::apply(family, "nat", &shared).await
        // Otherwise another network has added a host port meanwhile, or has removed the chains.
        && list().await? == listing
    {
        return Err(error);
    }
    Ok(())
}

/// The rules of a listing: chain, the rule without `-A`, target.
fn rules(listing: &str) -> impl Iterator<Item = (&str, &str, &str)> {
    listing.lines().filter_map(|line| {
        let rule = line.strip_prefix("-A ")?;
        let target = rule.rsplit_once(" -j ").and_then(|(_, rest)| rest.split(' ').next());
        Some((rule.split(' ').next()?, rule, target.unwrap_or_default()))
    })
}

/// The rules that jump to the pod chains of one network: sandbox ID, the rule without `-A`, the pod's chain.
fn pod_rules<'a>(
    network: &str,
    listing: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str, &'a str)> + use<'a> {
    let comment = format!(r#"--comment "dnat name: \"{network}\" id: \""#);
    let dispatching =
        rules(listing).filter(|(chain, _, target)| *chain == DISPATCH && target.starts_with("CNI-DN-"));
    dispatching.filter_map(move |(_, rule, target)| {
        Some((rule.split_once(comment.as_str())?.1.split('\\').next()?, rule, target))
    })
}

/// The lines for `iptables-restore` that delete the pod chains of some sandboxes of one network.
pub(super) fn pod_removal(network: &str, listing: &str, is_meant: impl Fn(&str) -> bool) -> String {
    let (mut lines, mut chains) = (String::new(), BTreeSet::new());
    for (_, rule, target) in pod_rules(network, listing).filter(|(id, ..)| is_meant(id)) {
        lines += &format!("-D {rule}\n");
        chains.insert(target);
    }
    chains.iter().fold(lines, |lines, chain| lines + &format!("-F {chain}\n-X {chain}\n"))
}

/// The lines that delete the shared chains; none while they are in use.
fn shared_removal(listing: &str) -> String {
    if rules(listing).any(|(chain, _, target)| chain == DISPATCH || target == SET_MARK) {
        return String::new();
    }
    let jumps = rules(listing).filter(|(_, _, target)| SHARED.contains(target));
    let mut lines: String = jumps.map(|(_, rule, _)| format!("-D {rule}\n")).collect();
    for chain in SHARED.iter().filter(|chain| listing.lines().any(|line| line == format!("-N {chain}"))) {
        // Without a flush, the kernel refuses the whole change if a rule has been added since the listing.
        if *chain != DISPATCH {
            lines += &format!("-F {chain}\n");
        }
        lines += &format!("-X {chain}\n");
    }
    lines
}
