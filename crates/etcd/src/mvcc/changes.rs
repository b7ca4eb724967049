//! Finds the revisions that changed a range from its keys' histories, so that a watcher of a quiet range need
//! not read the others' events.

use super::{OlderVersion, View};
use crate::kv::KeyRange;

/// About this many keys can be visited in the time of reading one revision from the log.
const KEYS_PER_REVISION: usize = 8;
/// Reading a single revision costs about as much as reading this many in order.
const SINGLE_READ_COST: usize = 4;

impl View {
    /// The revisions in `from..=to` that changed a key in `keys`, in order. Returns `None` if some may have
    /// been compacted, or if reading all revisions is cheaper.
    pub(crate) fn sparse_changes(&self, keys: &KeyRange, from: i64, to: i64) -> Option<Vec<i64>> {
        let (start, end) = (&keys.start, keys.end());
        let span = usize::try_from(to - from + 1).ok()?;
        let visited = self.keys.count(start, end) + self.history.count(start, end);
        // A deletion at the compacted revision is no longer in the history.
        if from <= self.compact_revision || to > self.revision || visited / KEYS_PER_REVISION > span {
            return None;
        }
        let older = self.history.range(start, end).flat_map(|(_, history)| {
            let at = history.newest(from - 1).map_or(0, |(at, _)| at + 1);
            history.iter_from(at).map(OlderVersion::revision).take_while(|revision| *revision <= to)
        });
        let newest = self.keys.range(start, end).map(|(_, kv)| kv.mod_revision);
        let most = span / SINGLE_READ_COST;
        let changes = older.chain(newest.filter(|revision| (from..=to).contains(revision)));
        let mut revisions: Vec<i64> = changes.take(most + 1).collect();
        if revisions.len() > most {
            return None;
        }
        revisions.sort_unstable();
        revisions.dedup();
        Some(revisions)
    }
}
