//! Runs a route's filters on a request.

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::uri::Authority;
use http::{Method, Response, StatusCode, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use regex::bytes::{Captures, Regex};
use tokio::time::Instant;

use super::body::Content;
use super::origin::Origin;
use super::rate_limit::Slot;
use super::request::{Exchange, Target, normalize, respond};
use super::{access, client_certificate, headers, replacements, variables};
use crate::model::{
    Canary, Cors, Filter, HeaderChanges, Match, PathChange, Redirect, ReplacementPlace, Route, VirtualHost,
};

/// What is escaped in a group that goes into a query.
pub const QUERY: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
/// What is escaped in a group that goes into a path.
pub const PATH: &AsciiSet = &QUERY
    .remove(b'!')
    .remove(b'$')
    .remove(b'&')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')')
    .remove(b'*')
    .remove(b'+')
    .remove(b',')
    .remove(b';')
    .remove(b'=')
    .remove(b':')
    .remove(b'@');

/// A request and its route, as filters see them.
pub struct RoutedRequest<'a> {
    pub exchange: &'a Exchange,
    pub host: &'a VirtualHost,
    pub route: &'a Route,
    /// In lower case, and without a port.
    pub host_name: &'a str,
    pub target: &'a Target,
    /// Before any rewrite.
    pub uri: &'a Uri,
    /// As far as it is announced.
    pub body_size: u64,
    /// It asks an authentication server about the exchange's request.
    pub is_subrequest: bool,
}

impl RoutedRequest<'_> {
    /// That of the route. An Ingress's route has only one.
    pub fn condition(&self) -> Option<&Match> {
        let found = self.host.routes.iter().find(|(_, route)| std::ptr::eq(&**route, self.route));
        found.map(|(condition, _)| condition)
    }
}

/// What filters leave for later steps.
#[derive(Default)]
pub struct Effects {
    pub max_body: Option<u64>,
    /// What the backend gets as `Host`, if not the client's.
    pub host: Option<Authority>,
    pub canary: Option<Arc<Canary>>,
    /// The request's share of its client's limit.
    pub slot: Option<Slot>,
    /// The client's headers that the backend must not get.
    pub hidden_headers: Vec<HeaderName>,
    /// What the proxy tells the backend in their place.
    pub added_headers: Vec<(HeaderName, HeaderValue)>,
    /// From an authentication server, for the client.
    pub cookies: Vec<HeaderValue>,
    /// Otherwise an error response gets none of the `cookies`.
    pub always_sets_cookies: bool,
    request_headers: Option<Arc<HeaderChanges>>,
    /// Each with the old text and the new one.
    replacements: Vec<(ReplacementPlace, [String; 2])>,
    response_headers: Option<Arc<HeaderChanges>>,
    /// With the value of `Access-Control-Allow-Origin`, if the origin is allowed.
    cors: Option<(Arc<Cors>, Option<HeaderValue>)>,
}

impl Effects {
    pub fn change_request(&self, headers: &mut HeaderMap) {
        if !self.hidden_headers.is_empty() {
            headers::remove_lookalikes(headers, &self.hidden_headers);
        }
        for (name, value) in &self.added_headers {
            headers.append(name, value.clone());
        }
        if let Some(changes) = &self.request_headers {
            changes.apply(headers);
        }
    }

    pub fn change_backend_response(&self, headers: &mut HeaderMap) {
        for (place, [old, new]) in &self.replacements {
            replacements::apply(*place, old, new, headers);
        }
    }

    pub fn change_response(self, status: StatusCode, headers: &mut HeaderMap) {
        for cookie in self.cookies.into_iter().filter(|_| self.always_sets_cookies || status.as_u16() < 400) {
            headers.append(header::SET_COOKIE, cookie);
        }
        if let Some(changes) = self.response_headers {
            changes.apply(headers);
        }
        let Some((cors, origin)) = self.cors else { return };
        headers.append(header::VARY, HeaderValue::from_static("Origin"));
        headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
        if let Some(origin) = origin {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            headers.extend(cors.headers.clone());
        }
    }
}

/// The verdict of the filters that need nothing of the request.
pub fn refusal(filter: &Filter, client: IpAddr) -> Option<StatusCode> {
    match filter {
        Filter::Unavailable => Some(StatusCode::SERVICE_UNAVAILABLE),
        Filter::AllowSources(all) if !all.iter().any(|cidr| cidr.contains(&client)) => {
            Some(StatusCode::FORBIDDEN)
        }
        Filter::DenySources(all) if all.iter().any(|cidr| cidr.contains(&client)) => {
            Some(StatusCode::FORBIDDEN)
        }
        _ => None,
    }
}

