//! The kernel's connection tracking table: its settings, and deleting flows whose NAT is stale.
//!
//! A UDP flow is never closed, so a client that keeps sending keeps its old translation forever. When the
//! target is gone, its entries must be deleted. A TCP connection that got no reply leaves its translation behind for
//! two minutes, and a new one from the same port takes it over.

mod flows;

pub use flows::{Flow, forget_udp, forget_unreplied_tcp};

use crate::{Error, Result, nftables, sysctl};
use std::{fs, io};

const BUCKETS: &str = "/sys/module/nf_conntrack/parameters/hashsize";

/// A script that loads the conntrack module. The kernel loads it for a rule that needs it, even if the same
/// transaction deletes the rule. Unlike `modprobe`, this also works in a container.
const LOAD: &str = "add table ip corten-conntrack
add chain ip corten-conntrack load
add rule ip corten-conntrack load ct state new
delete table ip corten-conntrack
";

/// Sets the sysctl `nf_conntrack_NAME`. It exists only with the module, which may not be loaded yet.
pub async fn set(name: &str, value: u64) -> Result<()> {
    let name = format!("net/netfilter/nf_conntrack_{name}");
    if !sysctl::exists(&name) {
        nftables::apply(LOAD).await?;
    }
    sysctl::ensure(&name, &value.to_string()).map(|_| ())
}

/// Raises the number of hash buckets to `buckets`, unless the table has more.
pub fn grow_table(buckets: u64) -> Result<()> {
    let grow = || -> io::Result<()> {
        let has: u64 = fs::read_to_string(BUCKETS)?.trim().parse().map_err(io::Error::other)?;
        if has < buckets { fs::write(BUCKETS, buckets.to_string()) } else { Ok(()) }
    };
    grow().map_err(|e| Error::new(format!("raising {BUCKETS} to {buckets}"), e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_setting_asks_for_the_module_and_leaves_no_table() {
        if !prerequisites::has_root() || !prerequisites::is_native("netfilter's netlink") {
            return;
        }
        let namespace = crate::netns::Namespace::new().unwrap();
        namespace
            .run_async(async || {
                set("udp_timeout", 77).await.unwrap();
                assert_eq!(sysctl::read("net/netfilter/nf_conntrack_udp_timeout").unwrap(), "77");
                let before = nftables::generation().unwrap();
                assert_eq!(set("nonsense", 1).await.unwrap_err().kind(), io::ErrorKind::NotFound);
                assert_eq!(nftables::generation().unwrap(), before + 1);
                assert!(nftables::list_tables().await.unwrap().is_empty());
            })
            .unwrap();
    }
}
