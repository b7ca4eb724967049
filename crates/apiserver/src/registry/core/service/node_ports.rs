//! The store keys that hold node ports: one per port, written and deleted together with its Service.
//!
//! Upstream uses one bitmap, which all such writes contend for and which is written separately from the
//! Service. Corten neither reads nor maintains it: each implementation repairs its own record from the
//! Services.

use std::{
    collections::BTreeSet,
    sync::{Arc, LazyLock},
};

use apimachinery::status::Status;
use bytes::Bytes;
use etcd::{KeyValue, Put, Range};
use ordered::CollectOrdered;
use tree::Value;

use crate::allocator::held_ports;
use crate::state::ApiServer;
use crate::{storage, store_format};

const PREFIX: &str = "/registry/ranges/nodeports/";

pub fn key(port: u16) -> Bytes {
    format!("{PREFIX}{port}").into()
}

/// The value of each key: an empty RangeAllocation, since tools that read the store expect upstream's
/// envelope in every value.
pub(super) fn value() -> Result<Bytes, Status> {
    const KIND: &str = "RangeAllocation";
    static VALUE: LazyLock<Result<Bytes, Status>> = LazyLock::new(|| {
        let ty = api::object_type("", "v1", KIND)
            .ok_or_else(|| Status::internal("the RangeAllocation type is missing"))?;
        let mut object = tree::json!({});
        store_format::codec::normalize(ty, &mut object).map_err(Status::internal)?;
        store_format::codec::encode(ty, "v1", KIND, &object).map_err(Status::internal)
    });
    VALUE.clone()
}

pub fn is_listed(server: &ApiServer, port: u16) -> bool {
    server.storage.store().get(&key(port)).is_some()
}

/// Lists all node port keys.
///
/// # Errors
/// The store's error.
pub(super) fn listed(server: &ApiServer) -> Result<Vec<Arc<KeyValue>>, Status> {
    let found = server.storage.store().range(&Range::prefix(PREFIX));
    found.map(|found| found.kvs).map_err(|error| storage::store_error(&error))
}

/// The keys that no Service holds, and those that are missing.
fn plan(mut listed: Vec<Arc<KeyValue>>, services: &[Value]) -> (Vec<Arc<KeyValue>>, BTreeSet<Bytes>) {
    let mut held: BTreeSet<Bytes> = services.iter().flat_map(held_ports).map(key).collect_set();
    listed.retain(|kv| !held.remove(&kv.key));
    (listed, held)
}

/// Reconciles the keys with the Services, which another server may have written without keys. The keys must
/// be [`listed`] before the Services are read, so that no key in use appears unused.
///
/// # Errors
/// The store's error.
pub(super) async fn repair(
    server: &ApiServer,
    listed: Vec<Arc<KeyValue>>,
    services: &[Value],
) -> Result<(), Status> {
    let (store, failed) = (server.storage.store(), |error: etcd::Error| storage::store_error(&error));
    let (idle, missing) = plan(listed, services);
    // If one of these writes loses a race, nothing is left to do.
    for kv in idle {
        drop(store.delete_if(kv.key.clone(), kv.mod_revision).await.map_err(failed)?);
    }
    let value = value()?;
    let missing = missing.into_iter().map(|key| store.put_if(Put::new(key, value.clone()), 0));
    futures::future::try_join_all(missing).await.map(drop).map_err(failed)
}
