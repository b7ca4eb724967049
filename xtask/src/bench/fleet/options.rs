//! The command line of `cargo xtask bench fleet`.

use std::fmt;
use std::path::{PathBuf, absolute};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use crate::bench::servers::upstream::Upstream;
use crate::bench::testbed;

pub const USAGE: &str = "\
cargo xtask bench fleet [FLAG...] [SIDE:NODES[xPODS_PER_NODE]...]

SIDE is corten (corten up), servers (three of them) or upstream. The default is corten:1000 corten:10000.

  --pods-per-node N         for runs that name none; 0 for idle nodes [default: 10]
  --nodes-per-connection N  [default: 1, or as many as the limit on open files requires]
  --spread                  give the pods topology spread constraints and anti-affinity
  --phases NAME,...         after join and idle, only these: deploy, start, list, roll, flood, restart, delete
  --timeout SECONDS         after which a phase counts as not finished [default: 300]
  --program FILE            a corten that is already built
  --generator FILE          the program testkit [default: the one beside corten]
  --upstream DIR            with kube-apiserver, kube-controller-manager and kube-scheduler
  --etcd FILE               upstream's etcd";

/// In their order.
const PHASES: [&str; 9] = ["join", "idle", "deploy", "start", "list", "roll", "flood", "restart", "delete"];
const PHASES_WITH_PODS: [&str; 3] = ["deploy", "roll", "delete"];
/// The hollow nodes have addresses for this many.
const MAX_NODES: usize = 1_000_000;
/// A node holds 110, and a rollout needs some more.
const MAX_PODS_PER_NODE: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side {
    Corten,
    Servers,
    Upstream,
}

const SIDES: [(&str, Side); 3] =
    [("corten", Side::Corten), ("servers", Side::Servers), ("upstream", Side::Upstream)];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub side: Side,
    pub nodes: usize,
    pub pods_per_node: usize,
}

impl Run {
    pub fn parse(text: &str, default_pods_per_node: usize) -> Result<Run> {
        let parse = || {
            let (side, size) = text.split_once(':')?;
            let side = SIDES.iter().find(|(name, _)| *name == side)?.1;
            let (nodes, pods_per_node) = match size.split_once('x') {
                Some((nodes, pods)) => (nodes, pods.parse().ok()?),
                None => (size, default_pods_per_node),
            };
            Some(Run { side, nodes: nodes.parse().ok()?, pods_per_node })
        };
        let run = parse().with_context(|| format!("{text} is not a run, such as corten:1000\n\n{USAGE}"))?;
        ensure!((1..=MAX_NODES).contains(&run.nodes), "{text}: give 1 to {MAX_NODES} nodes");
        ensure!(
            run.pods_per_node <= MAX_PODS_PER_NODE,
            "{text}: give at most {MAX_PODS_PER_NODE} pods per node"
        );
        Ok(run)
    }

    pub fn servers(self) -> usize {
        if self.side == Side::Servers { 3 } else { 1 }
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = SIDES.iter().find(|(_, side)| *side == self.side).map_or("", |(name, _)| name);
        write!(f, "{side}:{}x{}", self.nodes, self.pods_per_node)
    }
}

pub struct Options {
    pub runs: Vec<Run>,
    /// Set in the process that measures one run.
    pub isolated_run: Option<Run>,
    pub program: PathBuf,
    pub needs_build: bool,
    pub generator: PathBuf,
    pub generator_flags: Vec<String>,
    pub upstream: Option<Upstream>,
    phases: Vec<String>,
}

