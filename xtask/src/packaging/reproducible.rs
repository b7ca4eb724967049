//! Keeps the time, the user's settings and the machine out of the packages.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use anyhow::Result;

use crate::run::{command, output, root, run};

/// The time of every packaged file, in seconds: `SOURCE_DATE_EPOCH`, or that of the commit.
pub fn epoch() -> u64 {
    static EPOCH: LazyLock<u64> = LazyLock::new(|| {
        let of_commit = || output(command("git", &["log", "-1", "--format=%ct"]).current_dir(root())).ok();
        // `git archive` gives every file the time of its commit.
        let of_file =
            || root().join("Cargo.toml").metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok();
        let text = std::env::var("SOURCE_DATE_EPOCH").ok().or_else(of_commit);
        text.and_then(|text| text.trim().parse().ok()).or_else(|| Some(of_file()?.as_secs())).unwrap_or(0)
    });
    *EPOCH
}

/// [`epoch`] in a format of `date`.
pub fn date(format: &str) -> Result<String> {
    Ok(output(&mut tool("date", &[&format!("--date=@{}", epoch()), format]))?.trim().to_owned())
}

/// A command without the locale, time zone and settings of the user, such as `TAR_OPTIONS` and `~/.rpmmacros`.
pub fn tool(program: &str, args: &[&str]) -> Command {
    let mut tool = Command::new(program);
    tool.args(args)
        .env_clear()
        .envs(std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "TMPDIR"));
    tool.envs([("LC_ALL", "C"), ("TZ", "UTC"), ("HOME", "/nonexistent")]);
    tool.env("SOURCE_DATE_EPOCH", epoch().to_string());
    tool
}

/// Gives all files of a tree the mode 755 or 644, and the time [`epoch`].
pub fn normalize(top: &Path) -> Result<()> {
    run(tool("chmod", &["-R", "u=rwX,go=rX,ug-s"]).arg(top))?;
    let touch = ["-exec", "touch", "--no-dereference", &format!("--date=@{}", epoch()), "{}", "+"];
    run(tool("find", &[]).arg(top).args(touch))
}

/// Writes a tar archive whose one top directory `fill` creates, and is named as the archive is.
pub fn write_tar<T>(file: &Path, fill: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let (stage, name) = (tempfile::tempdir()?, file.file_stem().unwrap_or_default());
    let result = fill(&stage.path().join(name))?;
    normalize(&stage.path().join(name))?;
    let mut tar =
        tool("tar", &["--format=gnu", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "-cf"]);
    run(tar.arg(std::path::absolute(file)?).arg("-C").arg(stage.path()).arg(name)).map(|()| result)
}
