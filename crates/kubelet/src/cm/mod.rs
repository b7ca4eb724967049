//! The container manager, named after upstream's `cm`: manages pod cgroups with either cgroup driver.
//!
//! With the `systemd` driver every cgroup is a slice. Limits are first sent to systemd, which would otherwise
//! overwrite them at the next `daemon-reload`, and then written to the cgroup files, as runc does. Usage is
//! always read from the files.
//!
//! [`cgroups`] defines the names and limits of the cgroups. [`allocations`] tracks the resources that are
//! allocated to pods. [`cpus`], [`memory`], [`hugepages`], [`swap`] and [`userns`] each manage one kind of
//! resource, and [`numa`] aligns them. [`memory_qos`] protects and throttles memory.
//! [`limits`] has the PID limit, and the controllers that a container needs.

pub mod allocations;
pub mod cgroups;
pub mod cpus;
mod driver;
pub mod hugepages;
pub mod limits;
pub mod memory;
pub mod memory_qos;
pub mod numa;
pub mod process_cgroups;
pub mod qos;
mod slices;
mod state_file;
pub mod swap;
pub mod userns;

use std::sync::OnceLock;
use std::time::Duration;

use api::core::v1::Pod;
use cri::v1::LinuxContainerResources;
use linux::cgroup::{Cgroups, Resources, Stats, Version};
use tokio::sync::{Mutex, MutexGuard};

use crate::config::Config;
use crate::metrics::{DEFAULT_BUCKETS, family::Histogram};
use cgroups::CgroupTree;
pub use driver::{CgroupDriver, runtime_cgroup_driver};
use memory_qos::{MemoryQosSettings, MemoryThresholds};

/// How long a change waits for earlier changes, each of which may be waiting for an unresponsive systemd.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(60);

