//! The runtime's side of the monitor's protocol.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use super::handover::Handover;
use super::protocol::{self, Hello, Kind, Reply, Request};
use crate::MonitorCommand;
use crate::error::{Context as _, Error, Result};
use crate::files::{self, SocketPath};
use crate::records::Layout;

pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(60);

pub enum Event {
    Stdout(Vec<u8>),
    Stderr(Vec<u8>),
    Reply(Reply),
}

pub struct Reader {
    socket: OwnedReadHalf,
    buffer: Vec<u8>,
}

/// Dropping it ends the connection.
pub struct Writer(OwnedWriteHalf);

pub struct Connection {
    pub reader: Reader,
    pub writer: Writer,
}

impl Reader {
    /// Safe to cancel. `Reply::Failed` is an error.
    pub async fn next(&mut self) -> Result<Event> {
        loop {
            match protocol::decode(&mut self.buffer) {
                Some((Kind::Stdout, bytes)) => return Ok(Event::Stdout(bytes)),
                Some((Kind::Stderr, bytes)) => return Ok(Event::Stderr(bytes)),
                Some((_, bytes)) => {
                    return match serde_json::from_slice(&bytes).context("reading the monitor's reply")? {
                        Reply::Failed { message } => Err(Error::failed(message)),
                        reply => Ok(Event::Reply(reply)),
                    };
                }
                None => {}
            }
            self.buffer.reserve(4096);
            if self.socket.read_buf(&mut self.buffer).await.unwrap_or(0) == 0 {
                return Err(Error::failed("the container monitor has exited"));
            }
        }
    }

    pub async fn reply(&mut self) -> Result<Reply> {
        loop {
            if let Event::Reply(reply) = self.next().await? {
                return Ok(reply);
            }
        }
    }
}

impl Writer {
    pub async fn request(&mut self, request: &Request) -> Result<()> {
        let mut frame = Vec::new();
        protocol::encode_message(request, &mut frame);
        self.0.write_all(&frame).await.context("writing to the container monitor")
    }

    pub async fn stdin(&mut self, bytes: &[u8]) -> Result<()> {
        let mut frame = Vec::new();
        protocol::encode(Kind::Stdin, bytes, &mut frame);
        self.0.write_all(&frame).await.context("writing to the container monitor")
    }
}

impl Connection {
    pub async fn connect(socket: &Path) -> io::Result<Connection> {
        let socket = SocketPath::new(socket)?;
        let (socket, writer) = UnixStream::connect(&socket.path).await?.into_split();
        Ok(Connection { reader: Reader { socket, buffer: Vec::new() }, writer: Writer(writer) })
    }

    /// Sends a request, and waits for the first reply.
    pub async fn ask(&mut self, request: &Request) -> Result<Reply> {
        self.writer.request(request).await?;
        self.reader.reply().await
    }
}

/// Watches the monitor, if one is running.
pub async fn watch(socket: &Path) -> Result<Option<(Connection, Hello)>> {
    use io::ErrorKind::{ConnectionRefused, NotFound};
    let mut connection = match Connection::connect(socket).await {
        Err(error) if matches!(error.kind(), NotFound | ConnectionRefused) => return Ok(None),
        other => other.context("connecting to the container monitor")?,
    };
    let hello = tokio::time::timeout(HELLO_TIMEOUT, connection.ask(&Request::Watch)).await;
    match hello.at("the container monitor does not respond on", socket)? {
        Ok(Reply::Hello(hello)) if hello.version == protocol::VERSION => Ok(Some((connection, hello))),
        // It has no container, or the runtime would not have started. It exits with this connection.
        Ok(Reply::Hello(hello)) if hello.version < protocol::VERSION => Ok(None),
        // It was about to exit.
        Err(_) if Connection::connect(socket).await.is_err() => Ok(None),
        _ => Err(Error::failed(
            "the container monitor is newer than this Corten; stop the pods with the newer one",
        )),
    }
}

/// Starts a monitor, and watches it.
pub async fn spawn(
    layout: &Layout,
    monitor: &MonitorCommand,
    handover: &Handover,
) -> Result<(Connection, Hello)> {
    files::create_dir(&handover.0, 0o700)?;
    let (path, log) = (layout.monitor_socket(), layout.state.join("monitor.log"));
    files::optional(fs::remove_file(&path)).at("removing", &path)?;
    let socket = SocketPath::new(&path).at("creating", &path)?;
    let listener = std::os::unix::net::UnixListener::bind(&socket.path).at("creating", &path)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).at("creating", &path)?;
    let mut connection = Connection::connect(&path).await.at("connecting to", &path)?;
    let mut child = command(monitor, super::SERVE)
        .arg(&handover.0)
        // Where crun 1.8 creates a file at each call, instead of in `/tmp`.
        .env("_LIBCONTAINER_STATEDIR", layout.exec_files())
        .stdin(OwnedFd::from(listener))
        .stdout(Stdio::null())
        .stderr(File::options().append(true).create(true).mode(0o600).open(&log).at("opening", &log)?)
        .spawn()
        .at("starting the container monitor", &monitor.program)?;
    tokio::spawn(async move { child.wait().await });
    let hello = connection.ask(&Request::Watch).await;
    match hello.context(format_args!("starting the container monitor (see {})", log.display()))? {
        Reply::Hello(hello) => Ok((connection, hello)),
        _ => Err(Error::failed("the container monitor sent an unexpected reply")),
    }
}

pub fn command(monitor: &MonitorCommand, mode: &str) -> tokio::process::Command {
    let mut command = linux::program::command(&monitor.program);
    // With NOTIFY_SOCKET the OCI runtime would wait for each container to report readiness.
    command
        .args(&monitor.args)
        .arg(mode)
        .current_dir("/")
        .env_remove("NOTIFY_SOCKET")
        .env_remove("LISTEN_FDS");
    // jemalloc must not start a thread.
    command.env("_RJEM_MALLOC_CONF", "background_thread:false,narenas:1,tcache:false,dirty_decay_ms:0");
    linux::process::set_default_umask(command.as_std_mut());
    command
}
