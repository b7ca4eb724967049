//! Backups in restic's repository format, through `rustic_core`. docs/decisions/0034-backups.md has the design.
//!
//! A [`Walk`] turns directories into a stream of [`Entry`]s, and needs no key. A [`Writer`] stores such streams in a
//! [`Repository`], and a [`Reader`] extracts them again. [`plan`] decides which volumes and pods are concerned, and
//! [`pause`] keeps those pods still. `membership::backups` puts these together for a cluster.
//!
//! **Invariant.** A backup is one restic snapshot, which is written last. Until then, only data that nothing refers
//! to is added, and no data is ever deleted.

mod backend;
mod entry;
mod lock;
pub mod manifest;
pub mod pause;
pub mod plan;
mod reader;
mod repository;
mod storage;
#[cfg(test)]
mod tests;
mod walk;
mod writer;

pub use entry::Entry;
pub use reader::Reader;
pub use repository::{Backup, Listing, Repository};
pub use rustic_core::jiff::Timestamp;
pub use storage::Storage;
pub use walk::{Findings, Walk, settle};
pub use writer::Writer;

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// An error of `rustic_core` as one line. Its `Display` takes a page.
#[expect(clippy::boxed_local, reason = "all of its errors are boxed")]
fn one_line(error: Box<rustic_core::RusticError>) -> anyhow::Error {
    let text = error.display_log();
    let text = text.trim_start_matches("Error: ");
    let message = text.split_once(" (kind: ").map_or(text, |(message, _)| message);
    anyhow::anyhow!("{}", message.trim_end_matches('.').replace('\n', " "))
}
