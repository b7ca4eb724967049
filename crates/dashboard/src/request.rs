//! Reads the parameters and the body of a browser's request.

use std::time::Duration;

use apimachinery::percent;
use bytes::Bytes;
use http::{HeaderMap, HeaderName};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use serde::de::DeserializeOwned;

use crate::response::{Error, Result};

pub type Request = http::Request<Incoming>;

/// An edit carries the object twice, and the API server accepts 3 MiB.
pub const MAX_BODY: usize = 8 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// A header's value; empty if it is absent or not text.
pub fn header(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

pub fn accepts_gzip(headers: &HeaderMap) -> bool {
    header(headers, http::header::ACCEPT_ENCODING).contains("gzip")
}

/// A query parameter; empty if it is absent.
pub fn parameter(request: &Request, name: &str) -> String {
    let mut pairs =
        request.uri().query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| percent::decode(value, true)).unwrap_or_default()
}

pub async fn read_body(body: Incoming, limit: usize) -> Result<Bytes> {
    match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, limit).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) => {
            Err(Error::bad_request(format!("reading the request, of {limit} bytes at most: {error}")))
        }
        Err(_) => Err(Error::bad_request("the request's body did not arrive in time")),
    }
}

pub async fn read_json<T: DeserializeOwned>(request: Request, limit: usize) -> Result<T> {
    serde_json::from_slice(&read_body(request.into_body(), limit).await?).map_err(Error::bad_request)
}
