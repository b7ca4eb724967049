//! The step from the previous release, which had no package and no service, to this one.

use anyhow::{Result, ensure};

use super::cluster::{self, Containers, DATA, Marker};
use super::guest::FILES;
use super::{Scenario, pod_network, shutdown};
use crate::test::previous_release;

pub fn from_previous_release(scenario @ Scenario { guest, previous, .. }: &Scenario) -> Result<()> {
    cluster::purge(guest)?;
    guest.put(&previous.clone().map_or_else(previous_release::build, Ok)?, "/root/corten")?;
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
    pod_network::ensure_own_source_only(guest)?;
    marker.ensure_in_cluster(guest)?;
    let unasked = guest.kubectl(&["get", "namespace", "unasked", "--ignore-not-found"])?;
    ensure!(unasked.is_empty(), "a manifest in the old data directory was applied");
    shutdown::reboot(scenario)?;
    marker.ensure_in_cluster(guest)
}
