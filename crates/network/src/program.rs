//! Runs the machine's network tools.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a program with `input` on stdin, and returns its output. If it fails, the error includes its message.
pub async fn output(program: &str, args: &[&str], input: &str) -> linux::Result<String> {
    let run = async {
        let mut command = linux::program::command(program);
        command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        let stdin = child.stdin.take();
        let write = async {
            if let Some(mut stdin) = stdin {
                // If the program stops reading, its exit status says why.
                let _ = stdin.write_all(input.as_bytes()).await;
            }
        };
        let output = tokio::join!(write, child.wait_with_output()).1?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(io::Error::other(match String::from_utf8_lossy(&output.stderr).trim() {
            "" => output.status.to_string(),
            reason => reason.to_owned(),
        }))
    };
    let result = tokio::time::timeout(TIMEOUT, run).await.unwrap_or_else(|late| Err(late.into()));
    result.map_err(|error| linux::Error::new(format!("running {program} {}", args.join(" ")), error))
}
