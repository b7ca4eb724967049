//! Runs the machine's network tools.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a program with `input` on stdin, and returns its output. If it fails, the error includes its message.
pub async fn output(program: &str, args: &[&str], input: &str) -> linux::Result<String> {
    let mut command = linux::program::command(program);
    command.args(args);
    let result = output_of(command, input).await;
    result.map_err(|error| linux::Error::new(format!("running {program} {}", args.join(" ")), error))
}

/// Like [`output`], for a command that needs more than arguments.
pub async fn output_of(mut command: Command, input: &str) -> io::Result<String> {
    let run = async {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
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
        // CNI plugins print their errors to stdout.
        let message = if output.stderr.is_empty() { &output.stdout } else { &output.stderr };
        Err(io::Error::other(match String::from_utf8_lossy(message).trim() {
            "" => output.status.to_string(),
            reason => reason.to_owned(),
        }))
    };
    tokio::time::timeout(TIMEOUT, run).await.unwrap_or_else(|late| Err(late.into()))
}
