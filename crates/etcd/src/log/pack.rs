//! Packs: several entries, compressed, in the place of one entry's payload. [Renewals](crate::renewals) are logged
//! and replicated in packs, because each differs from an earlier one in a few bytes.
//!
//! A pack is a zero byte, with which no entry begins; its format; the number of entries and their size; and the
//! length-prefixed entries in DEFLATE.

use miniz_oxide::deflate::compress_to_vec;
use miniz_oxide::inflate::decompress_to_vec_with_limit;

use super::codec::{Reader, put_bytes, put_entry, put_number};
use super::raft_records::parts;
use crate::mvcc::Entry;

const FORMAT: u8 = 1;
/// A pack is closed at this size, because reading one revision inflates all of it.
const PACK_BYTES: usize = 128 << 10;
/// Far above any pack that is written. It bounds the memory that a few bytes can claim.
const MAX_PACK_BYTES: usize = 64 << 20;
const COMPRESSION_LEVEL: u8 = 6;

/// Encodes the entries as packs. Only a single put starts a further pack, so a
/// [write-off](crate::mvcc::reservation::write_off) stays in one, which a crash cannot tear.
pub(crate) fn encode(entries: &[Entry]) -> Vec<Vec<u8>> {
    let (mut packs, mut plain, mut encoded, mut count) = (Vec::new(), Vec::new(), Vec::new(), 0);
    let mut entries = entries.iter().peekable();
    while let Some(entry) = entries.next() {
        encoded.clear();
        put_entry(&mut encoded, entry);
        put_bytes(&mut plain, &encoded);
        count += 1;
        if entries.peek().is_none_or(|next| plain.len() >= PACK_BYTES && next.lone_put().is_some()) {
            let mut pack = vec![0, FORMAT];
            put_number(&mut pack, std::mem::take(&mut count));
            put_number(&mut pack, plain.len() as i64);
            pack.extend(compress_to_vec(&std::mem::take(&mut plain), COMPRESSION_LEVEL));
            packs.push(pack);
        }
    }
    packs
}

pub(crate) struct Pack<'a> {
    count: usize,
    /// The size of the entries when they are inflated.
    size: usize,
    deflated: &'a [u8],
}

impl<'a> Pack<'a> {
    /// `None` for a plain entry, and for a malformed header.
    pub(crate) fn read(payload: &'a [u8]) -> Option<Pack<'a>> {
        let mut reader = Reader(payload.strip_prefix(&[0, FORMAT])?);
        let mut number = || usize::try_from(reader.number()?).ok();
        let (count, size) = (number()?, number()?);
        (count <= size && size <= MAX_PACK_BYTES).then_some(Pack { count, size, deflated: reader.0 })
    }

    /// The length-prefixed entries.
    pub(crate) fn inflate(&self) -> Option<Vec<u8>> {
        decompress_to_vec_with_limit(self.deflated, MAX_PACK_BYTES).ok().filter(|it| it.len() == self.size)
    }
}

/// The number of entries in a payload.
pub(crate) fn count(payload: &[u8]) -> usize {
    Pack::read(payload).map_or(1, |pack| pack.count)
}

/// The size of a pack's entries, or 0 for a plain entry.
pub(crate) fn inflated_size(payload: &[u8]) -> u64 {
    Pack::read(payload).map_or(0, |pack| pack.size as u64)
}

/// Appends the entries of a pack, or a plain entry. Returns `None` if the payload is malformed.
pub(crate) fn decode(payload: &[u8], into: &mut Vec<Entry>) -> Option<()> {
    let whole = |payload: &[u8]| {
        let mut reader = Reader(payload);
        reader.entry().filter(|_| reader.is_empty())
    };
    let Some(pack) = Pack::read(payload) else {
        into.push(whole(payload)?);
        return Some(());
    };
    let (before, inflated) = (into.len(), pack.inflate()?);
    for part in parts(&inflated) {
        into.push(whole(part?)?);
    }
    (into.len() - before == pack.count).then_some(())
}

/// The entry that created a revision, from [`Pack::inflate`].
pub(crate) fn find(inflated: &[u8], revision: i64) -> Option<Entry> {
    Reader(parts(inflated).flatten().find(|part| Reader(part).number() == Some(revision))?).entry()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::kv::KeyValue;
    use crate::mvcc::Effect;

    fn put(revision: i64, len: usize) -> Entry {
        let kv = KeyValue { key: "key".into(), value: vec![7; len].into(), ..KeyValue::default() };
        Entry { revision, effects: vec![Effect::Put(Arc::new(kv))] }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, cases: 32, ..ProptestConfig::default() })]
        #[test]
        fn entries_come_back(lengths in prop::collection::vec(0..40_000usize, 0..12)) {
            let entries: Vec<Entry> = lengths.into_iter().zip(2..).map(|(len, revision)| put(revision, len)).collect();
            let mut read = Vec::new();
            for pack in encode(&entries) {
                let before = read.len();
                prop_assert!(decode(&pack, &mut read).is_some() && read.len() - before == count(&pack));
                let inflated = Pack::read(&pack).unwrap().inflate().unwrap();
                prop_assert!(read[before..].iter().all(|entry| find(&inflated, entry.revision).as_ref() == Some(entry)));
            }
            prop_assert_eq!(read, entries);
        }

        #[test]
        fn any_bytes_are_read_without_panic(bytes: Vec<u8>, at: usize, flip: u8) {
            let _ = decode(&[&[0, FORMAT], &bytes[..]].concat(), &mut Vec::new());
            let mut pack = encode(&[put(2, 100), put(3, 100)]).remove(0);
            let at = at % pack.len();
            pack[at] ^= flip;
            let _ = decode(&pack, &mut Vec::new());
        }
    }
}
