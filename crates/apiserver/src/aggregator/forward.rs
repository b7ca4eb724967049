//! Proxies requests to extension servers (upstream's `handler_proxy.go`).

use std::{sync::Arc, time::Duration};

use apimachinery::percent;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, StreamBody};
use hyper_util::rt::TokioIo;
use streaming::splice;
use tokio::time::{Instant, timeout, timeout_at};
use tree::Value;

use super::resolve;
use crate::apiservices::{Aggregator, Service, service::Reference};
use crate::body::{Body, BoxError, body};
use crate::connection::{Address, Server};
use crate::proxy::{
    backend::{clean_request, clean_response, is_upgrade},
    location::escape,
    service::locate,
};
use crate::request::{Query, RequestInfo, UserInfo};
use crate::response;
use crate::state::ApiServer;

use crate::upgrade::Upgrade;

/// Discovery has a short timeout, because every client fetches all of it.
const DISCOVERY: Duration = Duration::from_secs(5);
/// Characters allowed in a header name besides letters and digits, except `%`.
const IN_NAMES: &[u8] = b"!#$&'*+-.^_`|~";

impl Aggregator {
    /// Resolves an extension server's Service to an address.
    ///
    /// # Errors
    /// In upstream's wording.
    pub(crate) fn resolve(&self, server: &ApiServer, reference: &Reference) -> Result<Address, String> {
        let (service, slices) = service_and_slices(server, reference, self.config.to_endpoints);
        let (name, port) = (&reference.name, reference.port);
        if !self.config.to_endpoints {
            let service = service.ok_or_else(|| format!("service {name:?} not found"))?;
            return resolve::cluster_ip(&service, port);
        }
        let mut random = [0; 8];
        server.entropy.fill(&mut random);
        let at = locate(name, port, service.as_ref(), &slices, usize::from_le_bytes(random));
        let (host, port) = at.map_err(|status| status.message)?;
        Ok(Address { host, port })
    }
}

/// A Service and, if they are asked for, its endpoint slices.
pub(super) fn service_and_slices(
    server: &ApiServer,
    reference: &Reference,
    slices: bool,
) -> (Option<Value>, tree::List) {
    let storage = &server.storage;
    let Some(services) = api::resource("", "v1", "services") else { return (None, tree::List::new()) };
    let service = storage.read(services, &reference.namespace, &reference.name).ok().flatten();
    let found = slices.then(|| storage.endpoint_slices(&reference.namespace, &reference.name));
    (service, found.unwrap_or_default())
}

/// Sets the front proxy's identity headers, and removes any that the client sent.
///
/// # Errors
/// If part of the identity is not a valid header value.
pub(super) fn identify(headers: &mut HeaderMap, user: &UserInfo) -> Result<(), header::InvalidHeaderValue> {
    let value = |text: &str| HeaderValue::from_bytes(text.as_bytes());
    headers.insert("x-remote-user", value(&user.name)?);
    if !user.uid.is_empty() {
        headers.insert("x-remote-uid", value(&user.uid)?);
    }
    for group in &user.groups {
        headers.append("x-remote-group", value(group)?);
    }
    for (key, values) in &user.extra {
        let name = format!(
            "x-remote-extra-{}",
            percent::encode(key.as_bytes(), const { &percent::all_except(IN_NAMES) })
        );
        let Ok(name) = HeaderName::from_bytes(name.as_bytes()) else { continue };
        for text in values {
            headers.append(name.clone(), value(text)?);
        }
    }
    Ok(())
}

/// Proxies a request for a remote APIService. As upstream, errors are plain text.
pub(crate) async fn forward(
    server: &Arc<ApiServer>,
    service: &Service,
    user: &UserInfo,
    info: &RequestInfo,
    query: &Query,
    request: Request<Body>,
) -> Response<Body> {
    let Some(remote) = &service.remote else { return response::not_found() };
    if !service.description.available {
        return response::text(503, "service unavailable");
    }
    if let Some(fault) = remote.server.fault() {
        return response::text(500, fault);
    }
    let address = match server.aggregator.resolve(server, &remote.reference) {
        Ok(address) => address,
        Err(error) => {
            let name = &service.description.name;
            tracing::warn!(apiservice = %name, %error, "failed to resolve the address of an extension server");
            return response::text(503, "service unavailable");
        }
    };
    forward_to(server, (&remote.server, &address), user, info, query, request).await
}

/// Proxies a request to a server at this address.
pub(super) async fn forward_to(
    server: &Arc<ApiServer>,
    (there, address): (&Arc<Server>, &Address),
    user: &UserInfo,
    info: &RequestInfo,
    query: &Query,
    mut request: Request<Body>,
) -> Response<Body> {
    *request.uri_mut() = match as_authorized(info, query) {
        Ok(uri) => uri,
        Err(error) => return response::text(400, &error.to_string()),
    };
    let mut identity = HeaderMap::new();
    if let Err(error) = identify(&mut identity, user) {
        return response::text(500, &error.to_string());
    }
    match passed_on(server, there, address, identity, info, request).await {
        Ok(response) => response,
        Err((code, why)) => response::text(code, &why),
    }
}

