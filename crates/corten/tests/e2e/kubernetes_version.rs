//! The version of Kubernetes that a cluster serves: through an upgrade, and when it is set.

use std::sync::atomic::{AtomicBool, Ordering};

use apimachinery::version::Release;

use crate::cluster::{eventually, step};
use crate::lan::{Host, Lan};
use crate::servers::{JOB, WEB};

/// Its stored version is another one in v1.37.
const POLICY: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: new}
spec:
  reinvocationPolicy: Never
  matchConstraints: {resourceRules: [{apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [a]}]}
  mutations: [{patchType: JSONPatch, jsonPatch: {expression: '[JSONPatch{op: "remove", path: "/a"}]'}}]
"#;

/// v1.36 drops this volume's source.
const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: new}
spec:
  containers: [{name: a, image: a}]
  volumes: [{name: a, projected: {sources: [{clusterTrustBundle: {name: a, path: a}}]}}]
"#;

fn served(server: &Host) -> Result<Release, String> {
    let version = server.kubectl(&["get", "--raw", "/version"], "").done().map_err(|it| it.to_string())?;
    Ok(Release { minor: version.json()["emulationMinor"].as_str().unwrap().parse().unwrap() })
}

#[track_caller]
fn until_serves(server: &Host, release: Release) {
    eventually(&format!("{} serves {release}", server.name), || match served(server)? {
        found if found == release => Ok(()),
        other => Err(other.to_string()),
    });
}

fn keeps_new_fields(server: &Host) -> bool {
    let pod = server.kubectl(&["create", "--dry-run=server", "-o", "json", "-f", "-"], POD).ok();
    pod.out.contains("clusterTrustBundle")
}

/// Creates ConfigMaps as through a load balancer, which goes to the next server only if one refuses the connection.
/// Returns how many, and the failures.
fn write_until(is_over: &AtomicBool, servers: &[&Host]) -> (usize, Vec<String>) {
    let (mut written, mut failures) = (0, Vec::new());
    for server in servers.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let name = format!("written-{}", written + failures.len());
        let object = format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}"}}}}"#);
        match server
            .kubectl(&["create", "--raw=/api/v1/namespaces/kube-public/configmaps", "-f", "-"], &object)
            .done()
        {
            Ok(_) => written += 1,
            Err(output) if output.to_string().contains("was refused") => {}
            Err(output) => failures.push(format!("{}: {output}", server.name)),
        }
    }
    (written, failures)
}

