//! Starts from the data directories that each release has written. `tests/golden/releases` has the samples, and says
//! what is in them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

use super::cluster::{CommandOutput, IMAGE, busybox_archive, eventually, step};
use super::isolated_machine::{IsolatedMachine, Switch};

/// A machine with a sample in `/var/lib/corten`, and the sample's record in `/var/lib/sample`.
struct Sample(IsolatedMachine);

impl Sample {
    /// The machine has the name and the node IP of the one that has written the sample.
    fn unpack(switch: &Switch, number: u8, name: &str) -> Sample {
        let machine = switch.boot(number);
        let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/releases");
        let compressed = File::open(samples.join(format!("{name}.tar.zst"))).unwrap();
        let mut archive = zstd::Decoder::new(compressed).unwrap();
        std::io::copy(&mut archive, &mut File::create(machine.path("sample.tar")).unwrap()).unwrap();
        busybox_archive(IMAGE, &machine.path("busybox.tar"));
        machine
            .sh("tar -xf sample.tar -C /var/lib; cp -r /var/lib/corten original; cp -r /var/lib/sample record
                 mv busybox.tar /var/lib/corten/images; ip route flush root 10.244.0.0/16")
            .ok();
        Sample(machine)
    }

    fn sh(&self, script: &str) -> CommandOutput {
        self.0.sh(&format!("export D=/var/lib/corten KUBECONFIG=/var/lib/corten/admin.conf; {script}"))
    }

    fn record(&self, name: &str) -> String {
        fs::read_to_string(self.0.path("record").join(name)).unwrap()
    }

    /// The first start, which must keep the old settings as the way back.
    fn migrate(&self, format: u32) {
        self.start();
        self.sh("cat $D/cluster.json").ok().has(&["\"format\": 3"]);
        self.sh(&format!("cmp original/cluster.json $D/corten.state/cluster.format-{format}.json")).ok();
    }

    fn start(&self) {
        self.sh("corten up --detach").ok();
        self.sh("head -n 1 $D/containerd/certs.d/docker.io/hosts.toml | grep '^#'").ok();
        self.sh("cat $D/containerd/certs.d/docker.io/hosts.toml").ok().has(&["http://127.0.0.1:5000"]);
    }

    fn assert_objects(&self) {
        step("every object is there, and the user's are unchanged");
        let get = format!("corten kubectl get -A {}", self.record("kinds").trim());
        let line = r#"{range .items[*]}{.kind} {.metadata.name} {.metadata.uid}{"\n"}{end}"#;
        let (before, after) = (self.record("uids"), self.sh(&format!("{get} -o jsonpath='{line}'")).ok().out);
        let present: BTreeSet<&str> = after.lines().collect();
        // The CA's bundle gets another name when the sample's CA certificate is renewed.
        let lasting = before.lines().filter(|object| !object.starts_with("ClusterTrustBundle "));
        let missing = Vec::from_iter(lasting.filter(|object| !present.contains(object)));
        assert!(before.lines().count() > 100 && missing.is_empty(), "{missing:#?}");

        let before = without_status(serde_json::from_str(&self.record("objects.json")).unwrap());
        let after = self.sh(&format!("{get} -l sample -o json")).ok().out;
        assert!(before.len() > 10);
        assert_eq!(without_status(serde_json::from_str(&after).unwrap()), before);
    }

    fn assert_credentials(&self) {
        step("the keys are the same, and a token and a client certificate of the release are valid");
        self.sh("for key in ca.key sa.key; do cmp original/pki/$key $D/pki/$key; done").ok();
        self.sh(GET_PRICES).fails().has(&["403"]);
        for credential in [
            "-H \"Authorization: Bearer $(cat record/token)\"",
            "--cert record/reader.crt --key record/reader.key",
        ] {
            self.sh(&format!("{GET_PRICES} {credential}")).ok().has(&["4 €"]);
        }
    }

    /// Through the node port, from the pod that mounts the volume.
    fn until_volume_is_served(&self, node_ip: &str) {
        let get = format!("curl -fsS --max-time 2 http://{node_ip}:30080/");
        eventually("the pod serves the volume's file", || self.sh(&get).is("stored"));
    }

    /// The files and objects that a start could rewrite.
    fn state(&self) -> String {
        let script = "cd $D; find cluster.json corten.state/cluster.* pki containerd/certs.d -type f | sort | xargs md5sum
            corten kubectl get -A services,secrets,orders,crds,storageclasses,pv -o yaml";
        self.sh(script).ok().out
    }

    fn assert_second_start_changes_nothing(&self) {
        step("a second start changes nothing");
        let before = self.state();
        self.sh("corten restart").ok();
        assert_eq!(self.state(), before);
    }

    /// Returns the path of the release's snapshot.
    fn listed_snapshot(&self) -> String {
        let name = self.sh("ls original/snapshots | tail -n 1").ok().out;
        let path = format!("/var/lib/corten/snapshots/{}", name.trim());
        self.sh("corten snapshot ls").ok().has(&[&path]);
        path
    }

    fn assert_snapshot_restores(&self) {
        step("the release's snapshot is listed, and restores the old price");
        let path = self.listed_snapshot();
        self.sh(&format!("corten stop; corten snapshot restore {path}; corten up --detach")).ok();
        let price = self.sh("corten kubectl get -n shop configmap prices -o jsonpath={.data.tea}").ok();
        assert_eq!(price.out, "3 €");
    }

    fn assert_history(&self) {
        step("the history has the release's changes");
        self.sh("corten history -n shop configmap/prices").ok().has(&["3 €", "4 €"]);
    }

    fn assert_default_features(&self) {
        step("the runtime, the Ingress and the manifests work as before");
        self.assert_settings(&["runtime builtin", "pod-network auto", "disable -"]);
        self.sh(RUNTIME).ok().has(&["corten://"]);
        let get = format!("curl -fsS --max-time 2 http://{SERVER_IP}/");
        eventually("the Ingress is served", || self.sh(&get).is("stored"));
        self.sh("sed -i 's/}$/, data: {key: changed}}/' $D/manifests/own.yaml").ok();
        let get = "corten kubectl get configmap from-manifest -o jsonpath={.data.key}";
        eventually("the changed manifest is applied", || self.sh(get).is("changed"));
    }

    /// Each is `KEY VALUE`, as `corten config show` has it.
    fn assert_settings(&self, expected: &[&str]) {
        self.sh("corten config show | tr -s ' '").ok().has(expected);
    }
}

/// A list's objects, without what their controllers may update.
fn without_status(mut list: serde_json::Value) -> Vec<serde_json::Value> {
    let mut objects = std::mem::take(list["items"].as_array_mut().unwrap());
    // These have the labels of their Service.
    objects.retain(|object| object["kind"] != "Endpoints" && object["kind"] != "EndpointSlice");
    for object in &mut objects {
        object.as_object_mut().unwrap().remove("status");
        object["metadata"].as_object_mut().unwrap().remove("resourceVersion");
    }
    objects
}

const SERVER_IP: &str = "192.168.77.11";
const GET_PRICES: &str =
    "curl -fsS --cacert $D/pki/ca.crt https://127.0.0.1:6443/api/v1/namespaces/shop/configmaps/prices";
const RUNTIME: &str =
    "corten kubectl get node node-11 -o jsonpath={.status.nodeInfo.containerRuntimeVersion}";

#[test]
fn a_server_of_0_1_0_keeps_its_data_and_runs_what_it_ran() {
    let Some(switch) = Switch::new() else { return };
    let server = Sample::unpack(&switch, 11, "0.1.0-server");
    server.migrate(1);
    server.assert_objects();
    server.assert_credentials();
    server.until_volume_is_served(SERVER_IP);

    step("what the release lacked stays off, by explicit settings");
    server.assert_settings(&[
        "runtime containerd",
        "pod-network routes",
        "disable manifests,ingress,load-balancer",
    ]);
    server.sh(RUNTIME).ok().has(&["containerd://"]);
    server.sh("corten kubectl get configmap from-manifest").fails().has(&["NotFound"]);
    assert_eq!(server.sh("corten kubectl get ingressclasses -o name").ok().out, "");

    step("the DNS Service no longer passes for CoreDNS");
    let path = r"{.metadata.labels.kubernetes\.io/name} {.spec.ports[0].targetPort}";
    let get = format!("corten kubectl get -n kube-system service kube-dns -o jsonpath='{path}'");
    eventually("the Service is corrected", || server.sh(&get).is("CortenDNS 53"));

    server.assert_second_start_changes_nothing();
    server.assert_snapshot_restores();
}

#[test]
fn a_server_of_0_2_0_keeps_its_data_and_runs_what_it_ran() {
    let Some(switch) = Switch::new() else { return };
    let server = Sample::unpack(&switch, 11, "0.2.0-server");
    server.migrate(1);
    server.assert_objects();
    server.assert_credentials();
    server.until_volume_is_served(SERVER_IP);
    server.assert_history();
    server.assert_default_features();
    server.assert_second_start_changes_nothing();
    server.assert_snapshot_restores();
}

#[test]
fn a_replicated_server_and_a_worker_of_0_2_0_keep_their_data() {
    let Some(switch) = Switch::new() else { return };
    let server = Sample::unpack(&switch, 11, "0.2.0-replicated-server");
    let worker = Sample::unpack(&switch, 13, "0.2.0-worker");
    server.migrate(2);
    worker.migrate(1);
    assert_cluster_works(&server, &worker);
}

#[test]
fn a_server_of_0_3_0_keeps_its_data_and_runs_what_it_ran() {
    let Some(switch) = Switch::new() else { return };
    let server = Sample::unpack(&switch, 11, "0.3.0-server");
    server.start();
    // Its Secrets are encrypted with a rotated key.
    server.assert_objects();
    server.assert_credentials();
    server.until_volume_is_served(SERVER_IP);
    server.assert_history();
    server.assert_default_features();

    step("the cluster's settings, a user and an operation are still there");
    server.assert_settings(&["snapshot-retention 7 cluster"]);
    server.sh(&format!("{GET_PRICES} -H \"Authorization: Bearer $(cat record/user-token)\"")).ok();
    let operation = "corten kubectl get --raw /corten/v1/cluster/backups/$(cat record/operation)";
    assert_eq!(server.sh(operation).ok().json()["state"], "succeeded");

    server.assert_second_start_changes_nothing();
    server.assert_snapshot_restores();

    step("the state that the release has kept comes back, with a Secret from before the key rotation");
    let restore = "corten snapshot restore $D/corten.kept/$(ls original/corten.kept)";
    server.sh(&format!("corten down --grace-period 0; {restore}; corten up --detach")).ok();
    let secret = "corten kubectl get secret only-in-kept-state -o jsonpath={.data.key} | base64 -d";
    assert_eq!(server.sh(secret).ok().out, "kept");
}

#[test]
fn a_backup_of_0_3_0_restores_a_bare_machine() {
    let Some(switch) = Switch::new() else { return };
    let server = Sample::unpack(&switch, 11, "0.3.0-server");
    server.sh("mv $D/images .; rm -r $D; mkdir $D; mv images $D").ok();
    let repository = "--repository $PWD/original/backups --password-file $PWD/original/backup-password";
    server.sh(&format!("corten backup verify {repository}; corten backup restore {repository}")).ok();
    server.assert_objects();
    server.assert_credentials();
    server.until_volume_is_served(SERVER_IP);
}

#[test]
fn a_replicated_server_and_a_worker_of_0_3_0_keep_their_data() {
    let Some(switch) = Switch::new() else { return };
    let server = Sample::unpack(&switch, 11, "0.3.0-replicated-server");
    let worker = Sample::unpack(&switch, 13, "0.3.0-worker");
    server.start();
    worker.start();
    assert_cluster_works(&server, &worker);

    step("the manifests folder is still known, so a file that is removed from it loses its object");
    server.sh("corten kubectl get configmap from-manifest").ok();
    let identity = "corten.state/manifests-folder.v1.json";
    server.sh(&format!("cmp original/{identity} $D/{identity}; rm $D/manifests/own.yaml")).ok();
    let get = "corten kubectl get configmap from-manifest --ignore-not-found";
    eventually("the object is deleted", || server.sh(get).is(""));
}

fn assert_cluster_works(server: &Sample, worker: &Sample) {
    server.assert_objects();
    server.assert_credentials();
    server.assert_history();
    server.listed_snapshot();

    step("the worker serves its volume, and the server knows its peer");
    worker.until_volume_is_served("192.168.77.13");
    let read = "corten kubectl exec -n shop deployment/web -- cat /data/index.html";
    eventually("the server reaches the worker's kubelet", || server.sh(read).is("stored"));
    server.sh("corten status").has(&["node-11 (192.168.77.11): leader", "node-12 (192.168.77.12)"]);
    server.assert_second_start_changes_nothing();
}
