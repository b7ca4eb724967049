//! Finds the sandboxes whose IP address is no longer reachable. Only `host-local`'s lease files are read, so
//! pods that another plugin has connected are never reported.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use linux::netlink::{IpNet, Netlink};
use ordered::CollectOrdered;

use super::Config;

/// Tracks `host-local`'s address leases across checks.
#[derive(Debug, Default)]
pub struct Leases {
    /// The bridge's interface index at the last check.
    bridge: Option<u32>,
    /// The sandboxes at the last check, and whether each was cut off.
    sandboxes: BTreeMap<String, bool>,
}

impl Leases {
    /// The IDs of sandboxes whose address is outside the node's pod CIDRs, or whose bridge was deleted. Call
    /// it before the bridge is recreated.
    pub async fn cut_off(&mut self, config: &Config) -> linux::Result<BTreeSet<String>> {
        // The order matters: the plugin creates a missing bridge before it allocates an address.
        let given = read(config);
        let bridge = Netlink::connect()?.link(&config.bridge).await?.map(|link| link.index);
        Ok(self.judge(given, &config.pod_cidrs, bridge))
    }

    fn judge(
        &mut self,
        given: Vec<(IpAddr, String)>,
        ranges: &[IpNet],
        bridge: Option<u32>,
    ) -> BTreeSet<String> {
        let before = std::mem::replace(self, Leases { bridge, sandboxes: BTreeMap::new() });
        for (address, id) in given {
            let was_lost = before.sandboxes.get(&id).is_some_and(|cut| *cut || before.bridge != bridge);
            let is_outside = !ranges.iter().any(|range| range.contains(&address));
            *self.sandboxes.entry(id).or_default() |= was_lost || is_outside || bridge.is_none();
        }
        self.sandboxes.iter().filter(|(_, cut)| **cut).map(|(id, _)| id.clone()).collect_set()
    }
}

pub(super) fn directory(config: &Config) -> PathBuf {
    config.state_dir.join(&config.network)
}

/// The IDs of the sandboxes that have one of these addresses.
pub fn sandboxes_with(config: &Config, addresses: &BTreeSet<IpAddr>) -> BTreeSet<String> {
    addresses.iter().filter_map(|address| owner(&directory(config).join(address.to_string()))).collect_set()
}

fn owner(lease: &Path) -> Option<String> {
    Some(fs::read_to_string(lease).ok()?.lines().next()?.to_owned())
}

/// A file for each address, whose first line is the sandbox's id.
pub(super) fn read(config: &Config) -> Vec<(IpAddr, String)> {
    let lease = |file: fs::DirEntry| {
        let address = file.file_name().to_str()?.parse().ok()?;
        Some((address, owner(&file.path())?))
    };
    fs::read_dir(directory(config)).into_iter().flatten().flatten().filter_map(lease).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sandboxes_are_cut_off_by_their_range_or_with_their_bridge() {
        let mut leases = Leases::default();
        for (sandboxes, range, bridge, expect) in [
            ("a", "10.0.1.0/24", Some(1), ""),
            ("ab", "10.0.1.0/24", Some(1), ""),
            // The plugin has created another bridge for `c`.
            ("abc", "10.0.1.0/24", Some(2), "ab"),
            ("bc", "10.0.1.0/24", Some(2), "b"),
            ("cd", "10.0.1.0/24", None, "cd"),
            ("de", "10.0.1.0/24", Some(3), "d"),
            ("e", "10.0.2.0/24", Some(3), "e"),
        ] {
            let given = sandboxes.bytes().map(|id| (IpAddr::from([10, 0, 1, id]), char::from(id).into()));
            let cut = leases.judge(given.collect(), &[range.parse().unwrap()], bridge);
            assert_eq!(String::from_iter(cut), expect, "{sandboxes}");
        }
    }
}
