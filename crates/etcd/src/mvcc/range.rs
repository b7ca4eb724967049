//! Range reads on a view, at its newest or at an older revision.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;

use super::history::History;
use super::{Load, OlderVersion, View};
use crate::error::Error;
use crate::kv::{KeyRange, KeyValue};
use crate::txn::{Range, RangeResponse, SelectResponse};

/// Refuses revisions at which the view cannot serve `keys`.
pub(crate) fn check_revision(view: &View, keys: &KeyRange, revision: i64) -> Result<(), Error> {
    if revision > view.revision {
        return Err(Error::FutureRevision { revision });
    }
    if revision > 0 && revision < view.compact_revision {
        return Err(Error::Compacted { compact_revision: view.compact_revision });
    }
    if revision > 0 { view.check_not_lost(keys, revision) } else { Ok(()) }
}

pub(crate) fn range(view: &View, range: &Range, load: Load<'_>) -> Result<RangeResponse, Error> {
    read(view, range, None, load)
}

/// Like [`range`], but caches the count of remaining keys for a read that continues right after the last key,
/// as API servers do when they paginate.
///
/// Use it only on a published view: the sequencer's newest revision may be incomplete, or may never be
/// committed.
pub(crate) fn page(view: &View, range: &Range, load: Load<'_>) -> Result<RangeResponse, Error> {
    let requested = Some(range.revision).filter(|revision| *revision > 0);
    let found =
        read(view, range, requested.and_then(|revision| view.remaining.take(&range.keys, revision)), load)?;
    if let Some(last) = found.kvs.last().filter(|_| found.more) {
        let (revision, rest) = (requested.unwrap_or(view.revision), found.count - found.kvs.len());
        view.remaining.note(&last.key, range.keys.end(), revision, rest);
    }
    Ok(found)
}

/// `count` is the number of keys in the range, if known.
fn read(view: &View, range: &Range, count: Option<usize>, load: Load<'_>) -> Result<RangeResponse, Error> {
    check_revision(view, &range.keys, range.revision)?;
    let limit = match (range.count_only, range.limit) {
        (true, _) => 0,
        (false, 0) => usize::MAX,
        (false, limit) => limit,
    };
    let mut response = RangeResponse { revision: view.revision, ..RangeResponse::default() };
    let newest = range.revision <= 0 || range.revision == view.revision;
    if newest && range.keys.is_key() {
        // Most reads are of one key, and counting costs more than finding it.
        let found = view.keys.get(&range.keys.start);
        response.count = usize::from(found.is_some());
        let found = found.filter(|_| limit > 0);
        response.kvs.extend(found.map(|kv| if range.keys_only { without_value(kv) } else { Arc::clone(kv) }));
    } else if newest {
        let (start, end) = (&range.keys.start, range.keys.end());
        response.count = view.keys.count(start, end);
        response.kvs.reserve_exact(response.count.min(limit));
        for (_, kv) in view.keys.range(start, end).take(limit) {
            response.kvs.push(if range.keys_only { without_value(kv) } else { Arc::clone(kv) });
        }
    } else {
        let mut versions = RevisionIter::new(view, &range.keys, range.revision);
        for (key, version) in versions.by_ref().take(limit) {
            let kv = version.read(key, load)?;
            response.kvs.push(if range.keys_only { without_value(&kv) } else { kv.into_owned() });
        }
        response.count = count.unwrap_or_else(|| response.kvs.len() + versions.count());
    }
    response.more = !range.count_only && response.count > response.kvs.len();
    Ok(response)
}

/// Applies `pick` to the versions at `revision`, and returns up to `limit` results and whether there are
/// more. It reads no further than needed to know that.
pub(crate) fn select(
    view: &View,
    (keys, revision, limit): (&KeyRange, i64, usize),
    load: Load<'_>,
    pick: &dyn Fn(&Arc<KeyValue>) -> Option<Arc<KeyValue>>,
) -> Result<SelectResponse, Error> {
    check_revision(view, keys, revision)?;
    let revision = if revision > 0 { revision } else { view.revision };
    let most = if limit > 0 { limit.saturating_add(1) } else { usize::MAX };
    let mut kvs: Vec<_> = if revision == view.revision {
        view.keys.range(&keys.start, keys.end()).filter_map(|(_, kv)| pick(kv)).take(most).collect()
    } else {
        RevisionIter::new(view, keys, revision)
            .filter_map(|(key, version)| version.read(key, load).map(|kv| pick(&kv)).transpose())
            .take(most)
            .collect::<Result<_, _>>()?
    };
    let more = kvs.len() == most;
    kvs.truncate(most - 1);
    Ok(SelectResponse { revision, kvs, more })
}

