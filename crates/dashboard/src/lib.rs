//! `corten dashboard`: a web UI for any cluster.
//!
//! Start at [`Dashboard::serve`], then `routes`. The page, whose source is in `web/`, reaches the API server through
//! `/k8s/…`, and uses `/ui/…` for what a browser cannot do well: live tables, YAML, `why` and history. Every call to
//! the cluster carries the signed-in user's own credentials, and none is made while no page is open.
//!
//! A session is a bearer token in the page's storage, not a cookie: browsers send a cookie of 127.0.0.1 to every port,
//! so any forwarded pod would receive it.

mod assets;
mod diagnostics;
mod forward;
mod guard;
mod manifests;
mod namespace_undo;
mod request;
mod resources;
mod response;
mod routes;
mod sessions;
mod socket;
mod table;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::clock::{Clock, Entropy};
use client::{Access, Wire};
use futures::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use shedding::{Pool, Share, Stream};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use sessions::Sessions;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Who may use the dashboard.
pub enum Audience {
    /// One user on this machine, who opens a one-time link and acts with the kubeconfig's credentials.
    Local {
        /// Such as `--context=prod`, for the commands that the page suggests.
        kubectl_flags: Vec<String>,
    },
    /// Users who sign in with their own tokens, over TLS. The kubeconfig's credentials are not used.
    Team {
        tls: Arc<ServerConfig>,
        /// The server's certificate. Requests must be for one of its names, or for an IP address.
        certificate: CertificateDer<'static>,
    },
}

pub struct Dashboard {
    audience: Audience,
    sessions: Sessions,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
}

impl Dashboard {
    pub fn new(
        access: Access,
        audience: Audience,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Arc<Dashboard> {
        let sessions = Sessions::new(access, entropy.clone());
        Arc::new(Dashboard { audience, sessions, clock, entropy })
    }

    /// The code for a one-time link, `/#/?code=CODE`. It replaces an earlier one that was not used.
    pub fn new_code(&self) -> String {
        self.sessions.new_code()
    }

    pub fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let pool = Pool::new(Share::DASHBOARD.capacity());
            while let Some(stream) = shutdown.run_until_cancelled(pool.accept(&listener)).await {
                tokio::spawn(stream.usage().until_shed(self.clone().serve_connection(stream)));
            }
        })
    }

    async fn serve_connection(self: Arc<Self>, stream: Stream) {
        let usage = stream.usage();
        let stream: Box<dyn Wire> = match &self.audience {
            Audience::Local { .. } => Box::new(stream),
            Audience::Team { tls, .. } => {
                let handshake = ::tls::accept(tls, stream);
                let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await else { return };
                Box::new(stream)
            }
        };
        let service = service_fn(|request| {
            let (dashboard, in_use) = (self.clone(), usage.request());
            async move { Ok::<_, Infallible>(in_use.until_sent(routes::respond(&dashboard, request).await)) }
        });
        let connection =
            http1::Builder::new().timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service);
        let _ = connection.with_upgrades().await;
    }
}