/// Returns a response if a filter ends the request.
pub async fn apply(
    request: &RoutedRequest<'_>,
    head: &mut Parts,
    effects: &mut Effects,
) -> Option<Response<Content>> {
    for filter in &request.route.filters {
        let checks = match filter {
            Filter::BasicAuth { .. } | Filter::ExternalAuth(_) => std::slice::from_ref(filter),
            Filter::AnyOf(checks) => checks,
            _ => match apply_one(filter, request, head, effects) {
                None => continue,
                response => return response,
            },
        };
        if let Some(response) = Box::pin(access::check_any(checks, request, &head.headers, effects)).await {
            return Some(response);
        }
    }
    None
}

/// For the filters that wait for nothing.
fn apply_one(
    filter: &Filter,
    request: &RoutedRequest<'_>,
    head: &mut Parts,
    effects: &mut Effects,
) -> Option<Response<Content>> {
    let RoutedRequest { exchange, host, target, .. } = *request;
    let (connection, origin) = (&exchange.connection, &exchange.origin);
    let refuse = |status| Some(respond(status));
    let permanent = |is_tls, host, port| {
        let to =
            Redirect { status: StatusCode::PERMANENT_REDIRECT, is_tls: Some(is_tls), host, port, path: None };
        Some(redirect(&to, origin, target, request.uri))
    };
    match filter {
        Filter::BasicAuth { .. } | Filter::ExternalAuth(_) | Filter::AnyOf(_) => {
            return refuse(StatusCode::INTERNAL_SERVER_ERROR);
        }
        Filter::Unavailable | Filter::AllowSources(_) | Filter::DenySources(_) => {
            return refusal(filter, origin.client).map(respond);
        }
        // It has not crossed a network.
        Filter::HttpOnly | Filter::RedirectToHttps(_) if request.is_subrequest => {}
        Filter::HttpOnly if connection.port.is_tls() => return refuse(StatusCode::NOT_FOUND),
        Filter::RedirectToHttps(when) if !origin.is_https && when.applies(host, &head.headers) => {
            return permanent(true, None, Some(connection.state.config.https_port));
        }
        Filter::HttpOnly | Filter::RedirectToHttps(_) => {}
        Filter::RedirectToHost(name) => {
            let port = target.authority.as_ref().and_then(Authority::port_u16);
            return permanent(origin.is_https, Some(name.clone()), port);
        }
        Filter::Redirect(to) => return Some(redirect(to, origin, target, &head.uri)),
        Filter::RedirectToUrl { status, location } => {
            return Some(redirect_to(*status, variables::header_value(location, request, &head.headers)));
        }
        Filter::ClientCertificate(policy) => {
            return client_certificate::check(policy, request, &head.headers, effects);
        }
        Filter::RateLimit(limit) => {
            match connection.state.rate_limiter.admit(
                limit,
                &request.route.source,
                origin.client,
                Instant::now(),
            ) {
                Ok(slot) => effects.slot = slot,
                Err(_) => return refuse(StatusCode::SERVICE_UNAVAILABLE),
            }
        }
        Filter::Cors(cors) => {
            effects.cors = Some((cors.clone(), allowed_origin(cors, head.headers.get(header::ORIGIN))));
            if head.method == Method::OPTIONS
                && head.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
            {
                return refuse(StatusCode::NO_CONTENT);
            }
        }
        Filter::LimitBody(limit) if request.body_size > *limit => {
            return refuse(StatusCode::PAYLOAD_TOO_LARGE);
        }
        Filter::LimitBody(limit) => effects.max_body = Some(*limit),
        Filter::Rewrite { pattern, path, query } => {
            match rewrite(pattern, path, query.as_deref(), &target.path, head.uri.query()) {
                Some(uri) => head.uri = uri,
                None => return refuse(StatusCode::BAD_REQUEST),
            }
        }
        Filter::RewriteUrl { host, path } => {
            effects.host.clone_from(host);
            match change_path(path.as_ref(), target, &head.uri).parse() {
                Ok(uri) => head.uri = uri,
                Err(_) => return refuse(StatusCode::BAD_REQUEST),
            }
        }
        Filter::SetHost(name) => match Authority::try_from(variables::expand(name, request, &head.headers)) {
            Ok(name) => effects.host = Some(name),
            Err(_) => return refuse(StatusCode::BAD_REQUEST),
        },
        Filter::SetHeader { name, value } => {
            effects.hidden_headers.push(name.clone());
            effects
                .added_headers
                .push((name.clone(), variables::header_value(value, request, &head.headers)));
        }
        Filter::RequestHeaders(changes) => effects.request_headers = Some(changes.clone()),
        Filter::ResponseHeaders(changes) => effects.response_headers = Some(changes.clone()),
        Filter::Replace(replacement) => {
            let texts = [&replacement.old, &replacement.new].map(|it| {
                String::from_utf8_lossy(&variables::expand(it, request, &head.headers)).into_owned()
            });
            effects.replacements.push((replacement.place, texts));
        }
        Filter::Canary(canary) => effects.canary = Some(canary.clone()),
    }
    None
}

