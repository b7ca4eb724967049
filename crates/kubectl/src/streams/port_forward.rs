//! Carries TCP connections to a pod over one SPDY connection, with an error and a data stream for each.
//!
//! SPDY's flow control is not in use, so a local client that stops reading stalls the others on the same SPDY
//! connection. [`Forwarder::forward_alone`] avoids that.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use streaming::spdy::{self, Decoder, Encoder, Frame};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

pub const PROTOCOL: &str = "portforward.k8s.io";

const BLOCK_BYTES: usize = 32 << 10;
const MAX_ERROR_BYTES: usize = 64 << 10;
const QUEUE_LENGTH: usize = 16;
const PING_INTERVAL: Duration = Duration::from_secs(5);
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
struct StreamTable {
    /// Where the data of each open stream goes. The server's acceptance arrives as empty data.
    receivers: HashMap<u32, mpsc::Sender<Bytes>>,
    opened: u32,
    /// The TCP connections that it carries.
    users: usize,
}

/// Why a connection was not forwarded to its end.
#[derive(Debug, PartialEq, Eq)]
pub enum ForwardError {
    /// The server did not accept a stream of this type.
    NotAccepted(&'static str),
    /// The text on the error stream.
    Remote(String),
}

/// A handle to the SPDY connection.
#[derive(Clone)]
pub struct Forwarder {
    frames: mpsc::Sender<Frame>,
    streams: Arc<Mutex<StreamTable>>,
}

impl Forwarder {
    /// The future drives the connection, and ends when that is lost.
    pub fn new<S: AsyncRead + AsyncWrite>(server: S) -> (Forwarder, impl Future<Output = ()>) {
        let (frames, queue) = mpsc::channel(QUEUE_LENGTH);
        let forwarder = Forwarder { frames, streams: Arc::default() };
        let reader = forwarder.clone();
        let connection = async move {
            let (from, to) = split(server);
            tokio::select! {
                _ = reader.read_frames(from) => {}
                _ = write_frames(to, queue) => {}
            }
            reader.streams().receivers.clear();
        };
        (forwarder, connection)
    }

    fn streams(&self) -> MutexGuard<'_, StreamTable> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn read_frames(&self, mut from: impl AsyncRead + Unpin) -> Option<()> {
        let (mut decoder, mut block) = (Decoder::default(), vec![0; BLOCK_BYTES]);
        while let Ok(length @ 1..) = from.read(&mut block).await {
            decoder.push(&block[..length]);
            while let Some(frame) = decoder.next_frame().ok()? {
                let (stream, bytes, fin) = match frame {
                    Frame::Data { stream, fin, bytes } => (stream, Some(bytes), fin),
                    Frame::SynReply { stream, fin, .. } => (stream, Some(Bytes::new()), fin),
                    Frame::Headers { stream, fin, .. } => (stream, None, fin),
                    Frame::RstStream { stream, .. } => (stream, None, true),
                    Frame::GoAway { .. } => return None,
                    // The reader never waits for the writer: two peers that did could deadlock.
                    Frame::Ping { id } if id % 2 == 0 => {
                        let _ = self.frames.try_send(Frame::Ping { id });
                        continue;
                    }
                    Frame::Ping { .. } | Frame::SynStream { .. } => continue,
                };
                let receiver = self.streams().receivers.get(&stream).cloned();
                if let (Some(receiver), Some(bytes)) = (receiver, bytes) {
                    let _ = receiver.send(bytes).await;
                }
                if fin {
                    self.streams().receivers.remove(&stream);
                }
            }
        }
        None
    }

