//! Calls the API server with a session's credentials, and passes the page's own requests on to it.

use std::sync::Arc;

use apimachinery::percent;
use bytes::Bytes;
use client::{Body, Client, HttpTransport, empty_body};
use futures::FutureExt as _;
use http::{HeaderMap, HeaderName, Method, StatusCode, header};
use http_body_util::BodyExt as _;
use tree::{Value, json};

use crate::guard;
use crate::request::{MAX_BODY, Request, read_body};
use crate::response::{Error, Response, Result, to_json};
use crate::sessions::Session;
use crate::socket::{self, Sender};

/// The API server records this as the manager of writes.
pub const USER_AGENT: &str = "corten-dashboard";

const REQUEST_HEADERS: [HeaderName; 3] = [header::ACCEPT, header::ACCEPT_ENCODING, header::CONTENT_TYPE];
const RESPONSE_HEADERS: [HeaderName; 3] = [header::CONTENT_TYPE, header::CONTENT_ENCODING, header::WARNING];
const HANDSHAKE_HEADERS: [HeaderName; 5] = [
    header::CONNECTION,
    header::UPGRADE,
    header::SEC_WEBSOCKET_KEY,
    header::SEC_WEBSOCKET_VERSION,
    header::SEC_WEBSOCKET_ACCEPT,
];

pub struct Api {
    pub client: Client,
    transport: Arc<HttpTransport>,
}

impl Api {
    pub fn of(session: &Session) -> Result<Api> {
        let transport = session.transport()?;
        Ok(Api { client: Client::new(transport.clone(), USER_AGENT), transport })
    }

    /// A successful response, whose body is still to be read.
    pub async fn open(&self, method: Method, path: &str, accept: &str, body: Bytes) -> Result<Response> {
        guard::check_api_path(path)?;
        let request = http::Request::builder().method(method).uri(path).header(header::ACCEPT, accept);
        let request = request.header(header::CONTENT_TYPE, "application/json").body(body);
        let response = self.client.raw(request.map_err(Error::bad_request)?).await?;
        match response.status() {
            status if status.is_success() => Ok(response),
            status => Err(Error::of_status(status.as_u16(), &collect(response.into_body()).await?)),
        }
    }

    /// Sends an object, unless it is null. Returns the response's object and the server's warnings.
    pub async fn call(&self, method: Method, path: &str, object: &Value) -> Result<(Value, Vec<String>)> {
        let body = if object.is_null() { Bytes::new() } else { to_json(object).into() };
        let response = self.open(method, path, "application/json", body).await?;
        let warnings = response.headers().get_all(header::WARNING).iter().map(|warning| {
            let text = String::from_utf8_lossy(warning.as_bytes());
            let quoted = text.trim_start_matches("299 - ");
            serde_json::from_str(quoted).unwrap_or_else(|_| quoted.to_owned())
        });
        let warnings = warnings.collect();
        Ok((decode(&collect(response.into_body()).await?)?, warnings))
    }

    pub async fn user_name(&self) -> Result<String> {
        let review = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview" });
        let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
        let (review, _) = self.call(Method::POST, path, &review).await?;
        Ok(review["status"]["userInfo"]["username"].as_str().unwrap_or_default().to_owned())
    }
}

/// Encodes a path segment or a query parameter.
pub fn escape(text: &str) -> String {
    percent::encode(text.as_bytes(), const { &percent::all_except(b"-_") })
}

pub async fn collect(body: Body) -> Result<Bytes> {
    Ok(body.collect().await.map_err(Error::unreachable)?.to_bytes())
}

pub fn decode<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|error| {
        Error::new(500, "InternalError", format!("decoding the cluster's response: {error}"))
    })
}

/// Only listed headers cross in either direction, so that the page cannot impersonate, and the cluster cannot set
/// cookies or redirect.
fn select(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    let listed = headers.iter().filter(|(name, _)| names.contains(name));
    listed.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Forwards `/k8s/PATH` as `/PATH`.
pub async fn request(session: Arc<Session>, api: Api, mut request: Request) -> Result<Response> {
    let path = request.uri().path_and_query().map_or("", |path| path.as_str());
    let path = path.strip_prefix("/k8s").unwrap_or_default();
    guard::check_api_path(path)?;
    let mut forwarded = http::Request::new(Bytes::new());
    *forwarded.method_mut() = request.method().clone();
    *forwarded.uri_mut() = path.parse().map_err(Error::bad_request)?;
    let response = if request.headers().contains_key(header::UPGRADE) {
        *forwarded.headers_mut() = select(request.headers(), &HANDSHAKE_HEADERS);
        let protocols = socket::other_protocols(&request).parse().map_err(Error::bad_request)?;
        forwarded.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, protocols);
        let mut response = api.transport.send_upgrade(forwarded).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let ends = (hyper::upgrade::on(&mut request), hyper::upgrade::on(&mut response));
            tokio::spawn(
                async move {
                    if let (Ok(browser), Ok(server)) = tokio::join!(ends.0, ends.1) {
                        session.while_valid(socket::relay(browser, server)).await;
                    }
                }
                .boxed(),
            );
            let names = [&HANDSHAKE_HEADERS[..], &[header::SEC_WEBSOCKET_PROTOCOL]].concat();
            return Ok(with_headers(response.map(|_| empty_body()), &names));
        }
        response
    } else {
        *forwarded.headers_mut() = select(request.headers(), &REQUEST_HEADERS);
        *forwarded.body_mut() = read_body(request.into_body(), MAX_BODY).await?;
        api.client.raw(forwarded).await?
    };
    // The body keeps the connection to the cluster open until it is read.
    let keep_transport = move |frame| {
        let _ = &api;
        frame
    };
    Ok(with_headers(response.map(|body| body.map_frame(keep_transport).boxed_unsync()), &RESPONSE_HEADERS))
}

fn with_headers(response: Response, names: &[HeaderName]) -> Response {
    let (head, body) = response.into_parts();
    let mut response = Response::new(body);
    *response.status_mut() = head.status;
    *response.headers_mut() = select(&head.headers, names);
    response
}

/// Sends a log as binary messages. As plain requests, six logs would use up all of a browser's connections.
pub async fn log(api: Api, path: String, sender: Sender) -> Result<()> {
    let mut body = api.open(Method::GET, &path, "*/*", Bytes::new()).await?.into_body();
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.map_err(Error::unreachable)?.into_data() {
            sender.binary(data).await;
        }
    }
    Ok(())
}
