//! The streaming server for exec, attach and port-forward. It listens on the loopback interface from the
//! first such call on. A URL holds a random token, and works once.
//!
//! `spdy.rs` and `websocket.rs` turn a connection into [`channel::Channel`]s, which `command.rs` and
//! `port_forward.rs` connect to the pod.

mod channel;
mod command;
mod port_forward;
mod spdy;
mod websocket;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use shedding::{Pool, Share};
pub use streaming::remote_command::Streams;
use tokio::net::TcpListener;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::container::Container;
use crate::error::{Context as _, Error, Result};
use crate::lock;
use crate::node::Node;
use crate::sandbox::Sandbox;

/// As upstream.
const TOKEN_LIFETIME: Duration = Duration::from_secs(60);
const MAX_TOKENS: usize = 1000;

type Io = TokioIo<hyper::upgrade::Upgraded>;

#[derive(Default)]
pub struct Server {
    address: OnceCell<SocketAddr>,
    /// By path, with their expiry.
    pending: Mutex<BTreeMap<String, (Instant, Session)>>,
}

pub enum Session {
    Command(command::Command),
    PortForward(port_forward::Target),
}

/// How a client has upgraded its connection.
#[derive(Clone, Copy, PartialEq)]
enum Transport {
    Spdy,
    WebSocket,
}

impl Session {
    /// An exec session, or without `command`, an attach session.
    pub fn command(
        container: Arc<Container>,
        command: Option<Vec<String>>,
        streams: Streams,
    ) -> Result<Session> {
        container.check_running()?;
        if streams.tty && streams.stderr {
            return Err(Error::invalid("tty and stderr cannot both be true"));
        }
        if !(streams.stdin || streams.stdout || streams.stderr) {
            return Err(Error::invalid("one of stdin, stdout, or stderr must be set"));
        }
        Ok(Session::Command(command::Command { container, command, streams }))
    }

    pub fn port_forward(sandbox: Arc<Sandbox>, ports: &[i32]) -> Result<Session> {
        sandbox.check_ready()?;
        let ports =
            ports.iter().map(|port| port_forward::parse_port(&port.to_string())).collect::<Result<_>>()?;
        Ok(Session::PortForward(port_forward::Target { sandbox, ports }))
    }

    fn protocols(&self, transport: Transport) -> &'static [&'static str] {
        match (self, transport) {
            (Session::Command(_), Transport::Spdy) => &command::SPDY_PROTOCOLS,
            (Session::Command(_), Transport::WebSocket) => &command::WEBSOCKET_PROTOCOLS,
            (Session::PortForward(_), Transport::Spdy) => &port_forward::SPDY_PROTOCOLS,
            (Session::PortForward(_), Transport::WebSocket) => &port_forward::WEBSOCKET_PROTOCOLS,
        }
    }
}

/// Returns the session's URL.
pub async fn register(node: &Arc<Node>, session: Session) -> Result<String> {
    let listen = || async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let (own, listener) = (node.clone(), Arc::new(listener));
        node.tasks.restarting("streaming", move |_| accept(own.clone(), listener.clone()));
        std::io::Result::Ok(address)
    };
    let address =
        node.streams.address.get_or_try_init(listen).await.context("starting the streaming server")?;
    let verb = match &session {
        Session::Command(command) if command.command.is_some() => "exec",
        Session::Command(_) => "attach",
        Session::PortForward(_) => "portforward",
    };
    let (path, now) = (format!("/{verb}/{}", crate::random_id()), Instant::now());
    let mut pending = lock(&node.streams.pending);
    pending.retain(|_, (expiry, _)| *expiry > now);
    if pending.len() >= MAX_TOKENS {
        return Err(Error::new(
            tonic::Code::ResourceExhausted,
            "maximum number of in-flight requests exceeded",
        ));
    }
    pending.insert(path.clone(), (now + TOKEN_LIFETIME, session));
    Ok(format!("http://{address}{path}"))
}

async fn accept(node: Arc<Node>, listener: Arc<TcpListener>) {
    let pool = Pool::new(Share::RUNTIME_STREAMS.capacity());
    loop {
        let socket = pool.accept(&listener).await;
        let (shared, usage, of_requests) = (node.clone(), socket.usage(), socket.usage());
        let service = hyper::service::service_fn(move |request| {
            std::future::ready(Ok::<_, Infallible>(
                of_requests.request().until_sent(handle(&shared, request)),
            ))
        });
        // With a timer, hyper closes connections that send no request.
        let connection = hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(socket), service);
        node.spawn(usage.until_shed(connection.with_upgrades()));
    }
}

fn plain_response(code: StatusCode, text: &'static str) -> Response<Full<Bytes>> {
    let mut response = Response::new(text.into());
    *response.status_mut() = code;
    response
}

fn handle(node: &Arc<Node>, mut request: Request<Incoming>) -> Response<Full<Bytes>> {
    let pending = lock(&node.streams.pending).remove(request.uri().path());
    let Some((_, session)) = pending.filter(|(expiry, _)| *expiry > Instant::now()) else {
        return plain_response(StatusCode::NOT_FOUND, "404 page not found");
    };
    let transport = if streaming::websocket::is_request(request.headers()) {
        Transport::WebSocket
    } else {
        Transport::Spdy
    };
    let response = handshake(&request, transport, session.protocols(transport));
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let headers = response.headers();
        let protocol =
            headers.get(header::SEC_WEBSOCKET_PROTOCOL).or(headers.get(streaming::PROTOCOL_VERSION));
        let protocol = protocol.and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
        let (upgrade, node) = (hyper::upgrade::on(&mut request), node.clone());
        node.clone().spawn(async move {
            let Ok(io) = upgrade.await.map(TokioIo::new) else { return };
            match session {
                Session::Command(command) => command.serve(&node, io, transport, &protocol).await,
                Session::PortForward(target) => target.serve(io, transport, &protocol).await,
            }
        });
    }
    response
}

fn handshake(request: &Request<Incoming>, transport: Transport, served: &[&str]) -> Response<Full<Bytes>> {
    let (headers, choose) = (request.headers(), streaming::websocket::choose);
    if transport == Transport::WebSocket {
        return match streaming::websocket::handshake(request.method(), headers, |offered| {
            choose(offered, served)
        }) {
            Ok(response) => response.map(|()| Full::default()),
            Err(refusal) => refusal.map(Full::from),
        };
    }
    if !headers
        .get(header::UPGRADE)
        .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(streaming::SPDY.as_bytes()))
    {
        return plain_response(
            StatusCode::BAD_REQUEST,
            "unable to upgrade: missing upgrade headers in request",
        );
    }
    let offered = headers.get_all(streaming::PROTOCOL_VERSION).iter().filter_map(|value| value.to_str().ok());
    let offered: Vec<&str> = offered.flat_map(|value| value.split(',')).map(str::trim).collect();
    let Ok(protocol) = choose(&offered, served) else {
        return plain_response(StatusCode::FORBIDDEN, "unable to upgrade: unable to negotiate protocol");
    };
    let mut response = plain_response(StatusCode::SWITCHING_PROTOCOLS, "");
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(streaming::SPDY));
    if let Some(protocol) = protocol.and_then(|protocol| HeaderValue::try_from(protocol).ok()) {
        headers.insert(streaming::PROTOCOL_VERSION, protocol);
    }
    response
}
