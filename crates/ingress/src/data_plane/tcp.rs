//! Connects a client's byte stream to an endpoint: for TCPRoutes, TLSRoutes, and Ingresses with TLS passthrough.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use client::Wire;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::connection::Connection;
use super::{BoxError, backend_tls, filters, forward, pool, tunnel};
use crate::model::{BackendTls, Route};

/// A silent client's machine is probed after this long, and given up if it stays silent as long again.
const KEEP_ALIVE_SECONDS: u32 = 60;
const KEEP_ALIVE_PROBES: u32 = 6;

pub enum ClientSide {
    Plain(TcpStream),
    /// With the bytes that were read to find the server name.
    Passthrough(TcpStream, Vec<u8>),
    Terminated(Box<tokio_rustls::server::TlsStream<TcpStream>>),
}

/// Serves a connection to a port with the protocol TCP.
pub async fn serve(connection: &Connection, client: TcpStream) {
    let route = connection.state.routing.table().tcp_route(connection.port.number);
    if let Some(route) = route {
        relay(connection, &route, ClientSide::Plain(client)).await;
    }
}

/// Returns when the connection has ended, or if no endpoint takes it.
pub async fn relay(connection: &Connection, route: &Route, client: ClientSide) {
    if route.filters.iter().any(|filter| filters::refusal(filter, connection.origin.client).is_some()) {
        return;
    }
    let (state, is_passthrough) = (&connection.state, matches!(client, ClientSide::Passthrough(..)));
    let Some((target, backend)) = forward::choose_backend(state, route) else { return };
    let (own_address, client, first_bytes): (_, Box<dyn Wire>, _) = match client {
        ClientSide::Plain(stream) => (prepare(&stream), Box::new(stream), Vec::new()),
        ClientSide::Passthrough(stream, hello) => (prepare(&stream), Box::new(stream), hello),
        ClientSide::Terminated(stream) => (prepare(stream.get_ref().0), stream, Vec::new()),
    };
    let Ok(own_address) = own_address else { return };
    let tls = backend.tls.as_ref().filter(|_| !is_passthrough);
    connection.usage().is_tunnel.store(true, Relaxed);
    let mut tried = Vec::new();
    while let Some(endpoint) = forward::choose_endpoint(state, target, None, &tried) {
        tried.push(endpoint.address);
        // Each connection to the proxy itself would open another.
        if endpoint.address == own_address {
            continue;
        }
        let Ok(stream) = pool::dial(state, &endpoint, route.timeouts.connect).await else { continue };
        let started = timeout(route.timeouts.connect, start(stream, tls, &first_bytes)).await;
        match started.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(backend) => {
                state.health.record_success(&endpoint);
                drop(first_bytes);
                return tunnel::run(connection.usage(), client, backend, route.timeouts).await;
            }
            Err(error) => {
                tracing::debug!("connecting to {} for {}: {error}", endpoint.address, route.source);
                state.health.record_failure(&endpoint);
            }
        }
    }
}

/// Makes the kernel notice a client that has vanished, since a route may have no idle timeout. Returns the
/// address that the client has connected to.
fn prepare(client: &TcpStream) -> io::Result<SocketAddr> {
    setsockopt(client, sockopt::KeepAlive, &true)?;
    setsockopt(client, sockopt::TcpKeepIdle, &KEEP_ALIVE_SECONDS)?;
    setsockopt(client, sockopt::TcpKeepInterval, &(KEEP_ALIVE_SECONDS / KEEP_ALIVE_PROBES))?;
    setsockopt(client, sockopt::TcpKeepCount, &KEEP_ALIVE_PROBES)?;
    client.local_addr().map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()))
}

async fn start(
    mut stream: TcpStream,
    tls: Option<&Arc<BackendTls>>,
    first_bytes: &[u8],
) -> Result<Box<dyn Wire>, BoxError> {
    let Some(policy) = tls else {
        stream.write_all(first_bytes).await?;
        return Ok(Box::new(stream));
    };
    // The protocol inside is unknown, so none is offered.
    let connector = backend_tls::connector(tls, false)?;
    Ok(Box::new(connector.with_alpn(Vec::new()).connect(policy.server_name.clone(), stream).await?))
}
