//! Simulated clusters, as a user other than root.

use nix::sys::signal::Signal;

use super::User;
use crate::cluster::{BackgroundProcess, eventually, step};

const OFFICE: &str = "{apiVersion: v1, kind: Config, current-context: office, \
    contexts: [{name: office, context: {cluster: office, user: office}}], \
    clusters: [{name: office, cluster: {server: 'https://office.test'}}], users: [{name: office, user: {token: only-copy}}]}";

const WIDGETS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.test}
spec:
  group: example.test
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";

#[test]
fn clusters_run_side_by_side_and_leave_nothing() {
    let Some(user) = User::new(false) else { return };
    user.sh(&format!("mkdir .kube; echo \"{OFFICE}\" > .kube/config")).ok();

    step("created at the same moment, one name twice");
    let output =
        user.sh("for name in a b c d a; do corten cluster create $name --simulated & done; wait").ok();
    assert_eq!(output.out.matches("is ready").count(), 4, "{output}");
    output.has(&["the cluster a exists"]);
    user.prints("kubectl config get-contexts -o name | xargs", "corten-a corten-b corten-c corten-d office");
    user.prints("corten cluster ls | awk '$4 == \"running\" { print $5 }' | sort -u | wc -l", "4");
    user.sh("kubectl --context corten-a create configmap only-in-a").ok();
    user.sh("kubectl --context corten-b get configmap only-in-a").fails().has(&["NotFound"]);

    step("a stopped cluster keeps its objects");
    user.sh("corten cluster stop a; corten cluster snapshot a").fails().has(&["`corten cluster start a`"]);
    user.sh("corten cluster start a; kubectl --context corten-a get configmap only-in-a").ok();

    step("bad input creates nothing");
    for (flags, message) in [
        ("../x --simulated", "cannot name a cluster"),
        ("x --simulated --nodes 9999999999", "simulated nodes, and not 9999999999"),
        ("x --simulated --cluster-cidr 10.0.0.1/16", "did you mean 10.0.0.0/16"),
        ("x --simulated --set kube-apiserver-arg=no-such-flag=1", "no-such-flag"),
        ("x --from nothing", "there is no snapshot nothing"),
        ("x", "subordinate IDs"),
    ] {
        user.sh(&format!("corten cluster create {flags}")).fails().has(&[message]);
    }
    user.sh("kubectl config set-credentials corten-x --token mine").ok();
    user.sh("corten cluster create x --simulated").fails().has(&["no test cluster has written"]);
    user.sh("kubectl config delete-user corten-x").ok();
    user.prints("corten cluster ls | awk 'NR > 1 { print $1 }' | xargs", "a b c d");

    step("a record that a power cut has emptied");
    user.sh(": > .local/share/corten/clusters/d/cluster.json; corten cluster ls")
        .ok()
        .has(&["warning", "c  "]);
    user.sh("corten cluster delete d; corten cluster create d --simulated").ok();

    step("deleted, also twice");
    user.sh("corten cluster delete a a").ok().has(&["deleted a", "there is no cluster a"]);
    user.sh("corten cluster delete --all").ok();
    user.has_nothing_left();
    user.prints(
        "kubectl config view --raw -o 'jsonpath={.users[*].user.token}:{.current-context}'",
        "only-copy:",
    );
}

#[test]
fn sudo_with_the_users_home_leaves_no_file_of_root_there() {
    let Some(user) = User::new(true) else { return };
    let script = "export SUDO_UID=4711; chown $SUDO_UID ~; mkdir roots
        unshare -m sh -ec 'mount --bind roots ~root; corten cluster create t --simulated; corten cluster delete t'";
    user.sh(script).ok();
    user.prints(
        "ls roots/.local/share/corten/clusters; find .kube -user root; test ! -e .local; ls .kube",
        "config",
    );
}

#[test]
fn run_deletes_its_cluster_however_the_command_ends() {
    let Some(user) = User::new(false) else { return };
    let output =
        user.sh("corten cluster run --simulated --nodes 2 -- sh -c 'kubectl get nodes -o name; exit 7'");
    assert_eq!(
        (output.code, output.out.as_str(), output.err.as_str()),
        (7, "node/node-1\nnode/node-2\n", "")
    );
    user.sh("corten cluster run --simulated -- no-such-program").fails().has(&["no-such-program"]);
    assert_eq!(user.sh("corten cluster run --simulated -- sh -c 'kill -9 $$'").code, 137);
    let script = "corten cluster stop $CORTEN_CLUSTER; corten cluster ls; corten cluster start $CORTEN_CLUSTER; kubectl get nodes";
    user.sh(&format!("corten cluster run --simulated -- sh -ec '{script}'")).ok().has(&["stopped", "node-1"]);
    let script = "corten cluster fork own copy; corten cluster kubeconfig own; corten cluster delete copy";
    let output = user.sh(&format!("corten cluster run --simulated --name own -- sh -ec '{script}'")).ok();
    output.has(&["current-context: corten-own"]);
    user.has_nothing_left();
    assert!(!user.home.path(".kube/config").exists());

    for (signal, code) in [(Signal::SIGTERM, Some(143)), (Signal::SIGKILL, None)] {
        let script =
            "exec corten cluster run --simulated -- sh -c 'echo started; exec sleep 600 > /dev/null 2>&1'";
        let running = BackgroundProcess::start(&mut user.command(script));
        running.until("the command runs", |out| out.contains("started"));
        running.signal(signal);
        assert_eq!(eventually("it has ended", || running.ended()).code(), code);
        user.has_nothing_left();
    }
}

