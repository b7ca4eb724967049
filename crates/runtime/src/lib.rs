//! The built-in container runtime: the CRI's runtime service, on top of `runc` or `crun`.
//!
//! Start at [`Runtime`]. `service.rs` maps the CRI's calls to `sandbox/` and `container/`. `spec/` builds the
//! OCI spec, `task.rs` has the [`monitor`] run it, and `stream/` serves exec, attach and port-forward.
//! `records.rs` has the files on disk.
//!
//! **Invariants**
//!
//! - A record is written before the resources that it stands for are created, and removed after them.
//! - A call that changes something runs to its end, even if its caller is gone.
//! - A container is reported as exited only once its process is gone and its log is complete.
//! - No directory is deleted recursively while a volume may be mounted below it.

mod config;
mod container;
mod dev_null;
mod error;
mod files;
mod handler;
mod host;
mod image_tools;
pub mod monitor;
mod monitors;
pub mod network;
mod node;
mod records;
mod runtime;
mod sandbox;
mod selinux;
mod service;
mod spec;
mod stats;
mod stream;
mod task;

use std::sync::{Mutex, MutexGuard, PoisonError};

use apimachinery::clock::{Clock as _, Entropy as _};

pub use config::{Config, MonitorCommand};
pub use error::Error;
pub use monitor::obsolete::refuse_obsolete_monitor;
pub use runtime::{Runtime, teardown};
pub use sandbox::netns::{NETNS_DIR, share_netns_dir};
pub use selinux::layer_label;

/// In the `Version` response, and so in container IDs: `corten://…`.
pub const NAME: &str = "corten";

/// Nanoseconds since 1970, as the CRI counts time.
fn now() -> i64 {
    linux::time::SystemClock.now().as_nanosecond() as i64
}

/// 64 random hexadecimal digits.
fn random_id() -> String {
    let mut bytes = [0; 32];
    linux::time::SystemEntropy::new().fill(&mut bytes);
    hex::encode(bytes)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
