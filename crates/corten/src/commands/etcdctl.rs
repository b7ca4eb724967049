//! `corten etcdctl`, or a link named `etcdctl` to this binary: the etcd client.

use std::ffi::OsString;
use std::io::BufRead as _;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Args;
use etcd_cli::ctl;
use ordered::CollectOrdered;
use tokio::sync::mpsc;

/// The raw arguments, which the client parses as upstream's does.
#[derive(Args)]
pub struct Flags {
    /// The etcdctl command and its flags
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    arguments: Vec<OsString>,
}

/// The arguments after the program's name, or after `etcdctl`. They bypass clap, which would drop a `--`.
fn own(arguments: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut arguments = arguments.into_iter();
    let program = arguments.next().map(std::path::PathBuf::from);
    let linked = program.is_some_and(|path| path.file_name().is_some_and(|name| name == "etcdctl"));
    arguments.skip(usize::from(!linked)).collect()
}

pub fn run() -> Result<ExitCode> {
    let arguments = own(std::env::args_os());
    if std::env::var_os("ETCDCTL_API").is_some_and(|version| version == "2") {
        return Ok(etcd_cli::ctl_v2::run(["etcdctl".into()].into_iter().chain(arguments)));
    }
    let world = ctl::World {
        variables: std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect_map(),
        input: Box::new(lines),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let code = runtime.block_on(ctl::run(arguments, world));
    // The thread that reads standard input may still be blocked.
    runtime.shutdown_background();
    Ok(code.into())
}

/// The lines of standard input, read on a separate thread.
fn lines() -> mpsc::UnboundedReceiver<bytes::Bytes> {
    let (sender, receiver) = mpsc::unbounded_channel();
    let read = move || {
        let mut input = std::io::stdin().lock();
        loop {
            let mut line = Vec::new();
            match input.read_until(b'\n', &mut line) {
                Ok(1..) if sender.send(line.into()).is_ok() => {}
                _ => return,
            }
        }
    };
    let started = std::thread::Builder::new().name("input".to_owned()).spawn(read);
    if let Err(error) = started.context("reading standard input") {
        eprintln!("corten: {error:#}");
    }
    receiver
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_command_line_is_passed_on_whole() {
        let check = |line: &str, expected: &str| {
            let own = super::own(line.split(' ').map(Into::into));
            assert_eq!(own.join(" ".as_ref()), expected, "{line}");
        };
        check("/usr/bin/corten etcdctl put a -- -1", "put a -- -1");
        check("/usr/local/bin/etcdctl put a -- -1", "put a -- -1");
        check("corten etcdctl", "");
    }
}
