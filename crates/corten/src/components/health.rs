//! The HTTP server for a component's own endpoints: health checks, which are public, and metrics, which need
//! authorization.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use apiserver::server::tls;
use bytes::Bytes;
use clap::Args;
use exposition::{classic, process};
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use pki::identity::Identity;
use pki::issue::{Authority, Pair, Subject};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::guard::{Delegation, Guard};
use super::read;
use super::reload::{Watched, follow};
use super::tls_names::HandshakeFlags;
use crate::wiring::World;

/// The timeout for a client's TLS handshake and request headers.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Per port. The oldest connection is closed for a new one: if new ones queued, a few idle clients could make
/// a health check fail.
const MOST_CONNECTIONS: usize = 128;

/// The response of an endpoint.
pub struct Page {
    status: StatusCode,
    content_type: &'static str,
    /// The weight that a load balancer should give this node.
    weight: Option<usize>,
    body: String,
}

impl Page {
    pub fn text(body: impl Into<String>) -> Page {
        Page {
            status: StatusCode::OK,
            content_type: "text/plain; charset=utf-8",
            weight: None,
            body: body.into(),
        }
    }

    pub fn metrics(body: String) -> Page {
        Page { content_type: "text/plain; version=0.0.4; charset=utf-8", ..Page::text(body) }
    }

    /// 200, or 503 when not `well`.
    pub fn json(well: bool, body: impl ToString) -> Page {
        let status = if well { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        Page { status, content_type: "application/json", ..Page::text(body.to_string()) }
    }

    pub fn with_weight(self, weight: usize) -> Page {
        Page { weight: Some(weight), ..self }
    }

    fn error(status: StatusCode) -> Page {
        let body = status.canonical_reason().unwrap_or_default().to_owned();
        Page { status, ..Page::text(body) }
    }

    fn response(self) -> Response<Full<Bytes>> {
        let mut response = Response::new(Full::new(Bytes::from(self.body)));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, http::HeaderValue::from_static(self.content_type));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, http::HeaderValue::from_static("nosniff"));
        if let Some(weight) = self.weight {
            headers.insert("x-load-balancing-endpoint-weight", http::HeaderValue::from(weight));
        }
        response
    }
}

/// Returns the response for a path; `None` means 404.
pub type Pages = Arc<dyn Fn(&str) -> Option<Page> + Send + Sync>;

/// The endpoints of a component with leader election. `refresh` is called before each scrape, and the text
/// that it returns is appended to the metrics.
pub fn leader_pages(
    name: &'static str,
    leads: Arc<AtomicBool>,
    mut registry: Registry,
    refresh: impl Fn() -> String + Send + Sync + 'static,
) -> Pages {
    let leader = Family::<Vec<(&str, &str)>, Gauge>::default();
    registry.register(
        "leader_election_master_status",
        "1 while this process holds the named Lease, else 0",
        leader.clone(),
    );
    Arc::new(move |path| match path {
        "/healthz" | "/livez" | "/readyz" => Some(Page::text("ok")),
        "/metrics" => {
            leader.get_or_create(&vec![("name", name)]).set(leads.load(Ordering::Relaxed).into());
            let more = refresh();
            let mut text = String::new();
            // Writing into a String cannot fail.
            let _ = encode(&mut text, &registry);
            let mut text = classic(&text) + &more;
            process::write(&mut text);
            Some(Page::metrics(text))
        }
        _ => None,
    })
}

/// The flags of a component's HTTPS endpoints.
#[derive(Args, Clone, Debug)]
pub struct Serving {
    /// The IP address that the HTTPS port listens on
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0")]
    bind_address: IpAddr,
    /// The HTTPS port for health checks and metrics; 0 disables it [default: 10257 for the controller
    /// manager, 10259 for the scheduler]
    #[arg(long, value_name = "P")]
    secure_port: Option<u16>,
    /// Bind with SO_REUSEPORT, so that several processes can share the port
    #[arg(long, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    permit_port_sharing: bool,
    /// The serving certificate [default: a self-signed one, generated at startup]
    #[arg(long, value_name = "FILE")]
    tls_cert_file: Option<PathBuf>,
    /// The private key of --tls-cert-file
    #[arg(long, value_name = "FILE")]
    tls_private_key_file: Option<PathBuf>,
    #[command(flatten)]
    handshake: HandshakeFlags,
    #[command(flatten)]
    delegation: Delegation,
}

impl Serving {
    /// The serving certificate. Its files are reloaded on change until `shutdown`.
    fn identity(&self, world: &World, shutdown: &CancellationToken) -> Result<Arc<Identity>> {
        match (&self.tls_cert_file, &self.tls_private_key_file) {
            (Some(certificate), Some(key)) => {
                let identity = Identity::new(&Pair { certificate: read(certificate)?, key: read(key)? })?;
                let files = Watched::pair([certificate.clone(), key.clone()], identity.clone());
                tokio::spawn(follow(vec![files], shutdown.clone()));
                Ok(identity)
            }
            (None, None) => Identity::new(&self_signed(self.bind_address, world)?),
            _ => bail!("--tls-cert-file and --tls-private-key-file must be set together"),
        }
    }

