//! The superseded versions of one key, oldest first.

use std::sync::Arc;

use super::OlderVersion;

/// The number of versions per chunk. A change after a clone copies one chunk.
const CHUNK_LEN: usize = 64;

/// Stored in chunks, so that a key that is written very often between compactions costs no more per write
/// than others. Clones share everything, because a write clones the histories of the key's neighbours in the
/// tree.
#[derive(Debug, Clone, Default)]
pub(crate) struct History(Arc<Chunks>);

#[derive(Debug, Clone, Default)]
struct Chunks {
    full: Option<Arc<Vec<Arc<[OlderVersion]>>>>,
    recent: Vec<OlderVersion>,
}

impl Chunks {
    /// If the chunk is full, its capacity grows by `room`.
    fn push(&mut self, older: OlderVersion, room: usize) {
        let Chunks { full, recent } = self;
        if recent.len() == CHUNK_LEN {
            Arc::make_mut(full.get_or_insert_default()).push(std::mem::take(recent).into());
        }
        if recent.len() == recent.capacity() {
            recent.reserve_exact(room.min(CHUNK_LEN - recent.len()));
        }
        recent.push(older);
    }
}

impl History {
    /// `older` must be newer than all existing entries.
    pub(crate) fn push(&mut self, older: OlderVersion) {
        // Spare capacity would be wasted: the next write finds the chunk shared, and copies it.
        Arc::make_mut(&mut self.0).push(older, 1);
    }

    fn full(&self) -> &[Arc<[OlderVersion]>] {
        self.0.full.as_deref().map_or(&[], Vec::as_slice)
    }

    pub(crate) fn len(&self) -> usize {
        self.full().len() * CHUNK_LEN + self.0.recent.len()
    }

    /// Iterates from the entry at index `at`.
    pub(crate) fn iter_from(&self, at: usize) -> impl Iterator<Item = &OlderVersion> {
        let full = self.full().iter().skip(at / CHUNK_LEN).flat_map(|piece| piece.iter());
        let recent = self.0.recent.iter();
        full.chain(recent).skip(
            at.min(self.full().len() * CHUNK_LEN) % CHUNK_LEN
                + at.saturating_sub(self.full().len() * CHUNK_LEN),
        )
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &OlderVersion> {
        self.iter_from(0)
    }

    /// The last entry at or before `revision`, and its index.
    pub(crate) fn newest(&self, revision: i64) -> Option<(usize, &OlderVersion)> {
        let within = |piece: &[OlderVersion]| {
            piece.partition_point(|older| older.revision() <= revision).checked_sub(1)
        };
        if let Some(at) = within(&self.0.recent) {
            return Some((self.full().len() * CHUNK_LEN + at, self.0.recent.get(at)?));
        }
        let begun =
            |piece: &Arc<[OlderVersion]>| piece.first().is_some_and(|first| first.revision() <= revision);
        let piece = self.full().partition_point(begun).checked_sub(1)?;
        let entries = self.full().get(piece)?;
        let at = within(entries)?;
        Some((piece * CHUNK_LEN + at, entries.get(at)?))
    }
}

impl FromIterator<OlderVersion> for History {
    fn from_iter<I: IntoIterator<Item = OlderVersion>>(entries: I) -> Self {
        let (mut pieces, mut entries) = (Chunks::default(), entries.into_iter());
        while let Some(older) = entries.next() {
            pieces.push(older, entries.size_hint().1.map_or(CHUNK_LEN, |rest| rest.saturating_add(1)));
        }
        pieces.recent.shrink_to_fit();
        History(Arc::new(pieces))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_what_it_was_given() {
        for len in [0, 1, 63, 64, 65, 128, 129, 1000] {
            let history: History = (0..len).map(|n| OlderVersion::Logged(n * 2 + 10, 0)).collect();
            assert_eq!(history.len(), len as usize);
            for revision in 0..len * 2 + 15 {
                let expected = (0..len).rev().find(|n| n * 2 + 10 <= revision);
                let found = history.newest(revision).map(|(at, older)| (at as i64, older.revision()));
                assert_eq!(found, expected.map(|n| (n, n * 2 + 10)), "{revision} of {len}");
            }
            for from in 0..=len {
                let revisions = history.iter_from(from as usize).map(OlderVersion::revision);
                assert!(revisions.eq((from..len).map(|n| n * 2 + 10)), "from {from} of {len}");
            }
        }
    }
}
