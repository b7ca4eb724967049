//! `corten helm-sandbox`: runs the host's Helm where it sees none of the host's files.
//!
//! A chart can make Helm read any file, for example through a `$ref` in its schema, and a HelmChart's author reads
//! the errors. So Helm's root is a new file system in memory, with only the program and its inputs. It runs as a
//! user without privileges. It shares the host's network. The file system goes with the process, so no credential
//! is ever left on a disk.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result, ensure};
use api::ByteString;
use linux::mount::{self, Bind, Propagation};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::Signal;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{self, Gid, Uid};
use serde::{Deserialize, Serialize};

use super::command::SCRATCH;

/// The first argument with which Corten starts itself for this.
pub const COMMAND: &str = "helm-sandbox";

/// The user and group ID. As with the one before it, no account has it, so no other process can read Helm's memory.
const USER: u32 = network::policy::TRAFFIC_USER + 1;
/// Where the new root is put together. Every host has this directory, and none has Helm in it.
const MOUNT_POINT: &str = "/sys";
const PROGRAM: &str = "/helm";
const MAX_FILES_SIZE: u64 = 1 << 30;
const MAX_MEMORY: u64 = 4 << 30;

/// Arrives on standard input, as JSON.
#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub parent: u32,
    pub program: PathBuf,
    pub libraries: Vec<PathBuf>,
    /// By absolute path.
    pub files: BTreeMap<PathBuf, ByteString>,
    pub environment: BTreeMap<String, String>,
    pub commands: Vec<Vec<String>>,
}

pub fn main() -> ExitCode {
    run().unwrap_or_else(|error| {
        eprintln!("Error: starting helm: {error:#}");
        ExitCode::FAILURE
    })
}

fn run() -> Result<ExitCode> {
    let request: Request = serde_json::from_reader(std::io::stdin().lock())?;
    enter_root(&request)?;
    drop_privileges(request.parent)?;
    let helm = |arguments: &Vec<String>| {
        let mut command = Command::new(PROGRAM);
        command.arg0("helm").args(arguments).env_clear().envs(&request.environment);
        command
    };
    let (last, earlier) = request.commands.split_last().context("there is no command")?;
    for arguments in earlier {
        // `helm repo update` prints the cause of a failure on standard output.
        if !helm(arguments).stdout(std::io::stderr()).status()?.success() {
            return Ok(ExitCode::FAILURE);
        }
    }
    Err(helm(last).exec().into())
}

fn enter_root(request: &Request) -> Result<()> {
    // Corten's own score protects it from the OOM killer. Helm should go first.
    linux::process::set_oom_score_adj(None, 1000)?;
    unshare(CloneFlags::CLONE_NEWNS).context("creating a mount namespace")?;
    // Unmounts still arrive, so that Helm keeps no pod's volume busy.
    mount::set_propagation(Path::new("/"), Propagation::Slave, true)?;
    let root = Path::new(MOUNT_POINT);
    mount::tmpfs(root, Some(MAX_FILES_SIZE), 0o755)?;
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    let inside = |path: &Path| root.join(path.strip_prefix("/").unwrap_or(path));
    let create = |path: &Path, content: &[u8]| {
        let file = inside(path);
        fs::create_dir_all(file.parent().unwrap_or(root))?;
        fs::write(&file, content).map(|()| file)
    };
    fs::create_dir(inside(Path::new(SCRATCH)))?;
    fs::set_permissions(inside(Path::new(SCRATCH)), Permissions::from_mode(0o777))?;
    for (path, content) in &request.files {
        create(path, &content.0).with_context(|| format!("writing {}", path.display()))?;
    }
    let libraries = request.libraries.iter().map(|library| (library.as_path(), library.as_path()));
    for (source, target) in libraries.chain([(request.program.as_path(), Path::new(PROGRAM))]) {
        mount::bind(source, &create(target, &[])?, Bind { read_only: true, ..Bind::default() })?;
    }
    unistd::chroot(root).context("changing the root directory")?;
    Ok(unistd::chdir("/")?)
}

fn drop_privileges(parent: u32) -> Result<()> {
    setrlimit(Resource::RLIMIT_DATA, MAX_MEMORY, MAX_MEMORY).context("limiting memory")?;
    // A core dump would have the credentials.
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    let (user, group) = (Uid::from_raw(USER), Gid::from_raw(USER));
    unistd::setgroups(&[])?;
    unistd::setresgid(group, group, group)?;
    // This also clears the capabilities.
    unistd::setresuid(user, user, user).context("changing the user")?;
    prctl::set_no_new_privs()?;
    // After a crash, the next start runs Helm again, and two must not run at once. Changing the user clears this.
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    ensure!(std::os::unix::process::parent_id() == parent, "Corten has stopped");
    Ok(())
}
