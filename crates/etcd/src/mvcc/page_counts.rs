//! Caches the number of keys that a paginated read has left. Keys at an older revision must be counted one by
//! one, and any write makes a read's revision old, so counting for every page would take quadratic time.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::kv::KeyRange;

/// The maximum number of reads tracked, in progress or abandoned. An evicted one is counted again.
const MAX_READS: usize = 256;
/// The maximum size of a range's two bounds. Kubernetes uses less than a third of this; a client could send 1
/// MiB.
const MAX_RANGE_BYTES: usize = 4096;

/// Key counts of ranges at given revisions, which never change. Each is left by one page for the next.
#[derive(Debug, Default)]
pub(crate) struct PageCounts(Mutex<VecDeque<PageCount>>);

#[derive(Debug)]
struct PageCount {
    keys: KeyRange,
    revision: i64,
    count: usize,
}

impl PageCounts {
    /// Records that at `revision` there are `count` keys after `last` and before `end`.
    pub(super) fn note(&self, last: &[u8], end: Option<&[u8]>, revision: i64, count: usize) {
        if last.len() + end.map_or(0, <[u8]>::len) > MAX_RANGE_BYTES {
            return;
        }
        // Copied: a request's bytes keep its connection's buffer alive.
        let keys = KeyRange { start: [last, b"\0"].concat().into(), end: end.map(Bytes::copy_from_slice) };
        let mut all = self.lock();
        if all.len() == MAX_READS {
            all.pop_front();
        }
        all.push_back(PageCount { keys, revision, count });
    }

    pub(super) fn take(&self, keys: &KeyRange, revision: i64) -> Option<usize> {
        let mut all = self.lock();
        let at = all.iter().rposition(|rest| rest.revision == revision && rest.keys == *keys)?;
        all.remove(at).map(|rest| rest.count)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<PageCount>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(start: &[u8], end: Option<&'static str>) -> KeyRange {
        KeyRange { start: Bytes::copy_from_slice(start), end: end.map(Bytes::from) }
    }

    #[test]
    fn a_count_is_of_its_keys_and_revision_and_the_oldest_goes() {
        let remaining = PageCounts::default();
        (1..=MAX_READS + 1).for_each(|revision| remaining.note(b"a", None, revision as i64, 10 * revision));
        assert_eq!(remaining.take(&from(b"a\0", None), 1), None);
        assert_eq!(remaining.take(&from(b"a", None), 2), None);
        assert_eq!(remaining.take(&from(b"a\0", Some("b")), 2), None);
        assert_eq!(remaining.take(&from(b"a\0", None), 2), Some(20));
        assert_eq!(remaining.take(&from(b"a\0", None), 2), None);
    }

    #[test]
    fn long_keys_are_not_kept() {
        let remaining = PageCounts::default();
        remaining.note(&[b'a'; MAX_RANGE_BYTES], Some(b"b"), 1, 1);
        assert!(remaining.lock().is_empty());
    }
}
