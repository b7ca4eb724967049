//! Translates exec and attach between clients that speak `v5.channel.k8s.io` over WebSocket and servers that
//! speak SPDY/3.1.
//!
//! [`channels`] parses the client's messages, [`outcome`] interprets the server's error stream, and
//! [`session`] is the SPDY side. The observable behaviour follows upstream's `streamtranslator.go` and
//! `client-go/tools/remotecommand`.

mod channels;
pub mod client;
mod outcome;
mod session;
#[cfg(test)]
mod tests;

use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use apimachinery::status::Status;
use bytes::Bytes;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use self::channels::{Channel, ClientMessage, Sizes};
use super::SpdyConnection;
use super::tail::DRAIN_TIMEOUT;
use super::websocket::{self, KeepAlive, Message};

/// The only protocol that is translated. The servers handle older ones themselves.
pub const WEBSOCKET_PROTOCOL: &str = "v5.channel.k8s.io";
/// The protocols offered to a server, in order of preference.
pub const PROTOCOLS: [&str; 5] =
    ["v5.channel.k8s.io", "v4.channel.k8s.io", "v3.channel.k8s.io", "v2.channel.k8s.io", "channel.k8s.io"];

/// The idle timeout of a connection, as in the kubelet.
const IDLE: Duration = Duration::from_secs(4 * 3600);
/// After the client disconnects, its pending input is still forwarded to the server for this long.
const LINGER: Duration = Duration::from_secs(10);

/// The streams that a client requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Streams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

/// Input from the client to the server.
#[derive(Debug)]
pub enum Input {
    Data(Bytes),
    /// Closes stdin only.
    End,
    /// A terminal size, encoded for the server.
    Size(String),
}

impl Input {
    /// A terminal size, in columns and rows.
    pub fn size(width: u16, height: u16) -> Input {
        Input::Size(channels::encode_size(width, height))
    }
}

/// The time of the last traffic, and whether the client has disconnected.
#[derive(Clone)]
struct Activity {
    last: Arc<Mutex<Instant>>,
    gone: CancellationToken,
}

impl Activity {
    fn new() -> Self {
        Self { last: Arc::new(Mutex::new(Instant::now())), gone: CancellationToken::new() }
    }

    fn note(&self) {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    async fn ceased(&self) {
        loop {
            let end = *self.last.lock().unwrap_or_else(PoisonError::into_inner) + IDLE;
            if end <= Instant::now() {
                return;
            }
            sleep_until(end).await;
        }
    }
}

/// Serves a client after its handshake. `dial` connects to the server. A dial failure is reported on the
/// error channel, because the client has already received 101.
///
/// # Returns
/// The HTTP status code of the outcome: 200 for any exit code, or else the code of the Status.
pub async fn serve<C, B, D>(client: C, streams: Streams, dial: D) -> u16
where
    C: AsyncRead + AsyncWrite + Unpin,
    B: AsyncRead + AsyncWrite + Unpin,
    D: Future<Output = Result<SpdyConnection<B>, Status>>,
{
    let (sink, source) = websocket::accept(client, websocket::MAX_MESSAGE_BYTES).await.split();
    // The session writes the output, and the reader its pongs.
    let sink = ClientSink::new(sink.into());
    let activity = Activity::new();
    let (inputs, taken) = mpsc::channel(1);
    let mut reading = pin!(read(source, sink.clone(), streams, inputs, activity.clone()));
    let mut session = pin!(async {
        // Tells the client that it is connected.
        let first = if streams.stdout {
            Channel::Stdout
        } else if streams.stderr {
            Channel::Stderr
        } else {
            Channel::Error
        };
        let _ = send(sink.clone(), first.message(&[])).await;
        let mut output = pin!(futures::sink::unfold((), |(), message| send(sink.clone(), message)));
        match dial.await {
            Ok(server) => session::run(server, streams, taken, &mut output, &activity).await,
            Err(status) => Err(status.into()),
        }
    });
    let ended = tokio::select! {
        biased;
        ended = &mut session => Some(ended),
        () = &mut reading => None,
    };
    if ended.is_none() {
        activity.gone.cancel();
    }
    let Some(outcome) = ended else {
        return timeout(LINGER, session).await.map_or(500, |outcome| outcome::code(&outcome));
    };
    let last = async {
        send(sink.clone(), Channel::Error.message(&outcome::json(&outcome))).await?;
        websocket::finish(&mut *sink.lock().await).await
    };
    // Concurrently, because a client may finish sending its input before it reads.
    let _ = timeout(DRAIN_TIMEOUT, futures::future::join(last, reading)).await;
    outcome::code(&outcome)
}

type ClientSink<C> = Arc<tokio::sync::Mutex<SplitSink<websocket::Socket<C>, Message>>>;

async fn send<C: AsyncRead + AsyncWrite + Unpin>(
    sink: ClientSink<C>,
    message: Message,
) -> Result<(), websocket::Error> {
    sink.lock().await.send(message).await
}

/// Reads from the client until it disconnects. Blocks while the server does not accept input.
async fn read<C: AsyncRead + AsyncWrite + Unpin>(
    mut source: SplitStream<websocket::Socket<C>>,
    sink: ClientSink<C>,
    streams: Streams,
    inputs: mpsc::Sender<Input>,
    activity: Activity,
) {
    let (mut sizes, mut keep_alive) = (Sizes::default(), KeepAlive::default());
    let pong = || send(sink.clone(), Message::Pong(Bytes::new()));
    loop {
        let message = tokio::select! {
            biased;
            message = source.next() => message,
            () = activity.ceased() => return,
        };
        let Some(Ok(message)) = message else { return };
        activity.note();
        let bytes = match message {
            Message::Binary(bytes) => bytes,
            Message::Text(text) => text.into(),
            _ => continue,
        };
        // Once the session has ended, sends fail, and this loop only waits for the client to close.
        match channels::parse(bytes) {
            ClientMessage::Data(Channel::Stdin, bytes) if streams.stdin && !bytes.is_empty() => {
                let _ = keep_alive.during(inputs.send(Input::Data(bytes)), pong).await;
            }
            ClientMessage::Close(Channel::Stdin) if streams.stdin => {
                let _ = keep_alive.during(inputs.send(Input::End), pong).await;
            }
            ClientMessage::Data(Channel::Resize, bytes) if streams.tty => {
                for size in sizes.take(&bytes) {
                    let _ = keep_alive.during(inputs.send(Input::Size(size)), pong).await;
                }
            }
            ClientMessage::Data(..) | ClientMessage::Close(_) | ClientMessage::Nothing => {}
            ClientMessage::Broken => return,
        }
    }
}
