//! The server's own requests, under upstream's field managers: tools tell by those names whose a field is.

use std::sync::Arc;

use apimachinery::{schema::Resource, status::Status};
use http::Method;
use tree::{Value, json};

use crate::{request::UserInfo, server::ApiServer};

/// Forces `fields` on an object as it was `read`. If somebody else was quicker, nothing is written and that is no error.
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
    // With the uid, what has just gone is not made again.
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

/// Without a `manager` the fields are those of the server's own name.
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
    // What has changed since it was read is not meant, nor is another of its name.
    let options = (method == Method::DELETE)
        .then(|| json!({"preconditions": {"resourceVersion": object["metadata"]["resourceVersion"]}}));
    let body = options.as_ref().unwrap_or(object);
    server.call(UserInfo::loopback(), method, &path, Some(body)).await.map(|_| ())
}

/// Where a write of this object goes. Escaped: a role's name may have blanks and question marks in it.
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
