//! Ownership tracking for writes other than apply: the manager that changes a field becomes its only owner.

use std::collections::BTreeMap;

use tree::{List, Value};

use super::compare::{Comparison, compare};
use super::entries::{Entry, Operation, check, decode, encode};
use super::set::FieldSet;
use super::slot::{Slot, into_values};
use super::{UNOWNED, Writer, is_reset, put_managed, take_managed};

/// The maximum number of Update entries in an object.
const MAX_UPDATE_ENTRIES: usize = 10;
/// The manager that older entries are merged into.
const OLD_UPDATES: &str = "ancient-changes";

impl Writer<'_> {
    /// Sets `metadata.managedFields` of `new` from the entries of `live` (`None` on create) and the fields
    /// that the write changed. `new` is the object after defaulting but before mutating admission, whose
    /// changes have no owner.
    ///
    /// A list sent by the client replaces the stored one, and `[]` or `[{}]` resets it. (Normal form drops an
    /// empty list, so the code that decodes requests has to preserve it.)
    pub fn update(&self, live: Option<&Value>, new: &mut Value) {
        let given = take_managed(new);
        let known = live.map(|live| &live["metadata"]["managedFields"]);
        let entries = self.start(known, given);
        if entries.is_empty() && live.is_some_and(|live| live["metadata"]["uid"].is_string()) {
            // The object is untracked, and only an apply starts tracking.
            return;
        }
        let entries = self.record(live, new, entries);
        put_managed(new, entries);
    }

    /// The entries before the write.
    fn start(&self, known: Option<&Value>, given: Option<Value>) -> List {
        let given = match given {
            // The usual case, because clients send back what they read.
            Some(Value::Array(list)) if known.is_some_and(|k| k.as_array() == Some(&list)) => {
                return list;
            }
            given => given,
        };
        // Their fields were parsed when they arrived, and are parsed again only if the write touches them.
        let known = || {
            known.and_then(Value::as_array).filter(|known| check(known).is_ok()).cloned().unwrap_or_default()
        };
        if !self.subresource.is_empty() {
            return known();
        }
        if given.as_ref().is_some_and(is_reset) {
            return List::new();
        }
        match decode(given.as_ref()) {
            Ok(entries) if !entries.is_empty() => into_list(encode(entries).unwrap_or_default()),
            _ => known(),
        }
    }

    /// The entries after a write that changed `live` into `new`.
    pub(super) fn record(&self, live: Option<&Value>, new: &Value, entries: List) -> List {
        let diff = self.reset.filter_all(compare(self.schema, self.ty, live, new));
        let mut slots: Vec<Slot> = entries.into_iter().map(Slot::new).collect();
        let Comparison { added, modified, removed } = diff;
        let mut mine = modified.union(added);
        let manager = if self.manager.is_empty() { "unknown" } else { self.manager };
        let is_own = |slot: &Slot| slot.is_of(manager, Operation::Update, self.api_version, self.subresource);
        let owns_more = !mine.is_subset(&UNOWNED);
        let mut others = VersionDiffs::default();
        slots.retain_mut(|slot| {
            if slot.text("apiVersion") == self.api_version {
                // The entry has to be parsed anyway, and subtracting from a set is faster than from text.
                if owns_more && is_own(slot) {
                    slot.fields(self.schema, self.ty);
                }
                slot.subtract(self.schema, self.ty, [&mine, &removed]);
            } else {
                let Some(other) = others.of(self, slot.text("apiVersion"), live, new) else { return false };
                slot.subtract(self.schema, other.ty, [&other.changed, &other.removed]);
            }
            !slot.is_empty()
        });
        if owns_more {
            mine.subtract(&UNOWNED);
            if let Some(mut before) = slots.iter().position(is_own).map(|at| slots.swap_remove(at)) {
                mine = mine.union(std::mem::take(before.fields(self.schema, self.ty)));
            }
            slots.push(Slot::of(&Entry {
                manager: manager.to_string(),
                operation: Operation::Update,
                api_version: self.api_version.to_string(),
                subresource: self.subresource.to_string(),
                time: Some(self.now),
                fields: mine,
            }));
        }
        let updaters = slots.iter().filter(|slot| slot.is_update()).count();
        let entries = into_values(slots);
        if updaters > MAX_UPDATE_ENTRIES {
            let capped = decode(Some(&Value::Array(entries))).map(cap).unwrap_or_default();
            return into_list(encode(capped).unwrap_or_default());
        }
        entries
    }
}

/// The changes of a write in another API version.
pub(super) struct VersionDiff {
    api_version: String,
    pub ty: crate::schema::TypeId,
    /// Added or modified.
    pub changed: super::FieldSet,
    pub removed: super::FieldSet,
}

/// The changes in other versions, each computed once.
#[derive(Default)]
pub(super) struct VersionDiffs(Vec<VersionDiff>);

impl VersionDiffs {
    /// `None` if the version is not served. Its entries are then dropped.
    pub fn of(
        &mut self,
        writer: &Writer<'_>,
        version: &str,
        live: Option<&Value>,
        new: &Value,
    ) -> Option<&VersionDiff> {
        let at = match self.0.iter().position(|other| other.api_version == version) {
            Some(at) => at,
            None => {
                let convert = |object: &Value| (writer.convert)(object, writer.api_version, version);
                let (ty, new) = convert(new)?;
                let live = live.and_then(convert).map(|(_, live)| live);
                let diff = writer.reset.filter_all(compare(writer.schema, ty, live.as_ref(), &new));
                self.0.push(VersionDiff {
                    api_version: version.to_owned(),
                    ty,
                    changed: diff.modified.union(diff.added),
                    removed: diff.removed,
                });
                self.0.len() - 1
            }
        };
        self.0.get(at)
    }
}

pub(super) fn into_list(value: Value) -> List {
    match value {
        Value::Array(list) => list,
        _ => List::new(),
    }
}

/// Merges the oldest Update entries, per version, until the limit is met.
fn cap(mut entries: Vec<Entry>) -> Vec<Entry> {
    let updaters = |entries: &[Entry]| entries.iter().filter(|e| e.operation == Operation::Update).count();
    let mut left = updaters(&entries);
    if left <= MAX_UPDATE_ENTRIES {
        return entries;
    }
    entries.sort_by(|a, b| {
        (a.seconds(), &a.manager, &a.api_version, &a.subresource).cmp(&(
            b.seconds(),
            &b.manager,
            &b.api_version,
            &b.subresource,
        ))
    });
    // An existing merged entry absorbs the next one even if it is not the oldest, because a second entry of
    // the same name would shadow it.
    entries.sort_by_key(|entry| entry.manager != OLD_UPDATES || !entry.subresource.is_empty());
    let mut kept: Vec<Entry> = Vec::with_capacity(entries.len());
    // Per version: the index of its first updater, and the fields to merge into it.
    let mut buckets: BTreeMap<String, (usize, Vec<FieldSet>)> = BTreeMap::new();
    for entry in entries {
        if entry.operation == Operation::Update && left > MAX_UPDATE_ENTRIES {
            let (at, fields) = buckets.entry(entry.api_version.clone()).or_insert((kept.len(), Vec::new()));
            if let Some(bucket) = kept.get_mut(*at) {
                bucket.manager = OLD_UPDATES.to_string();
                bucket.subresource = String::new();
                bucket.time = entry.time;
                fields.push(entry.fields);
                left -= 1;
                continue;
            }
        }
        kept.push(entry);
    }
    for (at, fields) in buckets.into_values() {
        kept[at].fields = std::mem::take(&mut kept[at].fields).union(FieldSet::union_of(fields));
    }
    kept
}
