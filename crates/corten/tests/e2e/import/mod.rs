//! `corten import`, from what upstream's programs have stored.

mod k3s;
mod kubeadm;

use std::path::Path;

use crate::cluster::CommandOutput;
use crate::isolated_machine::IsolatedMachine;

/// Runs a script in which `kubectl` is Corten's, with the kubeconfig of the old cluster.
fn sh(machine: &IsolatedMachine, script: &str) -> CommandOutput {
    machine.sh(&format!("export KUBECONFIG=$PWD/old.conf; kubectl() {{ corten kubectl \"$@\"; }}; {script}"))
}

/// The directory of upstream's programs, if this run has them.
fn upstream() -> Option<String> {
    if !prerequisites::has_builtin_store() {
        return None;
    }
    let kubeadm = prerequisites::variable("CORTEN_TEST_KUBEADM")?;
    Some(Path::new(&kubeadm).parent()?.display().to_string())
}

/// One line for each object that the selector matches, of every kind.
fn objects(machine: &IsolatedMachine, selector: &str) -> Vec<String> {
    let line =
        r#"{range .items[*]}{.kind} {.metadata.namespace}/{.metadata.name} {.metadata.uid}{"\n"}{end}"#;
    let kinds = "$(kubectl api-resources --verbs=list,create -o name | paste -s -d,)";
    let listed =
        sh(machine, &format!("kubectl get -A {kinds} -l '{selector}' -o jsonpath='{line}'")).ok().out;
    listed.lines().map(str::to_owned).collect()
}

/// `may_go` are parts of the lines that may be missing.
#[track_caller]
fn assert_objects_stay(machine: &IsolatedMachine, before: &[String], may_go: &[&str]) {
    let after = objects(machine, "");
    let is_lost = |line: &&String| !after.contains(line) && !may_go.iter().any(|part| line.contains(part));
    let lost = Vec::from_iter(before.iter().filter(is_lost));
    assert!(before.len() > 150 && lost.is_empty(), "{lost:#?}");
}
