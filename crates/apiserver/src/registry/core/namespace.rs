//! Namespace deletion (upstream's `registry/core/namespace/storage`). The first DELETE marks the namespace
//! Terminating. The namespace controller then empties it and removes the finalizer from its spec. Only then
//! is the object removed.

use jiff::Timestamp;
use kinds::strategy::GarbageCollection;
use tree::{Value, json};

use crate::meta;
use crate::options::DeleteOptions;
use crate::registry::deletion::Deletion;

/// Whether `spec.finalizers` is empty.
pub fn is_finalized(namespace: &Value) -> bool {
    namespace["spec"]["finalizers"].as_array().is_none_or(|f| f.is_empty())
}

pub fn deletion(old: &Value, options: &DeleteOptions, now: Timestamp) -> Option<Deletion> {
    if meta::is_being_deleted(old) {
        return (!is_finalized(old)).then_some(Deletion::Nothing);
    }
    let mut namespace = old.clone();
    meta::set(&mut namespace, "deletionTimestamp", Some(meta::time(now)));
    namespace["status"]["phase"] = json!("Terminating");
    let mut options = options.clone();
    // Only for this kind, `orphanDependents: false` means foreground deletion.
    if options.orphan_dependents.take_if(|orphan| !*orphan).is_some() {
        options.propagation_policy = Some("Foreground".into());
    }
    if let Some(finalizers) = meta::deletion_finalizers(&namespace, &options, GarbageCollection::Background) {
        meta::set_finalizers(&mut namespace, finalizers);
    }
    Some(Deletion::Mark(namespace))
}
