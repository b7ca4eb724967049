//! Runs the machine's own `iptables` or `ip6tables`, which knows whether it uses the nftables or the legacy back end.

use crate::ip_family::IpFamily;
use crate::program;

pub fn program_name(family: IpFamily) -> &'static str {
    match family {
        IpFamily::V4 => "iptables",
        IpFamily::V6 => "ip6tables",
    }
}

/// The policies, chains and rules of a table, as `iptables -S` prints them.
pub async fn list(family: IpFamily, table: &str) -> linux::Result<String> {
    program::output(program_name(family), &["-w", "5", "-t", table, "-S"], "").await
}

/// Applies lines such as `-I INPUT 1 -j ACCEPT` atomically.
pub async fn apply(family: IpFamily, table: &str, lines: &str) -> linux::Result<()> {
    let (program, script) =
        (format!("{}-restore", program_name(family)), format!("*{table}\n{lines}COMMIT\n"));
    program::output(&program, &["-w", "5", "--noflush"], &script).await.map(drop)
}
