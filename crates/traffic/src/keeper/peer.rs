//! A traffic process as the root process sees it: one that it has started, or one that it has found running.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use ingress::data_plane::AccessLog;
use linux::process::Pidfd;
use nix::sys::signal::Signal;
use tasks::Tasks;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::ChildStderr;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_seqpacket::UnixSeqpacket;
use tracing::level_filters::LevelFilter;

use super::Config;
use crate::channel::Channel;
use crate::protocol::{Command, Report, SOCKET_EXTENSION, Serving, control_socket_path};

const PING_INTERVAL: Duration = Duration::from_secs(3);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_REPORT_SIZE: usize = 64 << 20;
const MAX_LOG_LINE: u64 = 16 << 10;
/// The rest of the environment may have credentials.
const PASSED_VARIABLES: [&str; 2] = ["SSL_CERT_FILE", "SSL_CERT_DIR"];

pub struct Peer {
    pub channel: Channel,
    pidfd: Pidfd,
    /// The pings since its last report. Counting them instead of seconds makes a pause of the root process harmless.
    missed_pings: watch::Sender<u32>,
    pub is_listening: watch::Sender<bool>,
    pub metrics: watch::Sender<String>,
}

impl Peer {
    fn new(socket: UnixSeqpacket, pid: i32) -> io::Result<Peer> {
        let (missed_pings, is_listening, metrics) = Default::default();
        let pidfd = Pidfd::open(pid).map_err(io::Error::other)?;
        Ok(Peer { channel: Channel::new(socket), pidfd, missed_pings, is_listening, metrics })
    }

    pub fn start(config: &Config, tasks: &Tasks) -> io::Result<Peer> {
        let (own, other) = UnixSeqpacket::pair()?;
        let variables = PASSED_VARIABLES.iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
        let mut child = tokio::process::Command::new(&config.program)
            .args(&config.arguments)
            .args([&config.run_directory, &config.data_directory])
            .arg(LevelFilter::current().to_string())
            .env_clear()
            .envs(variables)
            .current_dir("/")
            .stdin(OwnedFd::from(other))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let pid = child.id().ok_or(io::ErrorKind::NotFound)?;
        let (peer, socket) =
            (Peer::new(own, pid.cast_signed())?, control_socket_path(&config.run_directory, pid));
        tasks.job("log", async move {
            if let Some(log) = child.stderr.take() {
                copy_log(log).await;
            }
            // The process itself can delete no file.
            child.wait().await.and_then(|_| std::fs::remove_file(socket))
        });
        Ok(peer)
    }

    /// The processes that run. Removes the sockets of those that are gone.
    pub async fn find(run_directory: &Path) -> Vec<Peer> {
        let mut found = Vec::new();
        let paths =
            std::fs::read_dir(run_directory).into_iter().flatten().flatten().map(|entry| entry.path());
        for path in paths.filter(|path| path.extension().is_some_and(|it| it == SOCKET_EXTENSION)) {
            match UnixSeqpacket::connect(&path).await {
                Ok(socket) => {
                    let pid = socket.peer_cred().ok().and_then(|peer| peer.pid());
                    found.extend(pid.and_then(|pid| Peer::new(socket, pid).ok()));
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    _ = std::fs::remove_file(path)
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to reach the traffic process at {}", path.display())
                }
            }
        }
        found
    }

    /// Asks a process that was found for its sockets.
    pub async fn take_sockets(&self, access_log: &AccessLog) -> io::Result<Vec<OwnedFd>> {
        let exchange = async {
            self.channel.send(&Command::HandOver, &[]).await?;
            loop {
                match self.channel.receive(MAX_REPORT_SIZE).await? {
                    (Report::Sockets, sockets) => return Ok(sockets),
                    (report, _) => self.record(report, access_log),
                }
            }
        };
        timeout(HANDOVER_TIMEOUT, exchange).await?
    }

    /// Asks a process that was found what it serves.
    pub async fn serving(&self) -> io::Result<Serving> {
        let exchange = async {
            self.channel.send(&Command::Status, &[]).await?;
            match self.channel.receive(MAX_REPORT_SIZE).await? {
                (Report::Status(serving), _) => Ok(serving),
                _ => Err(io::ErrorKind::InvalidData.into()),
            }
        };
        timeout(HANDOVER_TIMEOUT, exchange).await?
    }

    /// Reads its reports and pings it, until it has exited. One that breaks the protocol is killed.
    pub async fn attend(&self, access_log: &AccessLog) {
        let read = async {
            while let Ok((report, _)) = self.channel.receive(MAX_REPORT_SIZE).await {
                self.record(report, access_log);
            }
        };
        let is_due = Notify::new();
        let ping = async {
            loop {
                is_due.notified().await;
                let _ = self.channel.send(&Command::Ping, &[]).await;
            }
        };
        // Apart from the sending, which a process that hangs can block.
        let count = async {
            loop {
                sleep(PING_INTERVAL).await;
                is_due.notify_one();
                self.missed_pings.send_modify(|count| *count += 1);
            }
        };
        tokio::select! {
            () = read => {}
            () = ping => {}
            () = count => {}
        }
        self.kill().await;
    }

    fn record(&self, report: Report, access_log: &AccessLog) {
        self.missed_pings.send_replace(0);
        match report {
            Report::Listening => _ = self.is_listening.send_replace(true),
            Report::Metrics(text) => _ = self.metrics.send_replace(text),
            Report::AccessLog(lines) => access_log(&lines),
            Report::Pong | Report::Sockets | Report::Status(_) => {}
        }
    }

    /// Returns when it has been silent for about that long.
    pub async fn silent_for(&self, silence: Duration) {
        let _ = self.missed_pings.subscribe().wait_for(|count| PING_INTERVAL * *count > silence).await;
    }

    pub fn signal(&self, signal: Signal) {
        if let Err(error) = self.pidfd.signal(signal) {
            tracing::warn!("{}", go_compat::with_causes(&error));
        }
    }

    pub async fn exited(&self) {
        let _ = self.pidfd.ended().await;
    }

    pub async fn kill(&self) {
        self.signal(Signal::SIGKILL);
        self.exited().await;
    }
}

/// Logs each line at the level that it begins with.
async fn copy_log(log: ChildStderr) {
    let (mut log, mut line) = (BufReader::new(log), Vec::new());
    while (&mut log).take(MAX_LOG_LINE).read_until(b'\n', &mut line).await.is_ok_and(|length| length > 0) {
        let text = String::from_utf8_lossy(&line).replace(char::is_control, " ");
        match text.trim().split_once(' ') {
            Some(("DEBUG", text)) => tracing::debug!("{text}"),
            Some(("INFO", text)) => tracing::info!("{text}"),
            Some(("WARN", text)) => tracing::warn!("{text}"),
            _ => tracing::error!("{}", text.trim().trim_start_matches("ERROR ")),
        }
        line.clear();
    }
}
