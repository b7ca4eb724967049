//! Failed requests as errors, with client-go's messages.

use apimachinery::status::{Status, reason};
use client::TransportError;
use http::{HeaderMap, Method, StatusCode, header};

use super::Request;
use crate::Error;

/// How much of a response that is not a Status is shown, in bytes.
const MAX_TEXT: usize = 2048;

/// An error and its sources, joined by colons.
pub fn causes(error: &dyn std::error::Error) -> String {
    match error.source().map(causes) {
        Some(source) if !error.to_string().ends_with(&source) => format!("{error}: {source}"),
        _ => error.to_string(),
    }
}

pub fn connection_error(server: &str, error: &TransportError) -> Error {
    let host = server.split('/').nth(2).unwrap_or(server).to_owned();
    let (cause, refused) = match error {
        TransportError::Connect { address, source } => match causes(&**source) {
            cause if cause.contains("Connection refused") => {
                (format!("dial tcp {address}: connect: connection refused"), true)
            }
            cause if cause.contains("UnknownIssuer") || cause.contains("BadSignature") => (
                "tls: failed to verify certificate: x509: certificate signed by unknown authority".to_owned(),
                false,
            ),
            cause => (format!("dial tcp {address}: {cause}"), false),
        },
        error => (causes(error), false),
    };
    Error::Connection { host, cause, refused }
}

pub(super) fn response_error(request: &Request, code: StatusCode, headers: &HeaderMap, body: &[u8]) -> Error {
    if let Ok(value) = crate::object::parse_json(body)
        && value["kind"] == "Status"
        && let Ok(status) = tree::from_value::<Status>(value)
    {
        return status.into();
    }
    let is_text =
        headers.get(header::CONTENT_TYPE).is_none_or(|value| value.as_bytes().starts_with(b"text/"));
    let text = String::from_utf8_lossy(&body[..body.len().min(MAX_TEXT)]);
    let (reason, mut message) =
        generic_failure(&request.method, code, if is_text { text.trim() } else { "unknown" });
    let (resource, name) = &request.subject;
    if !resource.is_empty() {
        let subject = format!("{} {resource} {name}", request.method.as_str().to_lowercase());
        message = format!("{message} ({})", subject.trim_end());
    }
    Status::failure(code.as_u16(), reason, message).into()
}

/// The reason and message of `NewGenericServerResponse`.
fn generic_failure(method: &Method, code: StatusCode, text: &str) -> (&'static str, String) {
    let (reason, message) = match code.as_u16() {
        400 => (reason::BAD_REQUEST, "the server rejected our request for an unknown reason"),
        401 => (reason::UNAUTHORIZED, "the server has asked for the client to provide credentials"),
        403 => (reason::FORBIDDEN, text),
        404 => (reason::NOT_FOUND, "the server could not find the requested resource"),
        405 => {
            (reason::METHOD_NOT_ALLOWED, "the server does not allow this method on the requested resource")
        }
        406 => (
            reason::NOT_ACCEPTABLE,
            "the server was unable to respond with a content type that the client supports",
        ),
        409 if method == Method::POST => (reason::ALREADY_EXISTS, "the server reported a conflict"),
        409 => (reason::CONFLICT, "the server reported a conflict"),
        415 => (reason::UNSUPPORTED_MEDIA_TYPE, text),
        422 => (reason::INVALID, "the server rejected our request due to an error in our request"),
        429 => (
            reason::TOO_MANY_REQUESTS,
            "the server has received too many requests and has asked us to try again later",
        ),
        503 => (reason::SERVICE_UNAVAILABLE, "the server is currently unable to handle the request"),
        504 => (
            reason::TIMEOUT,
            "the server was unable to return a response in the time allotted, but may still be processing the request",
        ),
        500.. => {
            let text = go_compat::quote(text);
            return (
                reason::INTERNAL_ERROR,
                format!("an error on the server ({text}) has prevented the request from succeeding"),
            );
        }
        code => {
            return (
                "",
                format!(
                    "the server responded with the status code {code} but did not return more information"
                ),
            );
        }
    };
    (reason, message.to_owned())
}