    /// Opens a stream and waits until it is accepted: Go's server drops data that arrives earlier.
    async fn open(
        &self,
        kind: &'static str,
        port: u16,
        request: usize,
    ) -> Result<(u32, mpsc::Receiver<Bytes>), ForwardError> {
        let headers =
            [("streamtype", kind.to_owned()), ("port", port.to_string()), ("requestid", request.to_string())];
        let headers = headers.map(|(name, value)| (name.to_owned(), value)).to_vec();
        let (sender, mut receiver) = mpsc::channel(QUEUE_LENGTH);
        // The place in the queue is reserved first, because stream IDs must be sent in increasing order.
        let permit = self.frames.reserve().await.map_err(|_| ForwardError::NotAccepted(kind))?;
        let stream = {
            let mut streams = self.streams();
            let stream = streams.opened.wrapping_mul(2) | 1;
            streams.opened = streams.opened.wrapping_add(1);
            streams.receivers.insert(stream, sender);
            permit.send(Frame::SynStream { stream, fin: false, headers });
            stream
        };
        if let Ok(Some(_)) = timeout(OPEN_TIMEOUT, receiver.recv()).await {
            return Ok((stream, receiver));
        }
        self.reset(stream).await;
        Err(ForwardError::NotAccepted(kind))
    }

    async fn send(&self, stream: u32, bytes: Bytes, fin: bool) {
        // If the connection is lost, the streams' receivers end.
        let _ = self.frames.send(Frame::Data { stream, fin, bytes }).await;
    }

    async fn reset(&self, stream: u32) {
        self.streams().receivers.remove(&stream);
        let _ = self.frames.send(Frame::RstStream { stream, status: spdy::CANCEL }).await;
    }

    /// As [`Forwarder::forward`], but if this SPDY connection is in use, over one of its own from `connect`. If the
    /// server grants no other, for example because the credentials have expired, this one is shared.
    pub async fn forward_alone<S: AsyncRead + AsyncWrite>(
        &self,
        local: impl AsyncRead + AsyncWrite,
        port: u16,
        request: usize,
        connect: impl Future<Output = Option<S>>,
    ) -> Result<(), ForwardError> {
        let is_in_use = self.streams().users > 0;
        if is_in_use && let Some(server) = connect.await {
            let (own, connection) = Forwarder::new(server);
            let mut forwarding = pin!(own.forward(local, port, request));
            return tokio::select! {
                biased;
                result = &mut forwarding => result,
                // What has been received is still delivered.
                () = connection => forwarding.await,
            };
        }
        self.streams().users += 1;
        let result = self.forward(local, port, request).await;
        self.streams().users -= 1;
        result
    }

    /// Forwards a local connection until the pod closes it or the local side fails. `request` must be unique.
    async fn forward(
        &self,
        local: impl AsyncRead + AsyncWrite,
        port: u16,
        request: usize,
    ) -> Result<(), ForwardError> {
        let (error_stream, mut errors) = self.open("error", port, request).await?;
        self.send(error_stream, Bytes::new(), true).await;
        let (data_stream, mut data) = self.open("data", port, request).await?;
        let copying = async move {
            let (mut from, mut to) = split(local);
            let upload = async {
                let mut block = vec![0; BLOCK_BYTES];
                while let Ok(length) = from.read(&mut block).await {
                    self.send(data_stream, Bytes::copy_from_slice(&block[..length]), length == 0).await;
                    if length == 0 {
                        std::future::pending::<()>().await;
                    }
                }
            };
            let download = async {
                while let Some(bytes) = data.recv().await
                    && to.write_all(&bytes).await.is_ok()
                {}
                let _ = to.shutdown().await;
            };
            tokio::select! {
                () = download => {}
                () = upload => {}
            }
            // Unread data would keep the error stream from being read.
            drop(data);
            self.reset(data_stream).await;
        };
        let reading_errors = async {
            let mut message = Vec::new();
            while let Some(bytes) = errors.recv().await {
                message.extend_from_slice(&bytes);
                message.truncate(MAX_ERROR_BYTES);
            }
            message
        };
        let ((), message) = tokio::join!(copying, reading_errors);
        if message.is_empty() {
            return Ok(());
        }
        Err(ForwardError::Remote(String::from_utf8_lossy(&message).into_owned()))
    }
}

