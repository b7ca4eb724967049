//! Sends queries to a resolver over TLS (RFC 7858), and keeps its connections for later queries.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hickory_proto::op::Message;
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::forward::exchange;

/// How long an unused connection may be used again, as in CoreDNS.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_IDLE: usize = 16;

/// How a resolver's certificate is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    pub server_name: ServerName<'static>,
    /// `None` stands for the system's CAs.
    pub authorities: Option<Vec<CertificateDer<'static>>>,
}

/// The connections to one resolver.
pub struct TlsConnections {
    server_name: ServerName<'static>,
    config: Result<Arc<ClientConfig>, rustls::Error>,
    /// With the time of their last use, the most recent last.
    idle: Mutex<Vec<(TlsStream<TcpStream>, Instant)>>,
}

impl TlsConnections {
    pub fn new(settings: TlsSettings, system_cas: &[CertificateDer<'static>]) -> TlsConnections {
        let verifier = tls::server_verifier(settings.authorities.unwrap_or_else(|| system_cas.to_vec()));
        let builder = ClientConfig::builder_with_provider(Arc::new(tls::provider()));
        let config = builder.with_safe_default_protocol_versions().map(|builder| {
            Arc::new(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
        });
        TlsConnections { server_name: settings.server_name, config, idle: Mutex::default() }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(TlsStream<TcpStream>, Instant)>> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|(_, used)| used.elapsed() < IDLE_TIMEOUT);
        idle
    }

    pub async fn ask(&self, address: SocketAddr, question: &Message) -> io::Result<Message> {
        let reused = self.idle().pop();
        // The resolver may have closed it in the meantime.
        if let Some((stream, _)) = reused
            && let Ok(response) = self.ask_on(stream, question).await
        {
            return Ok(response);
        }
        let connector = TlsConnector::from(self.config.clone().map_err(io::Error::other)?);
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        self.ask_on(connector.connect(self.server_name.clone(), stream).await?, question).await
    }

    async fn ask_on(&self, mut stream: TlsStream<TcpStream>, question: &Message) -> io::Result<Message> {
        let response = exchange(&mut stream, question).await?;
        let mut idle = self.idle();
        if idle.len() < MAX_IDLE {
            idle.push((stream, Instant::now()));
        }
        Ok(response)
    }
}
