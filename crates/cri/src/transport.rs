//! How a call reaches the runtime: over its socket, or directly if it is in this process.

use std::convert::Infallible;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Channel;
use tower::Service;

type ResponseFuture<E> = Pin<Box<dyn Future<Output = Result<Response<Body>, E>> + Send>>;

/// Handles the gRPC requests of both CRI services.
pub type Handler = Arc<dyn Fn(Request<Body>) -> ResponseFuture<Infallible> + Send + Sync>;

#[derive(Clone)]
pub(crate) enum Transport {
    Socket(Channel),
    InProcess(Handler),
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Transport::Socket(_) => "Socket",
            Transport::InProcess(_) => "InProcess",
        })
    }
}

impl Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = Status;
    type Future = ResponseFuture<Status>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        match self {
            Transport::Socket(channel) => {
                channel.poll_ready(context).map_err(|e| Status::from_error(e.into()))
            }
            Transport::InProcess(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self {
            Transport::Socket(channel) => {
                let response = channel.call(request);
                Box::pin(async move { response.await.map_err(|e| Status::from_error(e.into())) })
            }
            Transport::InProcess(handler) => {
                let response = handler(request);
                Box::pin(async move { response.await.map_err(|never| match never {}) })
            }
        }
    }
}
