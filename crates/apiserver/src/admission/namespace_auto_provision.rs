//! The NamespaceAutoProvision plugin creates a missing namespace when an object is created in it (upstream
//! `plugin/pkg/admission/namespace/autoprovision`). Off by default.

use apimachinery::status::Status;
use tree::{List, Value, json};

use super::{AdmissionAttributes, Operation, forbidden};
use crate::state::{
    loopback::{self, ensure_all},
    scope::Scope,
};

pub const NAME: &str = "NamespaceAutoProvision";

/// Runs before all other plugins.
///
/// # Errors
/// 403 with the error from creating the namespace.
pub async fn provide(scope: &Scope<'_>, a: &AdmissionAttributes<'_>, object: &Value) -> Result<(), Status> {
    let is_namespace = a.group.is_empty() && a.resource == "namespaces";
    if a.operation != Operation::Create || a.dry_run || a.namespace.is_empty() || is_namespace {
        return Ok(());
    }
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": a.namespace}});
    // Boxed, because this is a nested request.
    let made: futures::future::BoxFuture<'_, _> =
        Box::pin(ensure_all(scope.server, List::from_iter([namespace]), loopback::leave));
    made.await.map_err(|status| forbidden(a, object, status.message))
}
