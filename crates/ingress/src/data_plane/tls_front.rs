//! The HTTPS port: reads the ClientHello, then either terminates TLS with the host's certificate or passes
//! the connection through.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::{Accepted, Acceptor, ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::server::{StartHandshake, TlsStream};

use super::connection::Connection;
use super::{Routing, filters, forward, pool, tunnel};
use crate::model::{ANY_HOST, ListenPort, Route};

const MAX_HELLO_SIZE: usize = 64 << 10;

struct CertificateResolver {
    routing: Arc<Routing>,
    port: ListenPort,
    default: Arc<CertifiedKey>,
}

impl std::fmt::Debug for CertificateResolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CertificateResolver({})", self.port.number)
    }
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let own = self.routing.table().certificate(self.port, &server_name(&hello));
        Some(own.map_or_else(|| self.default.clone(), |own| own.pair().clone()))
    }
}

fn server_name(hello: &ClientHello<'_>) -> String {
    hello.server_name().unwrap_or(ANY_HOST).trim_end_matches('.').to_ascii_lowercase()
}

pub fn default_certificate() -> Result<Arc<CertifiedKey>, String> {
    let own = rcgen::generate_simple_self_signed(["ingress.local".to_owned()]).map_err(|e| e.to_string())?;
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    tls::pair(vec![own.cert.der().clone()], &key).map(Arc::new)
}

pub fn server_config(
    routing: Arc<Routing>,
    port: ListenPort,
    default: Arc<CertifiedKey>,
) -> Result<Arc<ServerConfig>, String> {
    let builder = tls::HandshakeOptions::default().server().map_err(|e| e.to_string())?;
    let mut config = builder.with_no_client_auth().with_cert_resolver(Arc::new(CertificateResolver {
        routing,
        port,
        default,
    }));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// `None` if the handshake has failed, or if the connection was passed through and has ended.
pub async fn accept(
    connection: &Connection,
    mut stream: TcpStream,
    tls: Arc<ServerConfig>,
) -> Option<TlsStream<TcpStream>> {
    let state = &connection.state;
    let deadline = Instant::now() + state.config.limits.client_timeout;
    let (hello, bytes) = timeout_at(deadline, read_hello(&mut stream)).await.ok()??;
    let passthrough = state.routing.table().passthrough(connection.port, &server_name(&hello.client_hello()));
    if let Some(route) = passthrough {
        pass_through(connection, &route, stream, &bytes).await;
        return None;
    }
    let handshake = StartHandshake::from_parts(hello, stream).into_stream(tls);
    timeout_at(deadline, handshake).await.ok()?.ok()
}

/// Also returns all bytes that were read.
async fn read_hello(stream: &mut TcpStream) -> Option<(Accepted, Vec<u8>)> {
    let (mut acceptor, mut bytes) = (Acceptor::default(), Vec::new());
    while bytes.len() < MAX_HELLO_SIZE {
        let before = bytes.len();
        bytes.reserve(2048);
        stream.read_buf(&mut bytes).await.ok().filter(|length| *length > 0)?;
        let mut new = &bytes[before..];
        while !new.is_empty() {
            acceptor.read_tls(&mut new).ok().filter(|length| *length > 0)?;
        }
        if let Some(hello) = acceptor.accept().ok()? {
            return Some((hello, bytes));
        }
    }
    None
}

async fn pass_through(connection: &Connection, route: &Route, client: TcpStream, hello: &[u8]) {
    if route.filters.iter().any(|filter| filters::refusal(filter, connection.origin.client).is_some()) {
        return;
    }
    let Some((target, _)) = forward::choose_backend(&connection.state, route) else { return };
    connection.usage().is_tunnel.store(true, Relaxed);
    let mut tried = Vec::new();
    while let Some(endpoint) = forward::choose_endpoint(&connection.state, target, None, &tried) {
        tried.push(endpoint.address);
        let dial = pool::dial(&connection.state, &endpoint, route.timeouts.connect);
        let Ok(mut backend) = dial.await else { continue };
        connection.state.health.record_success(&endpoint);
        if backend.write_all(hello).await.is_ok() {
            return tunnel::run(connection.usage(), Box::new(client), Box::new(backend), route.timeouts)
                .await;
        }
    }
}
