//! Reads a repository's packs a part at a time, so that a schedule finds damage before a restore does.
//!
//! A pack's ID is the hash of its content. It also gives the pack its moment in a cycle, at which it is due.

use anyhow::{Context, Result, ensure};
use ordered::StableSort;
use rustic_core::{FileType, Id};

use crate::Repository;
use crate::backend::path;
use crate::repository::REPAIR;

const CYCLE_SECONDS: i64 = 30 * 24 * 3600;

/// How long after `since` the pack is next due. Both are in seconds.
fn wait(id: &Id, since: i64) -> i64 {
    (i64::from(id.as_u32()) - since).rem_euclid(CYCLE_SECONDS)
}

impl Repository {
    /// Reads the packs that became due in this span of Unix time, and returns how many. It stops at the first that is
    /// damaged, and goes in the order in which they became due. So repeating it from the same `since` costs little.
    pub fn scrub(&self, since: i64, until: i64) -> Result<usize> {
        let _lock = self.lock_for_reading()?;
        let mut packs =
            Vec::from_iter(self.indexed_packs()?.into_iter().map(|(id, _)| (wait(&id, since), id)));
        packs.retain(|(wait, _)| *wait < until - since);
        packs.stable_sort();
        for (_, id) in &packs {
            let path = path(FileType::Pack, id);
            let content = self.backend.storage.read(&path, None)?;
            let content = content.with_context(|| format!("{path} is missing; {REPAIR}"))?;
            ensure!(id.blob_matches_reader(u64::MAX, &mut &content[..]), "{path} is damaged; {REPAIR}");
        }
        Ok(packs.len())
    }
}