#[test]
fn a_simulated_cluster_runs_pods_and_goes_back_and_forward_in_time() {
    let Some(user) = User::new(false) else { return };
    user.sh("corten cluster create base --simulated --nodes 3").ok();

    step("pods run, and obey their annotation");
    user.sh("kubectl create deployment web --image web --replicas 6; kubectl rollout status deployment/web")
        .ok();
    user.prints("kubectl get pods -o 'custom-columns=:.status.podIP' --no-headers | sort -u | wc -l", "6");
    user.sh("kubectl run once --image x --annotations corten.dev/simulate=fail").ok();
    user.until("kubectl get pod once -o 'jsonpath={.status.phase}'", "Failed");
    user.sh("corten cluster stop base --node node-2; kubectl get node node-2").ok().has(&["NotReady"]);
    user.sh("corten cluster start base --node node-2; kubectl wait --for=condition=Ready node/node-2").ok();

    step("a new CRD's objects are collected with their namespace");
    user.apply(WIDGETS);
    user.sh("kubectl wait --for=condition=Established crd --all; kubectl create namespace team").ok();
    user.apply("{apiVersion: example.test/v1, kind: Widget, metadata: {name: w, namespace: team}}");
    user.sh("corten cluster reset base").fails().has(&["has no snapshot"]);
    user.sh(
        "corten cluster snapshot base; corten cluster snapshot base golden; kubectl delete namespace team",
    )
    .ok();
    user.prints("kubectl get widgets -A -o name", "");

    step("a reset makes clients list again");
    let revision =
        user.sh("kubectl create configmap later -o 'jsonpath={.metadata.resourceVersion}'").ok().out;
    user.sh("corten cluster reset base").ok();
    user.prints(
        "kubectl get widgets,configmaps -n team -o name | xargs",
        "widget.example.test/w configmap/kube-root-ca.crt",
    );
    user.sh("kubectl get configmap later").fails();
    user.sh(&format!("kubectl get --raw '/api/v1/configmaps?watch=1&resourceVersion={revision}'"))
        .has(&["410"]);

    step("copies are independent");
    user.sh("corten cluster fork base fork; kubectl delete widget w -n team").ok();
    user.sh("kubectl --context corten-base get widget w -n team").ok();
    user.sh(
        "corten cluster delete base; corten cluster create copy --from golden; kubectl get widget w -n team",
    )
    .ok();
    user.sh("corten cluster create small --simulated; corten cluster reset small golden")
        .fails()
        .has(&["--from golden"]);

    step("the clock");
    user.sh("kubectl config use-context corten-copy; kubectl create cronjob daily --image x --schedule '0 3 1 1 *'").ok();
    user.sh("corten cluster clock copy -1h").fails().has(&["only forward"]);
    user.sh("corten cluster clock copy +8784h").ok();
    user.until("kubectl get jobs -o 'jsonpath={.items[0].status.succeeded}'", "1");

    step("chaos");
    user.sh("corten cluster chaos copy --seed 1 --rate 1").ok();
    let update = "kubectl get deployment web -o json | kubectl replace -f -";
    eventually("a conflict", || {
        Some(user.sh(update)).filter(|it| it.err.contains("corten chaos")).ok_or("none")
    });
    user.sh(&format!("corten cluster chaos copy --off; {update}")).ok();

    user.sh("corten cluster load copy app:1").fails().has(&["needs real nodes"]);
    user.sh("corten cluster ls --snapshots").ok().has(&["golden"]);
    user.prints(
        "corten cluster delete --snapshot golden; ls .local/share/corten/snapshots",
        "deleted golden",
    );
    user.sh("corten cluster delete --all").ok();
    user.has_nothing_left();
}

#[test]
fn a_cluster_serves_the_version_that_is_asked_for() {
    let Some(user) = User::new(false) else { return };
    user.sh("corten cluster create x --simulated --kubernetes-version 1.30")
        .fails()
        .has(&["give 1.36 or 1.37"]);
    user.sh("corten cluster create old --simulated --kubernetes-version v1.36.2").ok();
    user.sh("kubectl get --raw /version").ok().has(&[r#""emulationMinor": "36""#]);
    user.sh("kubectl get clustertrustbundles").fails().has(&["doesn't have a resource type"]);
    user.sh("kubectl create deployment web --image nginx").ok();
    user.until("kubectl get deployment web -o jsonpath={.status.readyReplicas}", "1");
    user.sh("corten cluster delete old").ok();
}
