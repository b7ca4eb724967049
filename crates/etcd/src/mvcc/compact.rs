//! Physical compaction: drops versions that are visible only before the compacted revision, a few keys at a
//! time.

use std::ops::Bound;

use bytes::Bytes;

use super::history::History;
use super::{Load, OlderVersion, View};
use crate::error::Error;

/// Trims the history of up to `max` keys after `from`. Returns the last key visited, from which to continue,
/// or `None` when done.
///
/// A version that was written before the compacted revision but is still visible at it is read from the log
/// and kept in memory, so that it pins no old segment. There is at most one such version per key.
pub(crate) fn step(
    view: &mut View,
    from: Bound<&Bytes>,
    max: usize,
    load: Load<'_>,
) -> Result<Option<Bytes>, Error> {
    let start = match from {
        Bound::Included(key) | Bound::Excluded(key) => key.clone(),
        Bound::Unbounded => Bytes::new(),
    };
    let skip = matches!(from, Bound::Excluded(_));
    let mut last = None;
    let mut changes = Vec::new();
    let mut seen = 0;
    let (mut freed, mut left) = (0, 0);
    for (key, history) in view.history.range(&start, None).filter(|(key, _)| !(skip && **key == start)) {
        seen += 1;
        last = Some(key.clone());
        if let Some(trimmed) = trim(view, key, history, load)? {
            // The last entries remain. The first of them may have been loaded from the log, so its actual
            // weight replaces the estimate.
            let gone = history.len() - trimmed.len();
            freed += history.iter().take(gone + 1).map(OlderVersion::weight).sum::<u64>();
            left += trimmed.iter().take(1).map(OlderVersion::weight).sum::<u64>();
            changes.push((key.clone(), trimmed));
        }
        if seen == max {
            break;
        }
    }
    view.bytes = (view.bytes + left).saturating_sub(freed);
    let compacted = view.compact_revision;
    for (key, trimmed) in changes {
        let whole = match trimmed.len() {
            0 => view.history.remove(&key),
            _ => view.history.insert(key.clone(), trimmed),
        };
        if let Some((_, OlderVersion::Deleted(revision))) =
            whole.as_ref().and_then(|whole| whole.newest(compacted))
        {
            view.deletions.note(&key, *revision);
        }
    }
    Ok(last.filter(|_| seen == max))
}

/// Trims one key's history. Returns `None` if nothing is removed.
fn trim(view: &View, key: &Bytes, history: &History, load: Load<'_>) -> Result<Option<History>, Error> {
    let compacted = view.compact_revision;
    if view.keys.get(key).is_some_and(|kv| kv.mod_revision <= compacted) {
        return Ok(Some(History::default()));
    }
    let Some((at, first)) = history.newest(compacted) else { return Ok(None) };
    let first = match first {
        OlderVersion::Deleted(_) => None,
        OlderVersion::Logged(revision, _) if *revision < compacted => {
            Some(OlderVersion::Kept(load(*revision, key)?))
        }
        OlderVersion::Logged(..) | OlderVersion::Kept(_) if at == 0 => return Ok(None),
        other => Some(other.clone()),
    };
    Ok(Some(first.into_iter().chain(history.iter_from(at + 1).cloned()).collect()))
}
