//! The client side of exec and attach, over WebSocket or SPDY.

use std::pin::pin;
use std::time::Duration;

use apimachinery::status::Status;
use bytes::Bytes;
use futures::{Sink, SinkExt as _, Stream, StreamExt as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use super::channels::{self, Channel, ClientMessage};
use super::session::{self, MAX_ERROR_BYTES, PING_INTERVAL};
use super::{Activity, Input, Streams, WEBSOCKET_PROTOCOL, outcome};
use crate::SpdyConnection;
use crate::tail::IdleDetector;
use crate::websocket::{self, Message};

/// A server that sends nothing for this long, not even a pong, counts as gone, as in client-go.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(61);

/// Output of the remote process.
#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    Stdout(Bytes),
    Stderr(Bytes),
}

/// Why a session did not succeed.
#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    /// The process exited with this code.
    ExitCode(u8),
    /// The server reported this error.
    Server(String),
    /// The connection broke before the server reported a result.
    Connection(String),
}

impl From<Box<Status>> for Failure {
    /// An [`outcome::Outcome`] holds the exit code or the bare error text in its only cause.
    fn from(status: Box<Status>) -> Failure {
        let cause = status.details.as_ref().and_then(|details| details.causes.first());
        let text = cause.map_or_else(|| status.message.to_string(), |cause| cause.message.to_string());
        match text.parse() {
            Ok(code) if status.reason == outcome::NON_ZERO => Failure::ExitCode(code),
            _ if text == session::CONNECTION_LOST => Failure::Connection(text),
            _ => Failure::Server(text),
        }
    }
}

/// Runs a session on a connection that was upgraded to SPDY. A full `outputs` applies backpressure.
pub async fn over_spdy<S: AsyncRead + AsyncWrite + Unpin>(
    server: SpdyConnection<S>,
    streams: Streams,
    inputs: mpsc::Receiver<Input>,
    outputs: mpsc::Sender<Output>,
) -> Result<(), Failure> {
    let mut sink = pin!(futures::sink::unfold(outputs, |outputs, message: Message| async move {
        let sent = match channels::parse(message.into_data()) {
            ClientMessage::Data(Channel::Stdout, bytes) => outputs.send(Output::Stdout(bytes)).await,
            ClientMessage::Data(Channel::Stderr, bytes) => outputs.send(Output::Stderr(bytes)).await,
            _ => Ok(()),
        };
        sent.map(|()| outputs)
    }));
    Ok(session::run(server, streams, inputs, &mut sink, &Activity::new()).await?)
}

/// As [`over_spdy`], on a WebSocket with the subprotocol [`WEBSOCKET_PROTOCOL`].
pub async fn over_websocket<S: AsyncRead + AsyncWrite + Unpin>(
    server: S,
    inputs: mpsc::Receiver<Input>,
    outputs: mpsc::Sender<Output>,
) -> Result<(), Failure> {
    let (sink, source) = websocket::connect(server).await.split();
    let idle = IdleDetector::default();
    let mut reading = pin!(read(source, outputs, &idle));
    tokio::select! {
        biased;
        result = &mut reading => result,
        // A server that has stopped reading may still send output.
        () = write(sink, inputs, &idle) => reading.await,
    }
}

async fn read(
    mut source: impl Stream<Item = Result<Message, websocket::Error>> + Unpin,
    outputs: mpsc::Sender<Output>,
    idle: &IdleDetector,
) -> Result<(), Failure> {
    let mut result = Vec::new();
    let broken = loop {
        let bytes = match timeout(SILENCE_TIMEOUT, idle.during(source.next())).await {
            Ok(Some(Ok(Message::Binary(bytes)))) => bytes,
            Ok(Some(Ok(Message::Close(Some(frame))))) if frame.code != CloseCode::Normal => {
                break Some(format!("websocket: close {}", u16::from(frame.code)));
            }
            Ok(Some(Ok(Message::Close(_)))) => break None,
            Ok(Some(Ok(Message::Text(_)))) => break Some("unexpected message type: 1".to_owned()),
            Ok(Some(Ok(_))) => continue,
            Ok(Some(Err(error))) => break Some(error.to_string()),
            Ok(None) => break Some("unexpected EOF".to_owned()),
            Err(_) => break Some("i/o timeout".to_owned()),
        };
        let output = match channels::parse(bytes) {
            ClientMessage::Data(_, bytes) if bytes.is_empty() => continue,
            ClientMessage::Data(Channel::Stdout, bytes) => Output::Stdout(bytes),
            ClientMessage::Data(Channel::Stderr, bytes) => Output::Stderr(bytes),
            ClientMessage::Data(Channel::Error, bytes) => {
                if result.len() + bytes.len() > MAX_ERROR_BYTES {
                    return Err(Failure::Server("the error stream is too long".to_owned()));
                }
                result.extend_from_slice(&bytes);
                continue;
            }
            _ => continue,
        };
        // Without a receiver the output is dropped, and the result still counts.
        let _ = outputs.send(output).await;
    };
    match broken {
        Some(why) if result.is_empty() => {
            Err(Failure::Connection(format!("error reading from error stream: {why}")))
        }
        _ => Ok(outcome::of_error_stream(Some(WEBSOCKET_PROTOCOL), &result)?),
    }
}

/// Writes until a write fails.
async fn write(mut sink: impl Sink<Message> + Unpin, mut inputs: mpsc::Receiver<Input>, idle: &IdleDetector) {
    let mut ping = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
    ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let message = tokio::select! {
            biased;
            _ = ping.tick() => {
                if !idle.is_now() {
                    continue;
                }
                Message::Ping(Bytes::new())
            }
            Some(input) = inputs.recv() => match input {
                Input::Data(bytes) => Channel::Stdin.message(&bytes),
                Input::End => Channel::Stdin.close_message(),
                Input::Size(size) => Channel::Resize.message(size.as_bytes()),
            },
        };
        if sink.send(message).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_websocket_session_relays_both_ways_and_reports_the_result() {
        let exited = r#"{"status":"Failure","reason":"NonZeroExitCode","details":{"causes":[{"reason":"ExitCode","message":"3"}]}}"#;
        let timed_out = "error reading from error stream: i/o timeout".to_owned();
        for (status, expect) in [
            (Some(r#"{"status":"Success"}"#), Ok(())),
            (Some(exited), Err(Failure::ExitCode(3))),
            (Some(r#"{"status":"Failure","message":"7"}"#), Err(Failure::Server("7".to_owned()))),
            (None, Err(Failure::Connection(timed_out))),
        ] {
            let (near, far) = tokio::io::duplex(4096);
            let ((input, inputs), (outputs, mut output)) = (mpsc::channel(2), mpsc::channel(2));
            input.send(Input::Data(Bytes::from_static(b"in"))).await.unwrap();
            input.send(Input::End).await.unwrap();
            let client = tokio::spawn(over_websocket(near, inputs, outputs));
            let mut server = websocket::accept(far, 4096).await;
            assert_eq!(server.next().await.unwrap().unwrap().into_data(), b"\0in"[..]);
            assert_eq!(server.next().await.unwrap().unwrap().into_data(), [255, 0][..]);
            server.send(Channel::Stderr.message(b"out")).await.unwrap();
            if let Some(status) = status {
                server.send(Channel::Error.message(status.as_bytes())).await.unwrap();
                websocket::finish(&mut server).await.unwrap();
            }
            assert_eq!(client.await.unwrap(), expect);
            assert_eq!(output.recv().await, Some(Output::Stderr(Bytes::from_static(b"out"))));
        }
    }
}
