//! The cgroups of a cluster's pods, and the driver that creates them.

use std::time::Duration;

use anyhow::Result;
use linux::cgroup::Cgroups;

use crate::cluster::directory::Settings;
use crate::cluster::options::CgroupDriver;

/// Whether the cluster's own containerd uses the systemd cgroup driver.
pub fn uses_systemd(settings: &Settings) -> bool {
    settings.node.cgroup_driver == Some(CgroupDriver::Systemd)
}

/// Tells the kubelet where the pods' cgroups are.
pub async fn configure(config: &mut kubelet::Config, settings: &Settings) -> Result<()> {
    config.cgroup_root = cgroup_root(settings);
    Ok(())
}

/// Pods of several clusters on one machine have groups of their own.
fn cgroup_root(settings: &Settings) -> String {
    format!("/corten-{}", settings.id)
}

/// Whether the cluster's control groups are there, as they are from its start until `corten down` or a reboot.
pub fn has_cgroups(settings: &Settings) -> bool {
    Cgroups::discover().is_ok_and(|groups| groups.exists(&cgroup_root(settings)))
}

/// How long processes that were killed may take to go.
const ENDING: Duration = Duration::from_secs(5);

/// Removes the cluster's control groups. They are empty by now, unless containerd has lost sight of something.
pub fn remove_cgroups(settings: &Settings) -> Result<()> {
    let groups = Cgroups::discover()?;
    let root = cgroup_root(settings);
    if groups.exists(&root) {
        let begin = std::time::Instant::now();
        while groups.kill(&root)? > 0 && begin.elapsed() < ENDING {
            std::thread::sleep(Duration::from_millis(20));
        }
        groups.remove(&root)?;
    }
    Ok(())
}
