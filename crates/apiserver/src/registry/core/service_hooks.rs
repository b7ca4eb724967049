//! Registry hooks that allocate and release the IPs and ports of Services.

use apimachinery::status::Status;
use bytes::Bytes;
use futures::future::BoxFuture;
use tree::Value;

use super::service::addresses;
use crate::allocator::Reservation;
use crate::options::DeleteOptions;
use crate::state::{ApiServer, scope::Scope};
use crate::{meta, storage};

pub use super::service::addresses::extra_write_operations;

pub fn begin_write(
    scope: &Scope<'_>,
    service: &mut Value,
    old: Option<&Value>,
    dry_run: bool,
) -> Result<Option<Reservation>, Status> {
    addresses::with_stored_allocations(scope.server, |known| {
        scope.server.allocators.reserve(service, old, dry_run, known)
    })
    .map(Some)
}

/// The keys to delete with a Service: its allocations, and its Endpoints, which a new Service of the same
/// name must not inherit. [`after_delete`] handles Endpoints that have a finalizer.
pub fn extra_delete_keys(server: &ApiServer, service: &Value) -> Vec<Bytes> {
    let (namespace, name) = (meta::text(service, "namespace"), meta::name(service));
    let endpoints = api::resource("", "v1", "endpoints").and_then(|resource| {
        let found = server.storage.read(resource, namespace, name).ok()??;
        storage::key(resource, namespace, name).ok().filter(|_| meta::finalizers(&found).is_empty())
    });
    addresses::extra_delete_keys(service).into_iter().chain(endpoints).collect()
}

/// Deletes Endpoints that have a finalizer through the normal path, as upstream does for all. That marks them
/// as terminating.
pub fn after_delete<'a>(scope: Scope<'a>, service: &Value) -> BoxFuture<'a, ()> {
    scope.server.allocators.release(service);
    Box::pin(async move {
        let Some(resource) = api::resource("", "v1", "endpoints") else { return };
        let Ok(Some(left)) = scope.server.storage.read(resource, scope.namespace, scope.name) else { return };
        // Endpoints without a finalizer belong to a new Service.
        if meta::finalizers(&left).is_empty() || meta::is_being_deleted(&left) {
            return;
        }
        let scope = Scope { resource, subresource: "", kind: "Endpoints", ..scope };
        let failure = scope.delete_without_admission(&DeleteOptions::default()).await.err();
        // The Service is deleted regardless, and the endpoints controller retries.
        if let Some(status) = failure.filter(|status| !status.is_not_found()) {
            tracing::warn!(%status, "failed to delete the Endpoints of a deleted Service");
        }
    })
}
