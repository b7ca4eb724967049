//! The [`Transport`] trait, which sends requests to an API server, and its HTTP implementation.

mod http_transport;
pub(crate) mod proxy;
pub(crate) mod tls;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Empty, Full};
use tokio::io::{AsyncRead, AsyncWrite};

pub use http_transport::HttpTransport;

/// Any error from a body or from the layers beneath a transport.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A response body.
pub type Body = http_body_util::combinators::UnsyncBoxBody<Bytes, BoxError>;

/// A bidirectional byte stream.
pub trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Wire for T {}

/// A custom dialer, which connects to a host and port.
pub type Dial = Arc<dyn Fn(String, u16) -> BoxFuture<'static, Result<Box<dyn Wire>, BoxError>> + Send + Sync>;

/// Sends requests. A request's URI is only the path and query; the transport adds the server and the
/// credentials. Implemented over HTTP by [`HttpTransport`], and in process by the API server.
pub trait Transport: Send + Sync {
    /// Sends one request, and resolves when the response headers arrive. Dropping the future or the response
    /// body cancels the request.
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>>;
}

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// The configuration is unusable: an unreadable file or an invalid certificate.
    #[error("{what}")]
    Config {
        /// The step that failed.
        what: String,
        /// The cause.
        source: BoxError,
    },
    /// Connecting failed.
    #[error("connecting to {address}")]
    Connect {
        /// Host and port.
        address: String,
        /// The cause.
        source: BoxError,
    },
    /// The connection broke, or the peer does not speak HTTP.
    #[error("exchanging messages with the server")]
    Exchange {
        /// The cause.
        source: BoxError,
    },
    /// Reading the response body failed.
    #[error("reading the response")]
    Body {
        /// The cause.
        source: BoxError,
    },
}

impl TransportError {
    pub(crate) fn body(source: BoxError) -> TransportError {
        TransportError::Body { source }
    }

    pub(crate) fn exchange(source: impl Into<BoxError>) -> TransportError {
        TransportError::Exchange { source: source.into() }
    }

    pub(crate) fn config(what: impl Into<String>, source: impl Into<BoxError>) -> TransportError {
        TransportError::Config { what: what.into(), source: source.into() }
    }
}

/// An empty body.
pub fn empty_body() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// A body that holds these bytes.
pub fn full_body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}
