//! Code shared by the protection controllers, which keep an object while it is in use. Admission adds the
//! finalizer, and these controllers remove it.

use api::meta::v1::ObjectMeta;
use client::{Client, Kind, key_of};
use serde::Serialize;

use crate::Result;
use crate::error::ErrorContext;

/// The state of an object's protection finalizer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guard {
    /// The finalizer is missing, because the object predates the admission plugin.
    Missing,
    /// The object is being deleted, and still has the finalizer.
    Deleting,
    /// There is nothing to do.
    Quiet,
}

pub(crate) fn guard(meta: &ObjectMeta, finalizer: &str) -> Guard {
    let held = meta.finalizers.iter().flatten().any(|name| name == finalizer);
    match (held, meta.deletion_timestamp.is_some()) {
        (true, true) => Guard::Deleting,
        (false, false) => Guard::Missing,
        _ => Guard::Quiet,
    }
}

/// Writes the object with or without the finalizer.
pub(crate) async fn write<K: Kind + Serialize>(
    client: &Client,
    object: &K,
    finalizer: &str,
    held: bool,
) -> Result<()> {
    let mut updated = object.clone();
    let finalizers = updated.metadata_mut().finalizers.get_or_insert_default();
    finalizers.retain(|name| name != finalizer);
    if held {
        finalizers.push(finalizer.to_owned());
    }
    match client.update(&updated).await {
        Err(error) if error.is_not_found() => Ok(()),
        result => result.map(|_| ()).doing(|| {
            let what = if held { "protecting" } else { "removing the protection finalizer from" };
            format!("{what} {} {}", K::KIND, key_of(object))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    /// Cases from upstream's `TestIsDeletionCandidateSuccess` and `TestNeedToAddFinalizerSuccess`.
    #[test]
    fn guards() {
        for (finalizers, deleted, expect) in [
            (&["x", "f"][..], false, Guard::Quiet),
            (&["x", "f"], true, Guard::Deleting),
            (&["x"], false, Guard::Missing),
            (&["x"], true, Guard::Quiet),
        ] {
            let time = deleted.then_some("2024-01-01T00:00:00Z");
            let meta = json!({"finalizers": finalizers, "deletionTimestamp": time});
            assert_eq!(guard(&tree::from_value(meta).unwrap(), "f"), expect, "{finalizers:?} {deleted}");
        }
    }
}
