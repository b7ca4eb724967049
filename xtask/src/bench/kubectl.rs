//! `cargo xtask bench kubectl`: `corten kubectl` and upstream's in turns, against one cluster.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::testbed::{self, Testbed};
use super::traffic::median;
use crate::packages;
use crate::run::{output, remove_directory, step};

const MANY_PODS: usize = 50_000;
/// The pods are created by so many processes at once.
const WRITERS: usize = 10;

/// Wall time in milliseconds, CPU time in milliseconds, and peak memory in MiB.
type Cost = [f64; 3];
const WALL: (usize, &str) = (0, "wall time, ms");
const CPU: (usize, &str) = (1, "CPU time, ms");
const MEMORY: (usize, &str) = (2, "peak memory, MiB");

struct Bench {
    bed: Testbed,
    /// The command lines of Corten's and of upstream's.
    programs: [Vec<PathBuf>; 2],
}

pub fn run(words: &[String]) -> Result<()> {
    let program: PathBuf = match words {
        [] => step("build (release)", super::build).map(|()| testbed::PROGRAM.into())?,
        [flag, file] if flag == "--program" => file.into(),
        _ => bail!("bench kubectl takes --program FILE and nothing else"),
    };
    step("packages", || packages::install(&[packages::CLUSTER, packages::TIME]))?;
    let programs = [vec![program.clone(), "kubectl".into()], vec![packages::upstream_kubectl()?]];
    let bench = Bench { bed: Testbed::new(program)?, programs };
    let measured = bench.bed.up().and_then(|_| bench.measure());
    println!("{}", testbed::machine()?);
    measured.and(bench.bed.clear())
}

/// A pod that no scheduler takes, with the fields of a typical one.
fn pod(name: String) -> Value {
    let resources = json!({"requests": {"cpu": "100m", "memory": "64Mi"}});
    let container = json!({"name": "app", "image": "example.com/app:1", "ports": [{"containerPort": 80}], "resources": resources});
    let spec = json!({"schedulerName": "none", "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "bench"}}, "spec": spec})
}

impl Bench {
    /// `wrapper` is a command line that runs kubectl, or empty.
    fn command(&self, side: usize, wrapper: &[PathBuf], args: &[&str]) -> Command {
        let words = [wrapper, &self.programs[side]].concat();
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .args(args)
            .env("KUBECONFIG", self.bed.path("admin.conf"))
            .env("NO_PROXY", "*");
        command.env("KUBECACHEDIR", self.bed.path("cache"));
        command
    }

    fn file(&self, name: &str, objects: impl Iterator<Item = Value>) -> Result<String> {
        let path = self.bed.path(name);
        std::fs::write(&path, objects.map(|object| format!("{object}\n")).collect::<String>())?;
        Ok(path.to_string_lossy().into_owned())
    }

    fn cost(&self, side: usize, args: &[&str], with_usage: bool) -> Result<Cost> {
        let report = self.bed.path("time.txt");
        let time = [packages::find("time")?, "--format=%U %S %M".into(), "--output".into(), report.clone()];
        let mut command = self.command(side, if with_usage { &time } else { &[] }, args);
        let start = Instant::now();
        ensure!(command.stdout(Stdio::null()).status()?.success(), "{command:?} failed");
        let wall = start.elapsed().as_secs_f64() * 1e3;
        if !with_usage {
            return Ok([wall, 0.0, 0.0]);
        }
        let text = std::fs::read_to_string(report)?;
        let numbers: Vec<f64> = text.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let [user, system, kib] =
            numbers[..].try_into().ok().with_context(|| format!("time printed {text}"))?;
        Ok([wall, (user + system) * 1e3, kib / 1024.0])
    }

    /// Prints the medians of so many rounds. `prepare` runs before each measurement.
    fn compare(
        &self,
        what: &str,
        args: &[&str],
        rounds: usize,
        figures: &[(usize, &str)],
        prepare: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        let mut costs = [Vec::new(), Vec::new()];
        for side in (0..2).cycle().take(2 * rounds) {
            prepare()?;
            costs[side].push(self.cost(side, args, figures != [WALL])?);
        }
        for (index, unit) in figures {
            let [ours, upstream] =
                costs.each_ref().map(|costs| median(costs.iter().map(|cost| cost[*index]).collect()));
            println!("| {what}: {unit} | {ours:.1} | {upstream:.1} | {:.2} |", ours / upstream);
        }
        Ok(())
    }

    fn measure(&self) -> Result<()> {
        let ours = |args: &[&str]| output(&mut self.command(0, &[], args)).map(drop);
        ours(&["wait", "--for=create", "serviceaccount/default"])?;
        ours(&["create", "-f", &self.file("ten.json", (0..10).map(|number| pod(format!("few-{number}"))))?])?;
        print!("{}", output(&mut self.command(1, &[], &["version", "--client"]))?);
        println!("| measure | Corten | upstream | ratio |\n| --- | --- | --- | --- |");
        let no_cache = || remove_directory(&self.bed.path("cache"));
        self.compare("get pods, 10 pods, cold cache", &["get", "pods"], 31, &[WALL], &no_cache)?;
        self.compare("get pods, 10 pods, warm cache", &["get", "pods"], 31, &[WALL], &|| Ok(()))?;

        let config_map = |number: usize| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("c-{number}")}, "data": {"key": "value"}});
        let file = self.file("apply.json", (0..500).map(config_map))?;
        let delete = || ours(&["delete", "--raw", "/api/v1/namespaces/default/configmaps"]);
        self.compare("apply, 500 new ConfigMaps", &["apply", "-f", &file], 5, &[WALL], &delete)?;
        self.compare("apply, 500 unchanged ConfigMaps", &["apply", "-f", &file], 5, &[WALL], &|| Ok(()))?;

        let mut writers = Vec::new();
        for writer in 0..WRITERS {
            let pods = (0..MANY_PODS / WRITERS).map(|number| pod(format!("many-{writer}-{number}")));
            let file = self.file(&format!("pods-{writer}.json"), pods)?;
            writers.push(self.command(0, &[], &["create", "-f", &file]).stdout(Stdio::null()).spawn()?);
        }
        for mut writer in writers {
            ensure!(writer.wait()?.success(), "creating the pods failed");
        }
        self.compare("get pods -A, 50,000 pods", &["get", "pods", "-A"], 3, &[CPU, MEMORY], &|| Ok(()))?;
        self.compare(
            "get pods -A -o json, 50,000 pods",
            &["get", "pods", "-A", "-o", "json"],
            3,
            &[CPU, MEMORY],
            &|| Ok(()),
        )
    }
}
