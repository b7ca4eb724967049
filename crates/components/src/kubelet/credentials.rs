//! How the standalone kubelet gets its API client: from its kubeconfig, or by TLS bootstrapping.
//!
//! On a control plane that kubeadm joins, the API server that issues the kubelet's certificate is one of that
//! kubelet's static pods. So a kubelet with static pods starts without credentials, and bootstraps meanwhile.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use apimachinery::clock::Backoff;
use bytes::Bytes;
use client::{Body, Client, HttpTransport, Transport, TransportError};
use futures::future::BoxFuture;
use process::world::World;
use tasks::Tasks;
use tokio::sync::watch;

use super::certificates;
use crate::certificates::csr::{NodeCertificate, Purpose};
use crate::certificates::metrics::RenewalMetrics;
use crate::program::access;

/// How long a request waits for the certificate before it fails. Most bootstraps end sooner, and then no
/// informer has to back off.
const REQUEST_WAIT: Duration = Duration::from_secs(2);
/// The first and the longest pause between attempts to bootstrap.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

pub struct Credentials {
    pub kubeconfig: PathBuf,
    pub bootstrap_kubeconfig: Option<PathBuf>,
    pub cert_dir: PathBuf,
    pub node: String,
    pub rotate: bool,
    pub renewals: RenewalMetrics,
    pub world: World,
    pub tasks: Tasks,
}

impl Credentials {
    /// The API server's URL. It is empty if the kubeconfig cannot be read, which [`Credentials::client`] reports.
    pub fn server(&self) -> String {
        let file = self.needs_bootstrap().unwrap_or(&self.kubeconfig);
        access(file).map(|access| access.server).unwrap_or_default()
    }

    /// Returns the client. With `has_static_pods` it does not wait for a certificate, and requests fail until
    /// there is one.
    pub async fn client(self, has_static_pods: bool) -> Result<Client> {
        let transport: Arc<dyn Transport> = match self.needs_bootstrap() {
            Some(file) if has_static_pods => {
                // A broken file is an error at once: waiting would not repair it.
                certificates::client_of(access(file)?)?;
                let (sender, receiver) = watch::channel(None);
                self.tasks.clone().job("tls-bootstrap", async move {
                    sender.send_replace(Some(self.connect_with_retries().await));
                });
                Arc::new(DeferredTransport(receiver))
            }
            _ => self.connect().await?,
        };
        Ok(Client::new(transport, "kubelet"))
    }

    /// The bootstrap kubeconfig, if it has to be used.
    fn needs_bootstrap(&self) -> Option<&PathBuf> {
        let file =
            self.bootstrap_kubeconfig.as_ref().filter(|file| file.exists() || !self.kubeconfig.exists());
        file.filter(|_| !certificates::has_credentials(&self.kubeconfig, self.world.clock.now()))
    }

    async fn connect(&self) -> Result<Arc<HttpTransport>> {
        let own =
            NodeCertificate::new(self.cert_dir.clone(), &self.node, Purpose::Client, self.world.clone());
        if let Some(file) = self.needs_bootstrap() {
            certificates::bootstrap(&own, file, &self.kubeconfig, self.tasks.shutdown()).await?;
        }
        let access = access(&self.kubeconfig)?;
        let access = if self.rotate { own.adopt(access)? } else { access };
        let transport = Arc::new(HttpTransport::new(access).context("creating the API client")?);
        if self.rotate {
            own.start_rotation(Client::new(transport.clone(), "kubelet"), self.renewals.clone(), &self.tasks);
        }
        Ok(transport)
    }

    async fn connect_with_retries(&self) -> Arc<HttpTransport> {
        let mut backoff = BACKOFF;
        loop {
            match self.connect().await {
                Ok(transport) => return transport,
                Err(error) => tracing::warn!("no client certificate yet, only static pods run: {error:#}"),
            }
            tokio::time::sleep(backoff.next_without_jitter()).await;
        }
    }
}

/// Passes requests on once there is a transport with credentials.
struct DeferredTransport(watch::Receiver<Option<Arc<HttpTransport>>>);

impl Transport for DeferredTransport {
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        let mut current = self.0.clone();
        Box::pin(async move {
            let _ = tokio::time::timeout(REQUEST_WAIT, current.wait_for(Option::is_some)).await;
            let transport = current.borrow().clone().ok_or_else(|| TransportError::Config {
                what: "waiting for TLS bootstrapping".to_owned(),
                source: "the kubelet has no client certificate yet".into(),
            })?;
            transport.send(request).await
        })
    }
}
