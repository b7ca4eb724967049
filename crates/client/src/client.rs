//! The typed REST client, the counterpart of client-go's `rest` package and clientsets.

use std::sync::Arc;
use std::time::Duration;

use api::meta::v1::{DeleteOptions, ListMeta};
use apimachinery::managed_fields::without_managed_fields;
use apimachinery::status::{Status, reason};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, header};
use http_body_util::BodyExt;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::call::{Call, Reply, delete_body, encode, json, one};
use crate::request::{Query, joined, path};
use crate::watch::Frames;
use crate::{
    Body, Dynamic, Error, Gvr, Kind, ListParams, Metrics, PartialObject, Patch, Result, Transport,
    WatchStream,
};

/// How many times upstream's REST client retries a response that has `Retry-After`.
const MAX_RETRIES: u32 = 10;

/// The only content type that this client requests.
pub(crate) const JSON: &str = "application/json";

/// A request extension: the caller reads the response only on failure, so an in-process server need not
/// encode a body.
#[derive(Clone, Copy, Debug)]
pub struct DiscardResponse;

/// A handle on an API server. Cheap to clone; all clones share one transport.
#[derive(Clone)]
pub struct Client {
    transport: Arc<dyn Transport>,
    user_agent: HeaderValue,
    /// The request metrics, and the value of their `host` label.
    metrics: Option<(Metrics, Arc<str>)>,
}

/// A list response.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(bound = "T: Deserialize<'de>")]
pub struct List<T> {
    /// The resourceVersion, continue token and remaining item count.
    #[serde(default)]
    pub metadata: ListMeta,
    /// In the server's order: by key.
    #[serde(default = "Vec::new", deserialize_with = "null_is_empty")]
    pub items: Vec<T>,
}

fn null_is_empty<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Deserialize<'de>,
{
    Ok(Option::<Vec<T>>::deserialize(deserializer)?.unwrap_or_default())
}

impl Client {
    /// Creates a client over a transport. `user_agent` is for example `kube-scheduler/v1.36.2`; it is ignored
    /// if it is not a valid header value.
    pub fn new(transport: Arc<dyn Transport>, user_agent: &str) -> Client {
        let user_agent =
            HeaderValue::from_str(user_agent).unwrap_or_else(|_| HeaderValue::from_static("corten"));
        Client { transport, user_agent, metrics: None }
    }

    /// A client for the same server with another user agent.
    pub fn with_user_agent(&self, user_agent: &str) -> Client {
        Client { metrics: self.metrics.clone(), ..Client::new(self.transport.clone(), user_agent) }
    }

    /// Enables request metrics, with `host` as the server's label.
    pub fn with_metrics(self, metrics: &Metrics, host: &str) -> Client {
        Client { metrics: Some((metrics.clone(), Arc::from(host))), ..self }
    }

    /// Records request metrics in the same place as `other`.
    pub fn with_metrics_of(self, other: &Client) -> Client {
        Client { metrics: other.metrics.clone(), ..self }
    }

    /// The request metrics, if enabled.
    pub fn metrics(&self) -> Option<&Metrics> {
        self.metrics.as_ref().map(|(metrics, _)| metrics)
    }

    /// A client for a resource whose kind is not known at compile time.
    pub fn dynamic(&self, gvr: &Gvr) -> Dynamic {
        Dynamic::new(self.clone(), gvr.clone())
    }

    /// Reads one object. `namespace` is empty for cluster-scoped kinds, here and below.
    pub async fn get<K: Kind>(&self, namespace: &str, name: &str) -> Result<K> {
        self.send(Call::get(K::gvr(), namespace, name)).await?.decode(K::read)
    }

    /// Lists one namespace, or with an empty `namespace` all of them.
    pub async fn list<K: Kind>(&self, namespace: &str, params: &ListParams) -> Result<List<K>> {
        read_items(self.list_as(&K::gvr(), namespace, params, JSON).await?)
    }

    /// Watches one namespace, or with an empty `namespace` all of them. Requests bookmarks.
    pub async fn watch<K: Kind>(&self, namespace: &str, params: &ListParams) -> Result<WatchStream<K>> {
        self.watch_frames(&K::gvr(), namespace, params, JSON).await.map(WatchStream::new)
    }

