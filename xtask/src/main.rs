//! Developer tasks: `cargo xtask up`, `test`, `package`, `dist`, `bench`, `simulate`, `check`, `conformance`,
//! `upstream`, `licences`.

mod bench;
mod budgets;
mod check;
mod compare_etcd;
mod compare_kustomize;
mod conformance;
mod cross;
mod dist;
#[cfg(test)]
mod docs;
mod function_order;
mod fuzz;
mod house;
mod licences;
mod life;
mod monitoring;
mod packages;
mod packaging;
mod release;
mod run;
mod sample;
mod simulate;
mod swap;
mod test;
mod up;
mod web;

use anyhow::{Result, bail};

const HELP: &str = "\
cargo xtask up [--no-sample] [corten up's flags]   build, start a cluster, deploy the sample
cargo xtask test [--help] [--full [PART...]]       what CI runs: checks, build and short tests; --full: the long tests too
cargo xtask test --arch arm64 [cargo test's flags]  the unit tests, cross-compiled and emulated
cargo xtask test --vm [--help] [STEP...]           install the .deb in a virtual machine with systemd, and try it there
cargo xtask package [--profile P] [--target T | --program FILE]  .deb, .rpm, archives and checksums in target/packages
cargo xtask package --sign-key FILE [--checksums DIR] sign the checksums with a minisign key; of DIR instead of a new build
cargo xtask release [--help]                       the signed packages of both architectures, and apt and rpm repositories
cargo xtask reproduce [--profile P] [--target T]   build the commit twice, in different places, and compare the programs
cargo xtask dist [--counted]                       the profile-guided release build: target/dist/corten
cargo xtask order [--program FILE | --print FILE]  list the functions that a node runs, which packages keep together
cargo xtask bench [--no-build] [--dist] [MEASURE...] benchmark startup, requests, watches and pods
cargo xtask bench backup [--program FILE]                benchmark backups and restores beside restic
cargo xtask bench clusters --upstream DIR --etcd FILE    benchmark test clusters beside envtest
cargo xtask bench dashboard [--program FILE]             benchmark the dashboard in a browser
cargo xtask bench etcd [--etcd FILE] [MEASURE...]    benchmark Corten's etcd against upstream's
cargo xtask bench fleet [--help] [SIDE:NODES...]         benchmark the life of a cluster with thousands of hollow nodes
cargo xtask bench growth [--program FILE] [NAME...]      time each feature at a usual size and at ten times that
cargo xtask bench idle [--program FILE] [--baseline FILE] [--minutes N]  count the writes and wake-ups of idle machines
cargo xtask bench import [--program FILE]                benchmark the import of a k3s beside a restart
cargo xtask bench kubectl [--program FILE]               benchmark kubectl beside upstream's
cargo xtask bench kubelet [--upstream DIR] [--small]     benchmark the kubelet: CSI volumes, and the cost of probed pods
cargo xtask bench runtime [--upstream DIR --etcd FILE]   benchmark the built-in runtime beside containerd
cargo xtask bench proxy [--upstream FILE] [MODE...]      benchmark kube-proxy with 10,000 Services
cargo xtask bench servers [--upstream DIR --etcd FILE]   benchmark three servers and their failover
cargo xtask bench traffic [--traefik FILE] [--coredns FILE] [MEASURE...]  benchmark the Ingress, the DNS and NetworkPolicy
cargo xtask check                                  format, house rules, shellcheck, JavaScript, licences, clippy
cargo xtask conformance REPORT.xml...              update docs/conformance.tsv from upstream's e2e.test
cargo xtask compare-etcd [--part clients|servers]  compare Corten's etcdctl or etcd with upstream's
cargo xtask compare-kustomize FOLDER --program FILE --upstream FILE  compare and time kubectl kustomize beside upstream's
cargo xtask swap --upstream D --etcd FILE ...      replace one part of upstream's control plane with Corten's
cargo xtask simulate [--seeds N] [--seed SEED]     simulate the control plane in one thread, with seeded faults
cargo xtask simulate --bug NN|all                  check that the simulation catches planted bugs
cargo xtask simulate etcd [--real]                 simulate an etcd cluster, in one thread or as processes
cargo xtask life [--seed N | --seeds A..B] [--help] run five machines through actions and faults, under load
cargo xtask monitoring CHART                       run the rules and dashboards of kube-prometheus-stack in a real Prometheus
cargo xtask fuzz [TARGET...] [--seconds N]          fuzz the parsers of client input
cargo xtask licences                               write THIRD-PARTY.md
cargo xtask upstream [--help] [VERSION]            derive the tables from a release of Kubernetes, and list what has changed";

fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let verb = args.next().unwrap_or_default();
    let rest: Vec<String> = args.collect();
    std::env::set_current_dir(run::root())?;
    match verb.as_str() {
        "up" => up::run(rest),
        "test" => test::run(&rest),
        "bench" => bench::run(&rest),
        "check" => check::run(&rest),
        "conformance" => conformance::run(&rest),
        "compare-etcd" => compare_etcd::run(&rest),
        "compare-kustomize" => compare_kustomize::run(&rest),
        "swap" => swap::run(&rest),
        "simulate" => simulate::run(&rest),
        "life" => life::run(&rest),
        "monitoring" => monitoring::run(&rest),
        "licences" => licences::write(),
        "upstream" => run::run(run::command("cargo", &["run", "--quiet", "-p", "upstream", "--"]).args(rest)),
        "dist" => dist::run(&rest),
        "order" => function_order::run(&rest),
        "package" => packaging::run(&rest),
        "release" => release::run(&rest),
        "reproduce" => release::build::reproduce(&rest),
        "fuzz" => fuzz::run(&rest),
        "" | "help" | "-h" | "--help" => {
            println!("{HELP}");
            Ok(())
        }
        other => bail!("unknown task {other}\n\n{HELP}"),
    }
}
