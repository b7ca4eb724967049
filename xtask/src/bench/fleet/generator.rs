//! The load generator's process, which replies to each line with a line of JSON.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{ChildStdin, ChildStdout, Stdio};

use anyhow::{Context, Result};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::options::{Options, Run};
use super::report::Observed;
use crate::bench::servers::lan::{Lan, address};
use crate::bench::testbed::Process;

#[derive(Deserialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
pub enum Completion {
    Unfinished { unfinished: String },
    Finished { units: usize, refused: Option<usize>, seconds_since_reconnected: Option<f64> },
}

pub struct Generator {
    pub nodes_per_connection: usize,
    process: Process,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Generator {
    /// It runs on the first server's machine.
    pub fn start(lan: &Lan, options: &Options, run: Run) -> Result<Generator> {
        let mut command = lan.on(0, &options.generator);
        command.args(["fleet", "run", "--pki", &lan.path(0, "pki")]).args(&options.generator_flags);
        command.args([format!("--nodes={}", run.nodes), format!("--pods-per-node={}", run.pods_per_node)]);
        command.args((0..run.servers()).map(|host| format!("--server={}:6443", address(host))));
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = spawned.with_context(|| format!("starting {}", options.generator.display()))?;
        let (input, output) =
            child.stdin.take().zip(child.stdout.take()).context("the generator has no pipes")?;
        let (process, mut output) = (Process::new(child), BufReader::new(output).lines());
        let Greeting { nodes_per_connection } = read(&mut output)?;
        Ok(Generator { nodes_per_connection, process, input, output })
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    pub fn run(&mut self, phase: &str) -> Result<Completion> {
        self.ask(phase)
    }

    /// What the nodes and users have seen since the last report.
    pub fn report(&mut self) -> Result<Observed> {
        self.ask("report")
    }

    fn ask<T: DeserializeOwned>(&mut self, line: &str) -> Result<T> {
        writeln!(self.input, "{line}").context("the load generator has exited")?;
        read(&mut self.output)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Greeting {
    nodes_per_connection: usize,
}

fn read<T: DeserializeOwned>(output: &mut Lines<BufReader<ChildStdout>>) -> Result<T> {
    let line = output.next().context("the load generator has exited")??;
    serde_json::from_str(&line).with_context(|| format!("reading the load generator's reply: {line}"))
}
