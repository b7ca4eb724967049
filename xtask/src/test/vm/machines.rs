//! End-to-end tests on isolated machines and on a LAN, on a host with systemd and cgroup v2.

use anyhow::{Context, Result};

use super::Scenario;
use crate::test::build;

const TESTS: &str = "/root/e2e-tests";
const NAMES: [&str; 2] = [
    "isolated_machine::machines_reach_each_other_and_have_cgroups_of_their_own",
    "ipv6::a_cluster_needs_no_ipv4",
];

pub fn end_to_end_tests(Scenario { guest, .. }: &Scenario) -> Result<()> {
    let artifacts = build::all_targets()?;
    guest.put(&artifacts.tests("e2e")?, TESTS)?;
    // The tests run the program at its path in the build directory. Corten's kubectl starts faster than upstream's.
    let program = artifacts.program("corten")?;
    let build = program.parent().context("the program is not in a build directory")?.display();
    guest.sh(&format!(
        "mkdir -p '{build}' /root/bin; ln -sf /usr/bin/corten '{build}'; ln -sf /usr/bin/corten /root/bin/kubectl
         modprobe br_netfilter"
    ))?;
    // With `CI`, a missing prerequisite is a failure.
    let variables = "CI=true CORTEN_TEST_TIMEOUT=500 PATH=/root/bin:$PATH";
    NAMES.iter().try_for_each(|name| guest.expect(&format!("{variables} {TESTS} --exact {name}"), "1 passed"))
}
