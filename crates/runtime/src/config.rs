//! The runtime's settings.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use crate::network;

#[derive(Debug, Clone)]
pub struct Config {
    /// For what survives a reboot: the records of sandboxes and containers, and exit codes.
    pub root: PathBuf,
    /// For what does not: OCI bundles, pinned namespaces, and the monitor's socket. Pods with a user
    /// namespace need the permission to search (`o+x`) every directory above this one.
    pub state: PathBuf,
    /// A directory in memory, below `/run`, for the files that each exec probe creates and deletes. It is the runtime's
    /// alone, and [`crate::teardown`] removes it.
    pub scratch: PathBuf,
    /// Where the CRI is served.
    pub socket: PathBuf,
    pub images: image_store::Config,
    /// The OCI runtime (`runc` or `crun`) of pods without a RuntimeClass.
    pub default_handler: PathBuf,
    /// The OCI runtime of each named handler.
    pub handlers: BTreeMap<String, PathBuf>,
    pub systemd_cgroup: bool,
    /// What the SELinux labels of new pods are derived from. With `None`, they get none.
    pub selinux_labels: Option<linux::selinux::ContainerLabels>,
    pub network: network::Config,
    /// Where CNI plugins find the pods' network namespaces: [`crate::NETNS_DIR`].
    pub netns_dir: PathBuf,
    /// Directories of CDI specs. A later one overrides an earlier one.
    pub cdi_dirs: Vec<PathBuf>,
    pub monitor: MonitorCommand,
}

/// A command that calls [`crate::monitor::main`] with the arguments that follow `args`.
#[derive(Debug, Clone)]
pub struct MonitorCommand {
    /// How often the monitor is asked whether it still responds.
    pub ping_interval: std::time::Duration,
    pub program: PathBuf,
    pub args: Vec<OsString>,
}
