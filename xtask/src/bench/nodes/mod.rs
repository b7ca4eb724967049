//! `cargo xtask bench kubelet` and `bench runtime`: what a node costs, beside other implementations.
//!
//! Each side of a comparison runs in a process of xtask that has namespaces of its own ([`isolation`]), with a
//! new cluster. It leaves its figures in a file, and the first process prints them side by side.

pub mod cluster;
pub mod isolation;
pub mod kubelet;
pub mod registry;
pub mod runtime;
mod standalone;
mod upstream;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::testbed;
use crate::packages;
use crate::run::step;

/// Each measure of one side, with its value.
type Figures = Vec<(String, f64)>;

const FIGURES_FILE: &str = "figures.json";

struct Options {
    program: PathBuf,
    /// The directory of upstream's programs.
    upstream: Option<PathBuf>,
    etcd: Option<PathBuf>,
    /// Few pods and short waits, to try the benchmark itself.
    is_small: bool,
    /// Set in the process that measures one side.
    side: Option<String>,
    /// The directory that all sides share.
    shared: PathBuf,
}

impl Options {
    /// In the first process, this also installs the packages and builds the programs.
    fn prepare(words: &[String]) -> Result<Options> {
        let (mut program, mut upstream, mut etcd, mut is_small) = (None, None, None, false);
        let (mut side, mut shared) = (None, PathBuf::new());
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let mut value = || words.next().with_context(|| format!("{word} needs a value"));
            match word.as_str() {
                "--program" => program = Some(std::path::absolute(value()?)?),
                "--upstream" => upstream = Some(std::path::absolute(value()?)?),
                "--etcd" => etcd = Some(std::path::absolute(value()?)?),
                "--small" => is_small = true,
                "--side" => (side, shared) = (Some(value()?.clone()), value()?.into()),
                _ => bail!("{word} is not --program FILE, --upstream DIR, --etcd FILE or --small"),
            }
        }
        if side.is_none() {
            for path in [&program, &upstream, &etcd].into_iter().flatten() {
                std::fs::metadata(path).with_context(|| format!("reading {}", path.display()))?;
            }
            step("packages", || packages::install(&[packages::CLUSTER, packages::BUSYBOX, packages::CURL]))?;
            if program.is_none() {
                step("build (release)", super::build)?;
            }
        }
        let program = program.map_or_else(|| std::path::absolute(testbed::PROGRAM), Ok)?;
        Ok(Options { program, upstream, etcd, is_small, side, shared })
    }

    fn size<T>(&self, full: T, small: T) -> T {
        if self.is_small { small } else { full }
    }

    fn wait(&self, seconds: u64) {
        std::thread::sleep(Duration::from_secs(self.size(seconds, seconds / 20)));
    }
}

/// Measures the sides in turn, and prints the table. The ratios are those of the first side to the others. A
/// side that fails does not cost the figures of the rest.
fn compare(sides: &[&str], shared: &Path) -> Result<()> {
    println!("{}", testbed::machine()?);
    let (mut columns, mut result) = (Vec::new(), Ok(()));
    for side in sides {
        match step(side, || isolation::measure(side, shared)) {
            Ok(figures) => columns.push((*side, figures)),
            Err(error) => result = result.and(Err(error.context(format!("measuring {side}")))),
        }
    }
    println!("\n{}\n{}", table(&columns), testbed::machine()?);
    result
}

fn table(columns: &[(&str, Figures)]) -> String {
    let [(first, rows), others @ ..] = columns else { return String::new() };
    let titles: String = others.iter().map(|(side, _)| format!(" {side} | ratio |")).collect();
    let mut text = format!("| measure | {first} |{titles}\n|{}\n", " --- |".repeat(2 + 2 * others.len()));
    for (measure, own) in rows {
        text += &format!("| {measure} | {own:.2} |");
        for (_, figures) in others {
            let other = figures.iter().find(|(name, _)| name == measure);
            text += &other.map_or(" | |".into(), |(_, other)| format!(" {other:.2} | {:.2} |", own / other));
        }
        text.push('\n');
    }
    text
}

fn add(figures: &mut Figures, measure: String, value: f64) {
    println!("    {measure}: {value:.2}");
    // JSON has no infinity, which is the ratio to a cost that was too small to measure.
    if value.is_finite() {
        figures.push((measure, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measure_that_a_side_lacks_has_no_ratio() {
        let ours = vec![("a".to_owned(), 1.0), ("b".to_owned(), 3.0)];
        let expected = "| measure | x | y | ratio |\n| --- | --- | --- | --- |\n| a | 1.00 | | |\n| b | 3.00 | 4.00 | 0.75 |\n";
        assert_eq!(table(&[("x", ours), ("y", vec![("b".to_owned(), 4.0)])]), expected);
    }
}
