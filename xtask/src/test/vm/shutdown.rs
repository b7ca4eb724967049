//! Steps in which the machine goes down.

use anyhow::{Result, ensure};

use super::Scenario;
use super::cluster::{self, Marker};
use super::guest::{Guest, eventually};

pub fn reboot(Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_running(guest)?;
    reboot_with(guest, || cluster::wait_for_pods(guest))
}

/// Reboots a cluster that has the witness pod.
pub fn reboot_with(guest: &Guest, wait_for_pods: impl Fn() -> Result<()>) -> Result<()> {
    let boot = guest.sh("cat /proc/sys/kernel/random/boot_id")?;
    cluster::in_witness(guest, "rm -f /data/pre-stop")?;
    let cursor = guest.sh("journalctl --quiet --lines 0 --show-cursor | sed 's/^-- cursor: //'")?;
    let console_length = guest.console()?.len();
    guest.reboot()?;
    wait_for_the_service(guest)?;
    wait_for_pods()?;

    let hooks = cluster::in_witness(guest, "cat /data/pre-stop || true")?;
    ensure!(hooks.contains(&boot), "preStop did not run before the reboot");
    let journal = guest.sh(&format!(
        "journalctl --boot -1 --after-cursor '{cursor}' --output cat _PID=1 + _COMM=systemd-logind"
    ))?;
    ensure!(journal.contains("corten.service"), "the journal does not have the shutdown:\n{journal}");
    let log = journal + &String::from_utf8_lossy(&guest.console()?[console_length..]);
    let complaints: Vec<&str> = log.lines().filter(|line| is_about_a_leftover(line)).collect();
    ensure!(complaints.is_empty(), "systemd had to deal with containers:\n{}", complaints.join("\n"));
    Ok(())
}

/// Whether systemd says that it waits for a container, stops one or kills something.
fn is_about_a_leftover(line: &str) -> bool {
    let has = |parts: &[&str]| parts.iter().any(|part| line.contains(part));
    has(&[
        "Waiting for process:",
        "Killing process",
        "SIGKILL to PID",
        "Stopping timed out",
        "inhibitor timeout",
    ]) || has(&["cri-containerd", "libcontainer", "libcrun"])
        && has(&["Stopping", "stop running", "stop job"])
}

pub fn power_cut(Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_running(guest)?;
    let marker = Marker::write(guest)?;
    guest.cut_power()?;
    guest.start()?;
    wait_for_the_service(guest)?;
    cluster::wait_for_pods(guest)?;
    marker.ensure_in_cluster(guest)
}

pub fn wait_for_the_service(guest: &Guest) -> Result<()> {
    eventually("the service has started by itself", || guest.sh("systemctl is-active corten")).map(drop)
}

#[cfg(test)]
mod tests {
    #[test]
    fn systemds_complaints_are_recognized() {
        for (line, expected) in [
            ("systemd-shutdown[1]: Waiting for process: 812 (sleep)", true),
            ("[ ***] Job cri-containerd-1f.scope/stop running (9s / 1min 30s)", true),
            ("Stopping cri-containerd-1f.scope - libcontainer container 1f...", true),
            ("cri-containerd-1f.scope: Deactivated successfully.", false),
            ("Stopping corten.service - Corten...", false),
            ("Session 1 logged out. Waiting for processes to exit.", false),
        ] {
            assert_eq!(super::is_about_a_leftover(line), expected, "{line}");
        }
    }
}
