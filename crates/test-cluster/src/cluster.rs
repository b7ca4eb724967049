//! One cluster, as the commands see it.
//!
//! ```text
//! cluster.json   ClusterRecord        owner.lock     locked by its creator
//! state.json     State                control.sock   its process listens here
//! kubeconfig     the administrator's  cluster.log    its process's log
//! data/          all that a reset replaces
//! snapshot/      the snapshot without a name
//! ```

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ::process::environment::own_program;
use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use test_machine::{Entrance, user_namespace};

use crate::control::{self, Launch, Request};
use crate::home::{names_in, try_lock};
use crate::process::{self, node};
use crate::records::{ClusterRecord, State, Stored as _};
use crate::spec::ClusterSpec;
use crate::{Home, contexts};

pub const OWNER_LOCK: &str = "owner.lock";
pub const SOCKET: &str = "control.sock";

/// A path to an open directory that follows a rename, and is short enough for sockets.
pub fn pinned(directory: &File) -> PathBuf {
    format!("/proc/self/fd/{}", directory.as_raw_fd()).into()
}

pub struct Cluster {
    pub(crate) home: Home,
    name: String,
    pub(crate) directory: PathBuf,
    /// Keeps this apart from a later cluster with its name.
    pub(crate) handle: File,
    pub(crate) record: ClusterRecord,
    /// The lock that its creator has.
    pub(crate) owner: Option<File>,
}

