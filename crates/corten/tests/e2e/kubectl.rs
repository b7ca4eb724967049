//! `corten kubectl`, beside upstream's.

#[path = "../../../kubectl/tests/comparison/mod.rs"]
mod comparison;

use std::path::Path;
use std::process::Command;

use comparison::{Comparison, Report, case_files};

use crate::cluster::{CORTEN, Cluster, run, step};

const ATTEMPTS: usize = 3;

/// `cargo xtask test` finds upstream's kubectl of our version or the one before. Older ones differ in many lines.
#[test]
fn command_lines_give_the_same_results_as_upstreams() {
    let Some(upstream) = std::env::var_os("CORTEN_UPSTREAM_KUBECTL") else {
        // Also in CI: Debian replaces it with a newer version at some time.
        return prerequisites::skip_unsupported(
            "upstream's kubectl of our version, in CORTEN_UPSTREAM_KUBECTL",
        );
    };
    let Some(cluster) = Cluster::start() else { return };
    let comparison =
        Comparison { upstream: upstream.into(), ours: CORTEN.into(), kubeconfig: cluster.kubeconfig() };
    let mut total = Report::default();
    // Each line starts both programs, so all files together take too long for CI.
    let (stride, min_lines) = if prerequisites::is_full_run() { (1, 300) } else { (3, 100) };
    let files = case_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../kubectl/tests/cases"));
    for file in files.into_iter().step_by(stride) {
        step(&file.display().to_string());
        // The two programs see the cluster at different moments. A difference between them shows every time.
        let mut report = Report::default();
        for _ in 0..ATTEMPTS {
            report = Report::default();
            comparison.run_file(&file, &mut report);
            if report.differences.is_empty() {
                break;
            }
            println!("{}", report.differences.join("\n"));
        }
        total.compared += report.compared;
        total.left_out += report.left_out;
        total.differences.extend(report.differences);
    }
    println!("{} lines compared", total.compared);
    if total.left_out > 0 {
        prerequisites::skip_unsupported(&format!(
            "upstream's kubectl of our version, for {} lines",
            total.left_out
        ));
    }
    assert!(total.differences.is_empty(), "{}", total.differences.join("\n"));
    assert!(total.compared >= min_lines, "only {} lines were compared", total.compared);
}

#[test]
fn without_a_kubeconfig_it_uses_the_local_cluster() {
    let Some(cluster) = Cluster::start() else { return };
    let link = cluster.home.join("kubectl");
    std::os::unix::fs::symlink(CORTEN, &link).unwrap();
    let kubectl = |program: &Path, args: &[&str]| {
        let mut command = Command::new(program);
        command.env_clear().env("HOME", &cluster.home).env("CORTEN_DATA_DIR", &cluster.dir);
        run(command.args(args), "")
    };
    kubectl(CORTEN.as_ref(), &["kubectl", "get", "nodes"]).ok().has(&["Ready"]);
    kubectl(&link, &["get", "namespace", "default", "-o", "name"]).ok().has(&["namespace/default"]);

    step("-k needs no other program");
    let kustomization = "{namePrefix: test-, configMapGenerator: [{name: settings, literals: [a=b]}]}";
    std::fs::write(cluster.home.join("kustomization.yaml"), kustomization).unwrap();
    for verb in ["apply", "get", "delete"] {
        kubectl(&link, &[verb, "-k", cluster.home.to_str().unwrap()]).ok().has(&["test-settings-4h2mbtbbt6"]);
    }

    step("~/.kube/config comes first");
    std::fs::create_dir_all(cluster.home.join(".kube")).unwrap();
    let config =
        "{apiVersion: v1, kind: Config, current-context: mine, contexts: [{name: mine, context: {}}]}";
    std::fs::write(cluster.home.join(".kube/config"), config).unwrap();
    kubectl(&link, &["config", "current-context"]).ok().has(&["mine"]);
}
