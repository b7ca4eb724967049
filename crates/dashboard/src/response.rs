//! The dashboard's own responses and errors.

use std::io::Write as _;

use client::{Body, TransportError, full_body};
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderValue, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use serde::Serialize;

pub type Response = http::Response<Body>;
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Has the fields of a Kubernetes `Status` that the page reads.
#[derive(Debug, Serialize)]
pub struct Error {
    pub code: u16,
    pub reason: String,
    pub message: String,
}

impl Error {
    pub fn new(code: u16, reason: &str, message: impl ToString) -> Error {
        Error { code, reason: reason.to_owned(), message: message.to_string() }
    }

    pub fn bad_request(message: impl ToString) -> Error {
        Error::new(400, "BadRequest", message)
    }

    pub fn forbidden(message: impl ToString) -> Error {
        Error::new(403, "Forbidden", message)
    }

    /// The page shows its disconnected state for this.
    pub fn unreachable(message: impl ToString) -> Error {
        Error::new(502, "Unreachable", message)
    }

    pub fn no_session(message: &str) -> Error {
        Error::new(401, "NoSession", message)
    }

    /// The error in an unsuccessful response of the API server.
    pub fn of_status(code: u16, body: &[u8]) -> Error {
        let status: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let text = String::from_utf8_lossy(&body[..body.len().min(500)]);
        let code = status["code"].as_u64().and_then(|code| code.try_into().ok()).unwrap_or(code);
        Error::new(
            code,
            status["reason"].as_str().unwrap_or_default(),
            status["message"].as_str().unwrap_or(&text),
        )
    }

    pub fn into_response(self) -> Response {
        let mut response = json(&self);
        *response.status_mut() = StatusCode::from_u16(self.code).unwrap_or(StatusCode::BAD_GATEWAY);
        response
    }
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Error {
        match &error {
            client::Error::Status(status) => Error::new(status.code, &status.reason, &error),
            client::Error::Transport(_) => Error::unreachable(error.chain()),
            _ => Error::new(500, "InternalError", error.chain()),
        }
    }
}

impl From<TransportError> for Error {
    fn from(error: TransportError) -> Error {
        client::Error::from(error).into()
    }
}

pub fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("only maps with string keys are encoded")
}

pub fn json(value: &impl Serialize) -> Response {
    let mut response = Response::new(full_body(to_json(value)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

pub fn redirect(location: &str) -> Result<Response> {
    let response = http::Response::builder().status(StatusCode::FOUND).header(header::LOCATION, location);
    response.body(full_body("")).map_err(Error::bad_request)
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("a vector takes every write")
}

/// Compresses a body that is complete, and larger than a packet.
pub async fn compressed(response: Response) -> Result<Response> {
    if response.body().size_hint().exact().is_none_or(|length| length < 1400) {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let bytes = body.collect().await.map_err(Error::unreachable)?.to_bytes();
    head.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    Ok(Response::from_parts(head, full_body(linux::run_blocking(move || gzip(&bytes)).await)))
}

/// Adds the security headers. Only the dashboard's own pages have a policy that lets anything run.
pub fn secure(mut response: Response) -> Response {
    for (name, value) in [
        ("content-security-policy", "default-src 'none'; frame-ancestors 'none'; sandbox"),
        ("cache-control", "no-store"),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "same-origin"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
    ] {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}
