//! Connects a session to standard input, output and error.
//!
//! Reading and writing them blocks, so each has a thread: output that waits for a pager holds up neither the
//! input nor the pings.

use std::io::{self, IsTerminal as _, Read as _};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use streaming::remote_command::client::Output;
use streaming::remote_command::{Input, Streams};
use tokio::sync::mpsc;
use tree::Value;

use super::detach_keys::DetachKeys;
use super::session::{Process, Session};
use super::terminal::{self, RawMode};
use crate::error::os_message;
use crate::{Context, Result, errln, output};

pub const BLOCK_BYTES: usize = 32 << 10;
/// How often a standard input in non-blocking mode is tried.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// containerd detaches the outputs when an attached standard input ends. If that happens before it has attached
/// them, the session never ends. So the input stays open for at least this long.
const SHORTEST_ATTACHMENT: Duration = Duration::from_millis(200);

/// The streams for `-i` and `-t`. A terminal needs standard input, and carries standard error in its output.
pub fn choose_streams(stdin: bool, wants_tty: bool, quiet: bool) -> Streams {
    let tty = stdin && wants_tty && io::stdin().is_terminal();
    if stdin && wants_tty && !tty && !quiet {
        errln!("Unable to use a TTY - input is not a terminal or the right kind of file");
    }
    Streams { stdin, stdout: true, stderr: !tty, tty }
}

/// Runs a session to its end.
pub fn run(
    context: &Context,
    pod: &Value,
    container: &str,
    process: &Process,
    streams: Streams,
    detach_keys: Option<DetachKeys>,
) -> Result<()> {
    let Session { inputs, outputs, outcome } = Session::open(context, pod, container, process, streams)?;
    let _raw_mode = streams.tty.then(RawMode::enter).transpose()?;
    let printer = print_outputs(outputs)?;
    let result = context.block_on(async {
        if streams.tty {
            // The first size goes before any input, so that a command that is typed ahead sees it.
            terminal::report_sizes(inputs.clone(), matches!(process, Process::Attach)).await;
        }
        if streams.stdin {
            let shortest =
                if matches!(process, Process::Attach) { SHORTEST_ATTACHMENT } else { Duration::ZERO };
            // Nothing can interrupt the read, so this thread is not joined.
            thread::Builder::new().spawn(move || forward_stdin(&inputs, detach_keys, shortest))?;
        }
        io::Result::Ok(outcome.wait().await)
    })?;
    let _ = printer.join();
    Ok(result?)
}

/// The thread ends with the session.
pub fn print_outputs(mut outputs: mpsc::Receiver<Output>) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().spawn(move || {
        while let Some(received) = outputs.blocking_recv() {
            match received {
                Output::Stdout(bytes) => output::write(&bytes),
                Output::Stderr(bytes) => output::write_error(&bytes),
            }
            output::flush();
        }
    })
}

/// Detaching only closes standard input, as upstream: the container runtime then ends the session.
fn forward_stdin(inputs: &mpsc::Sender<Input>, mut detach_keys: Option<DetachKeys>, shortest: Duration) {
    let start = Instant::now();
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        let typed = match io::stdin().read(&mut block) {
            Ok(0) => break,
            Ok(length) => &block[..length],
            Err(error) if matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock) => {
                thread::sleep(RETRY_INTERVAL);
                continue;
            }
            Err(error) => {
                errln!("error: read /dev/stdin: {}", os_message(&error));
                break;
            }
        };
        let (bytes, detaches) =
            detach_keys.as_mut().map_or_else(|| (typed.to_vec(), false), |keys| keys.filter(typed));
        if (!bytes.is_empty() && inputs.blocking_send(Input::Data(Bytes::from(bytes))).is_err()) || detaches {
            break;
        }
    }
    thread::sleep(shortest.saturating_sub(start.elapsed()));
    // The session may have ended already.
    let _ = inputs.blocking_send(Input::End);
}
