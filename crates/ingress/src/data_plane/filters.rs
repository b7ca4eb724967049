//! Runs a route's filters on a request.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{self, HeaderMap, HeaderValue};
use http::uri::Authority;
use http::{Method, Request, Response, StatusCode, Uri};
use http_body::Body as _;
use hyper::body::Incoming;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use regex::bytes::{Captures, Regex};

use super::State;
use super::body::Content;
use super::origin::Origin;
use super::request::{Exchange, Target, normalize, respond};
use crate::model::{Cors, Filter, HeaderChanges, PasswordFile, PathChange, Redirect, Route, VirtualHost};

/// What is escaped in a group that goes into a query.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
/// What is escaped in a group that goes into a path.
const PATH: &AsciiSet = &QUERY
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

/// What filters leave for later steps.
#[derive(Default)]
pub struct Effects {
    pub max_body: Option<u64>,
    /// What the backend gets as `Host`, if not the client's.
    pub host: Option<Authority>,
    pub request_headers: Option<Arc<HeaderChanges>>,
    response_headers: Option<Arc<HeaderChanges>>,
    /// With the value of `Access-Control-Allow-Origin`, if the origin is allowed.
    cors: Option<(Arc<Cors>, Option<HeaderValue>)>,
}

impl Effects {
    pub fn change_response(self, headers: &mut HeaderMap) {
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
    exchange: &Exchange,
    host: &VirtualHost,
    route: &Route,
    request: &mut Request<Incoming>,
    target: &Target,
    effects: &mut Effects,
) -> Option<Response<Content>> {
    let (connection, origin) = (&exchange.connection, &exchange.origin);
    for filter in &route.filters {
        match filter {
            Filter::Unavailable | Filter::AllowSources(_) | Filter::DenySources(_) => {
                if let Some(status) = refusal(filter, origin.client) {
                    return Some(respond(status));
                }
            }
            Filter::HttpOnly if connection.port.is_tls() => return Some(respond(StatusCode::NOT_FOUND)),
            Filter::HttpOnly => {}
            Filter::RedirectToHttps(when) => {
                if !origin.is_https && when.applies(host, request.headers()) {
                    let (is_tls, port) = (Some(true), Some(connection.state.config.https_port));
                    let to = Redirect {
                        status: StatusCode::PERMANENT_REDIRECT,
                        is_tls,
                        host: None,
                        port,
                        path: None,
                    };
                    return Some(redirect(&to, origin, target, request.uri()));
                }
            }
            Filter::RedirectToHost(name) => {
                let (is_tls, host) = (Some(origin.is_https), Some(name.clone()));
                let port = target.authority.as_ref().and_then(Authority::port_u16);
                let to = Redirect { status: StatusCode::PERMANENT_REDIRECT, is_tls, host, port, path: None };
                return Some(redirect(&to, origin, target, request.uri()));
            }
            Filter::Redirect(to) => return Some(redirect(to, origin, target, request.uri())),
            Filter::RequestHeaders(changes) => effects.request_headers = Some(changes.clone()),
            Filter::ResponseHeaders(changes) => effects.response_headers = Some(changes.clone()),
            Filter::RewriteUrl { host, path } => {
                effects.host.clone_from(host);
                match change_path(path.as_ref(), target, request.uri()).parse() {
                    Ok(uri) => *request.uri_mut() = uri,
                    Err(_) => return Some(respond(StatusCode::BAD_REQUEST)),
                }
            }
            Filter::Cors(cors) => {
                let headers = request.headers();
                effects.cors = Some((cors.clone(), allowed_origin(cors, headers.get(header::ORIGIN))));
                if request.method() == Method::OPTIONS
                    && headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
                {
                    return Some(respond(StatusCode::NO_CONTENT));
                }
            }
            Filter::BasicAuth { challenge, users } => {
                // As in ingress-nginx, the backend does not get the password.
                let credentials = request.headers_mut().remove(header::AUTHORIZATION);
                if authenticate(&connection.state, users, credentials).await != Some(true) {
                    let mut response = respond(StatusCode::UNAUTHORIZED);
                    response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge.clone());
                    return Some(response);
                }
            }
            Filter::LimitBody(limit) if request.body().size_hint().lower() > *limit => {
                return Some(respond(StatusCode::PAYLOAD_TOO_LARGE));
            }
            Filter::LimitBody(limit) => effects.max_body = Some(*limit),
            Filter::Rewrite { pattern, path, query } => {
                match rewrite(pattern, path, query.as_deref(), &target.path, request.uri().query()) {
                    Some(uri) => *request.uri_mut() = uri,
                    None => return Some(respond(StatusCode::BAD_REQUEST)),
                }
            }
        }
    }
    None
}

fn redirect(to: &Redirect, origin: &Origin, target: &Target, uri: &Uri) -> Response<Content> {
    let (scheme, default_port) =
        if to.is_tls.unwrap_or(origin.is_https) { ("https", 443) } else { ("http", 80) };
    let port = to.port.or(to.is_tls.is_none().then_some(origin.port));
    let port = port.filter(|port| *port != default_port).map(|port| format!(":{port}")).unwrap_or_default();
    let host = to.host.as_deref().or(target.authority.as_ref().map(Authority::host));
    let path = change_path(to.path.as_ref(), target, uri);
    let location = host.and_then(|host| HeaderValue::try_from(format!("{scheme}://{host}{port}{path}")).ok());
    let Some(location) = location else { return respond(StatusCode::BAD_REQUEST) };
    let mut response = respond(to.status);
    response.headers_mut().insert(header::LOCATION, location);
    response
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

async fn authenticate(
    state: &State,
    users: &Arc<PasswordFile>,
    credentials: Option<HeaderValue>,
) -> Option<bool> {
    let credentials = credentials?;
    let (scheme, encoded) = credentials.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let (name, password) =
        (String::from_utf8(decoded[..colon].to_vec()).ok()?, decoded[colon + 1..].to_vec());
    if users.is_verified(&name, &password) {
        return Some(true);
    }
    let (users, permit) = (users.clone(), state.hashing.clone().acquire_owned().await.ok()?);
    #[expect(
        clippy::disallowed_methods,
        reason = "the data plane has its own runtime, and is never simulated"
    )]
    let hashing = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        users.is_verified(&name, &password) || users.verify(&name, &password)
    });
    hashing.await.ok()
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