    /// Creates an object in the namespace that it names.
    pub async fn create<K: Kind + Serialize>(&self, object: &K) -> Result<K> {
        self.send(Call::create(K::gvr(), object.metadata(), encode(object))).await?.decode(K::read)
    }

    /// As [`Client::create`], for callers that ignore the response.
    pub async fn create_without_response<K: Kind + Serialize>(&self, object: &K) -> Result<()> {
        self.send_without_response(Call::create(K::gvr(), object.metadata(), encode(object))).await
    }

    /// As [`Client::create`], but returns only the metadata, without managed fields. Decoding a whole object
    /// costs more than the request, and the struct can take a hundred times the memory of its JSON. The
    /// client still requests the whole object, because the server's audit log records only what the response
    /// contains.
    pub async fn create_brief<K: Kind + Serialize>(&self, object: &K) -> Result<PartialObject> {
        self.send(Call::create(K::gvr(), object.metadata(), encode(object))).await?.decode(read_brief)
    }

    /// As [`Client::update`], but returns [only the metadata](Client::create_brief).
    pub async fn update_brief<K: Kind + Serialize>(&self, object: &K) -> Result<PartialObject> {
        self.send(Call::update(K::gvr(), object.metadata(), "", encode(object))).await?.decode(read_brief)
    }

    /// Replaces an object's status, and returns [only the metadata](Client::create_brief). `body` is the
    /// desired object; it may borrow its fields.
    pub async fn update_status_brief<K: Kind>(
        &self,
        object: &K,
        body: &impl Serialize,
    ) -> Result<PartialObject> {
        self.send(Call::update(K::gvr(), object.metadata(), "status", json(body))).await?.decode(read_brief)
    }

    /// Replaces an object; its resourceVersion, if set, must be the current one.
    pub async fn update<K: Kind + Serialize>(&self, object: &K) -> Result<K> {
        self.send(Call::update(K::gvr(), object.metadata(), "", encode(object))).await?.decode(K::read)
    }

    /// Replaces an object's status.
    pub async fn update_status<K: Kind + Serialize>(&self, object: &K) -> Result<K> {
        self.send(Call::update(K::gvr(), object.metadata(), "status", encode(object))).await?.decode(K::read)
    }

    /// Replaces an object through one of its subresources.
    pub async fn update_subresource<K: Kind + Serialize>(&self, object: &K, subresource: &str) -> Result<K> {
        self.send(Call::update(K::gvr(), object.metadata(), subresource, encode(object)))
            .await?
            .decode(K::read)
    }

    /// Patches an object.
    pub async fn patch<K: Kind>(&self, namespace: &str, name: &str, patch: &Patch) -> Result<K> {
        self.send(Call::patch(K::gvr(), namespace, name, patch, "")).await?.decode(K::read)
    }

    /// Patches an object's status.
    pub async fn patch_status<K: Kind>(&self, namespace: &str, name: &str, patch: &Patch) -> Result<K> {
        self.send(Call::patch(K::gvr(), namespace, name, patch, "status")).await?.decode(K::read)
    }

    /// Patches an object or one of its subresources, for callers that ignore the response.
    pub async fn patch_without_response<K: Kind>(
        &self,
        namespace: &str,
        name: &str,
        patch: &Patch,
        subresource: &str,
    ) -> Result<()> {
        self.send_without_response(Call::patch(K::gvr(), namespace, name, patch, subresource)).await
    }

    /// Patches a subresource of an object.
    pub async fn patch_subresource<K: Kind>(
        &self,
        namespace: &str,
        name: &str,
        patch: &Patch,
        subresource: &str,
    ) -> Result<K> {
        self.send(Call::patch(K::gvr(), namespace, name, patch, subresource)).await?.decode(K::read)
    }

    /// Deletes an object. The response (the terminating object, or a `Status`) is not returned.
    pub async fn delete<K: Kind>(&self, namespace: &str, name: &str, options: &DeleteOptions) -> Result<()> {
        self.send_without_response(Call::delete(&K::gvr(), namespace, name, options)).await
    }

