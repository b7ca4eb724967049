//! Backups in restic's repository format, through `rustic_core`, and the stream by which a server reads and writes
//! the volumes of any node. docs/decisions/0034-backups.md has the design.
//!
//! A node [`serve`]s its volumes, and needs no key for that. A server talks to it through an [`Agent`]. A [`Writer`]
//! stores such volumes in a [`Repository`], a [`Reader`] brings them back, and a [`Mirror`] copies one from node to
//! node. [`plan`] decides which volumes and pods are concerned, and [`pause`] keeps those pods still.
//! The crate `cluster-backup` puts these together for a cluster.
//!
//! **Invariant.** A backup is one restic snapshot, which is written last. Until then, only data that nothing refers
//! to is added, and only [`Repository::prune`] deletes any.

mod ambiguous_blobs;
mod backend;
mod cipher;
mod lock;
pub mod manifest;
mod mirror;
mod node;
pub mod pause;
pub mod plan;
mod reader;
mod repository;
mod retention;
mod scrub;
mod storage;
mod stream;
#[cfg(test)]
mod tests;
mod volume;
mod writer;

pub use mirror::{Mirror, Transfer};
pub use reader::Reader;
pub use repository::{Backup, Listing, Repository};
pub use retention::Pruned;
pub use rustic_core::jiff::Timestamp;
pub use storage::Storage;
pub use stream::Placement;
pub use stream::client::{Agent, Capture, OpenVolume};
pub use stream::connection::{Connection, PROTOCOL};
pub use stream::server::{Host, serve};
pub use volume::copy::{copy_tree, copy_volume};
pub use writer::Writer;

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Waits for a thread, and passes its panic on.
fn join<T>(thread: std::thread::ScopedJoinHandle<T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// An error of `rustic_core` as one line. Its `Display` takes a page.
#[expect(clippy::boxed_local, reason = "all of its errors are boxed")]
fn one_line(error: Box<rustic_core::RusticError>) -> anyhow::Error {
    let text = error.display_log();
    let text = text.trim_start_matches("Error: ");
    let message = text.split_once(" (kind: ").map_or(text, |(message, _)| message);
    anyhow::anyhow!("{}", message.trim_end_matches('.').replace('\n', " "))
}
