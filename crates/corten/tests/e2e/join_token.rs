//! Tests joining with a token, a joined node's switch to another address of the API server, and the removal of
//! nodes and users.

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
    ip(&format!("addr add {detour}/32 dev {}", machine.gateway_link));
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
    let other = Machine::new(c.home.join("o"), 84);
    let refused = |token: &str, name: &str, address: &str, why: &str| {
        let flags = [url, "--detach", "--token", token, "--node-name", name, "--node-ip", address];
        other.try_corten("join", &flags).fails().has(&[why]);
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
    ip(&format!("addr del {detour}/32 dev {}", machine.gateway_link));
    machine.network.sh(&format!("ip route add unreachable {detour}")).ok();
    machine.corten("join", &join).has(&["node second is Ready"]);
    machine.corten("status", &[]).has(&["second: Ready"]);
    let mut list = Command::new(CORTEN);
    let listed = run(list.args(["certificate", "ls", "--data-dir"]).arg(&machine.dir), "").ok();
    let listed = listed.has(&["kubelet-client", "CN=system:node:second"]);
    assert_eq!(listed.out.matches(" valid ").count(), 3, "{}", listed.out);

    a_user_is_added_and_removed(&c);

    step("once it is removed, its certificate is refused, also after it has joined again");
    let old = c.home.join("old.pem");
    std::fs::copy(machine.dir.join("pki/kubelet-client-current.pem"), &old).unwrap();
    let with_old = || c.curl("/api/v1/nodes/second", &["--cert", old.to_str().unwrap()]).0;
    assert_eq!(with_old(), 200);
    c.corten(&["node", "remove"], &["second"]).ok();
    assert_eq!(with_old(), 401);
    machine.stop();
    machine.network.sh(&format!("ip route del unreachable {detour}")).ok();
    ip(&format!("addr add {detour}/32 dev {}", machine.gateway_link));
    let line = c.corten(&["token", "create"], &[]).ok().out;
    let join = [join[0], "--token", line.split_whitespace().last().unwrap(), "--detach"];
    machine.corten("join", &join).has(&["node second is Ready"]);
    assert_eq!(with_old(), 401);

    step("why works on the worker, also without a server");
    machine.corten("why", &[]).has(&["only its own node", "no problem found"]);
    stop(&c.dir);
    machine.try_corten("why", &[]).fails().has(&["cannot reach the server", "the connection is refused"]);
    c.corten(&["why"], &[]).fails().has(&["Corten is not running on this machine"]);
}

/// It needs the running pod `p`.
fn a_user_is_added_and_removed(c: &Cluster) {
    step("a user has one role in one namespace");
    let add = |args: &[&str]| c.corten(&["user", "add"], args);
    let kubeconfig = |file: &str, role: &str| {
        let (file, added) = (c.home.join(file), add(&["alice", "--role", role, "-n", "default"]).ok());
        std::fs::write(&file, added.out).unwrap();
        format!("--kubeconfig={}", file.display())
    };
    let first = kubeconfig("first.conf", "edit");
    c.kubectl(&[&first, "auth", "whoami"]).ok().has(&["alice"]);
    c.kubectl(&[&first, "get", "pods", "-n", "kube-system"]).fails().has(&["Forbidden"]);
    c.kubectl(&["create", "clusterrolebinding", "team", "--clusterrole=view", "--user=alice", "--user=bob"])
        .ok();
    add(&["alice", "--role=view"]).fails().has(&["the user alice exists"]);
    add(&["bob", "--role=view"]).fails().has(&["permissions of ClusterRoleBinding team"]);
    add(&["system:kube-proxy", "--role=view"]).fails().has(&["cannot be a user's name"]);
    add(&["kubernetes-admin", "--role=view"]).fails().has(&["the cluster's own administrator"]);
    add(&["carol", "--role=viewer"]).fails().has(&["no ClusterRole viewer"]);
    add(&["carol", "--role=view", "-n", "nope"]).fails().has(&["no namespace nope"]);
    let to_full_disk = r#"exec "$0" user add carol --role=view --data-dir "$1" >/dev/full"#;
    run(Command::new("sh").args(["-c", to_full_disk, CORTEN]).arg(&c.dir), "")
        .fails()
        .has(&["carol was not added"]);
    let users = c.corten(&["user", "ls"], &["-o", "json"]).ok().json();
    assert_eq!(users.as_array().unwrap().len(), 1);
    assert_eq!(users[0]["bindings"][1]["role"], "edit");

    step("her streams end when she is removed, and a new alice has nothing of hers");
    let streams = [
        (&["get", "pods", "--watch"][..], "NAME"),
        (&["logs", "-f", "p"], "here"),
        (&["exec", "p", "--", "sh", "-c", "echo here; exec sleep 100000"], "here"),
    ]
    .map(|(args, output)| {
        let stream = c.background(&[&[first.as_str()], args].concat());
        stream.until("the stream's first output", |out| out.contains(output));
        stream
    });
    c.corten(&["user", "remove"], &["alice"]).ok();
    for stream in streams {
        eventually("the stream's end", || stream.ended());
    }
    c.until_field("default", "clusterrolebinding/team", "{.subjects[*].name}", "bob");
    let second = kubeconfig("second.conf", "view");
    c.kubectl(&[&first, "get", "pods"]).fails().has(&["must be logged in"]);
    c.kubectl(&[&second, "get", "pods"]).ok();
    c.kubectl(&[&second, "get", "pods", "--all-namespaces"]).fails().has(&["Forbidden"]);
    c.kubectl(&[&second, "get", "secrets"]).fails().has(&["Forbidden"]);
}
