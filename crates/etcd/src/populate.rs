//! Creates a store from the keys of another kind of database.

use std::sync::Arc;

use crate::bbolt::Error;
use crate::disk::Disk;
use crate::kv::KeyValue;
use crate::log::import::import;
use crate::mvcc::{Effect, View};

/// Creates a store with these keys and no history in an empty directory. It starts at `revision`, which no key's
/// may exceed. The leases that the keys name are granted for `lease_ttl` seconds.
///
/// # Errors
/// After any error, the directory is empty again.
pub fn populate(
    disk: &Arc<dyn Disk>,
    cluster_id: u64,
    revision: i64,
    keys: impl IntoIterator<Item = KeyValue>,
    lease_ttl: i64,
) -> Result<(), Error> {
    let mut view = View::default();
    let mut leases = std::collections::BTreeSet::new();
    for kv in keys {
        if kv.lease != 0 && leases.insert(kv.lease) {
            view.apply_effect(0, &Effect::Grant { id: kv.lease, ttl: lease_ttl, chosen: false });
        }
        view.keys.insert(kv.key.clone(), Arc::new(kv));
    }
    (view.revision, view.compact_revision) = (revision, revision);
    import(disk, cluster_id, 0, view, std::iter::empty()).map(drop)
}