pub struct CgroupManager {
    /// `None` if no hierarchy is mounted and `cgroupsPerQOS` is off.
    hierarchies: Option<Cgroups>,
    /// Whether the kubelet creates cgroups (`cgroupsPerQOS`).
    per_qos: bool,
    missing_controllers: Vec<&'static str>,
    /// The `pids.max` of each pod; -1 for none.
    pub pod_pids_limit: i64,
    /// Whether the node has the memory controller of cgroup v2.
    pub has_memory_thresholds: bool,
    /// `None` without that controller, or without the gate.
    pub memory_qos: Option<MemoryQosSettings>,
    pub page_size: i64,
    configured: CgroupTree,
    /// Set once the runtime has been asked for its driver.
    confirmed: OnceLock<CgroupTree>,
    /// Serializes slice changes. systemd rejects a transient slice that it has just created implicitly as a
    /// parent.
    slice_changes: Mutex<()>,
    pub durations: Histogram<1>,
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
                "a cgroup controller is missing: containers with such a limit do not start, and usage is not \
                 measured; enable it on the kernel's command line"
            );
        }
        // Only some features need these, so their absence is no reason for a warning.
        let found = hierarchies.as_ref().map(Cgroups::controllers).transpose()?.unwrap_or_default();
        let optional = ["cpuset", "hugetlb"].into_iter();
        missing_controllers.extend(optional.filter(|name| !found.iter().any(|it| it == name)));
        let is_v1 = hierarchies.as_ref().is_some_and(|found| found.version() == Version::V1);
        if is_v1 && config.swap_behavior == swap::SwapBehavior::LimitedSwap {
            tracing::warn!("memorySwap.swapBehavior: LimitedSwap needs cgroup v2; containers get no swap");
        }
        let has_memory_thresholds =
            hierarchies.is_some() && !is_v1 && !missing_controllers.contains(&"memory");
        if !has_memory_thresholds && config.memory_qos != MemoryQosSettings::default() {
            tracing::warn!(
                "memoryThrottlingFactor and memoryReservationPolicy have no effect: they need the memory \
                 controller of cgroup v2"
            );
        }
        let page_size = nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE).ok().flatten();
        Ok(CgroupManager {
            memory_qos: (has_memory_thresholds && config.gates.enabled(memory_qos::GATE))
                .then_some(config.memory_qos),
            has_memory_thresholds,
            page_size: page_size.unwrap_or(4096),
            hierarchies,
            per_qos: config.cgroups_per_qos,
            missing_controllers,
            pod_pids_limit: limits::pod_pids_limit(config.pod_pids_limit, linux::sysinfo::max_tasks()),
            configured: CgroupTree::new(&config.cgroup_root, config.cgroup_driver),
            confirmed: OnceLock::new(),
            slice_changes: Mutex::default(),
            durations: Histogram::new(
                "kubelet_cgroup_manager_duration_seconds",
                "Duration of changes to cgroups.",
                ["operation_type"],
                DEFAULT_BUCKETS,
            ),
        })
    }

    /// Adopts the runtime's cgroup driver if it reports one. Each call queries the runtime until it has
    /// replied once, so that the kubelet can start before its runtime. Must succeed before any cgroup is
    /// changed.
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

    pub fn tree(&self) -> &CgroupTree {
        self.confirmed.get().unwrap_or(&self.configured)
    }

    /// The cgroup file system; `None` if the kubelet creates no cgroups.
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

    /// Removes the settings whose controller is missing, because runc would reject the container. These are
    /// weights and defaults: a container with such a limit in its spec does not start.
    pub fn drop_unsupported(&self, resources: &mut LinuxContainerResources) {
        if !self.has_controller("memory") {
            resources.memory_limit_in_bytes = 0;
        }
        if !self.has_controller("hugetlb") {
            resources.hugepage_limits.clear();
        }
        if !self.has_controller("cpu") {
            (resources.cpu_shares, resources.cpu_quota, resources.cpu_period) = (0, 0, 0);
        }
    }

    /// The cgroup parent of a pod's sandbox.
    pub fn sandbox_parent(&self, pod: &Pod) -> String {
        self.files().map(|_| self.tree().pod(pod)).unwrap_or_default()
    }

    /// The cgroup that the runtime created for a container.
    pub fn container(&self, pod_group: &str, id: &str) -> String {
        let mut candidates = self.tree().container_candidates(pod_group, id);
        let found = candidates.iter().position(|group| self.files().is_some_and(|files| files.exists(group)));
        candidates.swap_remove(found.unwrap_or_default())
    }

    pub fn stats(&self, group: &str) -> Option<Stats> {
        self.files()?.stats(group).ok()
    }

    /// Sends SIGKILL to all processes in a cgroup.
    pub fn kill(&self, group: &str) {
        if let Some(Err(error)) = self.files().map(|files| files.kill(group)) {
            tracing::debug!(group, "killing the processes of a cgroup: {}", error.chain());
        }
    }

    /// Creates a cgroup and its missing parents, and sets its limits.
    pub async fn create(&self, group: &str, resources: &Resources) -> Result<(), String> {
        let _timer = self.durations.start(["create"]);
        let Some(files) = self.files() else { return Ok(()) };
        if self.tree().driver() == CgroupDriver::Cgroupfs {
            return files.create(group, resources).map_err(|e| e.chain());
        }
        let _queue = self.queue().await?;
        slices::create(files, group, resources).await
    }

    /// Changes the limits of an existing cgroup.
    pub async fn set(&self, group: &str, resources: &Resources) -> Result<(), String> {
        let _timer = self.durations.start(["update"]);
        let Some(files) = self.files() else { return Ok(()) };
        if self.tree().driver() == CgroupDriver::Cgroupfs {
            return files.set(group, resources).map_err(|e| e.chain());
        }
        let _queue = self.queue().await?;
        slices::set(files, group, resources).await
    }

    /// The thresholds of a pod's cgroup.
    pub fn memory_thresholds(&self, pod: &Pod) -> MemoryThresholds {
        self.memory_qos.map(|settings| settings.of_pod(pod, self.page_size)).unwrap_or_default()
    }

    /// Does nothing if the cgroup has these thresholds, or cannot have any.
    pub async fn set_memory_thresholds(
        &self,
        group: &str,
        thresholds: MemoryThresholds,
    ) -> Result<(), String> {
        let Some(files) = self.files().filter(|_| self.has_memory_thresholds) else { return Ok(()) };
        let directory = files.directory("memory", group).map_err(|e| e.chain())?;
        let changes = thresholds.changes(&directory);
        if !changes.is_empty() && self.tree().driver() == CgroupDriver::Systemd {
            let _queue = self.queue().await?;
            slices::set_properties(group, &thresholds.systemd_properties()).await?;
        }
        changes.into_iter().try_for_each(|(file, value)| {
            let path = directory.join(file);
            std::fs::write(&path, value).map_err(|error| format!("writing {}: {error}", path.display()))
        })
    }

    /// Kills the processes in a cgroup and removes it. Succeeds if the cgroup does not exist.
    pub async fn remove(&self, group: &str) -> Result<(), String> {
        let _timer = self.durations.start(["destroy"]);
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
