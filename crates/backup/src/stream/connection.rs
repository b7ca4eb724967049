//! The frames of a volume stream: a kind, a length of four bytes, and the payload.

use std::io::{self, BufReader, BufWriter, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::lock;

/// The value of the `Upgrade` header. A change of the frames or requests needs a new one.
pub const PROTOCOL: &str = "corten-volumes.v1";

const MAX_FRAME_BYTES: usize = 64 << 20;
const BUFFER_BYTES: usize = 128 << 10;
const PING_INTERVAL: Duration = Duration::from_secs(10);
const READ_TIMEOUT: Duration = Duration::from_secs(90);
/// A node reads nothing while it waits for its disk.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_TEXT_CHARS: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame {
    /// JSON.
    Message,
    /// A text, in place of a response.
    Error,
    /// The node is still at work.
    Ping,
    Changes,
    Paths,
    Checksums,
    // A file's content: `content` has their meaning.
    Data,
    Zeros,
    Same,
    End,
    Unreadable,
    // The changes to a draft: `receive` has their meaning.
    Remove,
    Create,
    Link,
    Finish,
}

const FRAMES: [Frame; 15] = {
    use Frame::*;
    [
        Message, Error, Ping, Changes, Paths, Checksums, Data, Zeros, Same, End, Unreadable, Remove, Create,
        Link, Finish,
    ]
};

/// A text from another machine, fit for a terminal.
pub fn printable(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).map(|char| if char.is_control() { ' ' } else { char }).collect()
}

type Output = Arc<Mutex<BufWriter<UnixStream>>>;

fn write_frame(output: &Output, frame: Frame, payload: &[u8]) -> io::Result<()> {
    let [a, b, c, d] = u32::try_from(payload.len()).map_err(io::Error::other)?.to_be_bytes();
    let mut output = lock(output);
    output.write_all(&[frame as u8, a, b, c, d])?;
    output.write_all(payload)
}

pub struct Connection {
    input: BufReader<UnixStream>,
    output: Output,
    /// Why it cannot be used any more.
    failure: Option<String>,
    /// Dropping it stops the pings.
    pings: Option<Sender<()>>,
}

impl Connection {
    pub fn new(socket: UnixStream) -> Result<Connection> {
        socket.set_nonblocking(false)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        socket.set_write_timeout(Some(WRITE_TIMEOUT))?;
        let output = Arc::new(Mutex::new(BufWriter::with_capacity(BUFFER_BYTES, socket.try_clone()?)));
        let input = BufReader::with_capacity(BUFFER_BYTES, socket);
        Ok(Connection { input, output, failure: None, pings: None })
    }

    /// A connection through `stream`, which a task of the current runtime drives.
    pub fn through(mut stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Result<Connection> {
        let (own, mut other) = tokio::net::UnixStream::pair()?;
        tokio::spawn(async move {
            tokio::io::copy_bidirectional_with_sizes(&mut stream, &mut other, BUFFER_BYTES, BUFFER_BYTES)
                .await
        });
        Connection::new(own.into_std()?)
    }

    /// For the node's end. It waits for any time, and its pings find out whether the server is gone.
    pub(crate) fn start_pings(&mut self) -> Result<()> {
        self.input.get_ref().set_read_timeout(None)?;
        self.input.get_ref().set_write_timeout(None)?;
        let ((stop, stopped), output) = (channel(), self.output.clone());
        std::thread::spawn(move || {
            while stopped.recv_timeout(PING_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && write_frame(&output, Frame::Ping, &[]).and_then(|()| lock(&output).flush()).is_ok()
            {
            }
        });
        self.pings = Some(stop);
        Ok(())
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.failure.is_some()
    }

    /// Gives the connection up, since the next frame could belong to anything.
    pub(crate) fn fail(&mut self, reason: impl std::fmt::Display) -> anyhow::Error {
        let _ = self.input.get_ref().shutdown(std::net::Shutdown::Both);
        anyhow!("{}", self.failure.get_or_insert_with(|| reason.to_string()))
    }

    fn check<T>(&mut self, result: io::Result<T>) -> Result<T> {
        match result {
            Ok(value) if !self.is_broken() => Ok(value),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                Err(self.fail("the node does not respond"))
            }
            Err(error) if error.kind() == ErrorKind::InvalidData => Err(self.fail(error)),
            _ => Err(self.fail("the connection has closed")),
        }
    }

    /// It is buffered until [`Connection::flush`].
    pub(crate) fn send(&mut self, frame: Frame, payload: &[u8]) -> Result<()> {
        self.check(write_frame(&self.output, frame, payload))
    }

    pub(crate) fn flush(&mut self) -> Result<()> {
        let flushed = lock(&self.output).flush();
        self.check(flushed)
    }

    pub fn send_message(&mut self, message: &impl Serialize) -> Result<()> {
        self.send(Frame::Message, &serde_json::to_vec(message)?)?;
        self.flush()
    }

    /// The other end gets it as the error of its next receive.
    pub fn send_error(&mut self, error: &anyhow::Error) -> Result<()> {
        self.send(Frame::Error, format!("{error:#}").as_bytes())?;
        self.flush()
    }

    fn read_frame(&mut self) -> io::Result<(Frame, Vec<u8>)> {
        let mut header = [0; 5];
        self.input.read_exact(&mut header)?;
        let [kind, length @ ..] = header;
        let length = u32::from_be_bytes(length) as usize;
        let frame = FRAMES.get(usize::from(kind)).filter(|_| length <= MAX_FRAME_BYTES);
        let frame = *frame.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "a frame is invalid"))?;
        let mut payload = vec![0; length];
        self.input.read_exact(&mut payload).map(|()| (frame, payload))
    }

    pub(crate) fn receive(&mut self) -> Result<(Frame, Vec<u8>)> {
        loop {
            let read = self.read_frame();
            match self.check(read)? {
                (Frame::Ping, _) => {}
                (Frame::Error, text) => bail!("{}", printable(&String::from_utf8_lossy(&text))),
                frame => return Ok(frame),
            }
        }
    }

    pub(crate) fn expect(&mut self, expected: Frame) -> Result<Vec<u8>> {
        match self.receive()? {
            (frame, payload) if frame == expected => Ok(payload),
            (frame, _) => Err(self.fail(format_args!("a frame is {frame:?}, and not {expected:?}"))),
        }
    }

    pub(crate) fn parse<T: DeserializeOwned>(&mut self, payload: &[u8]) -> Result<T> {
        serde_json::from_slice(payload).map_err(|_| self.fail("a message is invalid"))
    }

    pub fn receive_message<T: DeserializeOwned>(&mut self) -> Result<T> {
        let payload = self.expect(Frame::Message)?;
        self.parse(&payload)
    }
}
