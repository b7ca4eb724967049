//! The steps that test manifests on the two servers of a test in `servers.rs`.

use std::fs;
use std::path::PathBuf;

use crate::cluster::{eventually, step};
use crate::lan::Host;

fn file(host: &Host, name: &str) -> PathBuf {
    host.dir.join(format!("manifests/{name}.yaml"))
}

fn write(host: &Host, name: &str, value: &str) {
    let metadata = format!("{{name: {name}, labels: {{test: '{value}'}}}}");
    fs::write(file(host, name), format!("{{apiVersion: v1, kind: ConfigMap, metadata: {metadata}}}"))
        .unwrap();
}

fn remove(host: &Host, name: &str) {
    fs::remove_file(file(host, name)).unwrap();
}

/// `expect` has `NAME=VALUE` for each ConfigMap.
#[track_caller]
fn until_applied(server: &Host, expect: &str) {
    let each = "jsonpath={range .items[*]}{.metadata.name}={.metadata.labels.test} {end}";
    eventually(expect, || server.kubectl(&["get", "configmaps", "-l", "test", "-o", each], "").is(expect));
}

#[track_caller]
fn until_reported(server: &Host, text: &str) {
    eventually(text, || {
        let status = server.corten(&["status"], &[]);
        if status.out.contains(text) { Ok(()) } else { Err(status) }
    });
}

/// Two members have no quorum without each other, so the lease is handed over.
fn let_lead(leader: &Host) {
    let patch = format!(r#"{{"spec": {{"holderIdentity": "{}_corten"}}}}"#, leader.name);
    eventually("the lease is patched", || {
        leader.kubectl(&["patch", "-n", "kube-system", "lease/corten", "-p", &patch], "").done()
    });
}

pub fn apply_alone(a: &Host) {
    write(a, "alone", "1");
    until_applied(a, "alone=1");
}

pub fn belong_to_the_cluster(a: &Host, b: &Host) {
    step("the manifests of both servers are applied, and both report a broken one");
    write(a, "both", "1");
    write(b, "lost", "1");
    fs::write(file(b, "broken"), "kind: Pod\n a: b\n").unwrap();
    until_applied(a, "alone=1 both=1 lost=1");
    [a, b].iter().for_each(|server| until_reported(server, "error: manifest broken.yaml"));
    remove(b, "broken");

    step("the newer copy wins, and the other is reported");
    write(b, "both", "2");
    until_applied(a, "alone=1 both=2 lost=1");
    until_reported(a, "the copy on a differs from the newer one from b");
    assert_eq!(
        fs::read(a.dir.join("corten.state/cluster-manifests/both.yaml")).unwrap(),
        fs::read(file(b, "both")).unwrap()
    );

    step("a file stays while any server has it, and is not reverted to an older copy");
    remove(b, "both");
    until_reported(b, "stays in force because of the copy on a");

    step("the next leader deletes what the first created, also from before the cluster grew");
    let_lead(b);
    remove(a, "alone");
    until_applied(a, "both=2 lost=1");
    remove(a, "both");
    until_applied(a, "lost=1");
}

pub fn outlive_their_server(a: &Host, b: &Host) {
    step("the manifest of a removed server moves to one that stays");
    let text = fs::read(file(b, "lost")).unwrap();
    b.kill();
    a.corten(&["node", "remove"], &["b"]).ok();
    assert_eq!(eventually("a has the file", || fs::read(file(a, "lost"))), text);
    write(a, "lost", "2");
    until_applied(a, "lost=2");
    remove(a, "lost");
    until_applied(a, "");
    let chunks = ["get", "secrets", "-n", "kube-system", "-l", "corten.dev/manifest-chunk", "-o", "name"];
    eventually("no content is left", || a.kubectl(&chunks, "").is(""));
}
