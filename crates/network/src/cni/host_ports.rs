//! Restores and removes the rules of the `portmap` plugin in the iptables `nat` table.
//!
//! The plugin creates a chain `CNI-DN-…` for each pod with a host port, and three chains that all its users
//! on the machine share. It never removes the shared ones, and removes a pod's only if the runtime deletes
//! the sandbox's network.

use std::collections::BTreeSet;
use std::time::Duration;

use linux::nftables::Watch;
use tokio::time::{sleep, timeout};

use super::{Config, leases};
use crate::ip_family::IpFamily;
use crate::iptables;

/// Has one rule for each pod, which jumps to the pod's chain.
const DISPATCH: &str = "CNI-HOSTPORT-DNAT";
const SET_MARK: &str = "CNI-HOSTPORT-SETMARK";
const SHARED: [&str; 3] = [DISPATCH, SET_MARK, "CNI-HOSTPORT-MASQ"];

/// For `iptables-legacy`, of which the kernel sends no notifications.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Lets a reload finish, and a sandbox that is being removed release its address.
const SETTLE: Duration = Duration::from_millis(500);

/// Restores the host ports of running pods after a reload of the firewall. Runs until it is dropped.
pub async fn maintain(config: &Config) {
    let mut changes =
        Watch::open(|change| change.affects_built_in_chain("nat") || change.affects("nat", DISPATCH));
    let is_used = |family: &IpFamily| config.service_cidrs.iter().any(|cidr| family.has(cidr.addr()));
    let mut tables = Vec::from_iter(IpFamily::ALL.into_iter().filter(is_used).map(NatTable::new));
    loop {
        for table in &mut tables {
            if let Err(error) = table.restore(config).await {
                tracing::warn!("host ports could not be restored: {}", error.chain());
            }
        }
        if timeout(CHECK_INTERVAL, changes.changed()).await.is_ok() {
            sleep(SETTLE).await;
            changes.skip_queued();
        }
    }
}

struct NatTable {
    family: IpFamily,
    /// The last listing from which no host port was missing.
    complete: String,
    /// The sandboxes whose rules were restored. The plugin may have just deleted them, and will not again.
    restored: BTreeSet<String>,
}

impl NatTable {
    fn new(family: IpFamily) -> NatTable {
        NatTable { family, complete: String::new(), restored: BTreeSet::new() }
    }

    async fn restore(&mut self, config: &Config) -> linux::Result<()> {
        // The plugin cannot have written to a table that iptables cannot read.
        let Ok(listing) = iptables::list(self.family, "nat").await else { return Ok(()) };
        let running: BTreeSet<String> = leases::read(config).into_iter().map(|(_, id)| id).collect();
        let network = config.network.as_str();
        let missing = restoration(network, &self.complete, &listing, &running);
        let stale = pod_removal(network, &listing, |id| self.restored.contains(id) && !running.contains(id));
        if !missing.is_empty() || !stale.is_empty() {
            iptables::apply(self.family, "nat", &(stale + &missing)).await?;
        }
        self.restored.retain(|id| running.contains(id));
        if missing.is_empty() {
            self.complete = listing;
        } else {
            tracing::warn!("another program removed the rules of host ports; restored them");
            self.restored.extend(running);
        }
        Ok(())
    }
}

/// The lines that add to the listing `now` what the host ports of the `running` sandboxes had `before`.
fn restoration(network: &str, before: &str, now: &str, running: &BTreeSet<String>) -> String {
    let pods = pod_rules(network, before).filter(|(id, ..)| running.contains(*id));
    let pod_chains: BTreeSet<&str> = pods.map(|(.., chain)| chain).collect();
    if pod_chains.is_empty() {
        return String::new();
    }
    let is_needed = |chain: &str, target: &str| match chain {
        DISPATCH => pod_chains.contains(target),
        _ if chain.starts_with("CNI-DN-") => pod_chains.contains(chain),
        _ => SHARED.contains(&chain) || SHARED.contains(&target),
    };
    let chains = SHARED.iter().chain(&pod_chains).map(|chain| format!("-N {chain}"));
    let rules = rules(before).filter(|(chain, _, target)| is_needed(chain, target));
    let present: BTreeSet<&str> = now.lines().collect();
    let lines = chains.chain(rules.map(|(_, rule, _)| format!("-A {rule}")));
    lines.filter(|line| !present.contains(line.as_str())).map(|line| line + "\n").collect()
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
fn pod_removal(network: &str, listing: &str, is_meant: impl Fn(&str) -> bool) -> String {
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
