//! The kernel's table of connections: its settings, and forgetting flows whose translation is out of date.
//!
//! A UDP "connection" has no end, so a client that keeps sending holds on to an old translation for ever;
//! when the target is gone, its entries must be deleted. This uses the `conntrack` program.

use crate::{Error, Result, nftables, sysctl};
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

/// Forgets the UDP flows that match, and says whether there were any.
pub async fn forget_udp(flows: &Flows) -> Result<bool> {
    let doing = || format!("forgetting the UDP flows {flows:?}");
    let family = if flows.ipv6 { "ipv6" } else { "ipv4" };
    let mut command = tokio::process::Command::new("conntrack");
    command.args(["-D", "-f", family, "-p", "udp"]).kill_on_drop(true);
    if let Some(address) = flows.destination {
        command.args(["--orig-dst", &address.to_string()]);
    }
    if let Some(port) = flows.destination_port {
        command.args(["--orig-port-dst", &port.to_string()]);
    }
    if let Some(address) = flows.translated_to {
        command.args(["--dst-nat", &address.to_string()]);
    }
    let output = command.output().await.map_err(|e| match e.kind() {
        io::ErrorKind::NotFound => Error::new(
            doing(),
            io::Error::new(
                io::ErrorKind::NotFound,
                "the program conntrack is missing (Debian package conntrack)",
            ),
        ),
        _ => Error::new(doing(), e),
    })?;
    let said = String::from_utf8_lossy(&output.stderr);
    // It counts "nothing matched" as failure.
    match (output.status.success(), said.contains(" 0 flow entries")) {
        (_, true) => Ok(false),
        (true, _) => Ok(true),
        (false, _) => Err(Error::new(doing(), io::Error::other(said.trim().to_owned()))),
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