impl Cluster {
    pub(crate) fn open(home: &Home, name: &str) -> Result<Option<Cluster>> {
        let directory = home.clusters_directory().join(name);
        let handle = match File::open(&directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened.with_context(|| format!("opening {}", directory.display()))?,
        };
        let record = match ClusterRecord::read(&directory) {
            Err(_) if !directory.exists() => return Ok(None),
            record => record?,
        };
        Ok(Some(Cluster {
            home: home.clone(),
            name: name.to_owned(),
            directory,
            handle,
            record,
            owner: None,
        }))
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn context(&self) -> &str {
        &self.record.context
    }

    pub fn spec(&self) -> &ClusterSpec {
        &self.record.spec
    }

    pub fn created(&self) -> Timestamp {
        self.record.created
    }

    /// As of its last start. Empty before the first.
    pub fn state(&self) -> State {
        State::read(&self.pinned()).unwrap_or_default()
    }

    /// The URL of its API server, once it has one.
    pub fn server(&self) -> Option<String> {
        let port = Some(self.state().api_port).filter(|port| *port != 0)?;
        Some(format!("https://{}", std::net::SocketAddr::new(self.spec().client_address(), port)))
    }

    pub(crate) fn pinned(&self) -> PathBuf {
        pinned(&self.handle)
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.pinned().join(SOCKET)
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    pub fn log_file(&self) -> PathBuf {
        self.directory.join("cluster.log")
    }

    /// A kubeconfig with this cluster alone.
    pub fn kubeconfig_file(&self) -> PathBuf {
        self.directory.join("kubeconfig")
    }

    /// Whether it still has its name.
    pub(crate) fn is_in_place(&self) -> bool {
        let inode = |path: &Path| path.metadata().ok().map(|it| it.ino());
        inode(&self.directory) == inode(&self.pinned())
    }

    pub fn is_running(&self) -> bool {
        UnixStream::connect(self.socket()).is_ok()
    }

    /// Whether it is temporary, and its creator has exited.
    pub(crate) fn is_abandoned(&self) -> bool {
        let has_no_owner =
            || File::open(self.pinned().join(OWNER_LOCK)).is_ok_and(|it| it.try_lock_shared().is_ok());
        // The creator may have finished since the record was read.
        self.record.is_temporary
            && has_no_owner()
            && ClusterRecord::read(&self.pinned()).is_ok_and(|record| record.is_temporary)
    }

    pub(crate) fn change_record(&self, change: impl FnOnce(&mut ClusterRecord)) -> Result<()> {
        let _home = self.home.lock()?;
        self.change_locked_record(change).map(drop)
    }

    fn change_locked_record(&self, change: impl FnOnce(&mut ClusterRecord)) -> Result<ClusterRecord> {
        ensure!(self.is_in_place(), "the cluster {} has been deleted", self.name);
        let mut record = ClusterRecord::read(&self.directory)?;
        change(&mut record);
        record.write(&self.directory).map(|()| record)
    }

    pub(crate) fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T> {
        let Ok(stream) = UnixStream::connect(self.socket()) else {
            bail!("the cluster {0} is stopped; `corten cluster start {0}` starts it", self.name);
        };
        control::exchange(&stream, request)
    }

    /// Starts its process, which takes over the lock, and waits until the cluster is ready.
    pub(crate) fn launch(&self, lock: File, from: Option<PathBuf>) -> Result<()> {
        let (own_end, its_end) = UnixStream::pair()?;
        let log =
            File::options().create(true).append(true).open(self.log_file()).context("opening its log")?;
        let mut command = process::serve_command(self);
        let mut child = command.stdin(OwnedFd::from(its_end)).stdout(lock).stderr(log).spawn()?;
        drop(command);
        let notices = control::exchange(&own_end, &Launch { from }).or_else(|error| {
            // Only a process that could not reply has written to its standard error.
            let log = fs::read_to_string(self.log_file()).unwrap_or_default();
            let has_crashed = child.wait()?.code() != Some(process::FAILED_TO_START.into());
            Err(match log.lines().last().filter(|_| has_crashed) {
                Some(line) => anyhow::anyhow!("{error}; its log ends with: {line}"),
                None => error,
            })
        });
        notices.map(print_notices)
    }

    /// Starts a stopped cluster, or the stopped nodes of one that runs.
    pub fn start(&self) -> Result<()> {
        let mut attempts = 0..100;
        // Another command may be starting or stopping it.
        while !self.is_running() {
            if let Some(lock) = try_lock(&self.pinned())? {
                ensure!(self.is_in_place(), "the cluster {} has been deleted", self.name);
                self.launch(lock, None)?;
                break;
            }
            attempts.next().with_context(|| format!("the process of {} does not respond", self.name))?;
            std::thread::sleep(Duration::from_millis(100));
        }
        self.call(&Request::StartNodes).map(print_notices)?;
        // Also if it was running: the command that has started it may have been interrupted.
        self.renew_kubeconfigs()
    }

    /// The text of [`Cluster::kubeconfig_file`].
    pub fn kubeconfig(&self) -> Result<String> {
        if self.is_running() {
            self.call::<()>(&Request::Ping)?;
        }
        fs::read_to_string(self.kubeconfig_file())
            .with_context(|| format!("the cluster {} has never started", self.name))
    }

    /// Adds its context to a kubeconfig, by default the one that kubectl uses, and selects it. Returns that file.
    pub fn export_kubeconfig(&self, file: Option<&Path>) -> Result<PathBuf> {
        let file = std::path::absolute(file.map_or_else(contexts::default_file, Path::to_owned))?;
        let own = kubeconfig::parse(self.kubeconfig()?.as_bytes())?;
        let _home = self.home.lock()?;
        // First, so that no entry is ever unknown to the deletion.
        let record = self.change_locked_record(|record| record.kubeconfigs.extend([file.clone()]))?;
        contexts::merge_into(&file, &own, &record, true).map(|()| file)
    }

    /// The port may change at a start, and the keys at a reset.
    pub(crate) fn renew_kubeconfigs(&self) -> Result<()> {
        let own = kubeconfig::read(&self.kubeconfig_file())?;
        let _home = self.home.lock()?;
        let record = ClusterRecord::read(&self.directory)?;
        for file in &record.kubeconfigs {
            // The cluster works, and so do the other files.
            if let Err(error) = contexts::merge_into(file, &own, &record, false) {
                eprintln!("warning: the context {} may be out of date: {error:#}", record.context);
            }
        }
        Ok(())
    }

    fn node(&self, name: &str) -> Result<usize> {
        let nodes = &self.spec().nodes;
        nodes.iter().position(|node| node.name == name).with_context(|| {
            let names = Vec::from_iter(nodes.iter().take(10).map(|node| node.name.as_str())).join(", ");
            format!(
                "the cluster {} has no node {name}; it has {names}{}",
                self.name,
                if nodes.len() > 10 { ", …" } else { "" }
            )
        })
    }

    /// Cuts a node's power, or starts it and waits until it is Ready.
    pub fn set_power(&self, node: &str, is_on: bool) -> Result<()> {
        self.call(&Request::SetPower { node: self.node(node)?, is_on }).map(print_notices)
    }

    /// Cuts a node off from the other nodes and the host, or connects it again.
    pub fn set_connected(&self, node: &str, is_connected: bool) -> Result<()> {
        self.call(&Request::SetConnected { node: self.node(node)?, is_connected })
    }

    /// A command that runs a program on a node, by default the first.
    pub fn command(&self, node: Option<&str>, words: Vec<String>) -> Result<Command> {
        let node = node.map_or(Ok(0), |name| self.node(name))?;
        let entrance: Entrance = self.call(&Request::Entrance { node })?;
        let mut invocation = node::invocation(self.spec(), words);
        invocation.environment.extend(std::env::var("TERM").map(|term| ("TERM".to_owned(), term)));
        Ok(user_namespace::in_delegated_scope(entrance.command(&own_program(), invocation)?))
    }

    /// Returns the cluster's new time.
    pub fn advance_clock(&self, by: Duration) -> Result<Timestamp> {
        self.call(&Request::AdvanceClock(by))
    }

    /// With a seed and a rate, or `None` for no more faults.
    pub fn set_chaos(&self, chaos: Option<(u64, f64)>) -> Result<()> {
        let body = chaos
            .map_or(serde_json::json!({}), |(seed, rate)| serde_json::json!({"seed": seed, "rate": rate}));
        self.call(&Request::Chaos(body))
    }

    /// Gives all nodes the images of an archive, and returns their names.
    pub fn load_archive(&self, archive: &Path) -> Result<Vec<String>> {
        let load = || match archive.metadata()?.is_file() {
            true => self.call(&Request::Load(archive.canonicalize()?, None)),
            // A pipe of this process, as from `<(docker save …)`.
            false => self.load_stream(File::open(archive)?),
        };
        load().with_context(|| format!("loading {}", archive.display()))
    }

    /// Copies the logs of Corten and of the containers. It works on a stopped cluster too.
    pub fn export_logs(&self, to: &Path) -> Result<()> {
        fs::create_dir_all(to).with_context(|| format!("creating {}", to.display()))?;
        fs::copy(self.log_file(), to.join("cluster.log")).context("copying the cluster's log")?;
        for name in names_in(&self.data().join("nodes"))? {
            for (from, folder) in node::LOGS {
                copy_files(&node::root(&self.data(), &name).join(from), &to.join(&name).join(folder))?;
            }
        }
        Ok(())
    }
}

/// The copies belong to the user. Links are left out, since they lead to a node's paths.
fn copy_files(from: &Path, to: &Path) -> Result<()> {
    for entry in fs::read_dir(from).into_iter().flatten().flatten() {
        let (kind, target) = (entry.file_type()?, to.join(entry.file_name()));
        if kind.is_dir() {
            copy_files(&entry.path(), &target)?;
        } else if kind.is_file() {
            match fs::create_dir_all(to).and_then(|()| fs::copy(entry.path(), &target)) {
                // A pod has been deleted, or its log rotated.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                copied => drop(copied.with_context(|| format!("copying {}", entry.path().display()))?),
            }
        }
    }
    Ok(())
}

pub(crate) fn print_notices(notices: Vec<String>) {
    notices.iter().for_each(|notice| eprintln!("{notice}"));
}
