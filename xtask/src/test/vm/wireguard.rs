//! `--pod-network wireguard`, which needs a kernel with that module.

use anyhow::Result;

use super::Scenario;
use super::guest::FILES;
use crate::run::root;

pub fn behind_nat(Scenario { guest, .. }: &Scenario) -> Result<()> {
    guest.put(&root().join("tests/vm/wireguard"), "/root/wireguard")?;
    guest.expect(&format!("bash /root/wireguard {FILES}/images/busybox.tar"), "passed")
}
