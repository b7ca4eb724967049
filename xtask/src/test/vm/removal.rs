//! Steps that take the cluster, the service or the package away.

use anyhow::{Result, ensure};

use super::Scenario;
use super::cluster::{self, DATA, Marker, UNIT};
use super::guest::{FILES, Guest};
use super::service::{self, BASELINE};

/// Directories that all container runtimes and kubelets of a machine share. They may stay, but nothing in them.
const SHARED: &[&str] = &[
    "/run/containerd/s",
    "/run/netns",
    "/var/lib/cni",
    "/var/lib/cni/results",
    "/var/log/containers",
    "/var/log/pods",
];

pub fn uninstall(Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_running(guest)?;
    let marker = Marker::write(guest)?;
    guest.sh(&format!("corten uninstall; test ! -e {UNIT}"))?;
    ensure_nothing_left(guest, true)?;
    marker.ensure_on_disk(guest)?;

    cluster::ensure_running(guest)?;
    marker.ensure_in_cluster(guest)?;
    // With a host port, whose rules are the CNI plugin's.
    service::create_hogs(guest)?;
    guest.kubectl(&["wait", "--for=condition=Ready", "--timeout=280s", "pod/cpu-hog"])?;
    cluster::purge(guest)?;
    ensure_nothing_left(guest, false)
}

pub fn down(Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_running(guest)?;
    // A service that systemd is going to start again is in the state auto-restart.
    let is_down = format!("test ! -e {DATA}/cluster.json; systemctl show corten --property SubState");
    guest.sh(&format!("corten down --purge --yes; test -e {DATA}/corten.kept/purge-*/pki/ca.key"))?;
    guest.expect(&is_down, "SubState=dead")?;
    cluster::ensure_no_containers(guest)?;
    guest.reboot()?;
    guest.expect(&format!("systemctl is-system-running --wait || true; {is_down}"), "SubState=dead")?;
    cluster::purge(guest)?;
    ensure_nothing_left(guest, false)
}

pub fn remove_package(Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_running(guest)?;
    let marker = Marker::write(guest)?;
    guest.sh("dpkg --purge corten; test ! -e /usr/bin/corten; test ! -e /usr/lib/corten")?;
    ensure_nothing_left(guest, true)?;
    marker.ensure_on_disk(guest)?;
    service::run_installer(guest)?;
    cluster::purge(guest)?;
    ensure_nothing_left(guest, false)
}

/// Compares the machine with how it was before the first cluster.
fn ensure_nothing_left(guest: &Guest, but_for_data: bool) -> Result<()> {
    let (before, now) = (guest.sh(&format!("cat {BASELINE}"))?, guest.sh(&format!("{FILES}/machine-state"))?);
    let is_data =
        |path: &str| [DATA, "/var/log/pods", "/var/log/containers"].iter().any(|it| path.starts_with(it));
    // The baseline was taken with the package installed.
    let is_other = |path: &str| SHARED.contains(&path) || path.starts_with("/var/lib/dpkg/info/");
    let is_kept = |line: &str| {
        line.strip_prefix("file ").is_some_and(|path| is_other(path) || but_for_data && is_data(path))
    };
    let only_in = |one: &str, other: &str| {
        let other: std::collections::HashSet<&str> = other.lines().collect();
        one.lines().filter(|line| !other.contains(line) && !is_kept(line)).collect::<Vec<_>>().join("\n")
    };
    let (added, removed) = (only_in(&now, &before), only_in(&before, &now));
    ensure!(
        added.is_empty() && removed.is_empty(),
        "left on the machine:\n{added}\ngone from it:\n{removed}"
    );
    Ok(())
}