fn without_value(kv: &KeyValue) -> Arc<KeyValue> {
    Arc::new(KeyValue {
        key: kv.key.clone(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
        ..KeyValue::default()
    })
}

/// The version of `key` just before `revision`, if it has not been compacted.
pub(crate) fn before(
    view: &View,
    key: &Bytes,
    revision: i64,
    load: Load<'_>,
) -> Result<Option<Arc<KeyValue>>, Error> {
    if let Some(kv) = view.keys.get(key)
        && kv.mod_revision < revision
    {
        return Ok(Some(Arc::clone(kv)));
    }
    let version = view.history.get(key).and_then(|history| newest(history, revision - 1));
    version.map(|version| version.read(key, load).map(Cow::into_owned)).transpose()
}

enum Version<'a> {
    Here(&'a Arc<KeyValue>),
    Logged(i64),
}

impl<'a> Version<'a> {
    fn read(self, key: &Bytes, load: Load<'_>) -> Result<Cow<'a, Arc<KeyValue>>, Error> {
        match self {
            Version::Here(kv) => Ok(Cow::Borrowed(kv)),
            Version::Logged(revision) => load(revision, key).map(Cow::Owned),
        }
    }
}

/// The version that was current at `revision`, or `None` if the key did not exist.
fn newest(history: &History, revision: i64) -> Option<Version<'_>> {
    match history.newest(revision)?.1 {
        OlderVersion::Logged(revision, _) => Some(Version::Logged(*revision)),
        OlderVersion::Kept(kv) => Some(Version::Here(kv)),
        OlderVersion::Deleted(_) => None,
    }
}

/// Iterates over keys and history in step.
struct RevisionIter<'a> {
    revision: i64,
    keys: std::iter::Peekable<super::tree::Iter<'a, Arc<KeyValue>>>,
    history: std::iter::Peekable<super::tree::Iter<'a, History>>,
}

impl<'a> RevisionIter<'a> {
    fn new(view: &'a View, keys: &'a KeyRange, revision: i64) -> Self {
        let (start, end) = (&keys.start, keys.end());
        RevisionIter {
            revision,
            keys: view.keys.range(start, end).peekable(),
            history: view.history.range(start, end).peekable(),
        }
    }
}

impl<'a> Iterator for RevisionIter<'a> {
    type Item = (&'a Bytes, Version<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (live, older) = match (self.keys.peek(), self.history.peek()) {
                (None, None) => return None,
                (Some(_), None) => (self.keys.next(), None),
                (None, Some(_)) => (None, self.history.next()),
                (Some((live, _)), Some((older, _))) => match live.cmp(older) {
                    std::cmp::Ordering::Less => (self.keys.next(), None),
                    std::cmp::Ordering::Greater => (None, self.history.next()),
                    std::cmp::Ordering::Equal => (self.keys.next(), self.history.next()),
                },
            };
            if let Some((key, kv)) = live
                && kv.mod_revision <= self.revision
            {
                return Some((key, Version::Here(kv)));
            }
            if let Some((key, history)) = older
                && let Some(version) = newest(history, self.revision)
            {
                return Some((key, version));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Effect;

    fn put(view: &mut View, key: u8) {
        let revision = view.revision + 1;
        let kv = KeyValue { key: vec![key].into(), mod_revision: revision, ..KeyValue::default() };
        view.apply_effect(revision, &Effect::Put(Arc::new(kv)));
    }

    fn load(revision: i64, key: &Bytes) -> Result<Arc<KeyValue>, Error> {
        Ok(Arc::new(KeyValue { key: key.clone(), mod_revision: revision, ..KeyValue::default() }))
    }

    fn behind(key: &[u8]) -> Range {
        Range::new(KeyRange { start: [key, b"\0"].concat().into(), end: None })
    }

    #[test]
    fn pages_count_their_revision_while_keys_come_and_go() {
        let mut view = View::default();
        (0..20).for_each(|key| put(&mut view, 2 * key));
        let mut next = Range::new(KeyRange::all());
        for (limit, count) in [(1, 20), (2, 19), (3, 17), (4, 14), (10, 10)] {
            let requested = next.limit(limit.into());
            let found = page(&view, &requested, &load).unwrap();
            assert_eq!((found.count, found.more), (count, limit < 10));
            assert_eq!(found.kvs, range(&view, &requested, &load).unwrap().kvs);
            view.apply_effect(view.revision + 1, &Effect::Delete(vec![40 - 2 * limit].into()));
            [41 - 2 * limit, 100 + limit, 24].into_iter().for_each(|key| put(&mut view, key));
            next = behind(&found.kvs.last().unwrap().key).revision(20);
        }
    }

    #[test]
    fn only_a_page_spares_the_next_its_counting() {
        let mut view = View::default();
        (0..5).for_each(|key| put(&mut view, key));
        range(&view, &Range::new(KeyRange::all()).limit(1), &load).unwrap();
        page(&view, &Range::new(KeyRange::all()).limit(2), &load).unwrap();
        put(&mut view, 9);
        // Remove a key without recording history, so that only a recount would notice.
        view.keys.remove(&[4]);
        let count = |last| page(&view, &behind(&[last]).revision(5).count_only(), &load).unwrap().count;
        assert_eq!([count(0), count(1), count(1)], [3, 3, 2]);
    }
}
