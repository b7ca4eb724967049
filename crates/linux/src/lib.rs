//! Linux kernel interfaces, one module each, and the real clock and entropy source. This is the only crate
//! with `unsafe`.
//!
//! Start with the module that is named for what you need: [`arp`], [`cgroup`], [`conntrack`], [`mod@file`], [`idmap`],
//! [`inotify`], [`iptables`], [`memory`], [`log_file`], [`mount`], [`netlink`], [`netns`], [`nftables`], [`own_ids`], [`process`], [`program`], [`quota`],
//! [`resolver`], [`sched`], [`selinux`], [`sockets`], [`sysctl`], [`sysinfo`], [`tcp`], [`time`], [`traffic`]. Each is a thin wrapper that turns one operation
//! into system calls, and names the operation in its error. Logic that needs no kernel, such as parsing a
//! mount table or choosing the files for a limit, is in pure functions.
//!
//! This crate knows nothing of Kubernetes: no pods, Services or QoS classes.

pub mod arp;
mod blocking;
pub mod cgroup;
pub mod conntrack;
pub mod disk;
pub mod file;
pub mod idmap;
pub mod inotify;
pub mod iptables;
pub mod log_file;
pub mod memory;
pub mod mount;
pub mod netlink;
pub mod netns;
pub mod nftables;
pub mod own_ids;
pub mod process;
pub mod program;
pub mod quota;
pub mod resolver;
pub mod sched;
pub mod selinux;
pub mod sockets;
pub mod sysctl;
pub mod sysinfo;
pub mod tcp;
pub mod time;
pub mod traffic;

pub use blocking::run_blocking;

use std::io;

/// A failed system call or access to a kernel file.
///
/// `Display` names the operation, and `source()` is the system's error.
#[derive(Debug, thiserror::Error)]
#[error("{doing}")]
pub struct Error {
    doing: String,
    #[source]
    source: io::Error,
}

impl Error {
    /// `doing` names the operation in lower case, so that the message reads "doing this: reason".
    pub fn new(doing: impl Into<String>, source: impl Into<io::Error>) -> Self {
        Error { doing: doing.into(), source: source.into() }
    }

    /// The operation and its cause in one line, for callers that do not follow `source()`.
    pub fn chain(&self) -> String {
        format!("{}: {}", self.doing, self.source)
    }

    /// The kind of the I/O error, such as `NotFound`.
    pub fn kind(&self) -> io::ErrorKind {
        self.source.kind()
    }

    /// The errno, when the kernel gave one.
    pub fn errno(&self) -> Option<i32> {
        self.source.raw_os_error()
    }
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Whether this process may configure the kernel (effective user id 0).
pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}