    fn tls(&self, world: &World, shutdown: &CancellationToken) -> Result<Arc<rustls::ServerConfig>> {
        let identity = self.identity(world, shutdown)?;
        tls::server_config(identity, &self.handshake.agreement()?).context("preparing TLS")
    }

    /// Binds the port, and serves in the background until `shutdown`.
    pub async fn start(
        &self,
        name: &str,
        port: u16,
        pages: Pages,
        world: &World,
        shutdown: &CancellationToken,
    ) -> Result<()> {
        let port = self.secure_port.unwrap_or(port);
        if port == 0 {
            return Ok(());
        }
        let config = self.tls(world, shutdown)?;
        let guard = self.delegation.guard(name, world)?;
        guard.look_up().await?;
        let listener = bind(SocketAddr::new(self.bind_address, port), self.permit_port_sharing).await?;
        spawn(listener, Some(config), Some(guard), pages, shutdown);
        Ok(())
    }
}

/// Serves plain HTTP without authentication until `shutdown`. Port 0 disables it.
pub async fn start_plain(address: SocketAddr, pages: Pages, shutdown: &CancellationToken) -> Result<()> {
    if address.port() == 0 {
        return Ok(());
    }
    spawn(bind(address, false).await?, None, None, pages, shutdown);
    Ok(())
}

/// Serves plain HTTP on a bound listener until the returned handle is dropped.
pub fn serve_plain(listener: TcpListener, pages: Pages) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(serve(listener, None, None, pages)))
}

/// A self-signed certificate, as upstream generates for a component without one.
fn self_signed(address: IpAddr, world: &World) -> Result<Pair> {
    let now = world.clock.now();
    let addresses = if address.is_unspecified() {
        vec![IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(std::net::Ipv6Addr::LOCALHOST)]
    } else {
        vec![address]
    };
    Authority::new("localhost-ca", None, now)?
        .sign(&Subject::server("localhost", vec!["localhost".to_owned()], addresses), now)
}

async fn bind(address: SocketAddr, shared: bool) -> Result<TcpListener> {
    let bound = if shared { bind_shared(address) } else { TcpListener::bind(address).await };
    bound.with_context(|| format!("listening on {address}"))
}

fn bind_shared(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    socket.listen(MOST_CONNECTIONS as u32)
}

fn spawn(
    listener: TcpListener,
    tls: Option<Arc<rustls::ServerConfig>>,
    guard: Option<Guard>,
    pages: Pages,
    shutdown: &CancellationToken,
) {
    let (shutdown, guard) = (shutdown.clone(), guard.map(Arc::new));
    tokio::spawn(async move { shutdown.run_until_cancelled(serve(listener, tls, guard, pages)).await });
}

/// Never returns. Dropping the future closes the listener and its connections.
async fn serve(
    listener: TcpListener,
    tls: Option<Arc<rustls::ServerConfig>>,
    guard: Option<Arc<Guard>>,
    pages: Pages,
) {
    let mut open: VecDeque<AbortOnDropHandle<()>> = VecDeque::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                open.retain(|task| !task.is_finished());
                if open.len() >= MOST_CONNECTIONS {
                    open.pop_front();
                }
                let task = tokio::spawn(connection(stream, tls.clone(), guard.clone(), pages.clone()));
                open.push_back(AbortOnDropHandle::new(task));
            }
            Err(error) => {
                tracing::warn!(%error, "accepting a connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn connection(
    stream: TcpStream,
    tls: Option<Arc<rustls::ServerConfig>>,
    guard: Option<Arc<Guard>>,
    pages: Pages,
) {
    let service = |chain: Arc<[Vec<u8>]>| {
        service_fn(move |request: Request<hyper::body::Incoming>| {
            let (guard, pages, chain) = (guard.clone(), pages.clone(), chain.clone());
            async move {
                let page = answer(&request, &chain, guard, &pages).await;
                Ok::<_, std::convert::Infallible>(
                    http_plumbing::server::Head::of(&request).fit(page.response()),
                )
            }
        })
    };
    let Some(config) = tls else {
        // No keep-alive, so that one timeout covers both a slow request and a slow read of the response.
        let served = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service(Arc::new([])));
        if let Ok(Err(error)) = tokio::time::timeout(CLIENT_TIMEOUT, served).await {
            tracing::debug!("serving a health or metrics connection: {error}");
        }
        return;
    };
    let Ok(Ok(stream)) = tokio::time::timeout(CLIENT_TIMEOUT, ::tls::accept(&config, stream)).await else {
        return;
    };
    let sent = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let chain = sent.iter().map(|certificate| certificate.to_vec()).collect();
    let mut server = auto::Builder::new(TokioExecutor::new());
    server.http1().timer(TokioTimer::new()).header_read_timeout(CLIENT_TIMEOUT);
    let ended = server.serve_connection(TokioIo::new(stream), service(chain)).await;
    if let Err(error) = ended {
        tracing::debug!("serving a health or metrics connection: {error}");
    }
}

