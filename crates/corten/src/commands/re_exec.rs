//! Replaces a running server's process by a new start.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;

use ordered::CollectOrdered;

/// Executes the command, whose program is a path, under this process's name. It returns only on failure.
///
/// `CommandExt::exec` would first stop ignoring SIGPIPE, so that a write of any other thread to a closed
/// connection could kill the process.
pub fn run(command: &Command) -> io::Error {
    let Err(error) = execve(command);
    error
}

fn execve(command: &Command) -> io::Result<std::convert::Infallible> {
    let c_string = |text: &OsStr| CString::new(text.as_bytes());
    let name = std::env::args_os().next().unwrap_or_default();
    let arguments: Result<Vec<_>, _> =
        std::iter::once(&*name).chain(command.get_args()).map(c_string).collect();
    let mut variables: BTreeMap<OsString, Option<OsString>> =
        std::env::vars_os().map(|(name, value)| (name, Some(value))).collect_map();
    variables.extend(command.get_envs().map(|(name, value)| (name.to_owned(), value.map(OsStr::to_owned))));
    let variables: Result<Vec<_>, _> = variables
        .into_iter()
        .filter_map(|(name, value)| Some(c_string(&[name, value?].join(OsStr::new("=")))))
        .collect();
    nix::unistd::execve(&c_string(command.get_program())?, &arguments?, &variables?).map_err(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sigpipe_stays_ignored() {
        let ignored = || {
            let status = std::fs::read_to_string("/proc/self/status").unwrap();
            status.lines().find(|line| line.starts_with("SigIgn")).unwrap().to_owned()
        };
        let before = ignored();
        assert_eq!(run(&Command::new("/no/such/program")).kind(), io::ErrorKind::NotFound);
        assert_eq!(ignored(), before);
    }
}
