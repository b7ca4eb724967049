//! API calls in protobuf, which are timed, and retried until they have a result.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use apimachinery::codec::protobuf::{self, envelope};
use bytes::Bytes;
use client::Backoff;
use h2::RecvStream;
use http::{HeaderValue, Method, Response, StatusCode, Uri, header};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Context;
use super::connection::{Connection, Times};
use super::statistics::Latency;

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

pub struct Request {
    method: Method,
    path: String,
    content_type: &'static str,
    body: Bytes,
}

impl Request {
    pub fn get(path: String) -> Request {
        Request { method: Method::GET, path, content_type: "", body: Bytes::new() }
    }

    pub fn json(method: Method, path: String, object: &impl Serialize) -> Result<Request> {
        let content_type = match method {
            Method::PATCH => "application/strategic-merge-patch+json",
            _ => "application/json",
        };
        Ok(Request { method, path, content_type, body: serde_json::to_vec(object)?.into() })
    }

    pub fn protobuf<K: api::Resource + Serialize>(
        method: Method,
        path: String,
        object: &K,
    ) -> Result<Request> {
        let type_id = api::object_type(K::GROUP, K::VERSION, K::KIND).context("not a built-in kind")?;
        let body =
            envelope::wrap(K::API_VERSION, K::KIND, &protobuf::to_vec(api::schema(), type_id, object)?);
        Ok(Request { method, path, content_type: PROTOBUF, body: body.into() })
    }
}

/// Decodes the fields that `T` has of an object in protobuf.
pub fn decode<T: DeserializeOwned>(object: &[u8]) -> Result<T> {
    let envelope::Envelope { api_version, kind, raw } = envelope::unwrap(object)?;
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let type_id = api::object_type(group, version, kind).with_context(|| format!("unknown kind {kind}"))?;
    protobuf::from_slice(api::schema(), type_id, raw).with_context(|| format!("decoding a {kind}"))
}

/// The part of any object that is cheap to decode.
#[derive(Deserialize)]
pub struct Header {
    pub metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    pub resource_version: String,
    pub generation: Option<i64>,
    pub deletion_timestamp: Option<api::meta::v1::Time>,
}

pub enum Reply {
    Object(Vec<u8>),
    NotFound,
    /// Also for an object that already exists.
    Conflict,
}

/// A request that is worth sending again.
pub struct Failure {
    pub status: Option<StatusCode>,
    retry_after: Option<Duration>,
    error: anyhow::Error,
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure { status: None, retry_after: None, error: error.into() }
    }
}

impl Failure {
    pub fn is_throttled(&self) -> bool {
        self.status == Some(StatusCode::TOO_MANY_REQUESTS)
    }

    /// Waits for as long as the server has asked, or else for the back-off.
    pub async fn wait(self, backoff: &mut Backoff) {
        tokio::time::sleep(self.retry_after.unwrap_or_else(|| backoff.next_without_jitter())).await;
    }
}

/// That of the kubelet's Lease controller.
pub const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(7));

/// One identity on a connection.
#[derive(Clone)]
pub struct Client {
    connection: Arc<Connection>,
    authorization: Option<HeaderValue>,
}

impl Client {
    /// The identity of the connection's certificate.
    pub fn new(connection: Arc<Connection>) -> Client {
        Client { connection, authorization: None }
    }

    pub fn with_token(connection: Arc<Connection>, token: &str) -> Result<Client> {
        Ok(Client { connection, authorization: Some(format!("Bearer {token}").try_into()?) })
    }

    pub fn context(&self) -> &Context {
        &self.connection.context
    }

    pub fn connection_times(&self) -> Times {
        self.connection.times()
    }