pub fn redirect_to(status: StatusCode, location: HeaderValue) -> Response<Content> {
    let mut response = respond(status);
    response.headers_mut().insert(header::LOCATION, location);
    response
}

fn redirect(to: &Redirect, origin: &Origin, target: &Target, uri: &Uri) -> Response<Content> {
    let (scheme, default_port) =
        if to.is_tls.unwrap_or(origin.is_https) { ("https", 443) } else { ("http", 80) };
    let port = to.port.or(to.is_tls.is_none().then_some(origin.port));
    let port = port.filter(|port| *port != default_port).map(|port| format!(":{port}")).unwrap_or_default();
    let host = to.host.as_deref().or(target.authority.as_ref().map(Authority::host));
    let path = change_path(to.path.as_ref(), target, uri);
    let location = host
        .and_then(|host| HeaderValue::try_from(format!("{scheme}://{host}{port}{path}").into_bytes()).ok());
    location.map_or_else(|| respond(StatusCode::BAD_REQUEST), |it| redirect_to(to.status, it))
}

/// The new path, with the request's query.
fn change_path(change: Option<&PathChange>, target: &Target, uri: &Uri) -> String {
    let mut path = match change {
        None => uri.path().to_owned(),
        Some(PathChange::Full(path)) => path.clone(),
        // The rest keeps the client's encoding, unless the prefix itself was spelled in another way.
        Some(PathChange::Prefix { old, new }) => match uri.path().strip_prefix(old.as_str()) {
            Some(rest) if rest.is_empty() || rest.starts_with('/') => format!("{new}{rest}"),
            _ => format!("{new}{}", percent_encode(target.path.get(old.len()..).unwrap_or_default(), PATH)),
        },
    };
    if !path.starts_with('/') {
        path.insert(0, '/');
    }
    path.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
    path
}

/// `*` is never replaced by the request's origin: that would let every site use the client's credentials.
fn allowed_origin(cors: &Cors, origin: Option<&HeaderValue>) -> Option<HeaderValue> {
    if cors.origins.iter().any(|allowed| allowed == "*") {
        return Some(HeaderValue::from_static("*"));
    }
    let text = origin?.to_str().ok()?.to_ascii_lowercase();
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
    let allows = |allowed: &String| match allowed.split_once('*') {
        Some((scheme, domain)) => {
            text.strip_prefix(scheme).and_then(|it| it.strip_suffix(domain)).is_some_and(is_label)
        }
        None => *allowed == text,
    };
    origin.filter(|_| cors.origins.iter().any(allows)).cloned()
}

/// `None` if the groups would form a `..` segment.
fn rewrite(
    pattern: &Regex,
    path: &str,
    query: Option<&str>,
    old_path: &[u8],
    old_query: Option<&str>,
) -> Option<Uri> {
    let groups = pattern.captures(old_path)?;
    let mut uri = expand(path, &groups, PATH);
    if !uri.starts_with('/') {
        uri.insert(0, '/');
    }
    normalize(&uri)?;
    let query = query.map(|query| expand(query, &groups, QUERY));
    for (part, separator) in
        [query.as_deref(), old_query].into_iter().flatten().filter(|it| !it.is_empty()).zip(['?', '&'])
    {
        uri.push(separator);
        uri.push_str(part);
    }
    uri.parse().ok()
}

/// The groups come from the decoded path, so they are encoded again.
fn expand(template: &str, groups: &Captures<'_>, escaped: &'static AsciiSet) -> String {
    let mut pieces = template.split("${");
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for (number, rest) in pieces.filter_map(|piece| piece.split_once('}')) {
        let group = number.parse().ok().and_then(|number| groups.get(number));
        text.extend(percent_encode(group.map_or(&[][..], |group| group.as_bytes()), escaped));
        text.push_str(rest);
    }
    text
}
