//! The proxy's table of behaviours, on a kernel with IPVS and SCTP.

use anyhow::Result;

use super::Scenario;
use crate::test::build;

const TESTS: &str = "/root/proxy-tests";

pub fn behaviours(Scenario { guest, .. }: &Scenario) -> Result<()> {
    guest.put(&build::all_targets()?.tests("proxy")?, TESTS)?;
    guest.sh("modprobe br_netfilter")?;
    // One at a time, so that each has the guest's whole timeout.
    for test in guest
        .sh(&format!("{TESTS} --list behaviours"))?
        .lines()
        .filter_map(|line| line.strip_suffix(": test"))
    {
        guest.expect(&format!("CORTEN_TEST_FULL_KERNEL=1 {TESTS} --exact {test}"), "1 passed")?;
    }
    Ok(())
}
