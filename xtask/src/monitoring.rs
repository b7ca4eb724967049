//! `cargo xtask monitoring CHART`: renders kube-prometheus-stack, and has end-to-end tests run its monitors, rules
//! and dashboards in a real Prometheus.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::packages;
use crate::run::{command, output, remove_directory, run as execute, step, target};

const TESTS: &str = "monitoring_chart::";

/// A relative path is taken from the repository's root.
pub fn run(args: &[String]) -> Result<()> {
    let [chart] = args else { bail!("give the folder of the chart kube-prometheus-stack, and nothing else") };
    let rendered = step("render the chart", || render(Path::new(chart)))?;
    let prometheus = program("prometheus", "prometheus")?;
    packages::install(&[packages::CLUSTER, packages::BUSYBOX, packages::CURL])?;
    let test = [
        "test",
        "--profile",
        "ci",
        "-p",
        "corten",
        "--test",
        "e2e",
        "--",
        "--test-threads=1",
        "--nocapture",
        TESTS,
    ];
    execute(
        command("cargo", &test).env("CORTEN_TEST_CHART", rendered).env("CORTEN_TEST_PROMETHEUS", prometheus),
    )
}

/// The one on `PATH`, or conda-forge's.
fn program(name: &str, package: &str) -> Result<PathBuf> {
    packages::find(name).or_else(|_| packages::conda::program(package, name))
}

/// With its default values. Its dependencies, such as Grafana, are left out: they have nothing that is tested here.
fn render(chart: &Path) -> Result<PathBuf> {
    let file = chart.join("Chart.yaml");
    let about = std::fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
    let work = std::path::absolute(target().join("monitoring"))?;
    remove_directory(&work)?;
    let copy = work.join("chart");
    std::fs::create_dir_all(&work)?;
    execute(command("cp", &["-rLT", "--"]).arg(chart).arg(&copy))?;
    remove_directory(&copy.join("charts"))?;
    std::fs::write(copy.join("Chart.yaml"), about.replace("\ndependencies:", "\nunusedDependencies:"))?;
    let mut helm = std::process::Command::new(program("helm", "kubernetes-helm")?);
    helm.args(["template", "--namespace=monitoring", "--kube-version=1.37.0", "stack"]).arg(&copy);
    // The chart reads these defaults of its dependencies.
    helm.arg("--set=prometheus-node-exporter.kubeRBACProxy.enabled=false,kube-state-metrics.kubeRBACProxy.enabled=false");
    let rendered = work.join("chart.yaml");
    std::fs::write(&rendered, output(&mut helm)?)?;
    Ok(rendered)
}
