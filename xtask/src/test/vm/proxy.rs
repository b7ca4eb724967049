//! The proxy's table of behaviours, on a kernel with IPVS and SCTP.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use super::Scenario;
use crate::run::{command, output};

const TESTS: &str = "/root/proxy-tests";

pub fn behaviours(Scenario { guest, .. }: &Scenario) -> Result<()> {
    let build = ["test", "--profile", "ci", "-p", "proxy", "--lib", "--no-run", "--message-format", "json"];
    let messages = output(&mut command("cargo", &build))?;
    let executable =
        |line: &str| Some(serde_json::from_str::<Value>(line).ok()?["executable"].as_str()?.to_owned());
    let program = messages.lines().rev().find_map(executable).context("cargo has built no test program")?;
    guest.put(Path::new(&program), TESTS)?;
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
