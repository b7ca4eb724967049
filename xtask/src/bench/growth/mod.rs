//! `cargo xtask bench growth`: the time of each feature at a usual size and at ten times that size.
//! `docs/dev/benchmarks.md` has the table.
//!
//! Each group of features runs twice, each time with a new cluster in namespaces of its own ([`isolation`]).
//! So all the CPU time that such a run can see is the feature's, on the client and in the cluster.

mod api;
mod cluster;
mod dashboard;
mod data;
mod history;
mod images;
mod inputs;
mod kubectl;
mod node;
mod run;
mod streams;
mod table;
mod traffic;
mod why;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use self::run::{Measurement, Run};
use super::nodes::isolation;
use super::testbed;
use crate::packages;
use crate::run::step;

/// Its name, its cluster's name, and its rows.
type Group = (&'static str, &'static str, fn(&mut Run) -> Result<()>);

const SCALES: [usize; 2] = [1, 10];
/// Neighbors with the same cluster share it, because it takes long to fill. `why` breaks things, and so is the last.
const GROUPS: [Group; 15] = [
    ("api", "populated", api::measure),
    ("dashboard", "populated", dashboard::measure),
    ("kubectl", "populated", kubectl::in_a_cluster),
    ("why", "populated", why::measure),
    ("files", "files", kubectl::with_files),
    ("history", "history", history::measure),
    ("traffic", "traffic", traffic::measure),
    ("images", "images", images::measure),
    ("logs", "logs", streams::logs),
    ("exec", "exec", streams::exec_and_copy),
    ("backup", "backup", data::backup),
    ("snapshot", "snapshot", data::snapshot),
    ("manifests", "manifests", data::manifests),
    ("pods", "pods", node::pods),
    ("join", "join", node::join),
];

pub fn run(words: &[String]) -> Result<()> {
    let (mut program, mut side, mut names) = (None, None, Vec::new());
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().with_context(|| format!("{word} needs a value"));
        match word.as_str() {
            "--program" => program = Some(PathBuf::from(value()?)),
            "--side" => side = Some((value()?, value()?)),
            name if GROUPS.iter().any(|(known, ..)| *known == name) => names.push(name),
            "--help" | "-h" => {
                let groups = GROUPS.map(|(name, ..)| name).join(" ");
                println!("cargo xtask bench growth [--program FILE] [GROUP...]\n\nThe groups are: {groups}");
                return Ok(());
            }
            _ => bail!("{word} is not --program FILE or one of {}", GROUPS.map(|(name, ..)| name).join(" ")),
        }
    }
    let needs_build = program.is_none();
    let program = std::path::absolute(program.unwrap_or_else(|| testbed::PROGRAM.into()))?;
    let groups =
        Vec::from_iter(GROUPS.into_iter().filter(|(name, ..)| names.is_empty() || names.contains(name)));
    if let Some((side, _)) = side {
        return isolation::run_side(|| measure_side(side, &groups, program));
    }
    step("packages", || {
        packages::install(&[packages::BUILTIN_RUNTIME, packages::BUSYBOX, packages::CURL, packages::GROWTH])
    })?;
    if needs_build {
        step("build (release)", super::build)?;
    }
    std::fs::metadata(&program).with_context(|| format!("reading {}", program.display()))?;
    println!("{}", testbed::machine()?);
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    for name in groups.chunk_by(|one, next| one.1 == next.1).map(|sharing| sharing[0].1) {
        // A cluster that fails does not cost the rows of the others.
        match measure_cluster(name) {
            Ok(measured) => rows.extend(measured),
            Err(error) => failures.push(format!("{name}: {error:#}")),
        }
    }
    println!("\n{}\n{}", table::render(&rows), testbed::machine()?);
    anyhow::ensure!(failures.is_empty(), "these clusters have failed:\n{}", failures.join("\n"));
    Ok(())
}

fn measure_cluster(name: &str) -> Result<Vec<[Measurement; 2]>> {
    let measure = |scale: usize| -> Result<Vec<Measurement>> {
        let side = format!("{name}:{scale}");
        step(&side, || isolation::measure(&side, Path::new(".")))
    };
    let (usual, large) = (measure(SCALES[0])?, measure(SCALES[1])?);
    Ok(usual.into_iter().zip(large).map(Into::into).collect())
}

/// `side` is `CLUSTER:SCALE`.
fn measure_side(side: &str, groups: &[Group], program: PathBuf) -> Result<Vec<Measurement>> {
    let (name, scale) = side.split_once(':').context("a side is CLUSTER:SCALE")?;
    let mut run = Run::new(program, scale.parse()?);
    groups
        .iter()
        .filter(|(_, cluster, _)| *cluster == name)
        .try_for_each(|(.., measure)| measure(&mut run))?;
    Ok(run.measurements)
}
