//! The server's own writes. They use upstream's field manager names, which tools rely on.

use std::sync::Arc;

use apimachinery::{schema::Resource, status::Status};
use futures::future::join_all;
use http::Method;
use tree::{List, Value, json};

use super::ApiServer;
use crate::request::UserInfo;

/// Force-applies `fields` to the object as it was `read`. After a concurrent change nothing is written, which
/// is not an error.
pub(crate) async fn apply(
    server: &Arc<ApiServer>,
    resource: &Resource,
    subresource: &str,
    manager: &str,
    read: &Value,
    mut fields: Value,
) -> Result<(), Status> {
    let path = path_of(resource, subresource, &Method::PATCH, read);
    let path = format!("{path}?fieldManager={manager}&force=true");
    let meta = &read["metadata"];
    fields["apiVersion"] = resource.api_version().into();
    fields["kind"] = resource.kind.to_string().into();
    // The UID prevents recreating an object that was just deleted.
    fields["metadata"] =
        json!({"name": meta["name"], "uid": meta["uid"], "resourceVersion": meta["resourceVersion"]});
    let media_type = "application/apply-patch+yaml";
    match server.call_with(UserInfo::loopback(), Method::PATCH, &path, media_type, Some(&fields)).await {
        Err(status) if status.is_conflict() || status.is_not_found() => Ok(()),
        other => other.map(drop),
    }
}

pub(crate) async fn write(
    server: &Arc<ApiServer>,
    resource: &Resource,
    method: Method,
    object: &Value,
) -> Result<(), Status> {
    write_to(server, resource, "", None, method, object).await
}

/// Without a `manager`, the server's own name is the field manager.
pub(crate) async fn write_to(
    server: &Arc<ApiServer>,
    resource: &Resource,
    subresource: &str,
    manager: Option<&str>,
    method: Method,
    object: &Value,
) -> Result<(), Status> {
    let mut path = path_of(resource, subresource, &method, object);
    if let Some(manager) = manager {
        path.push_str(&format!("?fieldManager={manager}"));
    }
    // Preconditions protect an object that was changed or replaced since it was read.
    let options = (method == Method::DELETE)
        .then(|| json!({"preconditions": {"resourceVersion": object["metadata"]["resourceVersion"]}}));
    let body = options.as_ref().unwrap_or(object);
    server.call(UserInfo::loopback(), method, &path, Some(body)).await.map(|_| ())
}

/// The request path for an object. It is escaped, because a role's name may contain spaces and question
/// marks.
fn path_of(resource: &Resource, subresource: &str, method: &Method, object: &Value) -> String {
    let text = |key: &str| object["metadata"][key].as_str().unwrap_or_default();
    let mut path = match &*resource.group {
        "" => format!("/api/{}", resource.version),
        group => format!("/apis/{group}/{}", resource.version),
    };
    if resource.namespaced {
        path.push_str(&format!("/namespaces/{}", text("namespace")));
    }
    path.push_str(&format!("/{}", resource.plural));
    if *method != Method::POST {
        path.push_str(&format!("/{}", text("name")));
    }
    if !subresource.is_empty() {
        path.push_str(&format!("/{subresource}"));
    }
    apimachinery::percent::encode_path(&path)
}

/// The step to take.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Nothing,
    /// Replace the object with this one.
    Update(Value),
    /// An immutable field differs: delete the object and create it again.
    Recreate,
}

/// Accepts the existing object as it is.
pub fn leave(_: &Value, _: &Value) -> Change {
    Change::Nothing
}

/// Decides what to do with an existing object: `(existing, expected)`.
pub(crate) type Reconcile = fn(&Value, &Value) -> Change;

/// Creates each object, or updates it as `reconcile` says. The writes are concurrent, so that the store
/// batches them.
pub(crate) async fn ensure_all(
    server: &Arc<ApiServer>,
    objects: List,
    reconcile: Reconcile,
) -> Result<(), Status> {
    let all = objects.iter().map(|object| ensure(server, None, object, reconcile));
    join_all(all).await.into_iter().collect()
}

pub(crate) async fn ensure(
    server: &Arc<ApiServer>,
    manager: Option<&str>,
    expected: &Value,
    reconcile: Reconcile,
) -> Result<(), Status> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (api_version, kind) = (text(&expected["apiVersion"]), text(&expected["kind"]));
    let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
    let Some(resource) = api::resources().by_kind(group, version, &kind) else {
        return Err(Status::internal(format_args!("no kind {kind} in version {api_version}")));
    };
    let namespace = text(&expected["metadata"]["namespace"]);
    let name = text(&expected["metadata"]["name"]);
    let create = || write_to(server, resource, "", manager, Method::POST, expected);
    // Retry on conflicts with concurrent writers.
    for _ in 0..5 {
        let result = match server.storage.read(resource, &namespace, &name)? {
            None => create().await,
            Some(existing) => match reconcile(&existing, expected) {
                Change::Nothing => return Ok(()),
                Change::Update(object) => write_to(server, resource, "", manager, Method::PUT, &object).await,
                Change::Recreate => match write(server, resource, Method::DELETE, &existing).await {
                    Ok(()) => create().await,
                    refused => refused,
                },
            },
        };
        match result {
            Err(s) if s.is_conflict() || s.is_already_exists() || s.is_not_found() => {}
            other => return other,
        }
    }
    Err(Status::internal(format_args!("writing {kind} {name}: too many conflicts")))
}
