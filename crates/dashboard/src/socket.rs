//! The WebSockets on which the dashboard streams to the page, or connects it to the API server.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::empty_body;
use futures::FutureExt as _;
use futures::future::select;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt as _, StreamExt as _};
use http::{StatusCode, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use crate::request::{self, Request};
use crate::response::{Error, Response, Result, to_json};
use crate::sessions::Session;
use crate::sign_in;

/// A browser cannot set headers on a WebSocket, so the session's key comes as a protocol with this prefix.
const SESSION_PROTOCOL: &str = "session.";
const STREAM_PROTOCOL: &str = "stream";
/// Proxies close a silent connection, most after a minute and some after 30 seconds. A page cannot send pings, and
/// its timers are slowed in the background.
const PING_INTERVAL: Duration = Duration::from_secs(15);
/// After one side of a relay has closed, the other has this long to finish.
const LINGER: Duration = Duration::from_secs(30);

type Socket = WebSocketStream<TokioIo<Upgraded>>;

fn protocols(request: &Request) -> impl Iterator<Item = &str> {
    request::header(request.headers(), header::SEC_WEBSOCKET_PROTOCOL).split(',').map(str::trim)
}

pub fn session_key(request: &Request) -> Option<&str> {
    protocols(request).find_map(|protocol| protocol.strip_prefix(SESSION_PROTOCOL))
}

/// The offered protocols without the session's key, which the cluster must not see.
pub fn other_protocols(request: &Request) -> String {
    protocols(request)
        .filter(|protocol| !protocol.starts_with(SESSION_PROTOCOL))
        .collect::<Vec<_>>()
        .join(", ")
}

/// Sending waits while the browser is behind. When the browser is gone, the producer is dropped.
#[derive(Clone)]
pub struct Sender(mpsc::Sender<Message>);

impl Sender {
    pub async fn json(&self, value: impl Serialize) {
        let _ = self.0.send(Message::text(to_json(&value))).await;
    }

    pub async fn binary(&self, data: Bytes) {
        let _ = self.0.send(Message::Binary(data)).await;
    }
}

/// Completes the handshake and runs `produce`. If that fails, the last message is `{"error": …}`.
pub fn accept<F>(
    session: Arc<Session>,
    mut request: Request,
    produce: impl FnOnce(Sender) -> F,
) -> Result<Response>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let key = request::header(request.headers(), header::SEC_WEBSOCKET_KEY);
    if key.is_empty() || !request.headers().contains_key(header::UPGRADE) {
        return Err(Error::bad_request("this is a WebSocket endpoint"));
    }
    let proof = streaming::websocket::accept_key(key.as_bytes());
    let (sender, messages) = mpsc::channel(2);
    let sender = Sender(sender);
    let work = produce(sender.clone());
    let owner = session.clone();
    let producer = async move {
        // The end of the session is no error of the stream, which the page opens again after the next sign-in.
        if let Err(error) = work.await
            && !sign_in::has_ended(&owner, error.code).await
        {
            sender.json(json!({ "error": error })).await;
        }
        drop(sender);
        std::future::pending::<()>().await;
    };
    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(
        async move {
            let Ok(connection) = upgrade.await else { return };
            let both = select(Box::pin(producer), Box::pin(deliver(connection, messages)));
            session.while_valid(async { drop(both.await) }).await;
        }
        .boxed(),
    );
    let response = http::Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_ACCEPT, proof)
        .header(header::SEC_WEBSOCKET_PROTOCOL, STREAM_PROTOCOL);
    response.body(empty_body()).map_err(Error::bad_request)
}

/// Returns when the messages end or the browser closes the socket.
async fn deliver(connection: Upgraded, mut messages: mpsc::Receiver<Message>) {
    // The page sends nothing.
    let limits = WebSocketConfig::default().max_message_size(Some(1024)).max_frame_size(Some(1024));
    let mut socket =
        WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Server, Some(limits)).await;
    let mut pings = ping_times();
    loop {
        tokio::select! {
            _ = pings.tick() => if socket.send(Message::Ping(Bytes::new())).await.is_err() {
                return;
            },
            message = messages.recv() => {
                let Some(message) = message else { break };
                if socket.send(message).await.is_err() {
                    return;
                }
            }
            received = socket.next() => if !matches!(received, Some(Ok(Message::Ping(_) | Message::Pong(_)))) {
                break;
            },
        }
    }
    let _ = socket.close(None).await;
    // Firefox discards the messages that arrive together with the end of the connection, so that waits for its reply.
    let _ = tokio::time::timeout(std::time::Duration::from_secs(30), socket.count()).await;
}

fn ping_times() -> Interval {
    let mut times = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
    times.set_missed_tick_behavior(MissedTickBehavior::Delay);
    times
}

/// Passes messages between the page and the API server, such as those of a terminal, until both have closed.
pub async fn relay(browser: Upgraded, server: Upgraded) {
    let (to_browser, from_browser) =
        Socket::from_raw_socket(TokioIo::new(browser), Role::Server, None).await.split();
    let (to_server, from_server) =
        Socket::from_raw_socket(TokioIo::new(server), Role::Client, None).await.split();
    let (up, down) = (pin!(pass_on(from_browser, to_server)), pin!(pass_on(from_server, to_browser)));
    let ((), other) = select(up, down).await.factor_first();
    let _ = timeout(LINGER, other).await;
}

async fn pass_on(mut from: SplitStream<Socket>, mut to: SplitSink<Socket, Message>) {
    let mut pings = ping_times();
    loop {
        let message = tokio::select! {
            _ = pings.tick() => Message::Ping(Bytes::new()),
            received = from.next() => match received {
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                Some(Ok(message @ (Message::Binary(_) | Message::Text(_)))) => message,
                _ => break,
            },
        };
        if to.send(message).await.is_err() {
            return;
        }
    }
    let _ = to.close().await;
}
