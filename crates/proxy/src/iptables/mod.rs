//! The `iptables` mode, whose rules the `ipvs` and `userspace` modes build on.
//!
//! It runs the machine's own `iptables-restore`, which knows whether it uses the nftables or the legacy backend.
//! A change is atomic within each table of each IP family.

mod names;
mod plan;
mod ruleset;

pub use names::Names;
pub use plan::{IpvsRules, allow_only_translated, plan};
pub use ruleset::{Ruleset, diff};

use network::program;

use crate::{Check, Config};

fn program(ipv4: bool, verb: &str) -> String {
    format!("ip{}tables-{verb}", if ipv4 { "" } else { "6" })
}

/// Returns whether there was anything to do.
async fn restore(ipv4: bool, script: &str) -> linux::Result<bool> {
    if !script.is_empty() {
        program::output(&program(ipv4, "restore"), &["-w", "5", "--noflush"], script).await?;
    }
    Ok(!script.is_empty())
}

/// Replaces all our chains of one family, whichever mode or program created them.
pub async fn replace(config: &Config, ipv4: bool, rules: &Ruleset) -> linux::Result<()> {
    let saved = program::output(&program(ipv4, "save"), &[], "").await?;
    restore(ipv4, &ruleset::replace(&Names::of(&config.table), &saved, rules)).await.map(drop)
}

/// Returns whether anything changed.
pub async fn update(ipv4: bool, old: &Ruleset, new: &Ruleset) -> linux::Result<bool> {
    restore(ipv4, &diff(old, new)).await
}

/// Notices a flushed table and a deleted hook. `fixed` is the plan for no Services.
pub async fn check(ipv4: bool, fixed: &Ruleset) -> Check {
    restore(ipv4, &ruleset::verification(fixed)).await.map_or(Check::Damaged, |_| Check::Intact)
}

/// Removes our chains of both families.
pub async fn cleanup(config: &Config) -> linux::Result<()> {
    for ipv4 in [true, false] {
        // We created no rules where they cannot be listed, such as without the program or without IPv6.
        let Ok(saved) = program::output(&program(ipv4, "save"), &[], "").await else { continue };
        restore(ipv4, &ruleset::replace(&Names::of(&config.table), &saved, &Ruleset::default())).await?;
    }
    Ok(())
}
