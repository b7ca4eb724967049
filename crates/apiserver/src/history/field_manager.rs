//! Finds the manager of a write by comparing the managed fields before and after it.
//!
//! A write that only removes fields, binds a pod or begins a deletion leaves no trace there. It then has no
//! manager, which is better than the wrong one.

use apimachinery::codec::protobuf::split_varint;

use super::wire::{self, MANAGED_FIELDS, METADATA};
use crate::store_format::scan;

/// Entries are compared pairwise, so their number needs a limit.
const MAX_ENTRIES: usize = 64;
/// The manager that the first apply to an untracked object invents for its earlier fields.
const BEFORE_FIRST_APPLY: &[u8] = b"before-first-apply";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Entry<'a> {
    manager: &'a [u8],
    operation: &'a [u8],
    subresource: &'a [u8],
    /// In Unix seconds. Entries of the `scale` subresource may have none.
    time: Option<i64>,
    fields: &'a [u8],
}

/// `now` is in Unix seconds, shortly after the write.
pub fn of<'a>(before: Option<&[u8]>, after: &'a [u8], now: i64) -> Option<&'a str> {
    let (old, new) = (before.map_or(Some(Vec::new()), entries)?, entries(after)?);
    if old.len().max(new.len()) > MAX_ENTRIES {
        return None;
    }
    let may_be_silent = || is_pod_or_terminating(after);
    std::str::from_utf8(writer(&old, &new, now, may_be_silent)?).ok()
}

fn writer<'a>(
    old: &[Entry<'_>],
    new: &[Entry<'a>],
    now: i64,
    may_be_silent: impl FnOnce() -> bool,
) -> Option<&'a [u8]> {
    let has_gained = |entry: &&Entry<'a>| {
        let same = old.iter().find(|old| {
            (old.manager, old.operation, old.subresource)
                == (entry.manager, entry.operation, entry.subresource)
        });
        same.is_none_or(|same| same.time != entry.time || same.fields.len() < entry.fields.len())
    };
    let gained = new.iter().filter(has_gained).filter(|entry| entry.manager != BEFORE_FIRST_APPLY);
    if let Some(entry) = gained.max_by_key(|entry| entry.time) {
        return Some(entry.manager);
    }
    // A manager that changes its own fields twice within a second leaves its entry as it was.
    if old != new || may_be_silent() {
        return None;
    }
    let mut recent = new
        .iter()
        .filter(|entry| entry.subresource != b"status" && entry.time.is_none_or(|time| now - time <= 1));
    recent
        .next()
        .filter(|first| recent.all(|other| other.manager == first.manager))
        .map(|entry| entry.manager)
}

fn is_pod_or_terminating(value: &[u8]) -> bool {
    const DELETION_TIMESTAMP: u64 = 9;
    match scan::open(value) {
        Some([_, kind, message]) => {
            let metadata = wire::field(message, METADATA).unwrap_or_default();
            kind == b"Pod" || wire::field(metadata, DELETION_TIMESTAMP).is_some()
        }
        None => json_metadata(value, "deletionTimestamp").is_some(),
    }
}

fn json_metadata<'a>(value: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let metadata = wire::member(&wire::members(value)?, "metadata")?;
    wire::member(&wire::members(metadata)?, name)
}

fn entries(value: &[u8]) -> Option<Vec<Entry<'_>>> {
    let Some(message) = scan::raw(value) else {
        let list = json_metadata(value, "managedFields").unwrap_or(b"[]");
        return wire::items(list)?.into_iter().map(json_entry).collect();
    };
    let all = wire::fields(wire::field(message, METADATA)?).filter(|field| field.key == MANAGED_FIELDS);
    Some(all.map(|field| protobuf_entry(field.value)).collect())
}

fn protobuf_entry(message: &[u8]) -> Entry<'_> {
    let mut entry = Entry::default();
    for field in wire::fields(message) {
        match field.key {
            1 => entry.manager = field.value,
            2 => entry.operation = field.value,
            4 => {
                let seconds = field.value.strip_prefix(&[1 << 3]).and_then(split_varint);
                entry.time = seconds.and_then(|(seconds, _)| i64::try_from(seconds).ok());
            }
            7 => entry.fields = field.value,
            8 => entry.subresource = field.value,
            _ => {}
        }
    }
    entry
}

/// Texts keep their JSON escapes.
fn json_entry(object: &[u8]) -> Option<Entry<'_>> {
    let members = wire::members(object)?;
    let text = |name: &str| wire::member(&members, name)?.strip_prefix(b"\"")?.strip_suffix(b"\"");
    let time = text("time").and_then(|time| apimachinery::time::timestamp(std::str::from_utf8(time).ok()?));
    Some(Entry {
        manager: text("manager").unwrap_or_default(),
        operation: text("operation").unwrap_or_default(),
        subresource: text("subresource").unwrap_or_default(),
        time: time.map(jiff::Timestamp::as_second),
        fields: wire::member(&members, "fieldsV1").unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writer_is_found_or_left_unknown() {
        let entry = |manager: &'static str, time, fields: &'static str| Entry {
            manager: manager.as_bytes(),
            time: Some(time),
            fields: fields.as_bytes(),
            ..Entry::default()
        };
        let (a, b, recent) = (entry("a", 1, "xy"), entry("b", 1, "z"), entry("c", 100, "w"));
        for (what, old, new, may_be_silent, expect) in [
            ("created", vec![], vec![a], false, Some("a")),
            ("takes a field in the same second", vec![a], vec![entry("a", 1, "x"), b], false, Some("b")),
            ("changes its own field", vec![a, b], vec![entry("a", 5, "xy"), b], false, Some("a")),
            ("adds a field in the same second", vec![a, b], vec![a, entry("b", 1, "zz")], false, Some("b")),
            ("twice in a second", vec![a, recent], vec![a, recent], false, Some("c")),
            ("a binding", vec![a, recent], vec![a, recent], true, None),
            ("removes a field of another", vec![a, recent], vec![entry("a", 1, "x"), recent], false, None),
            ("no entry is recent", vec![a], vec![a], false, None),
        ] {
            assert_eq!(writer(&old, &new, 100, || may_be_silent), expect.map(str::as_bytes), "{what}");
        }
    }
}
