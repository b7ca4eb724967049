//! Delta encoding: a put that is logged as its difference from a *base*, an earlier version of its key that
//! is stored in full in the same segment (`docs/decisions/0017-deltas.md`).
//!
//! Only entries that are a single put qualify. A delta's payload uses the numbers and bytes of
//! [`super::codec`]: the offset of the base's record and the length of its payload; the revision, create
//! revision, version and lease; literal bytes; and then any number of pairs of a range of the base's value
//! (start and length) and more literal bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::codec::{Reader, put_bytes, put_number};
use super::record::MAX_PAYLOAD;
use super::runs::{self, Run};
use crate::kv::KeyValue;
use crate::mvcc::{Effect, Entry};

/// A delta may be at most the value's size divided by this. Differences from a base accumulate until a
/// version is logged in full again.
const MAX_DELTA_DIVISOR: usize = 4;
/// The approximate encoded size of a run's numbers.
const RUN_OVERHEAD: usize = 6;

/// A record in the segment that holds a full put.
#[derive(Debug, Clone, Copy)]
pub(super) struct Base {
    pub offset: u32,
    /// The length of its payload.
    pub len: u32,
}

/// How a version derives from its base.
pub(super) struct Derivation {
    base: Base,
    /// Empty if the version is the base.
    runs: Box<[Run]>,
}

impl Derivation {
    pub fn whole(base: Base) -> Derivation {
        Derivation { base, runs: Box::default() }
    }

    /// Writes the delta payload for `kv`, which is the version that this describes.
    pub fn put(&self, into: &mut Vec<u8>, kv: &KeyValue) {
        let Base { offset, len } = self.base;
        for number in [offset.into(), len.into(), kv.mod_revision, kv.create_revision, kv.version, kv.lease] {
            put_number(into, number);
        }
        let mut done = 0;
        for run in &self.runs {
            put_bytes(into, &kv.value[done..run.at]);
            put_number(into, run.from as i64);
            put_number(into, run.len as i64);
            done = run.at + run.len;
        }
        put_bytes(into, &kv.value[done..]);
    }
}

/// How each durable version in one segment derives from its base, by revision. The bases' bytes are not kept:
/// a version is compared with its predecessor, which is in memory anyway.
#[derive(Default)]
pub(super) struct Derivations(BTreeMap<i64, Derivation>);

impl Derivations {
    /// How `kv` derives from its base, if a delta is worthwhile.
    pub fn of(&self, kv: &KeyValue, before: &KeyValue) -> Option<Derivation> {
        let earlier = self.0.get(&before.mod_revision)?;
        let mut runs = runs::between(&before.value, &kv.value);
        if !earlier.runs.is_empty() {
            runs = runs::through(&earlier.runs, &runs);
        }
        let own = kv.value.len() - runs.iter().map(|run| run.len).sum::<usize>();
        (!runs.is_empty() && own + RUN_OVERHEAD * runs.len() <= kv.value.len() / MAX_DELTA_DIVISOR)
            .then(|| Derivation { base: earlier.base, runs: runs.into() })
    }

    /// Records a version that has become durable, replacing its predecessor.
    pub fn note(&mut self, kv: &KeyValue, before: Option<&KeyValue>, derivation: Derivation) {
        if let Some(before) = before {
            self.0.remove(&before.mod_revision);
        }
        self.0.insert(kv.mod_revision, derivation);
    }
}

/// A delta's payload, parsed as far as the reference to its base.
pub(super) struct Delta<'a> {
    pub base: Base,
    rest: Reader<'a>,
}

