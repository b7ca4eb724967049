//! The data of an index: for each term, its keys and the revisions that changed them.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Bound;

use bytes::Bytes;

/// A hash of something by which versions are looked up, such as a label with its value. Two things may share
/// a term, so a lookup returns candidates, which the caller must check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term(u64);

impl Term {
    /// For a version whose terms are unknown. Every lookup returns it.
    pub const ANY: Term = Term(0);

    pub fn of(value: impl Hash) -> Term {
        Term(BuildHasherDefault::<DefaultHasher>::new().hash_one(value))
    }
}

/// The end of a posting whose key still has the term.
const CURRENT: i64 = i64::MAX;
/// Terms with at least this many keys count as equally common.
const MAX_COMPARED_KEYS: usize = 1024;

/// One change of a key, with the terms that it had before and has after it.
pub(super) struct Change<'a> {
    pub key: &'a Bytes,
    pub revision: i64,
    pub before: &'a [Term],
    pub after: &'a [Term],
}

impl Change<'_> {
    pub(super) fn terms(&self) -> impl Iterator<Item = Term> {
        self.after.iter().copied().chain(self.lost())
    }

    fn lost(&self) -> impl Iterator<Item = Term> {
        self.before.iter().copied().filter(|term| !self.after.contains(term))
    }
}

#[derive(Default)]
pub(super) struct Postings {
    /// The last revision at which a key lost a term, or [`CURRENT`].
    keys: BTreeMap<(Term, Bytes), i64>,
    /// The revisions that changed a key which had the term before or after.
    revisions: BTreeMap<(Term, i64), ()>,
}

/// How far [`Postings::trim`] has come.
pub(super) struct TrimCursor {
    keys: Option<(Term, Bytes)>,
    revisions: Option<(Term, i64)>,
}

impl TrimCursor {
    pub(super) fn start() -> Self {
        TrimCursor { keys: Some((Term::ANY, Bytes::new())), revisions: Some((Term::ANY, 0)) }
    }

    pub(super) fn is_done(&self) -> bool {
        self.keys.is_none() && self.revisions.is_none()
    }
}

impl Postings {
    pub(super) fn len(&self) -> usize {
        self.keys.len() + self.revisions.len()
    }

    pub(super) fn add_current(&mut self, term: Term, key: &Bytes) {
        self.keys.insert((term, key.clone()), CURRENT);
    }

    /// Records the newest change.
    pub(super) fn add_newest(&mut self, change: &Change<'_>) {
        // The previous version may have been readable when it was indexed, so the key may lack `ANY`.
        for term in change.after.iter().filter(|term| **term == Term::ANY || !change.before.contains(term)) {
            self.add_current(*term, change.key);
        }
        for term in change.lost() {
            self.keys.insert((term, change.key.clone()), change.revision);
        }
        self.add_revision(change);
    }

    /// Records a change whose outcome is already known. The order of these calls does not matter.
    pub(super) fn add_older(&mut self, change: &Change<'_>) {
        for term in change.lost() {
            let end = self.keys.entry((term, change.key.clone())).or_default();
            *end = change.revision.max(*end);
        }
        self.add_revision(change);
    }

    fn add_revision(&mut self, change: &Change<'_>) {
        self.revisions.extend(change.terms().map(|term| ((term, change.revision), ())));
    }

    /// The term with the fewest keys.
    pub(super) fn rarest(&self, terms: &[Term]) -> Option<Term> {
        let mut lists: Vec<_> = terms.iter().map(|term| self.keys_of(*term, Bytes::new())).collect();
        let steps = if terms.len() > 1 { MAX_COMPARED_KEYS } else { 0 };
        let shortest = (0..steps).find_map(|_| lists.iter_mut().position(|list| list.next().is_none()));
        terms.get(shortest.unwrap_or(0)).copied()
    }

    fn keys_of(&self, term: Term, from: Bytes) -> impl Iterator<Item = (&Bytes, i64)> {
        let postings = self.keys.range((term, from)..).take_while(move |((of, _), _)| *of == term);
        postings.map(|((_, key), end)| (key, *end))
    }

    /// The first `max` keys from `from` on that may have had the term at `revision`, in order.
    pub(super) fn keys(&self, term: Term, from: &Bytes, revision: i64, max: usize) -> Vec<Bytes> {
        first_of_both(term, max, |term| {
            self.keys_of(term, from.clone()).filter(|(_, end)| *end > revision).map(|(key, _)| key.clone())
        })
    }

    /// The first `max` revisions from `from` on that may concern the term, in order.
    pub(super) fn revisions(&self, term: Term, from: i64, max: usize) -> Vec<i64> {
        first_of_both(term, max, |term| {
            self.revisions.range((term, from)..=(term, i64::MAX)).map(|((_, revision), ())| *revision)
        })
    }

    /// Drops what matters only through `revision`, among the next `max` entries.
    pub(super) fn trim(&mut self, revision: i64, cursor: &mut TrimCursor, max: usize) {
        trim_slice(&mut self.keys, &mut cursor.keys, max, |_, end| *end <= revision);
        trim_slice(&mut self.revisions, &mut cursor.revisions, max, |(_, at), ()| *at <= revision);
    }
}

/// The first `max` distinct items of the sorted lists of `term` and of [`Term::ANY`].
fn first_of_both<T: Ord, I: Iterator<Item = T>>(term: Term, max: usize, list: impl Fn(Term) -> I) -> Vec<T> {
    let mut items: Vec<T> = list(term).take(max).chain(list(Term::ANY).take(max)).collect();
    items.sort();
    items.dedup();
    items.truncate(max);
    items
}

fn trim_slice<K: Ord + Clone, V>(
    map: &mut BTreeMap<K, V>,
    cursor: &mut Option<K>,
    max: usize,
    is_old: impl FnMut(&K, &mut V) -> bool,
) {
    let Some(from) = cursor.take() else { return };
    *cursor = map.range(&from..).nth(max).map(|(key, _)| key.clone());
    let end = cursor.clone().map_or(Bound::Unbounded, Bound::Excluded);
    map.extract_if((Bound::Included(from), end), is_old).for_each(drop);
}
