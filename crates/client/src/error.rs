//! The client's error type.

use apimachinery::status::{Status, reason};

use crate::TransportError;

/// A request that failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The server responded with a `Status`. For any other unsuccessful response, the status is built from
    /// the HTTP code, and `message` holds the start of the body.
    #[error("{0}")]
    Status(Box<Status>),
    /// There was no response: a connection error, TLS error or timeout.
    #[error("sending the request")]
    Transport(#[from] TransportError),
    /// The response could not be decoded as the expected type.
    #[error("decoding the response: {what}")]
    Decode {
        /// The cause.
        what: String,
    },
    /// The request could not be built (an object without a name, a value that has no JSON form).
    #[error("building the request: {what}")]
    Request {
        /// The cause.
        what: String,
    },
}

impl Error {
    pub(crate) fn decode(error: impl std::fmt::Display) -> Error {
        Error::Decode { what: error.to_string() }
    }

    /// A request that could not be built or encoded.
    pub fn request(error: impl std::fmt::Display) -> Error {
        Error::Request { what: error.to_string() }
    }

    /// The `Status` that the server responded with, if any.
    pub fn status(&self) -> Option<&Status> {
        match self {
            Error::Status(status) => Some(status),
            _ => None,
        }
    }

    /// `Status.reason`, empty if there is none.
    pub fn reason(&self) -> &str {
        self.status().map(|s| s.reason.as_ref()).unwrap_or_default()
    }

    /// `Status.code`, 0 if there is none.
    pub fn code(&self) -> u16 {
        self.status().map(|s| s.code).unwrap_or_default()
    }

    /// 404: the object or the resource does not exist.
    pub fn is_not_found(&self) -> bool {
        self.reason() == reason::NOT_FOUND || (self.reason().is_empty() && self.code() == 404)
    }

    /// 409 because the resourceVersion or a precondition no longer holds.
    pub fn is_conflict(&self) -> bool {
        self.reason() == reason::CONFLICT
    }

    /// 409 because an object of that name exists.
    pub fn is_already_exists(&self) -> bool {
        self.reason() == reason::ALREADY_EXISTS
    }

    /// 410: the resourceVersion or the continue token is too old.
    pub fn is_gone(&self) -> bool {
        self.code() == 410 || matches!(self.reason(), reason::GONE | reason::EXPIRED)
    }

    /// 422.
    pub fn is_invalid(&self) -> bool {
        self.reason() == reason::INVALID
    }

    /// 403.
    pub fn is_forbidden(&self) -> bool {
        self.reason() == reason::FORBIDDEN
    }

    /// 403 because the namespace is being deleted (cause `NamespaceTerminating`): retrying is pointless.
    pub fn is_namespace_terminating(&self) -> bool {
        self.is_forbidden() && self.has_cause("NamespaceTerminating")
    }

    /// Whether `Status.details.causes` names this reason.
    pub fn has_cause(&self, reason: &str) -> bool {
        self.status()
            .and_then(|s| s.details.as_ref())
            .is_some_and(|details| details.causes.iter().any(|cause| cause.kind == reason))
    }

    /// The error and its chain of causes, for a log line.
    pub fn chain(&self) -> String {
        go_compat::with_causes(self)
    }
}
