//! Estimates how many seats a request takes. That is one, except for lists and the initial events of watches,
//! which are charged by bytes, as upstream's `list_work_estimator.go` does for lists from its cache.
//!
//! A write takes no extra seats for its watchers, since an event is encoded once for all of them.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use super::Context;
use crate::request::{Query, RequestInfo};

/// Bytes per seat.
const SEAT: usize = 100_000;
/// A list never has more bytes in memory at once, because responses are streamed.
const MAX_BYTES: usize = 1_000_000;
/// How many objects are sampled for the average size.
const SAMPLE: usize = 32;
/// A cached count is refreshed after this many revisions.
const AGE: i64 = 1024;

#[derive(Clone, Copy)]
struct Size {
    revision: i64,
    count: usize,
    /// The average object size, in bytes.
    average: usize,
}

/// Cached object counts and sizes, by resource.
#[derive(Default)]
pub struct Sizes(Mutex<BTreeMap<(String, String), Size>>);

/// The seats of a list of `count` objects.
fn seats(count: usize, average: usize, limit: usize) -> u32 {
    let read = if limit > 0 { count.min(limit) } else { count };
    let bytes = read.saturating_mul(average).min(MAX_BYTES);
    u32::try_from(bytes.div_ceil(SEAT)).unwrap_or(1).max(1)
}

impl Sizes {
    /// The number of seats: at least 1. A level may grant fewer.
    pub fn estimate(&self, context: &Context<'_>, info: &RequestInfo, query: &Query) -> u32 {
        let begins_with_all = || {
            query.flag("sendInitialEvents") || matches!(query.get("resourceVersion"), None | Some("" | "0"))
        };
        match info.verb.as_str() {
            "list" => {}
            "watch" if begins_with_all() => {}
            _ => return 1,
        }
        if !info.name.is_empty() || !info.is_resource_request {
            return 1;
        }
        let Some(size) = self.size(context, &info.api_group, &info.api_version, &info.resource) else {
            return 1;
        };
        let limit = query.get("limit").and_then(|limit| limit.parse().ok()).unwrap_or(0);
        seats(size.count, size.average, limit)
    }

    fn size(&self, context: &Context<'_>, group: &str, version: &str, plural: &str) -> Option<Size> {
        let store = context.storage.store();
        let known = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (group.to_owned(), plural.to_owned());
        let revision = store.revision();
        if let Some(size) = known().get(&key)
            && revision - size.revision < AGE
        {
            return Some(*size);
        }
        let built_in = api::resource(group, version, plural).map(Into::into);
        let resource = built_in.or_else(|| context.catalog.find(group, version, plural))?;
        let range =
            etcd::Range { limit: SAMPLE, ..etcd::Range::prefix(crate::storage::prefix(&resource, "").ok()?) };
        let found = store.range(&range).ok()?;
        let bytes: usize = found.kvs.iter().map(|kv| kv.value.len()).sum();
        let size = Size { revision, count: found.count, average: bytes / found.kvs.len().max(1) };
        known().insert(key, size);
        Some(size)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn seats() {
        for (count, average, limit, expect) in [
            (0, 0, 0, 1),
            (10, 3_000, 0, 1),
            (100, 3_000, 0, 3),
            (5_000, 3_000, 0, 10),
            (5_000, 3_000, 100, 3),
        ] {
            assert_eq!(super::seats(count, average, limit), expect, "{count} {average} {limit}");
        }
    }
}
