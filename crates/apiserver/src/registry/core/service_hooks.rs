//! Services hold addresses and ports from their creation to their end.

use std::sync::Arc;

use apimachinery::status::Status;
use bytes::Bytes;
use tree::Value;

use super::service::{Reservation, addresses};
use crate::registry::{generic::Scope, meta};
use crate::{server::ApiServer, storage};

pub use super::service::addresses::beside_write;

pub fn begin_write(
    scope: &Scope<'_>,
    service: &mut Value,
    old: Option<&Value>,
    dry_run: bool,
) -> Result<Option<Reservation>, Status> {
    addresses::look(scope.server, |known| scope.server.allocators.reserve(service, old, dry_run, known))
        .map(Some)
}

/// Its addresses, and its Endpoints: a new Service of this name must not lead to them. Those with a finalizer are left to the controller.
pub fn beside_delete(server: &ApiServer, service: &Value) -> Vec<Bytes> {
    let (namespace, name) = (meta::text(service, "namespace"), meta::name(service));
    let endpoints = api::resource("", "v1", "endpoints").and_then(|resource| {
        let found = server.storage.read(resource, namespace, name).ok()??;
        storage::key(resource, namespace, name).ok().filter(|_| meta::finalizers(&found).is_empty())
    });
    addresses::beside_delete(service).into_iter().chain(endpoints).collect()
}

pub fn after_delete(server: &Arc<ApiServer>, service: &Value) {
    server.allocators.release(service);
}
