//! `corten dashboard`: a web UI for any cluster.
//!
//! Start at [`Dashboard::serve`], then `routes`. The page, whose source is in `web/`, reaches the API server through
//! `/k8s/…`, and uses `/ui/…` for what a browser cannot do well: live tables, YAML, `why` and history. Every call to
//! the cluster carries the signed-in user's own credentials, and only a drain makes any while no page is open.
//!
//! A session is a bearer token in the page's storage, not a cookie: browsers send a cookie of 127.0.0.1 to every port,
//! so any forwarded pod would receive it.

mod assets;
mod diagnostics;
mod drain;
mod forward;
mod guard;
mod helm;
mod kubeconfig;
mod manifests;
mod namespace_undo;
mod oidc;
mod public_url;
mod request;
mod resources;
mod response;
mod routes;
mod sessions;
mod sign_in;
mod socket;
mod table;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::clock::{Clock, Entropy};
use client::{Access, Wire};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use pki::identity::Identity;
use rustls::ServerConfig;
use shedding::{Pool, Share, Stream};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

pub use oidc::{OidcSettings, Provider};
pub use public_url::PublicUrl;
use sessions::Sessions;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Who may use the dashboard.
pub enum Audience {
    /// One user on this machine, who opens a one-time link and acts with the kubeconfig's credentials.
    Local {
        /// Such as `--context=prod`, for the commands that the page suggests.
        kubectl_flags: Vec<String>,
    },
    /// Users who sign in with their own credentials. The kubeconfig's are not used.
    Team(Team),
}

pub struct Team {
    /// None on loopback, behind a proxy that has the certificate.
    pub tls: Option<Tls>,
    /// If it is set, only pages at this URL can use the dashboard.
    pub public_url: Option<PublicUrl>,
    pub provider: Option<Arc<Provider>>,
}

pub struct Tls {
    pub config: Arc<ServerConfig>,
    /// The certificate that `config` serves, which may be replaced.
    pub identity: Arc<Identity>,
}

pub struct Dashboard {
    audience: Audience,
    sessions: Sessions,
    drains: drain::Drains,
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
        Arc::new(Dashboard { audience, sessions, drains: drain::Drains::default(), clock, entropy })
    }

    fn team(&self) -> Option<&Team> {
        match &self.audience {
            Audience::Local { .. } => None,
            Audience::Team(team) => Some(team),
        }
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
                tokio::spawn(stream.usage().until_shed(self.clone().serve_connection(stream)).boxed());
            }
            self.drains.warn_of_unfinished();
        })
    }

    async fn serve_connection(self: Arc<Self>, stream: Stream) {
        let usage = stream.usage();
        let stream: Box<dyn Wire> = match self.team().and_then(|team| team.tls.as_ref()) {
            None => Box::new(stream),
            Some(tls) => {
                let handshake = ::tls::accept(&tls.config, stream);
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
