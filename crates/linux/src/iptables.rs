//! The table `filter` of IPv4, by the machine's own `iptables`: that knows whether it is kept in nftables or the old way.

use crate::{Result, program};

/// Policies, chains and rules, as `iptables -S` prints them.
pub async fn list() -> Result<String> {
    program::output(("iptables", "iptables"), &["-w", "5", "-S"], "", "listing the rules of iptables").await
}

/// Carries out lines such as `-I INPUT 1 -j ACCEPT`, all or none.
pub async fn apply(lines: &str) -> Result<()> {
    let (script, doing) = (format!("*filter\n{lines}COMMIT\n"), "changing the rules of iptables");
    program::output(("iptables-restore", "iptables"), &["-w", "5", "--noflush"], &script, doing)
        .await
        .map(drop)
}
