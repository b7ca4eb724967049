//! Clients of systemd and logind, over the system D-Bus.
//!
//! [`Manager`] creates, changes and stops slices. [`Logind`] delays a shutdown and announces it. Every call
//! has a timeout, so an unresponsive systemd blocks no caller.
//!
//! This crate knows nothing of Kubernetes, and touches no cgroup file.

mod bus;
mod logind;
pub mod notify;
mod slices;

pub use bus::has_system_bus;
pub use logind::{InhibitorLock, Logind, ShutdownSignals, remove_drop_in};
pub use slices::{Manager, SliceLimit};

use std::path::{Path, PathBuf};

/// Why a request to systemd or logind failed. `Display` includes the cause.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{action}: {cause}")]
    Bus { action: String, cause: zbus::Error },
    #[error("{action}: no reply within {} s", bus::TIMEOUT.as_secs())]
    Timeout { action: String },
    #[error("{action} {}: {cause}", path.display())]
    File { action: &'static str, path: PathBuf, cause: std::io::Error },
    #[error("logind delays a shutdown by {actual} s at most, and pods need up to {requested} s")]
    DelayTooShort { actual: u64, requested: u64 },
}

impl Error {
    /// Whether the other side replied with the D-Bus error of this name.
    fn is_reply(&self, name: &str) -> bool {
        matches!(self, Error::Bus { cause: zbus::Error::MethodError(found, ..), .. } if found.as_str() == name)
    }
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Whether systemd is PID 1. The directory alone, which sd_booted(3) checks, may be the host's in a
/// container.
pub fn is_init() -> bool {
    Path::new("/run/systemd/system").is_dir()
        && std::fs::read_to_string("/proc/1/comm").is_ok_and(|name| name.trim() == "systemd")
}
