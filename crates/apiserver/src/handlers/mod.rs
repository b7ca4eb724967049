//! Handlers for resource requests, one file per verb (upstream's `endpoints/handlers`).

mod apply;
mod body;
mod chaos;
mod component_status;
mod connect;
mod corrupt_objects;
mod create;
mod delete;
mod frames;
mod get;
mod layout;
mod list;
mod patch;
mod patch_result;
mod proxy_subresource;
mod respond;
mod route;
mod source;
mod subresource;
mod table;
mod transform;
mod update;
mod watch;
mod watch_compression;

use std::sync::{Arc, atomic::Ordering};

use ::streaming::websocket;
use apimachinery::{
    schema::{ResourceRef, Subresource},
    status::Status,
};
use http::{HeaderMap, Method, Request, Response, header};
use tokio::time::Instant;

use crate::body::Body;
use crate::network_peer::PeerView;
use crate::registry::deprecation::Deprecation;
use crate::request::{Query, RequestInfo, UserInfo};
use crate::state::{
    ApiServer,
    chaos::ClientUnderTest,
    manager_conversions::Versions,
    scope::{Scope, Warnings},
};
use crate::upgrade::Upgrade;
use crate::{audit, bootstrap, boxed_future, crd, negotiation, response, streaming};

/// A resource request, without its body.
pub(crate) struct Call<'a> {
    pub server: &'a Arc<ApiServer>,
    pub user: &'a Arc<UserInfo>,
    pub info: &'a RequestInfo,
    pub query: &'a Query,
    pub headers: HeaderMap,
    pub method: Method,
    pub resource: &'a ResourceRef,
    pub subresource: Option<&'a Subresource>,
    pub warnings: Warnings,
    pub versions: Versions,
    pub trail: Option<audit::Trail>,
    pub deadline: Option<Instant>,
    /// The client only needs the status code, not the response body.
    pub unread: bool,
    /// If it is set, a list or watch shows only reduced objects, in JSON.
    pub peer_view: Option<PeerView>,
}

impl Call<'_> {
    fn user_agent(&self) -> &str {
        self.headers.get(header::USER_AGENT).and_then(|v| v.to_str().ok()).unwrap_or_default()
    }

    /// Negotiates the format of a response that has the resource's objects.
    fn output(&self) -> Result<negotiation::Output, Status> {
        match crd::of(self.resource) {
            Some(_) => negotiation::custom(&self.headers, self.query),
            None => negotiation::output(&self.headers, self.query),
        }
    }

    /// The request's scope for the registry.
    fn scope(&self) -> Scope<'_> {
        self.scope_of(&self.info.name)
    }

    fn scope_of<'b>(&'b self, name: &'b str) -> Scope<'b> {
        Scope {
            server: self.server,
            user: self.user,
            user_agent: self.user_agent(),
            verb: &self.info.verb,
            resource: self.resource,
            subresource: &self.info.subresource,
            kind: self.subresource.map_or(&*self.resource.kind, |s| &*s.kind.kind),
            namespace: self.namespace(),
            name,
            warnings: &self.warnings,
            versions: &self.versions,
            trail: self.trail.as_ref(),
            deadline: self.deadline,
        }
    }

    /// The object's namespace; empty for cluster-scoped resources, including Namespaces.
    fn namespace(&self) -> &str {
        if self.resource.namespaced { &self.info.namespace } else { "" }
    }

    /// Adds the collected warnings to a response or an error.
    fn warned(&self, result: Result<Response<Body>, Status>) -> Result<Response<Body>, Status> {
        let warnings = self.warnings.take();
        if warnings.is_empty() {
            return result;
        }
        let refusal = |status| response::status(&status, negotiation::for_error(&self.headers, self.query));
        let mut response = result.unwrap_or_else(refusal);
        response::add_warnings(response.headers_mut(), &warnings);
        Ok(response)
    }

    fn not_found(&self) -> Status {
        Status::not_found(&self.resource.group, &self.resource.plural, &self.info.name)
    }
}

/// The resource that a request refers to, if this server serves it.
pub(crate) fn find(server: &ApiServer, info: &RequestInfo) -> Option<ResourceRef> {
    let found = api::resource(&info.api_group, &info.api_version, &info.resource);
    let found = found.filter(|r| server.served.has(r)).map(ResourceRef::from);
    found.or_else(|| server.catalog.find(&info.api_group, &info.api_version, &info.resource))
}

/// The response for a resource that no server serves.
pub(crate) fn unknown(server: &ApiServer, info: &RequestInfo) -> Result<Response<Body>, Status> {
    // Upstream has routes only for built-in groups.
    let group = &info.api_group;
    let known = group.is_empty() || server.served.iter().any(|r| *r.group == **group);
    if known { Err(response::no_route()) } else { Ok(response::not_found()) }
}

