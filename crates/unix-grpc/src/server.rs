//! Serves gRPC services on a Unix socket.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

use crate::authority::AuthorityRewriter;

type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;
type Handler = Arc<dyn Fn(Request<Body>) -> ResponseFuture + Send + Sync>;

/// Passes each request to the service that its path names. Cheap to clone.
#[derive(Clone, Default)]
pub struct Router {
    services: Vec<(&'static str, Handler)>,
}

impl Router {
    /// Adds a server that tonic has generated. Those are always ready, so `poll_ready` is not called.
    pub fn with<S>(mut self, service: S) -> Router
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
        S: NamedService + Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
    {
        self.services.push((S::NAME, Arc::new(move |request| Box::pin(service.clone().call(request)))));
        self
    }

    pub fn handle(&self, request: Request<Body>) -> ResponseFuture {
        let name = request.uri().path().split('/').nth(1).unwrap_or_default();
        match self.services.iter().find(|(known, _)| *known == name) {
            Some((_, handler)) => handler(request),
            None => {
                let response = tonic::Status::unimplemented(format!("unknown service {name}")).into_http();
                Box::pin(std::future::ready(Ok(response)))
            }
        }
    }
}

impl Service<Request<Body>> for Router {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        self.handle(request)
    }
}

/// Serves until `shutdown`, and then closes all connections.
pub async fn serve(listener: UnixListener, router: Router, shutdown: CancellationToken) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!("accepting a gRPC connection: {error}");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let router = router.clone();
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            router.handle(request.map(Body::new))
        });
        let (reader, writer) = stream.into_split();
        let stream = tokio::io::join(AuthorityRewriter::new(reader), writer);
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        connections.spawn(builder.serve_connection(TokioIo::new(stream), service));
    }
}
