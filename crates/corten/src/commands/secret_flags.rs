//! Keeps the secret flags of `up`, `join` and `install` from other users of the machine.

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;

use anyhow::{Context, Result};
use machine::resolve::arguments::{Source, Sources};
use settings::problems::{Problem, Problems};
use settings::{Directory, s3_secrets};

/// If the command line has a secret, re-executes this program with it in the environment instead. Any user
/// can read a process's command line.
pub fn move_to_environment() -> Result<()> {
    let mut words = std::env::args_os();
    let name = words.next().unwrap_or_default();
    let (others, variables) = s3_secrets::split_command_line(words);
    if variables.is_empty() {
        return Ok(());
    }
    let program = std::env::current_exe().context("finding this program")?;
    let error = std::process::Command::new(program).arg0(name).args(others).envs(variables).exec();
    Err(error).context("restarting without the secret on the command line")
}

/// Reports each configuration file and token file that has a secret and that all users can read.
pub fn report_readable_files(directory: &Directory, sources: &Sources) {
    for (key, setting) in &sources.settings {
        let (key, file) = match (key.strip_suffix("-file"), &setting.source, &setting.values[..]) {
            (Some(key), _, [file]) if s3_secrets::is_secret(key) => (key, file.as_str()),
            (None, Source::File(place), _) if s3_secrets::is_secret(key) => {
                (key.as_str(), place.rsplit_once(':').map_or(place.as_str(), |(file, _line)| file))
            }
            _ => continue,
        };
        let others_may =
            |path: &Path, bit| path.metadata().is_ok_and(|it| it.permissions().mode() & bit != 0);
        let path = Path::new(file);
        if others_may(path, 0o004) && path.ancestors().skip(1).all(|parent| others_may(parent, 0o001)) {
            let remedy = format!("chmod 600 {}", go_compat::shell_quote(file));
            Problems::of(directory).report(&Problem::warning(
                file,
                format!("it has {key}, and all users can read it"),
                remedy,
            ));
        }
    }
}