/// Dispatches a request to the handler for its verb.
pub(crate) async fn resource(
    server: &Arc<ApiServer>,
    resource: &ResourceRef,
    user: &Arc<UserInfo>,
    info: &RequestInfo,
    query: &Query,
    request: Request<Body>,
    deadline: Option<Instant>,
) -> Result<Response<Body>, Status> {
    let subresource = match crd::of(resource) {
        None => route::built_in(resource, info, &request)?,
        Some(_) if route::is_in_scope(resource, info) => route::custom(resource, info)?,
        Some(_) => return Ok(response::not_found()),
    };
    if server.storage_versions_pending.load(Ordering::Acquire) {
        bootstrap::storage_versions::reject_until_published(resource, info, user)?;
    }
    let (mut parts, body) = request.into_parts();
    let connects = matches!(&*info.subresource, "log" | "exec" | "attach" | "portforward" | "proxy");
    let headers = if connects { parts.headers.clone() } else { std::mem::take(&mut parts.headers) };
    let method = parts.method.clone();
    let trail = parts.extensions.get::<audit::Trail>().cloned();
    // The audit event may need the response body.
    let unread = trail.is_none() && parts.extensions.get::<client::DiscardResponse>().is_some();
    let warnings = Warnings::default();
    if let Some(Deprecation { warning, removal }) = Deprecation::of(resource, server.gates.release()) {
        let removal = removal.map(|release| release.to_string());
        let removal = removal.as_deref();
        warnings.add(warning);
        server.metrics.deprecated(resource, &info.subresource, removal);
        if let Some(trail) = &trail {
            trail.annotate("k8s.io/deprecated", "true");
            if let Some(release) = removal {
                trail.annotate("k8s.io/removed-release", release);
            }
        }
    }
    let call = Call {
        server,
        user,
        info,
        query,
        headers,
        method,
        resource,
        subresource,
        warnings,
        versions: Versions::default(),
        trail,
        deadline,
        unread,
        peer_view: parts.extensions.get().copied(),
    };
    if connects {
        return call.warned(boxed_future(|| connect::connect(&call, Request::from_parts(parts, body))).await);
    }
    let (mut injection, body) = match &server.chaos {
        Some(chaos) if parts.extensions.get::<ClientUnderTest>().is_some() => {
            boxed_future(|| chaos::inject(&call, chaos, body)).await?
        }
        _ => (chaos::Injection::default(), body),
    };
    if let Some(status) = &injection.refusal {
        return Ok(injection.mark(response::status(status, negotiation::for_error(&call.headers, query))));
    }
    // The futures are boxed, or every request would need as much memory as the largest of them.
    let response = match (&*info.verb, &*info.subresource) {
        ("get", "scale") => boxed_future(|| subresource::get_scale(&call)).await,
        // ComponentStatus is the only kind that is readable but not stored.
        ("get", "") if resource.storage.is_none() => boxed_future(|| component_status::get(&call)).await,
        ("get", _) => get::get(&call).await,
        ("list", "") if resource.storage.is_none() => boxed_future(|| component_status::list(&call)).await,
        ("list", "") => boxed_future(|| list::list(&call)).await,
        ("watch", "") => {
            let upgrade = Upgrade::of(&mut parts.extensions);
            let result = boxed_future(|| watch::watch(&call, injection.interruption.take())).await;
            match upgrade.is_possible() && websocket::is_request(&call.headers) {
                true => result.map(|result| streaming::watch(&call.method, &call.headers, upgrade, result)),
                false => result,
            }
        }
        ("create", "") => boxed_future(|| create::create(&call, body)).await,
        ("create", _) => boxed_future(|| subresource::create(&call, body)).await,
        ("update", "scale") => boxed_future(|| subresource::update_scale(&call, body)).await,
        ("update", _) => boxed_future(|| update::update(&call, body)).await,
        ("patch", "scale") => boxed_future(|| subresource::patch_scale(&call, body)).await,
        ("patch", _) => boxed_future(|| patch::patch(&call, body)).await,
        ("delete", "") => boxed_future(|| delete::delete(&call, body)).await,
        ("deletecollection", "") => boxed_future(|| delete::delete_collection(&call, body)).await,
        _ => Ok(response::not_found()),
    };
    let response = match response {
        Err(status) if status.code == 500 => {
            Err(boxed_future(|| corrupt_objects::error(&call)).await.unwrap_or(status))
        }
        response => response,
    };
    call.warned(response).map(|response| injection.mark(response))
}
