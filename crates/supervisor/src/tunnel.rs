//! A worker's end of its tunnels: one outbound connection to each API server, through which that server reaches
//! the kubelet. `apiserver::proxy::node_tunnel` describes the protocol.
//!
//! Every stream leads to the kubelet, whatever it asks for, and the kubelet authenticates it like any connection.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use apiserver::proxy::node_tunnel::{
    CONNECTION_WINDOW, PATH, PING_TIMEOUT, PROTOCOL, SERVER_HEADER, STREAM_WINDOW,
};
use bytes::Bytes;
use client::{Access, HttpTransport};
use futures::FutureExt as _;
use http::{Request, Response, StatusCode, header};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use settings::Directory;
use settings::problems::{Problem, Problems};
use tasks::Tasks;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Shorter than the idle timeouts of NAT gateways and load balancers.
const PING_INTERVAL: Duration = Duration::from_secs(25);
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(15);
/// After this many failures in a row, a listed server is a problem, and one that is no longer listed is given up.
const MAX_QUIET_FAILURES: u32 = 8;
/// How often one attempt asks a load balancer that leads to other servers.
const MAX_MISDIRECTED: usize = 5;
const COPY_BUFFER_BYTES: usize = 32 << 10;

/// The API servers of a worker.
pub struct Servers {
    /// The node's credentials, and the URL that it has joined.
    pub access: Access,
    /// The URLs of the endpoints of the `kubernetes` Service.
    pub listed: watch::Receiver<Vec<String>>,
}

struct Dialer {
    access: Access,
    kubelet: SocketAddr,
    problems: Problems,
}

/// The server has responded, but takes no tunnel: it has an egress proxy, for example.
#[derive(Debug)]
struct Refused(StatusCode);

/// Keeps a tunnel to each server until shutdown. `kubelet` is the address on which the kubelet listens.
pub fn start(directory: &Directory, servers: Servers, mut kubelet: SocketAddr, tasks: &Tasks) {
    if kubelet.ip().is_unspecified() {
        kubelet.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let Servers { access, mut listed } = servers;
    let dialer = Arc::new(Dialer { access, kubelet, problems: Problems::of(directory) });
    let tunnels = tasks.clone();
    let follow = async move {
        let mut known = BTreeSet::new();
        loop {
            let urls = listed.borrow_and_update().clone();
            for url in urls.into_iter().filter(|url| known.insert(url.clone())) {
                let (dialer, listed) = (dialer.clone(), listed.clone());
                tunnels.restarting("tunnel", move |_| dialer.clone().keep(url.clone(), listed.clone()));
            }
            if listed.changed().await.is_err() {
                return;
            }
        }
    };
    tasks.vital("tunnels", follow);
}

fn pause(failures: u32) -> Duration {
    client::Backoff::new(MIN_PAUSE, MAX_PAUSE).delay(failures)
}

impl Dialer {
    /// Keeps the tunnel to one server open. It is not dialed while it is both unreachable and not listed.
    async fn keep(self: Arc<Self>, server: String, mut listed: watch::Receiver<Vec<String>>) {
        let (subject, mut failures) = (format!("tunnel to {server}"), 0_u32);
        loop {
            let dialed = self.dial(&server).await;
            failures = failures.saturating_add(1);
            match dialed {
                Ok(Ok(connection)) => {
                    self.problems.clear(&subject);
                    let opened = Instant::now();
                    if let Err(error) = serve(connection, self.kubelet).await {
                        tracing::debug!(%error, "the {subject} broke");
                    }
                    // One that is closed at once counts as a failure.
                    if opened.elapsed() > MAX_PAUSE {
                        failures = 0;
                    }
                }
                _ if failures < MAX_QUIET_FAILURES => {}
                _ if !listed.borrow().contains(&server) => {
                    self.problems.clear(&subject);
                    if listed.wait_for(|urls| urls.contains(&server)).await.is_err() {
                        return;
                    }
                    failures = 0;
                }
                Ok(Err(Refused(status))) => {
                    self.problems.clear(&subject);
                    if failures == MAX_QUIET_FAILURES {
                        tracing::info!("{server} takes no tunnel ({status}), so it needs the kubelet's port");
                    }
                    sleep(MAX_PAUSE * 3).await;
                }
                Err(error) => self.problems.report(&Problem::warning(
                    &subject,
                    format!("{error:#}"),
                    "let this node reach that server; until then, logs and exec there need the kubelet's port",
                )),
            }
            // A server that has started lists itself again.
            tokio::select! {
                () = sleep(pause(failures)) => {}
                Ok(()) = listed.changed() => failures = 0,
            }
        }
    }

    /// Dials the server's own address, and failing that the URL of the join: behind NAT or a load balancer, only
    /// that one may lead to it.
    async fn dial(&self, server: &str) -> Result<Result<Upgraded, Refused>> {
        let direct = self.upgrade(server, None).await;
        if direct.is_ok() || self.access.server == server {
            return direct;
        }
        for _ in 0..MAX_MISDIRECTED {
            match self.upgrade(&self.access.server, server.strip_prefix("https://")).await {
                Ok(Err(Refused(StatusCode::MISDIRECTED_REQUEST))) => {}
                Ok(response) => return Ok(response),
                Err(_) => break,
            }
        }
        direct
    }

    async fn upgrade(&self, url: &str, protocol: Option<&str>) -> Result<Result<Upgraded, Refused>> {
        // A new transport reads the current certificates.
        let transport = HttpTransport::new(Access { server: url.to_owned(), ..self.access.clone() })?;
        let mut request = Request::get(PATH)
            .header(header::USER_AGENT, "corten-tunnel")
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, PROTOCOL);
        if let Some(protocol) = protocol {
            request = request.header(SERVER_HEADER, protocol);
        }
        let sent = timeout(DIAL_TIMEOUT, transport.send_upgrade(request.body(Bytes::new())?)).await;
        let response = sent.map_err(|_| anyhow!("no response within {} s", DIAL_TIMEOUT.as_secs()))??;
        match response.status() {
            StatusCode::SWITCHING_PROTOCOLS => Ok(Ok(hyper::upgrade::on(response).await?)),
            status @ (StatusCode::FORBIDDEN | StatusCode::NOT_FOUND | StatusCode::MISDIRECTED_REQUEST) => {
                Ok(Err(Refused(status)))
            }
            status => Err(anyhow!("the server responds with {status}")),
        }
    }
}