impl Options {
    pub fn parse(words: &[String]) -> Result<Options> {
        let (mut program, mut generator, mut directory, mut etcd) = (None, None, None, None);
        let (mut runs, mut isolated_run, mut generator_flags) = (Vec::new(), None, Vec::new());
        let (mut pods_per_node, mut phases) = (10, Vec::from(PHASES.map(String::from)));
        let mut words = words.iter().map(String::as_str);
        while let Some(word) = words.next() {
            let mut value = || words.next().with_context(|| format!("{word} needs a value"));
            let number =
                |text: &str| text.parse::<usize>().with_context(|| format!("{word}: {text} is not a number"));
            match word {
                "--program" => program = Some(absolute(value()?)?),
                "--generator" => generator = Some(absolute(value()?)?),
                "--upstream" => directory = Some(absolute(value()?)?),
                "--etcd" => etcd = Some(absolute(value()?)?),
                "--pods-per-node" => pods_per_node = number(value()?)?,
                "--nodes-per-connection" | "--timeout" => {
                    generator_flags.push(format!("{word}={}", number(value()?)?))
                }
                "--spread" => generator_flags.push(word.to_owned()),
                "--phases" => phases = value()?.split(',').map(String::from).collect(),
                "--side" => (isolated_run, _) = (Some(Run::parse(value()?, 0)?), value()?),
                _ if word.starts_with('-') => bail!("unknown flag {word}\n\n{USAGE}"),
                _ => runs.push(word),
            }
        }
        if runs.is_empty() {
            runs = vec!["corten:1000", "corten:10000"];
        }
        let runs = runs.iter().map(|run| Run::parse(run, pods_per_node)).collect::<Result<Vec<_>>>()?;
        if let Some(phase) = phases.iter().find(|phase| !PHASES.contains(&phase.as_str())) {
            bail!("--phases: {phase} is not one of {}", PHASES.join(", "));
        }
        // The others need its pods.
        if phases.iter().any(|phase| PHASES_WITH_PODS.contains(&phase.as_str())) {
            phases.push("deploy".into());
        }
        phases.extend(["join", "idle"].map(String::from));
        let upstream = directory.zip(etcd).map(|(directory, etcd)| Upstream { directory, etcd });
        ensure!(
            upstream.is_some() || runs.iter().all(|run| run.side != Side::Upstream),
            "the side upstream needs --upstream DIR and --etcd FILE"
        );
        let needs_build = program.is_none();
        let program = program.map_or_else(|| absolute(testbed::PROGRAM), Ok)?;
        let generator = generator.unwrap_or_else(|| program.with_file_name("testkit"));
        Ok(Options { runs, isolated_run, program, needs_build, generator, generator_flags, upstream, phases })
    }

    pub fn check_files(&self) -> Result<()> {
        let own = [("--program", &self.program), ("--generator", &self.generator)];
        let upstream =
            self.upstream.iter().flat_map(|it| [("--upstream", &it.directory), ("--etcd", &it.etcd)]);
        for (flag, path) in own.into_iter().chain(upstream) {
            ensure!(path.exists(), "{} does not exist: give its place with {flag}", path.display());
        }
        Ok(())
    }

    pub fn phases(&self, run: Run) -> impl Iterator<Item = &'static str> {
        let is_possible = move |name: &&str| run.pods_per_node > 0 || !PHASES_WITH_PODS.contains(name);
        PHASES.into_iter().filter(|name| self.phases.iter().any(|phase| phase == name)).filter(is_possible)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        Options::parse(&Vec::from_iter(line.split(' ').map(String::from)))
    }

    #[test]
    fn each_run_gets_the_phases_that_it_can_have() {
        let options = parse("corten:5 servers:7x0 --pods-per-node 3 --phases delete,flood").unwrap();
        let describe = |run: &Run| format!("{run} {}", Vec::from_iter(options.phases(*run)).join(" "));
        let runs = Vec::from_iter(options.runs.iter().map(describe));
        assert_eq!(runs, ["corten:5x3 join idle deploy flood delete", "servers:7x0 join idle flood"]);
    }

    #[test]
    fn errors_say_what_to_give() {
        for (line, expected) in [
            ("k3s:5", "k3s:5 is not a run"),
            ("corten:5x", "corten:5x is not a run"),
            ("corten:0", "give 1 to"),
            ("corten:1x200", "at most 100 pods"),
            ("upstream:5 --etcd e", "needs --upstream DIR"),
            ("--phases rol", "rol is not one of"),
            ("--timeout soon", "soon is not a number"),
            ("--program", "needs a value"),
        ] {
            let error = parse(line).err().unwrap().to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