impl<'a> Delta<'a> {
    pub fn read(payload: &'a [u8]) -> Option<Delta<'a>> {
        let mut rest = Reader(payload);
        let mut number = || u32::try_from(rest.number()?).ok();
        let base = Base { offset: number()?, len: number()? };
        Some(Delta { base, rest })
    }

    /// Reconstructs the entry from the base's payload. Returns `None` if either is malformed.
    pub fn entry(self, base: &[u8]) -> Option<Entry> {
        let (key, old) = Reader(base).lone_put()?;
        let mut rest = self.rest;
        let (revision, create_revision) = (rest.number()?, rest.number()?);
        let (version, lease) = (rest.number()?, rest.number()?);
        let mut pieces = vec![rest.slice()?];
        while !rest.is_empty() {
            let mut number = || usize::try_from(rest.number()?).ok();
            pieces.push(old.get(number()?..)?.get(..number()?)?);
            pieces.push(rest.slice()?);
        }
        // Prevents a few bytes from allocating unbounded memory.
        pieces.iter().try_fold(MAX_PAYLOAD, |left, piece| left.checked_sub(piece.len()))?;
        let kv = KeyValue {
            key: Bytes::copy_from_slice(key),
            value: pieces.concat().into(),
            create_revision,
            mod_revision: revision,
            version,
            lease,
            ..KeyValue::default()
        };
        Some(Entry { revision, effects: vec![Effect::Put(Arc::new(kv))] })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::codec::put_entry;
    use super::super::runs::tests::{edited, edits, noise};
    use super::*;

    fn version(version: i64, value: Vec<u8>) -> Arc<KeyValue> {
        let (key, value, derived) = ("key".into(), value.into(), Default::default());
        let mod_revision = version + 10;
        Arc::new(KeyValue { key, value, create_revision: 11, mod_revision, version, lease: -3, derived })
    }

    fn entry(kv: &Arc<KeyValue>) -> Entry {
        Entry { revision: kv.mod_revision, effects: vec![Effect::Put(Arc::clone(kv))] }
    }

    /// Logs the values as versions of one key, and reads each back. Returns the payloads, and whether each is
    /// a full value.
    fn log(values: impl IntoIterator<Item = Vec<u8>>) -> Vec<(Vec<u8>, bool)> {
        let (mut derivations, mut before) = (Derivations::default(), None::<Arc<KeyValue>>);
        let mut records: Vec<(Vec<u8>, bool)> = Vec::new();
        for (value, offset) in values.into_iter().zip(0..) {
            let (kv, mut payload) = (version(i64::from(offset) + 1, value), Vec::new());
            let derivation = before.as_ref().and_then(|before| derivations.of(&kv, before));
            match &derivation {
                Some(derivation) => {
                    derivation.put(&mut payload, &kv);
                    let delta = Delta::read(&payload).unwrap();
                    let base = &records[delta.base.offset as usize].0;
                    assert_eq!(delta.entry(base), Some(entry(&kv)));
                }
                None => put_entry(&mut payload, &entry(&kv)),
            }
            records.push((payload, derivation.is_none()));
            derivations.note(
                &kv,
                before.as_deref(),
                derivation.unwrap_or(Derivation::whole(Base { offset, len: 0 })),
            );
            assert_eq!(derivations.0.len(), 1);
            before = Some(kv);
        }
        records
    }

    #[test]
    fn a_counter_in_a_long_value_stays_short() {
        let value = |n: u32| [noise(1, 3000), (n * n).to_string().into(), noise(2, 3000)].concat();
        let records = log((0..200).map(value));
        assert!(records[1..].iter().all(|(payload, _)| payload.len() < 40), "{:?}", records.last());
    }

    #[test]
    fn differences_add_up_until_a_version_is_whole() {
        let value = |n: usize| [noise(1, 400 * n), noise(2, 4000).split_off(400 * n)].concat();
        let whole: Vec<_> = log((0..7).map(value)).into_iter().map(|(_, whole)| whole).collect();
        assert_eq!(whole, [true, false, false, true, false, false, true]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn versions_come_back(steps in prop::collection::vec(edits(), 1..12)) {
            log(steps.iter().scan(noise(1, 2000), |value, edits| {
                *value = edited(value, edits);
                Some(value.clone())
            }));
        }

        #[test]
        fn any_bytes_are_read_without_panic(payload in prop::collection::vec(prop_oneof![0..4u8, any::<u8>()], 0..40)) {
            let base = &log([noise(1, 100)])[0].0;
            let _ = Delta::read(&payload).map(|delta| delta.entry(base));
            let _ = Delta::read(&payload).map(|delta| delta.entry(&payload));
        }
    }
}
