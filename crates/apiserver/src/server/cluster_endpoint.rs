//! The paths below [`ClusterHandler::PREFIX`]. They pass through the pipeline as requests for resources, so that roles,
//! audit policies and flow schemas can name them. Discovery does not list them, since they are not objects.

use std::sync::Arc;

use apimachinery::status::Status;
use http::{Request, Response};

use crate::body::Body;
use crate::request::{Query, RequestInfo, UserInfo};
use crate::response;
use crate::state::ApiServer;
use crate::state::cluster_handler::{ClusterHandler, ClusterRequest};

const MAX_BYTES: usize = 64 << 10;

/// Turns a request for one of the handler's paths into a resource request, and leaves any other as it is.
pub(super) fn classify(server: &ApiServer, info: RequestInfo) -> RequestInfo {
    let (Some(handler), Some(rest)) =
        (&server.settings.cluster_handler, info.path.strip_prefix(ClusterHandler::PREFIX))
    else {
        return info;
    };
    let (resource, name) = rest.split_once('/').unwrap_or((rest, ""));
    if !handler.resources.contains(&resource) || name.contains('/') {
        return info;
    }
    let verb = match (info.verb.as_str(), name) {
        ("get", "") => "list",
        ("delete", "") => "deletecollection",
        ("post", _) => "create",
        ("put", _) => "update",
        (verb @ ("get" | "delete" | "patch"), _) => verb,
        _ => return info,
    };
    RequestInfo {
        is_resource_request: true,
        verb: verb.to_owned(),
        api_group: ClusterHandler::GROUP.to_owned(),
        api_version: "v1".to_owned(),
        resource: resource.to_owned(),
        name: name.to_owned(),
        parts: rest.split('/').map(str::to_owned).collect(),
        ..info
    }
}

/// The handler, if [`classify`] has recognized the request.
pub(super) fn handler<'a>(server: &'a ApiServer, info: &RequestInfo) -> Option<&'a ClusterHandler> {
    let is_own = || info.is_resource_request && info.path.starts_with(ClusterHandler::PREFIX);
    server.settings.cluster_handler.as_ref().filter(|_| is_own())
}

pub(super) async fn serve(
    server: &Arc<ApiServer>,
    handler: &ClusterHandler,
    user: &Arc<UserInfo>,
    info: &RequestInfo,
    query: &Query,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    if query.get("dryRun").is_some() {
        return Err(Status::bad_request(format!("{} has no dry run", info.path)));
    }
    let request = ClusterRequest {
        server: server.clone(),
        user: user.clone(),
        verb: info.verb.clone(),
        resource: info.resource.clone(),
        name: info.name.clone(),
        query: query.clone(),
        body: response::read(request.into_body(), MAX_BYTES).await?,
    };
    let code = if info.verb == "create" { 201 } else { 200 };
    let mut response = response::bytes(code, "application/json", (handler.handle)(request).await?);
    // It may have a token.
    response.headers_mut().insert(http::header::CACHE_CONTROL, http::HeaderValue::from_static("no-store"));
    Ok(response)
}
