//! A port with TLS: reads the ClientHello, then either terminates TLS with the host's certificate or passes
//! the connection through.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::{Accepted, Acceptor, ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::server::{StartHandshake, TlsStream};

use super::Routing;
use super::client_certificate::{self, ClientChain};
use super::connection::Connection;
use super::socket::Socket;
use super::tcp::{self, ClientSide};
use crate::model::{ANY_HOST, ListenPort, TlsAction};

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
    let key = crate::new_key().map_err(|e| e.to_string())?;
    let own = rcgen::CertificateParams::new(["ingress.local".to_owned()]).and_then(|it| it.self_signed(&key));
    let chain = vec![own.map_err(|e| e.to_string())?.der().clone()];
    tls::pair(chain, &PrivateKeyDer::Pkcs8(key.serialize_der().into())).map(Arc::new)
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

/// `None` if the handshake has failed, or if the connection was not for HTTPS and has ended.
pub async fn accept(
    connection: &Connection,
    mut stream: TcpStream,
    tls: Arc<ServerConfig>,
) -> Option<TlsStream<Socket>> {
    let state = &connection.state;
    let deadline = Instant::now() + state.config.limits.client_timeout;
    let (hello, bytes) = timeout_at(deadline, read_hello(&mut stream)).await.ok()??;
    let action = state.routing.table().tls_action(connection.port, &server_name(&hello.client_hello()));
    match action {
        TlsAction::ServeHttps => {
            return timeout_at(deadline, https_handshake(connection, hello, stream, tls)).await.ok()?;
        }
        TlsAction::PassThrough(route) => {
            tcp::relay(connection, &route, ClientSide::Passthrough(stream, bytes)).await;
        }
        TlsAction::Terminate(route) => {
            // Which protocol the backend speaks is unknown, so none is agreed on.
            let mut config = ServerConfig::clone(&tls);
            config.alpn_protocols.clear();
            let handshake =
                tls::finish_handshake(StartHandshake::from_parts(hello, stream), Arc::new(config));
            let stream = Box::new(timeout_at(deadline, handshake).await.ok()?.ok()?);
            tcp::relay(connection, &route, ClientSide::Terminated(stream)).await;
        }
        TlsAction::Close => {}
    }
    None
}

async fn https_handshake(
    connection: &Connection,
    hello: Accepted,
    stream: TcpStream,
    tls: Arc<ServerConfig>,
) -> Option<TlsStream<Socket>> {
    let name = server_name(&hello.client_hello());
    let host = connection.state.routing.table().host_with_client_certificates(connection.port, &name);
    let start = StartHandshake::from_parts(hello, Socket(stream));
    let Some(host) = host else { return tls::finish_handshake(start, tls).await.ok() };
    let config = Arc::new(client_certificate::server_config(&tls, &host).ok()?);
    let stream = tls::finish_handshake(start, config).await.ok()?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    connection.client_chain.get_or_init(|| ClientChain::new(name, chain));
    Some(stream)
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