    /// Sends the request once, and returns the body of a successful response.
    pub async fn open(&self, request: &Request) -> Result<RecvStream, Failure> {
        let (mut sender, authority) = self.connection.sender().await;
        let uri =
            Uri::builder().scheme("https").authority(authority).path_and_query(&request.path).build()?;
        let mut head = http::Request::builder().method(&request.method).uri(uri).body(())?;
        let (headers, has_body) = (head.headers_mut(), !request.body.is_empty());
        headers.insert(header::USER_AGENT, HeaderValue::from_static("fleet/1"));
        headers.insert(header::ACCEPT, HeaderValue::from_static(PROTOBUF));
        headers.extend(self.authorization.clone().map(|value| (header::AUTHORIZATION, value)));
        if has_body {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(request.content_type));
            headers.insert(header::CONTENT_LENGTH, request.body.len().into());
        }
        let (response, mut stream) = sender.send_request(head, !has_body)?;
        if has_body {
            stream.send_data(request.body.clone(), true)?;
        }
        let response = response.await?;
        if response.status().is_success() { Ok(response.into_body()) } else { Err(failure(response).await) }
    }

    /// Sends the request once.
    pub async fn attempt(&self, request: &Request) -> Result<Reply, Failure> {
        match self.open(request).await {
            Ok(body) => Ok(Reply::Object(collect(body).await?)),
            Err(Failure { status: Some(StatusCode::NOT_FOUND), .. }) => Ok(Reply::NotFound),
            Err(Failure { status: Some(StatusCode::CONFLICT), .. }) => Ok(Reply::Conflict),
            Err(failure) => Err(failure),
        }
    }

    /// Sends the request once, and discards the response's body.
    pub async fn drain(&self, request: &Request) -> Result<(), Failure> {
        let mut body = self.open(request).await?;
        while next_chunk(&mut body).await?.is_some() {}
        Ok(())
    }

    /// Counts a failure, and waits before the next attempt.
    pub async fn back_off(&self, request: &Request, failure: Failure, backoff: &mut Backoff) {
        let statistics = &self.context().statistics;
        match failure.is_throttled() {
            true => statistics.record_throttled(),
            false => statistics
                .record_failure(|| format!("{} {}: {:#}", request.method, request.path, failure.error)),
        }
        failure.wait(backoff).await;
    }

    /// Sends the request from the connection's thread until it has a reply. Its latency includes the retries.
    pub async fn call(&self, name: &'static str, request: Request) -> Result<Reply> {
        let client = self.clone();
        let call = async move {
            let (start, mut backoff) = (Instant::now(), BACKOFF);
            let reply = loop {
                match client.attempt(&request).await {
                    Ok(reply) => break reply,
                    Err(failure) => client.back_off(&request, failure, &mut backoff).await,
                }
            };
            client.context().statistics.record(Latency::Call(name), start.elapsed());
            reply
        };
        Ok(self.connection.runtime.spawn(call).await?)
    }

    /// Creates an object unless it exists, which it does if the response to an earlier attempt was lost.
    pub async fn create(&self, name: &'static str, path: String, object: &impl Serialize) -> Result<()> {
        match self.call(name, Request::json(Method::POST, path.clone(), object)?).await? {
            Reply::NotFound => Err(anyhow!("POST {path}: not found")),
            Reply::Object(_) | Reply::Conflict => Ok(()),
        }
    }
}

/// The next part of a body, or `None` at its end.
pub async fn next_chunk(body: &mut RecvStream) -> Result<Option<Bytes>, h2::Error> {
    let Some(chunk) = body.data().await.transpose()? else { return Ok(None) };
    body.flow_control().release_capacity(chunk.len())?;
    Ok(Some(chunk))
}

async fn collect(mut body: RecvStream) -> Result<Vec<u8>, h2::Error> {
    let mut bytes = Vec::new();
    while let Some(chunk) = next_chunk(&mut body).await? {
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

async fn failure(response: Response<RecvStream>) -> Failure {
    #[derive(Deserialize)]
    struct Status {
        message: String,
    }
    let (status, retry_after) = (response.status(), client::retry_after(&response));
    let body = collect(response.into_body()).await.unwrap_or_default();
    let message =
        decode(&body).map_or_else(|_| String::from_utf8_lossy(&body).into(), |it: Status| it.message);
    Failure { status: Some(status), retry_after, error: anyhow!("{status}: {}", message.trim()) }
}