/// Serves one tunnel until it closes.
async fn serve(connection: Upgraded, kubelet: SocketAddr) -> hyper::Result<()> {
    let closed = CancellationToken::new();
    let _ends_streams = closed.clone().drop_guard();
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let closed = closed.clone();
        async move {
            let mut response = Response::new(Empty::<Bytes>::new());
            match linux::tcp::connect(&kubelet.ip().to_string(), kubelet.port()).await {
                #[expect(clippy::disallowed_methods, reason = "one stream, on which nothing else depends")]
                Ok(socket) => {
                    drop(tokio::spawn(closed.run_until_cancelled_owned(relay(request, socket)).boxed()))
                }
                Err(error) => {
                    tracing::warn!("connecting a tunnel to the kubelet at {kubelet}: {error}");
                    *response.status_mut() = StatusCode::BAD_GATEWAY;
                }
            }
            Ok::<_, Infallible>(response)
        }
    });
    let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // The API server could open as many direct connections, and abandon them as quickly.
        .max_concurrent_streams(None)
        .max_pending_accept_reset_streams(usize::MAX);
    builder.serve_connection(connection, service).await
}

/// Copies both ways. A failure in one direction must not drop what the other has yet to deliver.
async fn relay(request: Request<Incoming>, socket: TcpStream) -> Result<()> {
    let stream = hyper::upgrade::on(request).await.context("the stream is no CONNECT")?;
    let ((from_server, to_server), (from_kubelet, to_kubelet)) =
        (tokio::io::split(TokioIo::new(stream)), socket.into_split());
    tokio::join!(copy(from_server, to_kubelet), copy(from_kubelet, to_server));
    Ok(())
}

/// Either end learns of an error from the end of its TLS stream.
async fn copy(from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    let _ = tokio::io::copy_buf(&mut BufReader::with_capacity(COPY_BUFFER_BYTES, from), &mut to).await;
    let _ = to.shutdown().await;
}