    /// Deletes everything that the parameters select in a namespace.
    pub async fn delete_collection<K: Kind>(
        &self,
        namespace: &str,
        options: &DeleteOptions,
        params: &ListParams,
    ) -> Result<()> {
        self.delete_collection_as(&K::gvr(), namespace, options, params).await
    }

    /// Posts to a subresource: bindings, evictions, tokens. `R` is the response type (`tree::Value` when it
    /// does not matter).
    pub async fn create_subresource<K: Kind, B: Serialize + ?Sized, R: DeserializeOwned>(
        &self,
        namespace: &str,
        name: &str,
        subresource: &str,
        body: &B,
    ) -> Result<R> {
        self.call(Method::POST, one(&K::gvr(), namespace, name, subresource)?, JSON, json(body)?).await
    }

    /// Sends a request unchanged except for the user agent, and returns the response whatever its status
    /// code. The URI is path and query only.
    pub async fn raw(&self, mut request: Request<Bytes>) -> Result<Response<Body>> {
        request.headers_mut().insert(header::USER_AGENT, self.user_agent.clone());
        let Some((metrics, host)) = &self.metrics else { return Ok(self.transport.send(request).await?) };
        let (method, begun) = (request.method().clone(), tokio::time::Instant::now());
        let result = self.transport.send(request).await;
        let code = result.as_ref().ok().map(|result| result.status().as_u16());
        metrics.request(method.as_str(), host, code, begun.elapsed());
        Ok(result?)
    }

    /// Reads a path as JSON: `/version`, `/healthz?verbose` and the like need [`Client::raw`].
    pub async fn get_path<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.call(Method::GET, path.into(), "", Bytes::new()).await
    }

    /// Gets the path made of these segments, which are escaped here. Parameters with an empty value are
    /// omitted.
    pub async fn get_under<T: DeserializeOwned>(
        &self,
        segments: &[&str],
        parameters: &[(&str, &str)],
    ) -> Result<T> {
        let mut query = Query::default();
        parameters.iter().for_each(|(name, value)| query.text(name, value));
        self.get_path(&query.on(joined(segments)?)).await
    }

    pub(crate) async fn list_as(
        &self,
        gvr: &Gvr,
        namespace: &str,
        params: &ListParams,
        accept: &'static str,
    ) -> Result<List<Box<RawValue>>> {
        self.send(Call::list(gvr, namespace, params, accept)).await?.decode(read_list)
    }

    pub(crate) async fn watch_frames(
        &self,
        gvr: &Gvr,
        namespace: &str,
        params: &ListParams,
        accept: &'static str,
    ) -> Result<Frames> {
        let mut query = Query::default();
        query.text("watch", "true");
        query.text("allowWatchBookmarks", "true");
        params.query(&mut query);
        let uri = query.on(path(gvr, namespace, "", "")?);
        let call = Call { accept, ..Call::new(Method::GET, uri, "", Bytes::new()) };
        let response = Box::pin(self.ask(&call, false)).await?;
        Ok(Frames::new(response.into_body()))
    }

    pub(crate) async fn delete_as(
        &self,
        gvr: &Gvr,
        namespace: &str,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<()> {
        self.send_without_response(Call::delete(gvr, namespace, name, options)).await
    }

    pub(crate) async fn delete_collection_as(
        &self,
        gvr: &Gvr,
        namespace: &str,
        options: &DeleteOptions,
        params: &ListParams,
    ) -> Result<()> {
        let mut query = Query::default();
        params.query(&mut query);
        let uri = query.on(path(gvr, namespace, "", "")?);
        let body = delete_body(options)?;
        self.send_without_response(Ok(Call::new(Method::DELETE, uri, JSON, body))).await
    }

    /// As [`Client::call`], for the metadata without managed fields.
    pub(crate) async fn brief(
        &self,
        method: Method,
        uri: String,
        content_type: &'static str,
        accept: &'static str,
        body: Bytes,
    ) -> Result<PartialObject> {
        self.send(Ok(Call { accept, ..Call::new(method, uri, content_type, body) })).await?.decode(read_brief)
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        uri: String,
        content_type: &'static str,
        body: Bytes,
    ) -> Result<T> {
        self.send(Ok(Call::new(method, uri, content_type, body))).await?.decode(parse)
    }

    /// Returns the body of a successful response.
    ///
    /// The future is boxed so that its code and state are not duplicated for every kind, in every caller.
    #[inline(never)]
    fn send(&self, call: Result<Call>) -> BoxFuture<'_, Result<Reply>> {
        Box::pin(async move {
            let call = call?;
            let response = self.ask(&call, false).await?;
            let body = collect(response.into_body()).await?;
            Ok(Reply { method: call.method, uri: call.uri, body })
        })
    }

    /// Sends a request, and returns only whether it succeeded.
    #[inline(never)]
    fn send_without_response(&self, call: Result<Call>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let call = call?;
            let response = self.ask(&call, true).await?;
            // Drain the body, so that the connection can be reused.
            collect(response.into_body()).await.map(drop)
        })
    }

    /// Returns a successful response, retrying while the server sends `Retry-After`.
    async fn ask(&self, call: &Call, discard_response: bool) -> Result<Response<Body>> {
        let Call { method, uri, content_type, accept, body } = call;
        let mut tries = 0;
        loop {
            let mut request = Request::builder().method(method).uri(uri).header(header::ACCEPT, *accept);
            if !content_type.is_empty() {
                request = request.header(header::CONTENT_TYPE, *content_type);
            }
            if discard_response {
                request = request.extension(DiscardResponse);
            }
            let response = self.raw(request.body(body.clone()).map_err(Error::request)?).await?;
            let code = response.status();
            if code.is_success() {
                return Ok(response);
            }
            let wait = retry_after(&response);
            match wait {
                Some(pause) if tries < MAX_RETRIES => {
                    tries += 1;
                    drop(response);
                    tokio::time::sleep(pause).await;
                }
                _ => return Err(failure(code, &collect(response.into_body()).await?)),
            }
        }
    }
}

