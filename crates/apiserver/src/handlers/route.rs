//! Checks that a resource supports a method at a path. Upstream uses a route table for built-in kinds and the
//! verb for custom ones, so their errors differ.

use apimachinery::{
    schema::{Resource, Subresource},
    status::Status,
};
use http::{Method, Request};

use crate::body::Body;
use crate::request::RequestInfo;
use crate::{negotiation, response};

/// Routes a request for a built-in kind, and returns its subresource.
pub(super) fn built_in<'a>(
    resource: &'a Resource,
    info: &RequestInfo,
    request: &Request<Body>,
) -> Result<Option<&'a Subresource>, Status> {
    let subresource = match &*info.subresource {
        "" => None,
        name => match resource.subresource(name) {
            Some(found) => Some(found),
            None => return Err(response::no_route()),
        },
    };
    if !path_exists(resource, info) {
        return Err(response::no_route());
    }
    let verbs = subresource.map_or(&resource.verbs, |s| &s.verbs);
    // The proxy subresource also accepts OPTIONS, which maps to no verb.
    let proxied =
        &*info.subresource == "proxy" && *request.method() == Method::OPTIONS && info.verb.is_empty();
    let named = info.parts.len() > 1;
    let everywhere = resource.namespaced && info.namespace.is_empty();
    let misplaced = match &*info.verb {
        "create" => named && subresource.is_none() || everywhere,
        "update" | "patch" => !named,
        "deletecollection" => everywhere,
        // Upstream registers routes for GET, which do not match HEAD.
        _ => *request.method() == Method::HEAD && info.subresource != "proxy",
    };
    if !proxied && (misplaced || !verbs.iter().any(|verb| *verb == info.verb)) {
        return Err(response::wrong_method());
    }
    if info.subresource != "proxy" {
        negotiation::route(request.headers(), streams(info))?;
    }
    Ok(subresource)
}

/// Whether the path of a custom resource has a namespace exactly when it needs one.
pub(super) fn is_in_scope(resource: &Resource, info: &RequestInfo) -> bool {
    match info.namespace.is_empty() {
        true => !resource.namespaced || matches!(&*info.verb, "list" | "watch"),
        false => resource.namespaced,
    }
}

/// Routes a request for a custom resource, and returns its subresource.
pub(super) fn custom<'a>(
    resource: &'a Resource,
    info: &RequestInfo,
) -> Result<Option<&'a Subresource>, Status> {
    let (group, plural) = (&resource.group, &resource.plural);
    let subresource = match &*info.subresource {
        "" => None,
        name => Some(resource.subresource(name).ok_or_else(|| Status::not_found(group, plural, &info.name))?),
    };
    if !subresource.map_or(&resource.verbs, |s| &s.verbs).iter().any(|verb| *verb == info.verb) {
        return Err(Status::method_not_supported(group, plural, &info.verb));
    }
    match (&*info.verb, info.name.is_empty()) {
        ("update" | "patch", true) => Err(Status::bad_request("name must be provided")),
        // The request would be authorized for one name, and could create an object with another.
        ("create", false) => Err(response::wrong_method()),
        _ => Ok(subresource),
    }
}

/// The route's class, which determines its additional media types.
fn streams(info: &RequestInfo) -> negotiation::Route {
    match (&*info.verb, &*info.subresource) {
        (_, "exec" | "attach" | "portforward" | "proxy") => negotiation::Route::Anything,
        (_, "log") => negotiation::Route::Text,
        ("list" | "watch", _) => negotiation::Route::List,
        _ => negotiation::Route::Object,
    }
}

/// Upstream registers these paths and no others.
fn path_exists(resource: &Resource, info: &RequestInfo) -> bool {
    let proxies = matches!(&*info.subresource, "proxy");
    if info.parts.len() > 3 && !proxies {
        return false;
    }
    // Create-only resources have no paths with a name.
    if info.parts.len() == 2 && resource.verbs.iter().all(|verb| *verb == "create") {
        return false;
    }
    // In `/api/v1/namespaces/x`, x is the object's name, not its namespace.
    let itself = resource.plural == "namespaces"
        && resource.group.is_empty()
        && info.parts.get(1).is_some_and(|name| *name == info.namespace);
    let in_namespace = !info.namespace.is_empty() && !itself;
    match (resource.namespaced, in_namespace) {
        (true, false) => info.parts.len() == 1 && resource.has_verb("list"),
        (false, true) => false,
        _ => true,
    }
}
