//! The server's own writes. They use upstream's field manager names, which tools rely on.

use std::sync::Arc;

use apimachinery::{schema::Resource, status::Status};
use http::Method;
use tree::{Value, json};

use crate::{request::UserInfo, server::ApiServer};

/// Force-applies `fields` to the object as it was `read`. After a concurrent change nothing is written, which
/// is not an error.
pub(super) async fn apply(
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

pub(super) async fn write(
    server: &Arc<ApiServer>,
    resource: &Resource,
    method: Method,
    object: &Value,
) -> Result<(), Status> {
    write_to(server, resource, "", None, method, object).await
}

/// Without a `manager`, the server's own name is the field manager.
pub(super) async fn write_to(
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
