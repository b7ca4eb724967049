//! What one run of a command costs.

use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result};

use crate::packages;
use crate::run::run;

/// Wall time in milliseconds, CPU time in milliseconds, and peak memory in MiB.
pub type Cost = [f64; 3];
pub const WALL: (usize, &str) = (0, "wall time, ms");
pub const CPU: (usize, &str) = (1, "CPU time, ms");
pub const MEMORY: (usize, &str) = (2, "peak memory, MiB");

/// In milliseconds. The command's output is discarded.
pub fn wall_time(command: &mut Command) -> Result<f64> {
    let start = Instant::now();
    run(command.stdin(Stdio::null()).stdout(Stdio::null()))?;
    Ok(start.elapsed().as_secs_f64() * 1e3)
}

/// Runs the command's program, with its arguments and variables, under `time`.
pub fn cost(command: &Command) -> Result<Cost> {
    let report = tempfile::NamedTempFile::new()?;
    let mut time = Command::new(packages::find("time")?);
    time.args(["--format=%U %S %M", "--output"]).arg(report.path());
    time.arg(command.get_program()).args(command.get_args());
    time.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let wall = wall_time(&mut time)?;
    let text = std::fs::read_to_string(report.path())?;
    let numbers: Vec<f64> = text.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let [user, system, kib] = numbers[..].try_into().ok().with_context(|| format!("time printed {text}"))?;
    Ok([wall, (user + system) * 1e3, kib / 1024.0])
}
