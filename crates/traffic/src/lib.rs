//! Runs the DNS, the Ingress and the Gateways in a process of their own, `corten traffic`, so that they go on
//! whatever happens to the rest of Corten. docs/decisions/0022-traffic-process.md has the reasons.
//!
//! ```text
//! root                                                 unprivileged, under seccomp
//! DNS feed, Ingress controller ─▶ Traffic ── entries, sockets ──▶ process::main
//!                                    └─▶ a file, for a start without the API server
//! ```
//!
//! - [`Traffic`] is the root process's side. It holds the configuration and the sockets, and keeps one process
//!   serving them.
//! - [`process`] is the other side.
//!
//! **Invariants.** While a port is in use, some process holds its socket, so no connection is refused. A process
//! drains only after its successor serves. The root process does not trust what the other one sends.

mod channel;
mod keeper;
pub mod process;
mod protocol;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use keeper::{Config, Subscription, Traffic, serving, stop};
pub use protocol::{Changes, INGRESS_SETTINGS, IngressSettings, SOURCE_ADDRESSES, Section, Serving, entry};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
