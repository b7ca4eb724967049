//! The kernel's table of connections: its settings, and forgetting flows whose translation is out of date.
//!
//! A UDP "connection" has no end, so a client that keeps sending holds on to an old translation for ever;
//! when the target is gone, its entries must be deleted. This uses the `conntrack` program.

use crate::{Error, Result, nftables, program, sysctl};
use std::net::IpAddr;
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

/// Flows to forget; each field that is given must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flows {
    /// Flows of IPv6, not those of IPv4.
    pub ipv6: bool,
    /// Where the client sent its packets.
    pub destination: Option<IpAddr>,
    pub destination_port: Option<u16>,
    /// Where they were translated to.
    pub translated_to: Option<IpAddr>,
}

/// Forgets the UDP flows that match.
pub async fn forget_udp(flows: &Flows) -> Result<()> {
    let mut line = format!("-D -f {} -p udp", if flows.ipv6 { "ipv6" } else { "ipv4" });
    line.extend(flows.destination.map(|address| format!(" --orig-dst {address}")));
    line.extend(flows.destination_port.map(|port| format!(" --orig-port-dst {port}")));
    line.extend(flows.translated_to.map(|address| format!(" --dst-nat {address}")));
    let doing = format!("forgetting the UDP flows {flows:?}");
    match program::output(("conntrack", "conntrack"), &Vec::from_iter(line.split(' ')), "", &doing).await {
        // It counts "nothing matched" as failure.
        Err(error) if error.chain().contains(" 0 flow entries") => Ok(()),
        deleted => deleted.map(drop),
    }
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
