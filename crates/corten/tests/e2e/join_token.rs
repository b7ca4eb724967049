//! Tests joining with a token, and a joined node's switch to another address of the API server.

use std::process::Command;

use super::cluster::{CORTEN, Cluster, IMAGE, busybox_archive, eventually, ip, run, step, stop};
use super::joined_node::{Machine, here};

const VOLUME: &str = "
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-1}
spec:
  SOURCE
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Mi}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [NODE]}]}]
";

#[test]
fn a_machine_joins_with_a_token() {
    let (here, vip) = (here(79), "10.203.79.100");
    let flags = ["--node-name", "first", "--node-ip", &here, "--anonymous-auth=false", "--tls-san", vip];
    let Some(c) = Cluster::prepare(&flags) else { return };
    let machine = Machine::new(c.home.join("n"), 79);
    c.up().ok();
    let line = c.corten(&["token", "create"], &["--description", "for tests"]).ok().out;
    let ["corten", "join", url, "--token", token] = line.split_whitespace().collect::<Vec<_>>()[..] else {
        panic!("{line}");
    };
    let (id, bearer) = (&token[..6], &token[..23]);
    let listed = c.corten(&["token", "list"], &[]).ok().has(&[id, "for tests"]);
    assert!(!listed.out.contains(bearer));
    c.until_field("kube-public", "configmap/cluster-info", "{.metadata.name}", "cluster-info");
    let header = format!("Authorization: Bearer {bearer}");
    assert_eq!(c.curl("/api/v1/namespaces/kube-system/secrets", &["-H", &header]).0, 403);

    step("it joins through an address that is not in the server's certificate");
    let detour = "10.203.79.200";
    ip(&format!("addr add {detour}/32 dev v{}", machine.name));
    std::fs::create_dir_all(machine.dir.join("images")).unwrap();
    busybox_archive(IMAGE, &machine.dir.join("images/busybox.tar"));
    let join = [&format!("{detour}:{}", c.port), "--token", token, "--node-name", "second", "--detach"];
    machine.corten("join", &join).has(&["node second is Ready"]);
    let pod = ["run", "p", "--image", IMAGE, "--overrides", r#"{"spec": {"nodeName": "second"}}"#];
    c.kubectl(&[&pod[..], &["--", "sh", "-c", "echo here; exec sleep 100000"]].concat()).ok();
    eventually("the pod's log", || c.kubectl(&["logs", "p"]).is("here"));

    step("as a node it creates only volumes of its own");
    let as_node = ["--as=system:node:second", "--as-group=system:nodes", "create", "--validate=false", "-f-"];
    for (source, node, is_allowed) in [
        ("local: {path: /volumes/pvc-1}", "first", false),
        ("local: {path: /var/lib/corten/pki}", "second", false),
        (
            "csi: {driver: d, volumeHandle: h, nodePublishSecretRef: {namespace: kube-system, name: s}}",
            "second",
            false,
        ),
        ("local: {path: /volumes/pvc-1}", "second", true),
    ] {
        let created = c.kubectl_with(&as_node, &VOLUME.replace("SOURCE", source).replace("NODE", node));
        let _ = if is_allowed { created.ok() } else { created.fails().has(&["a node may only change"]) };
    }

    step("another machine gets neither a name nor an address that is taken");
    let refused = |token: &str, name: &str, address: &str, why: &str| {
        let mut corten = Command::new("nsenter");
        corten.args([&format!("--net=/run/netns/{}", machine.name), CORTEN, "join", url, "--detach"]);
        corten.args(["--token", token, "--node-name", name, "--node-ip", address]);
        run(corten.arg("--data-dir").arg(c.home.join("o")), "").fails().has(&[why]);
    };
    let free = "10.203.79.50";
    refused(&format!("{bearer}@sha256:{}", "0".repeat(64)), "third", free, "the token was not sent");
    refused(token, "first", free, "belongs to a server");
    refused(token, "second", free, "belongs to a registered node");
    refused(token, "third", &here, "an address of the API server");
    refused(token, "third", vip, "an address of the API server");
    refused(token, "third", &machine.address, "the address of node second");
    let service = c.field("default", "service/kubernetes", "{.spec.clusterIP}").ok().out;
    refused(token, "third", &service, "an address of the API server");
    c.corten(&["token", "delete"], &[id]).ok();
    refused(token, "third", free, "has expired, was deleted");

    step("it starts again with the same command, and finds the server at the address that it has learned");
    machine.stop();
    ip(&format!("addr del {detour}/32 dev v{}", machine.name));
    ip(&format!("-n {} route add unreachable {detour}", machine.name));
    machine.corten("join", &join).has(&["node second is Ready"]);
    machine.corten("status", &[]).has(&["second: Ready"]);

    step("why works on the worker, also without a server");
    machine.corten("why", &[]).has(&["only its own node", "no problem found"]);
    stop(&c.dir);
    let mut why = Command::new("nsenter");
    why.args([&format!("--net=/run/netns/{}", machine.name), CORTEN, "why", "--data-dir"]).arg(&machine.dir);
    run(&mut why, "").fails().has(&["cannot reach the server", "the connection is refused"]);
    c.corten(&["why"], &[]).fails().has(&["Corten is not running on this machine"]);
}
