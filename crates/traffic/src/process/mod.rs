//! `corten traffic`. The root process starts it, with a channel as its standard input and a pipe for its log. Later
//! root processes reach it through a socket in the run directory.

mod access_log;
mod sandbox;
mod services;

use std::cell::RefCell;
use std::ffi::OsString;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use tasks::Tasks;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_seqpacket::{UnixSeqpacket, UnixSeqpacketListener};
use tokio_util::sync::CancellationToken;
use tracing::level_filters::LevelFilter;

use crate::channel::Channel;
use crate::protocol::{Command, DRAIN_SIGNAL, Report, control_socket_path};
use access_log::PendingLines;
use services::{Resources, Services};

/// The most threads that the proxy gets. It never gets all CPUs of a machine that has several.
const MAX_PROXY_THREADS: usize = 8;
/// How long a process that has been replaced keeps WebSockets, streams and TCP connections.
const MAX_DRAIN: Duration = Duration::from_secs(24 * 3600);
/// How often a process without a root process looks whether its cluster has been deleted.
const ORPHAN_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The arguments are the run directory, the data directory and the log level.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let Ok([run_directory, data_directory, level]) = <[OsString; 3]>::try_from(Vec::from_iter(arguments))
    else {
        eprintln!("corten traffic serves DNS and the Ingress; `corten up` and `corten join` start it");
        return ExitCode::FAILURE;
    };
    let level = level.to_string_lossy().parse().unwrap_or(LevelFilter::INFO);
    let log = tracing_subscriber::fmt().with_max_level(level).with_writer(io::stderr).with_ansi(false);
    log.without_time().with_target(false).log_internal_errors(false).init();
    match start(run_directory.as_ref(), data_directory.as_ref()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("the traffic process has failed: {}", go_compat::with_causes(&error));
            ExitCode::FAILURE
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("giving up its privileges")]
    Sandbox(#[source] io::Error),
    #[error("creating its control socket")]
    ControlSocket(#[source] io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    System(#[from] nix::Error),
    #[error(transparent)]
    Task(#[from] tasks::Failure),
}

fn start(run_directory: &Path, data_directory: &Path) -> Result<(), Error> {
    // The terminal's signals are for the root process.
    nix::unistd::setsid()?;
    // So are those of `pkill -x corten`.
    nix::sys::prctl::set_name(c"corten-traffic")?;
    // A line is dropped if the root process does not read.
    fcntl(io::stderr(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    // The worker thread is the DNS's. This one reads the configuration, which can take a while.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("dns")
        .enable_all()
        .build()?;
    let result = runtime.block_on(async {
        let first = Channel::new(UnixSeqpacket::try_from(io::stdin().as_fd().try_clone_to_owned()?)?);
        let mut drain_signal = signal(SignalKind::from_raw(DRAIN_SIGNAL as i32))?;
        let control = control_socket(run_directory).map_err(Error::ControlSocket)?;
        let data_directory =
            File::options().read(true).custom_flags(OFlag::O_PATH.bits()).open(data_directory)?;
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let open_files = shedding::open_files();
        let resources = Resources { proxy_threads: (cpus - 1).clamp(1, MAX_PROXY_THREADS), open_files };
        // They are read once, and that must be now.
        tls::system_roots();
        sandbox::enter().map_err(Error::Sandbox)?;
        linux::memory::release_program_pages();

        let (tasks, access_log) = (Tasks::new(CancellationToken::new()), Arc::<PendingLines>::default());
        let services = RefCell::new(Services::new(resources, access_log.clone(), &tasks));
        let process =
            Process { services, access_log, channel: RefCell::new(Arc::new(first)), data_directory };
        let drain = async {
            drain_signal.recv().await;
            let drained = process.services.borrow_mut().drain();
            let _ = timeout(MAX_DRAIN, drained).await;
            let (channel, last) =
                (process.channel.borrow().clone(), Report::AccessLog(process.access_log.take()));
            let _ = timeout(FLUSH_TIMEOUT, channel.send(&last, &[])).await;
        };
        tokio::select! {
            result = process.serve_root_processes(control) => Ok(result?),
            () = drain => Ok(()),
            () = tasks.shutdown().cancelled() => Ok(tasks.result()?),
        }
    });
    runtime.shutdown_background();
    result
}

fn control_socket(run_directory: &Path) -> io::Result<UnixSeqpacketListener> {
    DirBuilder::new().recursive(true).mode(0o700).create(run_directory)?;
    let path = control_socket_path(run_directory, std::process::id());
    // A process that had this ID may have left one.
    let _ = std::fs::remove_file(&path);
    UnixSeqpacketListener::bind(path)
}

struct Process {
    services: RefCell<Services>,
    access_log: Arc<PendingLines>,
    /// To the latest root process.
    channel: RefCell<Arc<Channel>>,
    data_directory: File,
}

impl Process {
    /// Obeys one root process after the other. Returns if none can ever need this process again.
    async fn serve_root_processes(&self, mut control: UnixSeqpacketListener) -> io::Result<()> {
        let mut has_listened = false;
        loop {
            let (channel, is_root) = (self.channel.borrow().clone(), Notify::new());
            tokio::select! {
                result = self.obey(&channel, &is_root, &mut has_listened) => result?,
                () = async { is_root.notified().await; self.send_access_log(&channel).await } => {}
            }
            if !has_listened {
                return Ok(());
            }
            let next = loop {
                match timeout(ORPHAN_CHECK_INTERVAL, control.accept()).await {
                    Ok(Ok(next)) => break next,
                    // Such as for lack of descriptors.
                    Ok(Err(_)) => sleep(ORPHAN_CHECK_INTERVAL / 20).await,
                    Err(_) if sandbox::is_deleted(&self.data_directory)? => return Ok(()),
                    Err(_) => {}
                }
            };
            self.channel.replace(Arc::new(Channel::new(next)));
        }
    }

    /// Returns when the root process is gone.
    async fn obey(&self, channel: &Channel, is_root: &Notify, has_listened: &mut bool) -> io::Result<()> {
        while let Ok((command, sockets)) = channel.receive(usize::MAX).await {
            if !matches!(command, Command::Status) {
                is_root.notify_one();
            }
            let (report, sockets) = match command {
                Command::Apply(section, changes) => {
                    self.services.borrow_mut().apply(section, &changes);
                    continue;
                }
                Command::Listen(listeners) => {
                    self.services.borrow_mut().listen(listeners, sockets)?;
                    *has_listened = true;
                    (Report::Listening, Vec::new())
                }
                Command::Metrics => (Report::Metrics(self.services.borrow().metrics()), Vec::new()),
                Command::Ping => {
                    let ping = self.services.borrow().ping();
                    ping.await;
                    (Report::Pong, Vec::new())
                }
                Command::Status => (Report::Status(self.services.borrow().serving()), Vec::new()),
                Command::HandOver => (Report::Sockets, self.services.borrow().sockets()),
            };
            // The next receive notices a failure.
            let _ = channel.send(&report, &sockets).await;
        }
        Ok(())
    }

    /// Returns when the root process is gone.
    async fn send_access_log(&self, channel: &Channel) {
        while channel.send(&Report::AccessLog(self.access_log.next().await), &[]).await.is_ok() {}
    }
}
