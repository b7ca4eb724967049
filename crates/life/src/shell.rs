//! Runs scripts, with a timeout.

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

pub const TIMEOUT: Duration = Duration::from_secs(120);

pub struct Output {
    pub is_success: bool,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// The standard output of a script that succeeded.
    pub fn checked(self, script: &str) -> Result<String> {
        ensure!(self.is_success, "`{script}` failed: {}", self.stderr.trim());
        Ok(self.stdout)
    }
}

pub fn output(command: &mut Command, timeout: Duration) -> Result<Output> {
    // Files, because a daemon that inherits a pipe would keep it open.
    let (stdout, stderr) = (tempfile::tempfile()?, tempfile::tempfile()?);
    let mut child =
        command.stdin(Stdio::null()).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).spawn()?;
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        if let Some(status) = child.try_wait()? {
            return Ok(Output { is_success: status.success(), stdout: read(stdout)?, stderr: read(stderr)? });
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    child.kill()?;
    child.wait()?;
    bail!("it has not finished after {} s: {}{}", timeout.as_secs(), read(stdout)?, read(stderr)?)
}

fn read(mut file: File) -> Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Runs a script in the calling thread's namespaces.
pub fn run(script: &str) -> Result<String> {
    let mut sh = Command::new("sh");
    output(sh.args(["-ec", &format!("PATH=$PATH:/usr/sbin:/sbin; {script}")]), TIMEOUT)?.checked(script)
}
