//! The kernel's table of connections: its settings, and forgetting flows whose translation is out of date.
//!
//! A UDP "connection" has no end, so a client that keeps sending holds on to an old translation for ever;
//! when the target is gone, its entries must be deleted.

mod flows;

pub use flows::{Flow, forget_udp};

use crate::{Error, Result, nftables, sysctl};
use std::{fs, io};

const BUCKETS: &str = "/sys/module/nf_conntrack/parameters/hashsize";

/// The kernel loads the module for a rule that needs it, even for one that is gone with its own transaction. Unlike
/// `modprobe` that works from a container, too.
const LOAD: &str = "add table ip corten-conntrack
add chain ip corten-conntrack load
add rule ip corten-conntrack load ct state new
delete table ip corten-conntrack
";

/// Sets the kernel's `nf_conntrack_NAME`. The settings come with the module, which nobody may have needed yet.
pub async fn set(name: &str, value: u64) -> Result<()> {
    let name = format!("net/netfilter/nf_conntrack_{name}");
    if !sysctl::exists(&name) {
        nftables::apply(LOAD).await?;
    }
    sysctl::ensure(&name, &value.to_string()).map(|_| ())
}

/// Gives the table so many buckets, unless it has more.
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
        if !crate::testing::root_or_skip("conntrack") {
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