/// The `Retry-After` delay of a busy or failing server, if the response has one.
pub fn retry_after<B>(response: &Response<B>) -> Option<Duration> {
    if response.status().as_u16() != 429 && !response.status().is_server_error() {
        return None;
    }
    let seconds: u32 = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds.into()))
}

fn parse<T: DeserializeOwned>(text: &str) -> serde_json::Result<T> {
    serde_json::from_str(text)
}

fn read_list(text: &str) -> serde_json::Result<List<Box<RawValue>>> {
    serde_json::from_str(text)
}

fn read_brief(text: &str) -> serde_json::Result<PartialObject> {
    <PartialObject as api::Read>::read(&without_managed_fields(text))
}

/// Decodes each item with [`api::Read::read`], so that one unusual item does not fail the list.
pub(crate) fn read_items<K: api::Read>(list: List<Box<RawValue>>) -> Result<List<K>> {
    let mut items = Vec::with_capacity(list.items.len());
    for item in &list.items {
        items.push(K::read(item.get()).map_err(Error::decode)?);
    }
    Ok(List { metadata: list.metadata, items })
}

async fn collect(body: Body) -> Result<Bytes> {
    let collected = body.collect().await.map_err(crate::TransportError::body)?;
    Ok(collected.to_bytes())
}

/// Converts an unsuccessful response into an error.
pub(crate) fn failure(code: http::StatusCode, body: &[u8]) -> Error {
    #[derive(Deserialize)]
    struct TypeMeta {
        #[serde(default)]
        kind: String,
    }
    if serde_json::from_slice::<TypeMeta>(body).is_ok_and(|head| head.kind == "Status")
        && let Ok(status) = serde_json::from_slice::<Status>(body)
    {
        return Error::Status(Box::new(status));
    }
    let reason = match code.as_u16() {
        401 => reason::UNAUTHORIZED,
        403 => reason::FORBIDDEN,
        404 => reason::NOT_FOUND,
        410 => reason::GONE,
        429 => reason::TOO_MANY_REQUESTS,
        500 => reason::INTERNAL_ERROR,
        503 => reason::SERVICE_UNAVAILABLE,
        504 => reason::TIMEOUT,
        _ => "Unknown",
    };
    let text: String = String::from_utf8_lossy(body).chars().take(2048).collect();
    let message = if text.trim().is_empty() { format!("the server responded with {code}") } else { text };
    Error::Status(Box::new(Status::failure(code.as_u16(), reason, message)))
}
