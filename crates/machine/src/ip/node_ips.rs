//! Fits a node's IPs to the cluster's IP families.

use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};
use linux::sysctl;
use settings::ip::dual_stack::{NodeIps, family_name};
use settings::ip::ranges::Ranges;

/// Puts the address of the cluster's primary family first. `detect` is asked for the machine's address in a
/// family that `given` lacks, with whether that is IPv4. Only the secondary family may stay without one.
pub fn arrange(given: NodeIps, ranges: Ranges, detect: impl Fn(bool) -> Option<IpAddr>) -> Result<NodeIps> {
    // A control plane with IPv4 pods has always been able to advertise an IPv6 address.
    if !ranges.has_ipv6() && given.secondary.is_none() {
        return Ok(given);
    }
    if let Some(address) = given.iter().find(|address| ranges.pods.of_family(address.is_ipv4()).is_none()) {
        let family = family_name(address.is_ipv4());
        bail!(
            "the node IP {address} is {family}, and the cluster has no {family} CIDR: omit it, or create a cluster \
             with both families in --cluster-cidr"
        );
    }
    let of_family = |is_ipv4: bool| given.of_family(is_ipv4).or_else(|| detect(is_ipv4));
    let is_ipv4 = ranges.is_primarily_ipv4();
    let primary = of_family(is_ipv4).with_context(|| {
        let family = family_name(is_ipv4);
        format!("the node needs an {family} address, because the cluster's first CIDR is {family}: give one as its IP")
    })?;
    Ok(NodeIps { primary, secondary: ranges.pods.secondary.and_then(|_| of_family(!is_ipv4)) })
}

/// A warning for a node of a dual-stack cluster that has only one IP.
pub fn missing_family(ips: NodeIps, ranges: Ranges) -> Option<String> {
    let family = family_name(ranges.pods.secondary.filter(|_| ips.secondary.is_none())?.address.is_ipv4());
    Some(format!(
        "this node has no {family} address, so other machines may not reach its pods and ports over {family} \
         (--node-ip takes one address of each family)"
    ))
}

/// Refuses IPv6 CIDRs on a machine whose kernel cannot serve them.
pub(crate) fn check_kernel(ranges: Ranges) -> Result<()> {
    if !ranges.has_ipv6() {
        return Ok(());
    }
    ensure!(
        sysctl::exists("net/ipv6"),
        "the cluster has an IPv6 CIDR, and this kernel has no IPv6: boot it without ipv6.disable=1"
    );
    for name in ["net/ipv6/conf/all/disable_ipv6", "net/ipv6/bindv6only"] {
        let key = name.replace('/', ".");
        ensure!(
            sysctl::read(name)? == "0",
            "the cluster has an IPv6 CIDR, and {key} is on: run `sudo sysctl -w {key}=0`, and set it in /etc/sysctl.d"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use settings::ip::ranges::plan;

    use super::*;

    #[test]
    fn node_ips_follow_the_clusters_families() {
        let (ipv4, ipv6) = ("10.244.0.0/16", "fd00:42::/56");
        let (dual, reversed) = (&*format!("{ipv4},{ipv6}"), &*format!("{ipv6},{ipv4}"));
        for (pods, given, on_machine, expect) in [
            (ipv4, "192.0.2.1", "2001:db8::9", Ok("192.0.2.1")),
            (ipv4, "2001:db8::1", "192.0.2.9", Ok("2001:db8::1")),
            (ipv4, "192.0.2.1,2001:db8::1", "192.0.2.9", Err("has no IPv6 CIDR")),
            (ipv6, "192.0.2.1", "2001:db8::9", Err("has no IPv4 CIDR")),
            (ipv6, "2001:db8::1", "192.0.2.9", Ok("2001:db8::1")),
            (dual, "2001:db8::1,192.0.2.1", "192.0.2.9", Ok("192.0.2.1,2001:db8::1")),
            (dual, "192.0.2.1", "2001:db8::9", Ok("192.0.2.1,2001:db8::9")),
            (dual, "192.0.2.1", "192.0.2.9", Ok("192.0.2.1")),
            (reversed, "192.0.2.1", "2001:db8::9", Ok("2001:db8::9,192.0.2.1")),
            (reversed, "192.0.2.1", "192.0.2.9", Err("needs an IPv6 address")),
        ] {
            let ranges = plan(pods.parse().ok(), None, &[]).unwrap();
            let detect = |is_ipv4| on_machine.parse::<NodeIps>().unwrap().of_family(is_ipv4);
            match (arrange(given.parse().unwrap(), ranges, detect), expect) {
                (Ok(ips), Ok(expect)) => assert_eq!(ips.to_string(), expect),
                (Err(error), Err(expect)) => assert!(error.to_string().contains(expect), "{error}"),
                (got, _) => panic!("{pods} {given}: {got:?}"),
            }
        }
    }
}