/// Sets the flag also if the test fails, so that its other thread ends.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// `cargo xtask test --full` builds the previous release.
#[test]
fn three_servers_of_the_previous_release_are_upgraded_and_move_on_together() {
    if !prerequisites::has_builtin_store() || !prerequisites::is_full_run() {
        return;
    }
    let Some(previous) = prerequisites::variable("CORTEN_PREVIOUS_RELEASE") else { return };
    let Some(lan) = Lan::new(&["a", "b", "c", "w"]) else { return };
    let [a, b, c, worker] = &lan.hosts[..] else { unreachable!() };
    let old = lan.directory.path().join("corten").display().to_string();
    std::fs::copy(previous, &old).unwrap();
    let containers = || {
        let path = "jsonpath={.items[*].status.containerStatuses[*]['containerID', 'restartCount']}";
        eventually("the pods are listed", || {
            a.kubectl(&["get", "pods", "-l", "app=web", "-o", path], "").done()
        })
        .out
    };
    let until_voters = |server: &Host| server.until_servers("a:voter b:voter c:voter");

    step("three servers and a worker of the previous release, which emulate the older version");
    a.release(&old, &["up"], &["--detach", "--node-name", "a", "--node-ip", &a.address]).ok();
    a.release(&old, &["config", "set"], &[&format!("emulated-version={}", Release::OLDEST)]).ok();
    for (host, flags) in [(b, &["--control-plane"][..]), (c, &["--control-plane"]), (worker, &[])] {
        let line = a.release(&old, &["token", "create"], flags).ok().out;
        let words = line.split_whitespace().skip(2).chain(["--detach", "--node-name", &host.name]);
        host.release(&old, &["join"], &Vec::from_iter(words)).ok();
    }
    eventually("all three vote", || {
        let status = a.release(&old, &["status"], &["-o", "json"]);
        let voters =
            status.json()["servers"].as_array().unwrap().iter().filter(|it| it["voter"] == true).count();
        if voters == 3 { Ok(()) } else { Err(status) }
    });
    a.kubectl(&["apply", "-f", "-"], WEB).ok();
    let replicas = ["get", "deployment", "web", "-o", "jsonpath={.status.readyReplicas}"];
    eventually("the pods are ready", || a.kubectl(&replicas, "").is("2"));
    let (before, is_over) = (containers(), AtomicBool::new(false));

    let (written, failures) = std::thread::scope(|scope| {
        let (writer, over) = (scope.spawn(|| write_until(&is_over, &[a, b, c])), SetOnDrop(&is_over));
        step("two servers are upgraded, and write only what the third one reads");
        for server in [a, b] {
            server.corten(&["restart"], &[]).ok();
            until_voters(server);
            assert_eq!(served(server), Ok(Release::OLDEST));
            assert!(!keeps_new_fields(server));
        }
        assert_eq!(served(c), Ok(Release::OLDEST));
        a.kubectl(&["create", "-f", "-"], POLICY).ok();
        c.kubectl(&["get", "mutatingadmissionpolicy", "new", "-o", "yaml"], "").ok().has(&["JSONPatch"]);

        step("with the third one upgraded, all move on");
        c.corten(&["restart"], &[]).ok();
        until_voters(c);
        a.corten(&["config", "unset"], &["emulated-version"]).ok();
        for server in [c, a, b] {
            until_serves(server, Release::BINARY);
        }
        eventually("the move is over", || b.corten(&["rollout", "watch"], &[]).done());
        drop(over);
        writer.join().unwrap()
    });
    assert_eq!(failures, [""; 0]);
    let stored = a.kubectl(&["get", "configmaps", "-n", "kube-public", "-o", "name"], "").ok().out;
    assert!(written > 0 && stored.matches("/written-").count() == written, "{written}: {stored}");
    assert!([a, b, c].into_iter().all(keeps_new_fields));

    step("the worker of the previous release keeps working");
    a.kubectl(&["apply", "-f", "-"], &JOB.replace("NAME", "mixed")).ok();
    let succeeded = ["get", "job", "mixed", "-o", "jsonpath={.status.succeeded}"];
    eventually("the Job is complete", || a.kubectl(&succeeded, "").is("1"));
    assert_eq!(containers(), before);
    eventually("the API server's CA is published", || {
        a.kubectl(&["get", "clustertrustbundles", "-o", "jsonpath={.items[*].spec.signerName}"], "")
            .is("kubernetes.io/kube-apiserver-serving")
    });
}

#[test]
fn a_cluster_keeps_the_version_that_is_set() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    let [a] = &lan.hosts[..] else { unreachable!() };
    a.found(&[]);
    assert_eq!(served(a), Ok(Release::BINARY));
    a.corten(&["config", "set"], &["emulated-version=1.20"]).fails().has(&["give 1.36 or 1.37"]);

    a.corten(&["config", "set"], &[&format!("emulated-version={}", Release::OLDEST)]).ok();
    assert_eq!(served(a), Ok(Release::OLDEST));
    a.kubectl(&["get", "--raw", "/apis/certificates.k8s.io/v1/clustertrustbundles"], "")
        .fails()
        .has(&["NotFound"]);
    assert!(!keeps_new_fields(a));
    a.corten(&["status"], &[]).has(&[&format!("emulating {}", Release::OLDEST)]);
    // The controllers and the scheduler follow, and do not wait for resources that are not served.
    a.kubectl(&["apply", "-f", "-"], &JOB.replace("NAME", "old").replace("hostname: w", "hostname: a")).ok();
    let succeeded = ["get", "job", "old", "-o", "jsonpath={.status.succeeded}"];
    eventually("the Job is complete", || a.kubectl(&succeeded, "").is("1"));

    a.corten(&["config", "unset"], &["emulated-version"]).ok();
    assert_eq!(served(a), Ok(Release::BINARY));
    assert!(keeps_new_fields(a));
}
