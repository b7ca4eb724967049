//! The keys that hold node ports: one for each, written and deleted together with its Service.
//!
//! Upstream has one bitmap for all, which every such write contends for and which is written apart from the Service. It is
//! neither read nor kept here: each sort of server mends its own record from the Services.

use std::{
    collections::BTreeSet,
    sync::{Arc, LazyLock},
};

use apimachinery::status::Status;
use bytes::Bytes;
use etcd::{KeyValue, Put, Range};
use tree::Value;

use super::held_ports;
use crate::{server::ApiServer, storage};

const PREFIX: &str = "/registry/ranges/nodeports/";

/// Of a Service's ports, those whose keys are written with it: more than the default range has, and few enough for the size of
/// a request to etcd. The others are left to a repair right after.
pub(super) fn with_service(ports: &[u16]) -> &[u16] {
    &ports[..ports.len().min(3000)]
}

pub fn key(port: u16) -> Bytes {
    format!("{PREFIX}{port}").into()
}

/// What every such key holds: an empty RangeAllocation, since who reads a store expects upstream's envelope in each value.
pub(super) fn value() -> Result<Bytes, Status> {
    const KIND: &str = "RangeAllocation";
    static VALUE: LazyLock<Result<Bytes, Status>> = LazyLock::new(|| {
        let ty =
            api::object_type("", "v1", KIND).ok_or_else(|| Status::internal("no type of RangeAllocation"))?;
        let mut object = tree::json!({});
        storage::codec::normalize(ty, &mut object).map_err(Status::internal)?;
        storage::codec::encode(ty, "v1", KIND, &object).map_err(Status::internal)
    });
    VALUE.clone()
}

pub fn is_listed(server: &ApiServer, port: u16) -> bool {
    server.storage.store().get(&key(port)).is_some()
}

/// All keys.
///
/// # Errors
/// What the store refused.
pub(super) fn listed(server: &ApiServer) -> Result<Vec<Arc<KeyValue>>, Status> {
    let found = server.storage.store().range(&Range::prefix(PREFIX));
    found.map(|found| found.kvs).map_err(|error| storage::store_error(&error))
}

/// The keys that no Service holds, and those that are missing.
fn plan(mut listed: Vec<Arc<KeyValue>>, services: &[Value]) -> (Vec<Arc<KeyValue>>, BTreeSet<Bytes>) {
    let mut held: BTreeSet<Bytes> = services.iter().flat_map(held_ports).map(key).collect();
    listed.retain(|kv| !held.remove(&kv.key));
    (listed, held)
}

/// Makes the keys agree with the Services, which somebody else may have written without them. The keys must have been
/// [`listed`] first: then the Service of each is at least as old, and none that is in use looks idle.
///
/// # Errors
/// What the store refused.
pub(super) async fn repair(
    server: &ApiServer,
    listed: Vec<Arc<KeyValue>>,
    services: &[Value],
) -> Result<(), Status> {
    let (store, failed) = (server.storage.store(), |error: etcd::Error| storage::store_error(&error));
    let (idle, missing) = plan(listed, services);
    // Who loses one of these races has nothing left to do.
    for kv in idle {
        drop(store.delete_if(kv.key.clone(), kv.mod_revision).await.map_err(failed)?);
    }
    let value = value()?;
    let missing = missing.into_iter().map(|key| store.put_if(Put::new(key, value.clone()), 0));
    futures::future::try_join_all(missing).await.map(drop).map_err(failed)
}
