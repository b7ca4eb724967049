//! Services hold addresses and ports from their creation to their end.

use apimachinery::status::Status;
use bytes::Bytes;
use futures::future::BoxFuture;
use tree::Value;

use super::service::{Reservation, addresses};
use crate::registry::{generic::Scope, meta};
use crate::{handlers::options::DeleteOptions, server::ApiServer, storage};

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

/// Its addresses, and its Endpoints: a new Service of this name must not lead to them. Those with a finalizer are for [`after_delete`].
pub fn beside_delete(server: &ApiServer, service: &Value) -> Vec<Bytes> {
    let (namespace, name) = (meta::text(service, "namespace"), meta::name(service));
    let endpoints = api::resource("", "v1", "endpoints").and_then(|resource| {
        let found = server.storage.read(resource, namespace, name).ok()??;
        storage::key(resource, namespace, name).ok().filter(|_| meta::finalizers(&found).is_empty())
    });
    addresses::beside_delete(service).into_iter().chain(endpoints).collect()
}

/// Endpoints that a finalizer holds are still there. They are deleted as upstream deletes all, which marks them.
pub fn after_delete<'a>(scope: Scope<'a>, service: &Value) -> BoxFuture<'a, ()> {
    scope.server.allocators.release(service);
    Box::pin(async move {
        let Some(resource) = api::resource("", "v1", "endpoints") else { return };
        let Ok(Some(left)) = scope.server.storage.read(resource, scope.namespace, scope.name) else { return };
        // Without a finalizer they are those of a new Service.
        if meta::finalizers(&left).is_empty() || meta::is_being_deleted(&left) {
            return;
        }
        let scope = Scope { resource, subresource: "", kind: "Endpoints", ..scope };
        let failure = scope.delete_unasked(&DeleteOptions::default()).await.err();
        // The Service is gone, whatever comes of this; the controller tries again.
        if let Some(status) = failure.filter(|status| !status.is_not_found()) {
            tracing::warn!(%status, "deleting the Endpoints of a deleted Service");
        }
    })
}
