//! The cgroups of pods, through either driver. Named after upstream's container manager.
//!
//! With the driver `systemd` every group is a slice. Limits go to systemd first, which would otherwise overwrite them
//! at the next `daemon-reload`, and then to the files, as runc does. Usage is always read from the files.
//!
//! The names of the groups are in [`crate::pod::cgroups`].

mod driver;
pub mod qos;
mod slices;
pub mod swap;

use std::sync::OnceLock;
use std::time::Duration;

use api::core::v1::Pod;
use cri::v1::LinuxContainerResources;
use linux::cgroup::{Cgroups, Resources, Stats, Version};
use tokio::sync::{Mutex, MutexGuard};

use crate::config::Config;
use crate::pod::cgroups::Tree;
pub use driver::{CgroupDriver, runtime_cgroup_driver};

/// How long a change waits for the ones before it, which may each wait for a silent systemd.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(60);

pub struct CgroupManager {
    /// `None` if there are none and pods need none.
    hierarchies: Option<Cgroups>,
    /// Whether the kubelet creates groups (`cgroupsPerQOS`).
    per_qos: bool,
    missing_controllers: Vec<&'static str>,
    configured: Tree,
    /// Set once the runtime has been asked for its driver.
    confirmed: OnceLock<Tree>,
    /// systemd refuses a transient slice whose name a child has just brought into being.
    slice_changes: Mutex<()>,
}

impl CgroupManager {
    pub fn new(config: &Config) -> linux::Result<CgroupManager> {
        let hierarchies = match Cgroups::discover() {
            Err(error) if config.cgroups_per_qos => return Err(error),
            found => found.ok(),
        };
        let mut missing_controllers = Vec::new();
        if let Some(hierarchies) = &hierarchies {
            if config.cgroups_per_qos {
                hierarchies.evacuate_namespace_root()?;
            }
            missing_controllers = hierarchies.missing_controllers()?;
        }
        for controller in &missing_controllers {
            tracing::warn!(
                controller,
                "a cgroup controller is missing: its limits are not enforced and its usage is not measured; \
                 enable it on the kernel's command line"
            );
        }
        let is_v1 = hierarchies.as_ref().is_some_and(|found| found.version() == Version::V1);
        if is_v1 && config.swap_behavior == swap::SwapBehavior::LimitedSwap {
            tracing::warn!("memorySwap.swapBehavior: LimitedSwap needs cgroup v2; containers get no swap");
        }
        Ok(CgroupManager {
            hierarchies,
            per_qos: config.cgroups_per_qos,
            missing_controllers,
            configured: Tree::new(&config.cgroup_root, config.cgroup_driver),
            confirmed: OnceLock::new(),
            slice_changes: Mutex::default(),
        })
    }

    /// Adopts the runtime's driver if it names one. Asks until the runtime has replied once, so that a kubelet may
    /// start before its runtime. Must have succeeded before a group is changed.
    pub async fn confirm_driver(&self, runtime: &cri::Client) -> Result<(), cri::Error> {
        if self.confirmed.get().is_none() {
            let configured = self.configured.driver();
            let driver = runtime_cgroup_driver(runtime).await?.unwrap_or(configured);
            if self.confirmed.set(self.configured.with_driver(driver)).is_ok() && driver != configured {
                tracing::info!("using the cgroup driver {driver}, as the container runtime does");
            }
        }
        Ok(())
    }

    pub fn tree(&self) -> &Tree {
        self.confirmed.get().unwrap_or(&self.configured)
    }

    /// The files of the groups; `None` if the kubelet creates no groups.
    pub fn files(&self) -> Option<&Cgroups> {
        self.hierarchies.as_ref().filter(|_| self.per_qos)
    }

    pub fn has_controller(&self, name: &str) -> bool {
        !self.missing_controllers.contains(&name)
    }

    /// The cgroup version, if swap can be limited.
    pub fn swap_accounting(&self) -> Option<Version> {
        self.hierarchies.as_ref().filter(|found| found.can_limit_swap()).map(Cgroups::version)
    }

    /// Removes the limits for which runc would refuse the container.
    pub fn drop_unsupported(&self, resources: &mut LinuxContainerResources) {
        if !self.has_controller("memory") {
            resources.memory_limit_in_bytes = 0;
        }
        if !self.has_controller("cpu") {
            (resources.cpu_shares, resources.cpu_quota, resources.cpu_period) = (0, 0, 0);
        }
    }

    /// What a sandbox names as its parent.
    pub fn sandbox_parent(&self, pod: &Pod) -> String {
        self.files().map(|_| self.tree().pod(pod)).unwrap_or_default()
    }

    /// The group that the runtime has created for a container.
    pub fn container(&self, pod_group: &str, id: &str) -> String {
        let mut candidates = self.tree().container_candidates(pod_group, id);
        let found = candidates.iter().position(|group| self.files().is_some_and(|files| files.exists(group)));
        candidates.swap_remove(found.unwrap_or_default())
    }

    pub fn stats(&self, group: &str) -> Option<Stats> {
        self.files()?.stats(group).ok()
    }

    /// Sends SIGKILL to what still runs in a group.
    pub fn kill(&self, group: &str) {
        if let Some(Err(error)) = self.files().map(|files| files.kill(group)) {
            tracing::debug!(group, "killing the processes of a cgroup: {}", error.chain());
        }
    }

    /// Creates a group, and its parents where they are missing, and sets its limits.
    pub async fn create(&self, group: &str, resources: &Resources) -> Result<(), String> {
        let Some(files) = self.files() else { return Ok(()) };
        if self.tree().driver() == CgroupDriver::Cgroupfs {
            return files.create(group, resources).map_err(|e| e.chain());
        }
        let _queue = self.queue().await?;
        slices::create(files, group, resources).await
    }

    /// Changes the limits of an existing group.
    pub async fn set(&self, group: &str, resources: &Resources) -> Result<(), String> {
        let Some(files) = self.files() else { return Ok(()) };
        if self.tree().driver() == CgroupDriver::Cgroupfs {
            return files.set(group, resources).map_err(|e| e.chain());
        }
        let _queue = self.queue().await?;
        slices::set(files, group, resources).await
    }

    /// Kills what runs in a group and removes it. One that does not exist is success.
    pub async fn remove(&self, group: &str) -> Result<(), String> {
        let Some(files) = self.files() else { return Ok(()) };
        self.kill(group);
        if self.tree().driver() == CgroupDriver::Systemd && files.exists(group) {
            slices::stop(group).await.map_err(|e| e.to_string())?;
        }
        files.remove(group).map_err(|e| e.chain())
    }

    async fn queue(&self) -> Result<MutexGuard<'_, ()>, String> {
        let waited = tokio::time::timeout(QUEUE_TIMEOUT, self.slice_changes.lock()).await;
        waited.map_err(|_| "systemd has not replied to earlier requests".to_owned())
    }
}