async fn write_frames(mut to: impl AsyncWrite + Unpin, mut queue: mpsc::Receiver<Frame>) -> Option<()> {
    let (mut encoder, mut encoded) = (Encoder::default(), Vec::new());
    let mut pings = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut ping_id = u32::MAX;
    loop {
        let frame = tokio::select! {
            frame = queue.recv() => frame?,
            _ = pings.tick() => {
                ping_id = ping_id.wrapping_add(2);
                Frame::Ping { id: ping_id }
            }
        };
        encoded.clear();
        encoder.encode(&frame, &mut encoded);
        to.write_all(&encoded).await.ok()?;
        to.flush().await.ok()?;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};

    use super::*;

    /// Echoes on port 1, reports an error for port 2, and refuses the streams of other ports.
    async fn serve(mut client: DuplexStream) {
        let (mut decoder, mut encoder, mut block) = (Decoder::default(), Encoder::default(), [0; 4096]);
        let mut ports = HashMap::new();
        while let Ok(length @ 1..) = client.read(&mut block).await {
            decoder.push(&block[..length]);
            let mut encoded = Vec::new();
            let mut send = |frame| encoder.encode(&frame, &mut encoded);
            while let Some(frame) = decoder.next_frame().unwrap() {
                match frame {
                    Frame::SynStream { stream, headers, .. } if headers[1].1.as_str() <= "2" => {
                        ports.insert(stream, (headers[0].1.clone(), headers[1].1.clone()));
                        send(Frame::SynReply { stream, fin: false, headers: Vec::new() });
                    }
                    Frame::SynStream { stream, .. } => send(Frame::RstStream { stream, status: 3 }),
                    Frame::Data { stream, fin, .. } if ports[&stream] == ("error".into(), "2".into()) => {
                        send(Frame::Data { stream, fin, bytes: "refused".into() });
                    }
                    echoed @ Frame::Data { .. } => send(echoed),
                    _ => {}
                }
            }
            if client.write_all(&encoded).await.is_err() {
                return;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connections_share_the_streams() {
        let (near, far) = duplex(1000);
        tokio::spawn(serve(far));
        let (forwarder, connection) = Forwarder::new(near);
        tokio::spawn(connection);
        let cases = [
            (1, 200_000, Ok(())),
            (1, 3, Ok(())),
            (2, 0, Err(ForwardError::Remote("refused".into()))),
            (3, 0, Err(ForwardError::NotAccepted("error"))),
        ];
        let forwarder = &forwarder;
        let runs = cases.into_iter().zip(0..).map(|((port, length, expect), request)| async move {
            let (local, mut user) = duplex(1 << 20);
            let (sent, mut received) = (vec![request as u8; length], Vec::new());
            user.write_all(&sent).await.unwrap();
            user.shutdown().await.unwrap();
            assert_eq!(forwarder.forward(local, port, request).await, expect);
            user.read_to_end(&mut received).await.unwrap();
            assert!(received == sent, "request {request}");
        });
        futures::future::join_all(runs).await;
        assert!(forwarder.streams().receivers.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stops_reading_stalls_no_other() {
        let server = || {
            let (near, far) = duplex(1000);
            tokio::spawn(serve(far));
            near
        };
        let (forwarder, connection) = Forwarder::new(server());
        tokio::spawn(connection);
        let mut requests = 0..;
        let mut open = |is_granted: bool| {
            let ((local, user), forwarder) = (duplex(1000), forwarder.clone());
            let (request, connect) = (requests.next().unwrap(), async move { is_granted.then(server) });
            tokio::spawn(async move { forwarder.forward_alone(local, 1, request, connect).await });
            user
        };
        let echoes = async |mut user: DuplexStream| {
            user.write_u8(7).await.unwrap();
            timeout(OPEN_TIMEOUT / 2, user.read_u8()).await.is_ok_and(|byte| byte.is_ok())
        };
        let mut paused = open(true);
        assert!(echoes(open(false)).await, "without another connection, the first is shared");
        assert!(timeout(OPEN_TIMEOUT, paused.write_all(&vec![0; 1 << 20])).await.is_err());
        assert!(echoes(open(true)).await);
        assert!(!echoes(open(false)).await);
    }
}