/// Rebuilds the path and query from their parsed form. Go drops a parameter with a `;` or an invalid escape,
/// which could drop the selector that the request was authorized with.
fn as_authorized(info: &RequestInfo, query: &Query) -> Result<http::Uri, http::uri::InvalidUri> {
    let pairs: Vec<String> =
        query.iter().map(|(key, value)| format!("{}={}", escape(key), escape(value))).collect();
    let mark = if pairs.is_empty() { "" } else { "?" };
    format!("{}{mark}{}", percent::encode_path(&info.path), pairs.join("&")).parse()
}

/// `credentials` replace those of the request.
pub(super) async fn passed_on(
    server: &Arc<ApiServer>,
    there: &Arc<Server>,
    address: &Address,
    credentials: HeaderMap,
    info: &RequestInfo,
    mut request: Request<Body>,
) -> Result<Response<Body>, (u16, String)> {
    let upgrade = is_upgrade(request.headers()).then(|| Upgrade::of(request.extensions_mut()));
    let (mut parts, content) = request.into_parts();
    parts.version = http::Version::HTTP_11;
    parts.extensions.clear();
    let headers = &mut parts.headers;
    clean_request(headers, upgrade.is_some());
    headers.extend(credentials);
    let host = HeaderValue::try_from(address.authority()).map_err(|e| (500, e.to_string()))?;
    headers.insert("x-forwarded-host", host.clone());
    headers.insert("x-forwarded-proto", HeaderValue::from_static("https"));
    if let Ok(uri) = HeaderValue::from_bytes(parts.uri.path().as_bytes()) {
        headers.insert("x-forwarded-uri", uri);
    }
    headers.insert(header::HOST, host);
    let request = Request::from_parts(parts, content);
    if let Some(upgrade) = upgrade {
        let response = there.upgrade(address, request).await;
        let response = response.map_err(|why| (503, format!("error dialing backend: {why}")))?;
        return switched(response, upgrade);
    }
    let unreachable = |why: &str| (503, format!("error trying to reach service: {why}"));
    let locate = || Ok(address.clone());
    let sent = there.send(address, &locate, request);
    let is_discovery = !info.is_resource_request && info.path.trim_matches('/').split('/').count() == 3;
    let response = match is_discovery {
        true => timeout(DISCOVERY, sent).await.map_err(|_| unreachable("context deadline exceeded"))?,
        false => sent.await,
    };
    let mut response = response.map_err(|why| unreachable(&why))?;
    let redirects = response.status().is_redirection() && response.headers().contains_key(header::LOCATION);
    if redirects && !server.aggregator.config.forwards_redirects {
        let why = "the backend attempted to redirect this request, which is not permitted";
        let mut refusal = Response::new(body(why));
        *refusal.status_mut() = StatusCode::BAD_GATEWAY;
        return Ok(refusal);
    }
    clean_response(response.headers_mut());
    match info.is_long_running() {
        true => Ok(response),
        false => Ok(response.map(|content| bounded(content, server.settings.request_timeout))),
    }
}

/// A body that fails if it is not complete within the timeout.
fn bounded(content: Body, time_limit: Duration) -> Body {
    if http_body::Body::is_end_stream(&content) {
        return content;
    }
    let end = Instant::now() + time_limit;
    let frames = futures::stream::unfold(Some(content), move |content| async move {
        let mut content = content?;
        match timeout_at(end, content.frame()).await {
            Ok(Some(Ok(frame))) => Some((Ok(frame), Some(content))),
            Ok(Some(Err(error))) => Some((Err(error), None)),
            Ok(None) => None,
            Err(_) => Some((Err(BoxError::from("the extension server's response timed out")), None)),
        }
    });
    StreamBody::new(frames).boxed_unsync()
}

/// Handles the response to an upgrade request. If the upgrade succeeds, a task copies bytes in both
/// directions.
fn switched(
    mut response: Response<hyper::body::Incoming>,
    client: Upgrade,
) -> Result<Response<Body>, (u16, String)> {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        if response.status().as_u16() < 400 {
            let code = response.status().as_u16();
            return Err((503, format!("invalid upgrade response: status code {code}")));
        }
        clean_response(response.headers_mut());
        return Ok(response.map(|content| content.map_err(Into::into).boxed_unsync()));
    }
    let there = hyper::upgrade::on(&mut response);
    tasks::spawn(async move {
        let there = async { there.await.map_err(std::io::Error::other) };
        let (client, there) = match tokio::try_join!(client.connection(), there) {
            Ok(both) => both,
            Err(error) => return tracing::debug!(%error, "switching protocols"),
        };
        splice::serve(client, TokioIo::new(there)).await;
    });
    Ok(response.map(|_| body(bytes::Bytes::new())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks() {
        let mut user = UserInfo::new("Jöhn", &["a", "b"]);
        user.uid = "7".into();
        user.extra.insert("example.com/Scope%".into(), vec!["x".into(), "y".into()]);
        let mut headers = HeaderMap::new();
        identify(&mut headers, &user).unwrap();
        let got: Vec<String> = headers
            .iter()
            .map(|(name, value)| format!("{name}={}", String::from_utf8_lossy(value.as_bytes())))
            .collect();
        let expect = [
            "x-remote-user=Jöhn",
            "x-remote-uid=7",
            "x-remote-group=a",
            "x-remote-group=b",
            "x-remote-extra-example.com%2fscope%25=x",
            "x-remote-extra-example.com%2fscope%25=y",
        ];
        assert_eq!(got, expect);
        user.name = "a\nb".into();
        assert!(identify(&mut HeaderMap::new(), &user).is_err());
    }
}
