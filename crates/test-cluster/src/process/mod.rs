//! A cluster's background process, and the jobs that need the user's namespace.

pub(crate) mod node;
mod ports;
mod readiness;
mod real;
mod simulated;

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::{Arc, PoisonError, RwLock};

use anyhow::{Context, Result, bail, ensure};
use process::environment::own_program;
use serde_json::{Value, json};
use test_machine::{single_threaded, user_namespace};

use crate::cluster::OWNER_LOCK;
use crate::control::{self, Launch, Request};
use crate::home::names_in;
use crate::snapshots::{data_of, lock_for_reading};
use crate::{Cluster, Home, contexts, removal};
use real::RealCluster;
use simulated::Simulation;

/// The first argument of these processes.
pub const COMMAND: &str = "test-cluster";

/// The exit code of a process that has replied with the cause.
pub(crate) const FAILED_TO_START: u8 = 3;

pub(crate) const NO_CONTAINERS: &str = "a simulated cluster runs no containers, so this needs real nodes";

/// Each takes one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// The directory of a cluster.
    Serve,
    /// The same, for one that is abandoned.
    Delete,
    Remove,
    /// A home.
    Prune,
}

impl Job {
    const ALL: [Job; 4] = [Job::Serve, Job::Delete, Job::Remove, Job::Prune];

    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    fn add_to(self, mut command: Command, path: &Path) -> Command {
        command.arg(COMMAND).arg(self.name()).arg(path);
        command
    }
}

pub(crate) fn serve_command(cluster: &Cluster) -> Command {
    if cluster.spec().simulated {
        let mut command = Command::new(own_program());
        std::os::unix::process::CommandExt::arg0(&mut command, "corten");
        return Job::Serve.add_to(command, &cluster.directory);
    }
    user_namespace::in_delegated_scope(Job::Serve.add_to(single_threaded(&own_program()), &cluster.directory))
}

