//! Reads and changes the IPv4 `filter` table with the machine's own `iptables`, which knows whether it uses
//! the nftables or the legacy backend.

use crate::{Result, program};

/// Policies, chains and rules, as `iptables -S` prints them.
pub async fn list() -> Result<String> {
    program::output(("iptables", "iptables"), &["-w", "5", "-S"], "", "listing the rules of iptables").await
}

/// Applies lines such as `-I INPUT 1 -j ACCEPT` atomically.
pub async fn apply(lines: &str) -> Result<()> {
    let (script, doing) = (format!("*filter\n{lines}COMMIT\n"), "changing the rules of iptables");
    program::output(("iptables-restore", "iptables"), &["-w", "5", "--noflush"], &script, doing)
        .await
        .map(drop)
}
