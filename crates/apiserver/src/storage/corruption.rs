//! Stored objects that cannot be decrypted or decoded, and upstream's errors about them (KEP-3926).
//!
//! Reads do not look for such objects. These functions run once a read has failed.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use apimachinery::{
    schema::Resource,
    status::{Cause, Details, Status},
};
use bytes::Bytes;
use etcd::KeyValue;

use super::{Storage, decode};
use crate::encryption;

pub const GATE: &str = "AllowUnsafeMalformedObjectDeletion";
const REASON: &str = "StoreReadError";
/// The most objects that a list's error names.
const MAX_CAUSES: usize = 100;

/// The keys at which a list has failed. If its response had begun, only the next list can report the error.
#[derive(Default)]
pub(super) struct FailedKeys(Mutex<BTreeSet<Bytes>>);

/// Why an object is corrupt; `None` if it is readable.
pub fn cause(resource: &Resource, kv: &KeyValue) -> Option<String> {
    if let Some(why) = encryption::why_unreadable(&kv.value) {
        return Some(format!("data from the storage is not transformable revision=0: {why}"));
    }
    let why = decode(resource, &kv.value).err()?.message;
    let why = why.trim_start_matches("Internal error occurred: unable to decode a stored object: ");
    Some(format!("object not decodable revision={}: {why}", kv.mod_revision))
}

fn storage_error(resource: &Resource, kv: &KeyValue) -> Option<String> {
    let (key, why) = (String::from_utf8_lossy(&kv.key), cause(resource, kv)?);
    Some(format!(
        "StorageError: corrupt object, Code: 7, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: {why}"
    ))
}

/// The error of a request for this object, if it is corrupt.
pub fn object_error(resource: &Resource, kv: &KeyValue) -> Option<Status> {
    storage_error(resource, kv).map(Status::internal)
}

/// The error that ends a watch when this object is deleted, if it is corrupt. The client then lists again.
pub fn deletion_error(resource: &Resource, last: &KeyValue) -> Option<Status> {
    let why = cause(resource, last)?;
    Some(Status::failure(500, REASON, format!("saw a DELETED event, but object data is corrupt - {why}")))
}

/// The error of a list of these objects, if any is corrupt. Its causes have their keys.
pub fn list_error(resource: &Resource, items: &[Arc<KeyValue>]) -> Option<Status> {
    let cause = |kv: &Arc<KeyValue>| {
        let message = storage_error(resource, kv)?;
        let field = String::from_utf8_lossy(&kv.key).into_owned();
        Some(Cause { kind: "UnexpectedServerResponse".into(), message, field })
    };
    let mut causes: Vec<Cause> = items.iter().filter_map(cause).take(MAX_CAUSES).collect();
    let (first, others) = causes.split_first()?;
    let more = if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
    let message = format!(
        "failed to read one or more {} from the storage: {}{more}",
        resource.qualified(),
        first.message
    );
    if causes.len() == MAX_CAUSES {
        let message = "too many errors, the list is truncated".to_owned();
        causes.push(Cause { kind: "FieldValueTooMany".into(), message, field: String::new() });
    }
    let (group, kind) = (resource.group.to_string(), resource.plural.to_string());
    let details = Details { name: "list".to_owned(), group, kind, causes, ..Details::default() };
    Some(Status::failure(500, REASON, message).with_details(details))
}

impl Storage {
    fn failed_keys(&self) -> MutexGuard<'_, BTreeSet<Bytes>> {
        self.failed_keys.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note_failed_read(&self, kv: &KeyValue) {
        let mut keys = self.failed_keys();
        keys.retain(|key| self.store.get(key).is_some());
        keys.insert(Bytes::copy_from_slice(&kv.key));
    }

    /// Fails a list before its response begins, if an earlier one failed at an object that is still corrupt.
    /// `items` are in key order.
    pub fn check_failed_keys(&self, resource: &Resource, items: &[Arc<KeyValue>]) -> Result<(), Status> {
        let find = |key: &Bytes| Some(&items[items.binary_search_by(|kv| kv.key.cmp(key)).ok()?]);
        let suspects: Vec<&Arc<KeyValue>> = self.failed_keys().iter().filter_map(find).collect();
        for kv in suspects {
            object_error(resource, kv).map_or(Ok(()), Err)?;
            self.failed_keys().remove(&kv.key);
        }
        Ok(())
    }
}