/// Runs a job as the owner of all the user's files, and returns its output.
pub(crate) fn run_as_owner(job: Job, path: &Path) -> Result<String> {
    let output = job.add_to(single_threaded(&own_program()), path).stdin(Stdio::null()).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", errors.trim().trim_start_matches("corten: "));
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The entry point, with the arguments after [`COMMAND`].
pub fn main(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let (job, path) =
        (arguments.next().unwrap_or_default(), PathBuf::from(arguments.next().unwrap_or_default()));
    let result = match Job::ALL.into_iter().find(|it| *it.name() == job) {
        Some(Job::Serve) => serve(&path),
        Some(Job::Delete) => delete_if_abandoned(&path),
        Some(Job::Remove) => become_owner().and_then(|()| removal::remove_tree(&path)),
        Some(Job::Prune) => prune(&path),
        None => Err(anyhow::anyhow!("this command is for Corten's own use")),
    };
    if let Err(error) = &result {
        eprintln!("corten: {error:#}");
    }
    if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn become_owner() -> Result<()> {
    if linux::is_root() { Ok(()) } else { user_namespace::enter() }
}

fn open(directory: &Path) -> Result<Option<Cluster>> {
    let (home, name) =
        directory.ancestors().nth(2).zip(directory.file_name()).context("not a cluster's directory")?;
    Cluster::open(&Home::at(home)?, &name.to_string_lossy())
}

fn delete_if_abandoned(directory: &Path) -> Result<()> {
    open(directory)?.filter(Cluster::is_abandoned).map_or(Ok(()), |cluster| cluster.delete())
}

fn prune(home: &Path) -> Result<()> {
    let home = Home::at(home)?;
    if !names_in(&home.images())?.is_empty() {
        become_owner()?;
    }
    let mut users = Vec::new();
    for name in names_in(&home.clusters_directory())? {
        let cluster = home.clusters_directory().join(name);
        users.extend([data_of(&cluster), data_of(&cluster.join("snapshot"))]);
    }
    users.extend(
        names_in(&home.snapshots_directory())?.iter().map(|it| data_of(&home.snapshots_directory().join(it))),
    );
    let users = Vec::from_iter(users.iter().map(|data| data.join(real::IMAGES)).filter(|it| it.exists()));
    let freed = image_store::shared::prune(&home.images(), &users)?;
    println!("freed {:.1} MB", freed.bytes as f64 / 1e6);
    Ok(())
}

enum Backend {
    Real(Box<RealCluster>),
    Simulated(Box<Simulation>),
}

/// The standard input is the connection to the command that waits for the start. The standard output is the cluster's
/// lock, which is thus held until the process has exited.
fn serve(directory: &Path) -> Result<()> {
    // Neither a terminal's signals nor the end of a pipeline may depend on this process.
    nix::unistd::setsid().context("leaving the terminal")?;
    close_inherited_files()?;
    std::env::set_current_dir("/")?;
    let launcher = UnixStream::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
    let (listener, backend) = match start(directory, control::receive(&launcher)?) {
        Ok((listener, backend, notices)) => {
            control::reply(&launcher, &Ok(notices));
            (listener, Arc::new(RwLock::new(backend)))
        }
        Err(error) => {
            tracing::error!("{error:#}");
            process::logging::flush();
            control::reply::<()>(&launcher, &Err(error));
            std::process::exit(FAILED_TO_START.into());
        }
    };
    drop(launcher);
    for stream in listener.incoming() {
        let backend = backend.clone();
        match stream {
            Ok(stream) => drop(std::thread::spawn(move || {
                // A connection without a request only looks whether the cluster runs.
                if let Ok(request) = control::receive(&stream) {
                    control::reply(&stream, &handle(&backend, request));
                }
            })),
            Err(error) => {
                tracing::warn!("accepting a command: {error}");
                std::thread::sleep(std::time::Duration::from_secs(1));
            }
        }
    }
    Ok(())
}

fn close_inherited_files() -> Result<()> {
    let names = std::fs::read_dir("/proc/self/fd")?.flatten().map(|entry| entry.file_name());
    let descriptors = Vec::from_iter(names.filter_map(|name| name.to_str()?.parse::<i32>().ok()));
    for descriptor in descriptors.into_iter().filter(|it| *it > 2) {
        // One of them was the listing's own.
        let _ = nix::unistd::close(descriptor);
    }
    Ok(())
}

fn start(directory: &Path, Launch { from }: Launch) -> Result<(UnixListener, Backend, Vec<String>)> {
    let cluster = open(directory)?.context("the cluster has been deleted")?;
    let _ = std::fs::remove_file(cluster.socket());
    let listener = UnixListener::bind(cluster.socket()).context("listening for commands")?;
    let is_root = linux::is_root();
    if !cluster.spec().simulated {
        become_owner()?;
    }
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    linux::process::raise_open_files()?;
    process::logging::start("info", Some(&cluster.log_file()))?;
    if !cluster.spec().durable {
        linux::disk::skip_syncs();
    }
    watch_owner(&cluster)?;
    if cluster.spec().simulated {
        let simulation = Simulation::start(cluster, from.as_deref())?;
        return Ok((listener, Backend::Simulated(Box::new(simulation)), Vec::new()));
    }
    let (real, notices) = RealCluster::start(cluster, from.as_deref(), is_root)?;
    Ok((listener, Backend::Real(Box::new(real)), notices))
}

/// Has a temporary cluster deleted once its creator has exited. That takes another process, since it kills this one.
fn watch_owner(cluster: &Cluster) -> Result<()> {
    let owner = crate::home::open(&cluster.directory.join(OWNER_LOCK))?;
    let (directory, cluster) = (cluster.directory.clone(), open(&cluster.directory)?);
    std::thread::spawn(move || {
        if owner.lock_shared().is_ok() && cluster.is_some_and(|cluster| cluster.is_abandoned()) {
            let mut deletion = Job::Delete.add_to(single_threaded(&own_program()), &directory);
            let status = deletion.stdin(Stdio::null()).stdout(Stdio::null()).status();
            tracing::error!("deleting the abandoned cluster has failed: {status:?}");
        }
    });
    Ok(())
}

fn handle(backend: &RwLock<Backend>, request: Request) -> Result<Value> {
    if let Request::Reset(snapshot) = &request {
        let _reader = lock_for_reading(snapshot)?;
        return match &mut *backend.write().unwrap_or_else(PoisonError::into_inner) {
            Backend::Real(real) => real.reset(snapshot).map(|notices| json!(notices)),
            Backend::Simulated(simulation) => simulation.reset(snapshot).map(|()| json!([])),
        };
    }
    match &*backend.read().unwrap_or_else(PoisonError::into_inner) {
        Backend::Real(real) => real.handle(request),
        Backend::Simulated(simulation) => simulation.handle(request),
    }
}

/// Writes the cluster's own kubeconfig, with the CA and the administrator of another.
fn write_kubeconfig(cluster: &Cluster, port: u16, source: &[u8]) -> Result<()> {
    let document = contexts::own_document(&cluster.record, port, &kubeconfig::parse(source)?);
    let text = apimachinery::codec::yaml::to_string(&document);
    linux::file::replace_state(&cluster.kubeconfig_file(), text.as_bytes(), 0o600)
        .context("writing the kubeconfig")
}

/// Runs `work` for each item on a thread of its own. Fails with the first item's error, once all have ended.
pub(crate) fn in_parallel<T: Send, R: Send, C: FromIterator<R>>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<R> + Sync,
) -> Result<C> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(items.into_iter().map(|item| scope.spawn(|| work(item))));
        let join = |thread: std::thread::ScopedJoinHandle<'_, Result<R>>| match thread.join() {
            Ok(result) => result,
            Err(_) => bail!("a thread has panicked; see the cluster's log"),
        };
        threads.into_iter().map(join).collect()
    })
}
