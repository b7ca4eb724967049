//! Signs and sends one request, and repeats it after an error that may pass.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use client::Transport as _;
use clock::Backoff;
use http::header::CONTENT_LENGTH;
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use linux::time::SystemEntropy;
use md5::{Digest as _, Md5};
use rusty_s3::S3Action;

use crate::S3Client;
use crate::response::ErrorResponse;

/// The limit for a response that is not an object. A listing has at most 1,000 keys.
pub const MAX_XML_BYTES: usize = 8 << 20;
const SIGNATURE_VALIDITY: Duration = Duration::from_secs(900);
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The pauses double, so these outlast an outage of about a minute.
const RETRIES: usize = 8;
/// A server that has never responded is more likely misnamed than busy.
const RETRIES_BEFORE_FIRST_RESPONSE: usize = 2;
/// Each attempt that times out has taken minutes.
const RETRIES_AFTER_TIMEOUT: usize = 2;
/// The headers that an action can have.
const SIGNED_HEADERS: [&str; 3] = ["content-md5", "if-none-match", "range"];

#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
struct NetworkError(anyhow::Error);

#[derive(Debug, thiserror::Error)]
#[error("no response within {0:?} (--etcd-s3-timeout)")]
struct Timeout(Duration);

impl S3Client {
    /// Returns a successful response, whose body has at most `limit` bytes.
    pub(crate) async fn fetch<'a>(
        &self,
        action: impl S3Action<'a> + Clone,
        body: Bytes,
        limit: usize,
    ) -> Result<Response<Bytes>> {
        self.retry(|| async {
            let request = self.sign(action.clone(), body.clone())?;
            let is_post = request.method() == Method::POST;
            let (head, mut body) = self.send(request).await?.into_parts();
            let body = self.read(&mut body, limit).await?;
            // The completion of an upload can fail after status 200 was sent.
            match is_post.then(|| ErrorResponse::parse(head.status, &head.headers, &body)) {
                Some(error) if error.code.is_some() => Err(error.into()),
                _ => Ok(Response::from_parts(head, body)),
            }
        })
        .await
    }

    pub(crate) async fn retry<T, F: Future<Output = Result<T>>>(&self, attempt: impl Fn() -> F) -> Result<T> {
        let mut pauses = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
        let mut retried = 0;
        loop {
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let may_pass =
                error.is::<NetworkError>() || error.downcast_ref().is_some_and(ErrorResponse::may_pass);
            let retries = match self.has_had_response.load(Ordering::Relaxed) {
                true if may_pass => RETRIES,
                true if error.is::<Timeout>() => RETRIES_AFTER_TIMEOUT,
                false if may_pass => RETRIES_BEFORE_FIRST_RESPONSE,
                _ => 0,
            };
            if retried >= retries {
                return Err(error);
            }
            retried += 1;
            let pause = pauses.next(&SystemEntropy::new());
            tokio::time::sleep(pause).await;
        }
    }

    /// The request's query grants access, so no error may quote it.
    pub(crate) fn sign<'a, A: S3Action<'a>>(&self, mut action: A, body: Bytes) -> Result<Request<Bytes>> {
        let method = A::METHOD.to_str();
        let mut request = Request::builder().method(method);
        if matches!(method, "PUT" | "POST") {
            request = request.header(CONTENT_LENGTH, body.len());
        }
        // The signature does not cover the body, and a bucket with object lock refuses one without a checksum.
        if method == "PUT" {
            action.headers_mut().insert("content-md5", BASE64_STANDARD.encode(Md5::digest(&body)));
        }
        for name in SIGNED_HEADERS {
            if let Some(value) = action.headers_mut().get(name) {
                request = request.header(name, value);
            }
        }
        let url = action.sign(SIGNATURE_VALIDITY);
        Ok(request.uri(format!("{}?{}", url.path(), url.query().unwrap_or_default())).body(body)?)
    }

    /// Returns a successful response.
    pub(crate) async fn send(&self, request: Request<Bytes>) -> Result<Response<client::Body>> {
        let sent = self.within(self.transport.send(request)).await?;
        let mut response = sent.map_err(|error| NetworkError(error.into()))?;
        self.has_had_response.store(true, Ordering::Relaxed);
        if response.status().is_success() {
            return Ok(response);
        }
        let body = self.read(response.body_mut(), MAX_XML_BYTES).await.unwrap_or_default();
        Err(ErrorResponse::parse(response.status(), response.headers(), &body).into())
    }

    async fn read(&self, body: &mut client::Body, limit: usize) -> Result<Bytes> {
        let mut all = Vec::new();
        while let Some(data) = self.next_chunk(body).await? {
            all.extend_from_slice(&data);
            ensure!(all.len() <= limit, "the response is too large; check --etcd-s3-endpoint");
        }
        Ok(all.into())
    }

    pub(crate) async fn next_chunk(&self, body: &mut client::Body) -> Result<Option<Bytes>> {
        let frame = self.within(body.frame()).await?.transpose();
        let frame = frame.map_err(|error| NetworkError(anyhow!(error).context("reading the response")))?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }

    async fn within<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let limit = self.target.timeout;
        let finished = tokio::time::timeout(limit, work).await;
        finished.map_err(|_| Timeout(limit).into())
    }
}
