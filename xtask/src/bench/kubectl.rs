//! `cargo xtask bench kubectl`: `corten kubectl` and upstream's in turns, against one cluster.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::testbed::{self, Testbed};
use super::traffic::median;
use super::usage::{CPU, MEMORY, WALL, cost, wall_time};
use crate::packages;
use crate::run::{output, remove_directory, step};

const MANY_PODS: usize = 50_000;
/// The pods are created by so many processes at once.
const WRITERS: usize = 10;

struct Bench {
    bed: Testbed,
    /// The command lines of Corten's and of upstream's.
    programs: [Vec<PathBuf>; 2],
}

pub fn run(words: &[String]) -> Result<()> {
    let program = super::program_or_build("kubectl", words)?;
    step("packages", || packages::install(&[packages::CLUSTER, packages::TIME]))?;
    let programs = [vec![program.clone(), "kubectl".into()], vec![packages::kubectl::comparable()?]];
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
    fn command(&self, side: usize, args: &[&str]) -> Command {
        let words = &self.programs[side];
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
            let mut command = self.command(side, args);
            // `time` would add to a wall time of milliseconds.
            costs[side].push(if figures == [WALL] {
                [wall_time(&mut command)?, 0.0, 0.0]
            } else {
                cost(&command)?
            });
        }
        for (index, unit) in figures {
            let [ours, upstream] =
                costs.each_ref().map(|costs| median(costs.iter().map(|cost| cost[*index]).collect()));
            println!("| {what}: {unit} | {ours:.1} | {upstream:.1} | {:.2} |", ours / upstream);
        }
        Ok(())
    }

    fn measure(&self) -> Result<()> {
        let ours = |args: &[&str]| output(&mut self.command(0, args)).map(drop);
        ours(&["wait", "--for=create", "serviceaccount/default"])?;
        ours(&["create", "-f", &self.file("ten.json", (0..10).map(|number| pod(format!("few-{number}"))))?])?;
        print!("{}", output(&mut self.command(1, &["version", "--client"]))?);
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
            writers.push(self.command(0, &["create", "-f", &file]).stdout(Stdio::null()).spawn()?);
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