/// `chain` is the client's certificate chain, not yet verified.
async fn answer<B>(
    request: &Request<B>,
    chain: &Arc<[Vec<u8>]>,
    guard: Option<Arc<Guard>>,
    pages: &Pages,
) -> Page {
    // Unauthenticated ports accept any method, as upstream's do: some load balancers probe with OPTIONS.
    if guard.is_some() && !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Page::error(StatusCode::METHOD_NOT_ALLOWED);
    }
    if let Some(guard) = guard
        && let Err(status) = guard.check(request, chain).await
    {
        return Page::error(status);
    }
    pages(request.uri().path()).unwrap_or_else(|| Page::error(StatusCode::NOT_FOUND))
}

#[cfg(test)]
pub(super) mod tests {
    use clap::FromArgMatches as _;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// The raw response to a request such as `GET /`.
    pub async fn ask(mut stream: TcpStream, request: &str) -> std::io::Result<String> {
        stream.write_all(format!("{request} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        Ok(answer)
    }

    fn ok() -> Pages {
        Arc::new(|_: &str| Some(Page::text("ok")))
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_says_nothing_is_dropped() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _silent = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        tokio::time::timeout(CLIENT_TIMEOUT * 100, connection(stream, None, None, ok())).await.unwrap();
    }

    #[tokio::test]
    async fn the_oldest_connection_gives_way() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, None, None, ok()));
        let mut silent = Vec::new();
        for _ in 0..MOST_CONNECTIONS {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let answer = ask(TcpStream::connect(address).await.unwrap(), "OPTIONS /").await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        assert_eq!(ask(silent.remove(0), "GET /").await.unwrap_or_default(), "");
        assert!(ask(silent.remove(0), "GET /").await.unwrap().ends_with("ok"));
    }

    fn serving(flags: &[&str]) -> Serving {
        let command = Serving::augment_args(clap::Command::new("x")).no_binary_name(true);
        Serving::from_arg_matches(&command.get_matches_from(flags)).unwrap()
    }

    #[tokio::test]
    async fn what_a_client_of_tls_1_2_gets() {
        let suite = async |flag: &str| {
            let server = serving(&[flag]).tls(&World::real(), &CancellationToken::new()).unwrap();
            let client = rustls::ClientConfig::builder_with_provider(tls::provider())
                .with_protocol_versions(&[&rustls::version::TLS12])
                .unwrap()
                .dangerous()
                .with_custom_certificate_verifier(tls::any_server())
                .with_no_client_auth();
            let connector = tokio_rustls::TlsConnector::from(Arc::new(client));
            let name = rustls::pki_types::ServerName::try_from("localhost").unwrap();
            let (near, far) = tokio::io::duplex(64 << 10);
            let (connected, _) = tokio::join!(connector.connect(name, near), ::tls::accept(&server, far));
            connected.ok().and_then(|stream| stream.get_ref().1.negotiated_cipher_suite()?.suite().as_str())
        };
        let chosen = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256";
        assert_eq!(suite(&format!("--tls-cipher-suites={chosen}")).await, Some(chosen));
        assert_eq!(suite("--tls-min-version=VersionTLS13").await, None);
    }

    #[tokio::test]
    async fn a_port_is_shared_only_if_that_is_permitted() {
        let first = bind(SocketAddr::from(([127, 0, 0, 1], 0)), true).await.unwrap();
        let port = first.local_addr().unwrap().port();
        for (flag, expect) in [("--permit-port-sharing=false", false), ("--permit-port-sharing", true)] {
            let flags = serving(&["--bind-address=127.0.0.1", flag]);
            let started = flags.start("test", port, ok(), &World::real(), &CancellationToken::new()).await;
            assert_eq!(started.is_ok(), expect, "{flag}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_certificate_is_taken_up() {
        let (directory, world) = (tempfile::tempdir().unwrap(), World::real());
        let [certificate, key] = ["crt", "key"].map(|name| directory.path().join(name).display().to_string());
        let renew = || {
            let pair = self_signed(Ipv4Addr::LOCALHOST.into(), &world).unwrap();
            std::fs::write(&certificate, &pair.certificate).unwrap();
            std::fs::write(&key, &pair.key).unwrap();
            Identity::new(&pair).unwrap().key()
        };
        renew();
        let flags =
            serving(&["--tls-cert-file", certificate.as_str(), "--tls-private-key-file", key.as_str()]);
        let identity = flags.identity(&world, &CancellationToken::new()).unwrap();
        let new = renew();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(identity.key().cert, new.cert);
    }
}
