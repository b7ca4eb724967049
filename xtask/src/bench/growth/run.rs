//! Times the features of one group at one size.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::bench::testbed::TICKS;
use crate::bench::traffic::median;

/// A feature is repeated for this long, and at least [`MIN_ROUNDS`] times unless that exceeds [`MAX_DURATION`].
const MIN_DURATION: Duration = Duration::from_millis(300);
const MAX_DURATION: Duration = Duration::from_millis(1000);
const MIN_ROUNDS: usize = 3;
/// The cluster has settled when it uses at most one clock tick in this interval.
const SETTLE_INTERVAL: Duration = Duration::from_millis(100);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The input that grows, such as 100 files, and whether the job grows with it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Size {
    pub count: usize,
    pub unit: String,
    pub is_the_job: bool,
}

impl Size {
    /// The job stays the same, among more of these.
    pub fn among(count: usize, unit: &str) -> Size {
        Size { count, unit: unit.to_owned(), is_the_job: false }
    }

    /// The job is to handle each of these.
    pub fn of(count: usize, unit: &str) -> Size {
        Size { count, unit: unit.to_owned(), is_the_job: true }
    }
}

#[derive(Serialize, Deserialize)]
pub struct Measurement {
    pub feature: String,
    pub size: Size,
    /// The median of the rounds.
    pub wall_millis: f64,
    /// The mean of the rounds, of the client and the cluster together.
    pub cpu_millis: f64,
}

pub struct Run {
    pub program: PathBuf,
    /// The factor of all sizes.
    pub scale: usize,
    pub measurements: Vec<Measurement>,
}

/// Times the part of a round that is the feature, without its preparation and its check.
#[derive(Default)]
pub struct Stopwatch {
    wall_millis: Vec<f64>,
    cpu_seconds: f64,
}

impl Stopwatch {
    /// How many rounds came before this one.
    pub fn round(&self) -> usize {
        self.wall_millis.len()
    }

    pub fn time<T>(&mut self, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let (cpu_before, begin) = (cpu_seconds_of_others()?, Instant::now());
        let result = action()?;
        self.wall_millis.push(begin.elapsed().as_secs_f64() * 1e3);
        self.cpu_seconds += cpu_seconds_of_others()? - cpu_before;
        Ok(result)
    }
}

impl Run {
    pub fn new(program: PathBuf, scale: usize) -> Run {
        Run { program, scale, measurements: Vec::new() }
    }

    /// `round` calls [`Stopwatch::time`] once, and fails if the feature has not done its job.
    pub fn repeat(
        &mut self,
        feature: &str,
        size: &Size,
        mut round: impl FnMut(&mut Stopwatch) -> Result<()>,
    ) -> Result<()> {
        self.all_rounds(feature, size, |watch| {
            let begin = Instant::now();
            while begin.elapsed() < if watch.round() < MIN_ROUNDS { MAX_DURATION } else { MIN_DURATION } {
                round(watch)?;
            }
            Ok(())
        })
    }

    /// As [`Run::repeat`], for a feature that cannot be repeated at will. `rounds` times each round.
    pub fn all_rounds(
        &mut self,
        feature: &str,
        size: &Size,
        rounds: impl FnOnce(&mut Stopwatch) -> Result<()>,
    ) -> Result<()> {
        settle()?;
        let mut watch = Stopwatch::default();
        rounds(&mut watch).with_context(|| format!("measuring {feature}"))?;
        let cpu_millis = watch.cpu_seconds * 1e3 / watch.round() as f64;
        let wall_millis = median(watch.wall_millis);
        println!("    {feature}, {} {}: {wall_millis:.1} ms, CPU {cpu_millis:.1} ms", size.count, size.unit);
        let (feature, size) = (feature.to_owned(), size.clone());
        self.measurements.push(Measurement { feature, size, wall_millis, cpu_millis });
        Ok(())
    }

    /// Repeats an action whose output must contain a text a number of times.
    pub fn output(
        &mut self,
        feature: &str,
        size: &Size,
        action: impl Fn() -> Result<String>,
        (text, count): (&str, usize),
    ) -> Result<()> {
        self.repeat(feature, size, |watch| expect(&watch.time(&action)?, text, count))
    }
}

/// Fails unless `output` contains `text` exactly `count` times.
pub fn expect(output: &str, text: &str, count: usize) -> Result<()> {
    let found = output.matches(text).count();
    anyhow::ensure!(found == count, "the output has {text:?} {found} times, not {count}: {output:.1000}");
    Ok(())
}

/// Waits for the work that earlier steps have left to the controllers.
fn settle() -> Result<()> {
    let begin = Instant::now();
    loop {
        let before = cpu_seconds_of_others()?;
        std::thread::sleep(SETTLE_INTERVAL);
        if (cpu_seconds_of_others()? - before) * TICKS < 1.5 || begin.elapsed() > SETTLE_TIMEOUT {
            return Ok(());
        }
    }
}

/// The CPU time of all other processes of this PID namespace, including those that have exited.
fn cpu_seconds_of_others() -> Result<f64> {
    let own = std::process::id();
    let ticks = |entry: std::fs::DirEntry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let text = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        // After the name: utime and stime are the 12th and 13th fields, and those of reaped children follow.
        let times =
            text.rsplit_once(')')?.1.split_whitespace().take(15).skip(if pid == own { 13 } else { 11 });
        times.map(|time| time.parse::<f64>().ok()).sum::<Option<f64>>()
    };
    Ok(std::fs::read_dir("/proc").context("listing /proc")?.flatten().filter_map(ticks).sum::<f64>() / TICKS)
}
