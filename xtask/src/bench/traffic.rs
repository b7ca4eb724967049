//! `cargo xtask bench traffic`: the cost of the Ingress, of the DNS and of NetworkPolicy, in one cluster.

pub mod dns;
mod policy;
mod proxies;
mod restarts;

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::testbed::{self, Testbed};
use crate::packages;
use crate::run::{command, output, step};

const NAMES: [&str; 5] = ["proxy", "dns", "restarts", "changes", "policy"];
/// Each figure is the median of so many runs, in turns with those that it is compared with.
const ROUNDS: usize = 5;

pub fn run(words: &[String]) -> Result<()> {
    let (mut program, mut traefik, mut coredns, mut names) = (None, None, None, Vec::new());
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let mut file = || words.next().map(PathBuf::from).with_context(|| format!("{word} needs a file"));
        match word.as_str() {
            "--program" => program = Some(file()?),
            "--traefik" => traefik = Some(file()?),
            "--coredns" => coredns = Some(file()?),
            name if NAMES.contains(&name) => names.push(name),
            other => bail!("{other} is not --program, --traefik, --coredns or one of {}", NAMES.join(" ")),
        }
    }
    packages::find("kubectl").context("these benchmarks use kubectl")?;
    step("packages", || packages::install(&[packages::CLUSTER, packages::TRAFFIC]))?;
    if program.is_none() {
        step("build (release)", super::build)?;
    }
    let is_selected = |name: &str| names.is_empty() || names.contains(&name);
    let bed = Testbed::new(program.unwrap_or_else(|| testbed::PROGRAM.into()))?;
    let measure = || {
        let ingress = proxies::Setup::start(&bed)?;
        if is_selected("proxy") {
            ingress.compare(traefik.as_deref())?;
        }
        match &coredns {
            Some(program) if is_selected("dns") => dns::compare(&bed, program)?,
            None if names.contains(&"dns") => bail!("the measure dns needs --coredns FILE"),
            _ => {}
        }
        if is_selected("restarts") {
            restarts::measure(&bed, ingress.ports[0])?;
        }
        if is_selected("changes") {
            ingress.changes()?;
        }
        if is_selected("policy") { policy::measure(&bed) } else { Ok(()) }
    };
    let measured = measure();
    println!("{}", testbed::machine()?);
    measured.and(bed.clear())
}

/// A workload for profile-guided optimization.
pub fn train(bed: &Testbed) -> Result<()> {
    let ingress = proxies::Setup::start(bed)?;
    step("proxied requests", || ingress.train())?;
    step("DNS queries", || dns::train(bed))
}

fn kubectl(bed: &Testbed, args: &[&str]) -> Result<String> {
    let mut kubectl = command("kubectl", args);
    output(kubectl.arg("--kubeconfig").arg(bed.path("admin.conf")).arg("--cache-dir").arg(bed.path("cache")))
}

/// `verb` is `create`, `replace` or `delete`.
pub(super) fn send(bed: &Testbed, verb: &str, objects: impl IntoIterator<Item = Value>) -> Result<()> {
    let file = bed.path("objects.json");
    std::fs::write(
        &file,
        json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(objects)}).to_string(),
    )?;
    let unchecked = if verb == "delete" { "--wait=false" } else { "--validate=false" };
    kubectl(bed, &[verb, unchecked, "-f", &file.to_string_lossy()]).map(drop)
}

pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
