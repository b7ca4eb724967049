//! The server side of a SPDY connection, on which the client opens the streams.

use std::collections::BTreeMap;

use bytes::Bytes;
use ordered::CollectOrdered;
use streaming::spdy::{Decoder, Encoder, Frame, Headers, REFUSED_STREAM};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::channel::{self, Channel, QUEUE_LENGTH};

const READ_BYTES: usize = 32 << 10;
/// Each forwarded connection takes two.
const MAX_STREAMS: usize = 4096;

/// Keeps the connection open, and yields the streams that the client opens.
pub struct Acceptor {
    streams: mpsc::Receiver<(Headers, Channel)>,
    _frames: mpsc::Sender<Frame>,
}

impl Acceptor {
    /// `None` once the client has disconnected.
    pub async fn next(&mut self) -> Option<(BTreeMap<String, String>, Channel)> {
        self.streams.recv().await.map(|(headers, channel)| (headers.into_iter().collect_map(), channel))
    }
}

/// The future carries the traffic.
pub fn serve(io: impl AsyncRead + AsyncWrite) -> (Acceptor, impl Future<Output = ()>) {
    let (from, to) = tokio::io::split(io);
    let ((frames, queue), (opened, streams)) = (mpsc::channel(QUEUE_LENGTH), mpsc::channel(QUEUE_LENGTH));
    let closed = CancellationToken::new();
    let reader =
        Reader { frames: frames.downgrade(), opened, streams: BTreeMap::new(), closed: closed.clone() };
    (Acceptor { streams, _frames: frames }, channel::pump(reader.read(from), write(to, queue), closed))
}

async fn write(mut to: impl AsyncWrite + Unpin, mut queue: mpsc::Receiver<Frame>) {
    let (mut encoder, mut bytes) = (Encoder::default(), Vec::new());
    while let Some(frame) = queue.recv().await {
        bytes.clear();
        encoder.encode(&frame, &mut bytes);
        if to.write_all(&bytes).await.is_err() {
            return;
        }
    }
    let _ = to.shutdown().await;
}

struct Stream {
    /// `None` after the client's last byte.
    input: Option<mpsc::Sender<Bytes>>,
    reset: CancellationToken,
}

struct Reader {
    frames: mpsc::WeakSender<Frame>,
    opened: mpsc::Sender<(Headers, Channel)>,
    streams: BTreeMap<u32, Stream>,
    closed: CancellationToken,
}

impl Reader {
    async fn read(mut self, mut from: impl AsyncRead + Unpin) {
        let (mut decoder, mut block) = (Decoder::default(), vec![0; READ_BYTES]);
        while let Ok(length @ 1..) = from.read(&mut block).await {
            decoder.push(&block[..length]);
            loop {
                match decoder.next_frame() {
                    Ok(Some(frame)) => self.handle(frame).await,
                    Ok(None) => break,
                    Err(error) => return tracing::debug!("reading a SPDY connection: {error}"),
                }
            }
        }
    }

    async fn handle(&mut self, frame: Frame) {
        match frame {
            Frame::SynStream { stream, fin, headers } => self.open(stream, fin, headers).await,
            Frame::Data { stream, fin, bytes } => {
                let Some(stream) = self.streams.get_mut(&stream) else { return };
                if let Some(input) = stream.input.as_ref().filter(|_| !bytes.is_empty()) {
                    let _ = input.send(bytes).await;
                }
                stream.input.take_if(|_| fin);
            }
            Frame::RstStream { stream, .. } => {
                self.streams.remove(&stream).inspect(|stream| stream.reset.cancel());
            }
            // A full queue shows the client that we are alive.
            Frame::Ping { id } if id % 2 == 1 => {
                drop(self.frames.upgrade().map(|frames| frames.try_send(frame)))
            }
            _ => {}
        }
    }

    async fn open(&mut self, stream: u32, fin: bool, headers: Headers) {
        let Some(frames) = self.frames.upgrade() else { return };
        // A session cancels the token of a channel that it has finished with.
        self.streams.retain(|_, stream| !stream.reset.is_cancelled());
        if self.streams.len() >= MAX_STREAMS || self.streams.contains_key(&stream) {
            let _ = frames.send(Frame::RstStream { stream, status: REFUSED_STREAM }).await;
            return;
        }
        let _ = frames.send(Frame::SynReply { stream, fin: false, headers: Vec::new() }).await;
        let reset = self.closed.child_token();
        let (channel, input) = Channel::new(stream, frames, reset.clone());
        self.streams.insert(stream, Stream { input: (!fin).then_some(input), reset });
        let _ = self.opened.send((headers, channel)).await;
    }
}
