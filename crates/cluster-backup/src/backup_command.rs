//! Runs `corten backup` and `corten volume move` for a server, as processes of their own. So the server's process never
//! holds a repository's index or key.

use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};

use anyhow::{Context, Result, bail};
use process::environment::own_program;
use settings::Directory;
use tokio::process::{Child, Command};

/// The exit code for a backup or a restore that lacks something.
pub const PARTIAL: i32 = 3;

#[derive(Clone, PartialEq, Eq)]
pub struct RepositoryAccess {
    pub location: String,
    pub password_file: PathBuf,
}

/// The process is killed when its [`Child`] is dropped. A backup's guard then thaws the pods.
pub fn new(directory: &Directory, arguments: &[&str], repository: Option<&RepositoryAccess>) -> Command {
    let mut command = Command::new(own_program());
    command.args(arguments).arg("--data-dir").arg(&directory.root);
    if let Some(RepositoryAccess { location, password_file }) = repository {
        command.args(["--repository", location, "--password-file"]).arg(password_file);
    }
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Consumes the command, which holds its end of any pipe open.
pub fn spawn(mut command: Command) -> Result<Child> {
    let child = command.spawn().context("starting the command")?;
    // It must not share the server's protection from the OOM killer. It may have exited already.
    let _ = child.id().map(|pid| linux::process::set_oom_score_adj(Some(pid), 0));
    Ok(child)
}

/// Fails with the command's own error, which is among `lines`. A partial result is no failure.
pub fn result<'a>(status: ExitStatus, lines: impl DoubleEndedIterator<Item = &'a str>) -> Result<()> {
    if matches!(status.code(), Some(0 | PARTIAL)) {
        return Ok(());
    }
    match lines.rev().find_map(|line| line.strip_prefix("corten: ")) {
        Some(error) => bail!("{error}"),
        None => bail!("the command ended with {status}"),
    }
}

/// Its standard output, and its [`result`].
pub async fn output(mut command: Command) -> Result<(String, Result<()>)> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = spawn(command)?.wait_with_output().await.context("waiting for the command")?;
    let result = result(output.status, String::from_utf8_lossy(&output.stderr).lines());
    Ok((String::from_utf8_lossy(&output.stdout).into_owned(), result))
}
