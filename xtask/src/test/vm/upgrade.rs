//! The step from the previous release, which had no package and no service, to this one.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::cluster::{self, Containers, DATA, Marker};
use super::guest::FILES;
use super::{Scenario, shutdown};
use crate::run::{command, run, target};

const PREVIOUS_RELEASE: &str = "47bc6c22";

pub fn from_previous_release(scenario @ Scenario { guest, previous, .. }: &Scenario) -> Result<()> {
    cluster::purge(guest)?;
    guest.put(&previous.clone().map_or_else(build_previous_release, Ok)?, "/root/corten")?;
    guest.sh(&format!(
        "mkdir {DATA}; cp -r {FILES}/images {DATA}; /root/corten up --detach; mkdir {DATA}/manifests
         echo '{{apiVersion: v1, kind: Namespace, metadata: {{name: unasked}}}}' >{DATA}/manifests/own.yaml"
    ))?;
    guest.fetch_kubeconfig()?;
    guest.kubectl(&["create", "--validate=false", "-f", &scenario.manifests.to_string_lossy()])?;
    cluster::wait_for_pods(guest)?;
    let marker = Marker::write(guest)?;
    let containers = Containers::of(guest)?;

    guest.sh("corten install; systemctl is-active corten")?;
    guest.expect("readlink /proc/$(pgrep -x corten)/exe", "/usr/bin/corten")?;
    containers.ensure_unchanged(guest, "the upgrade")?;
    marker.ensure_in_cluster(guest)?;
    let unasked = guest.kubectl(&["get", "namespace", "unasked", "--ignore-not-found"])?;
    ensure!(unasked.is_empty(), "a manifest in the old data directory was applied");
    shutdown::reboot(scenario)?;
    marker.ensure_in_cluster(guest)
}

/// Builds it in a git worktree, once.
fn build_previous_release() -> Result<PathBuf> {
    let program = target().join(format!("corten-{PREVIOUS_RELEASE}"));
    if program.exists() {
        return Ok(program);
    }
    // Outside this workspace, whose `.cargo/config.toml` cargo would read too.
    let checkout = tempfile::tempdir()?;
    run(command("git", &["worktree", "add", "--detach"]).arg(checkout.path()).arg(PREVIOUS_RELEASE))
        .context("checking out the previous release; in a shallow clone, give --previous FILE")?;
    let mut cargo =
        command("cargo", &["build", "--locked", "--profile", "ci", "-p", "corten", "--target-dir", "target"]);
    let built = run(cargo.current_dir(&checkout))
        .and_then(|()| Ok(std::fs::copy(checkout.path().join("target/ci/corten"), &program)?));
    run(command("git", &["worktree", "remove", "--force"]).arg(checkout.path()))?;
    built.map(|_| program)
}
