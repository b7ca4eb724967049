//! `corten certificate rotate`, on several machines that are in use and on a lone server.

use std::process::Command;

use crate::cluster::{BackgroundProcess, Cluster, CommandOutput, eventually, run, step};
use crate::lan::{Host, Lan};
use crate::servers::{ENCRYPTION, WEB};

/// As most clients, `steady` reads the CA once. It reads its projected and its legacy token for each request, while
/// `stale` reads its token once too.
const CLIENTS: &str = r#"
apiVersion: v1
kind: Secret
metadata: {name: legacy, annotations: {kubernetes.io/service-account.name: default}}
type: kubernetes.io/service-account-token
---
apiVersion: v1
kind: ConfigMap
metadata: {name: script}
data:
  run: |
    own=/var/run/secrets/kubernetes.io/serviceaccount
    until [ -s /legacy/token ]; do sleep 0.2; done
    cp $own/ca.crt $own/token /tmp
    request() { curl -fsS -m 60 -o /dev/null --cacert /tmp/ca.crt -H "Authorization: Bearer $(cat $1)" https://$KUBERNETES_SERVICE_HOST/api 2>&1 && echo ok; }
    until request /tmp/token > /dev/null; do sleep 0.2; done
    while sleep 0.3; do for file in "$@"; do request $file; done; done
"#;

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  nodeName: w
  terminationGracePeriodSeconds: 0
  volumes: [{name: legacy, secret: {secretName: legacy}}, {name: script, configMap: {name: script}}]
  containers:
  - name: c
    image: e2e.local/busybox:1
    command: [sh, /script/run, TOKENS]
    volumeMounts: [{name: legacy, mountPath: /legacy}, {name: script, mountPath: /script}]
"#;

/// The servers reach the worker's kubelet only through its tunnels.
const FIREWALL: &str = "table inet nat { chain input { type filter hook input priority -10; tcp dport 10250 iifname eth0 drop; }; }";

fn rotate(server: &Host, flags: &[&str]) -> CommandOutput {
    server.corten(&["certificate", "rotate"], flags)
}

/// Follows the rotation, a second at a time, until it waits for this.
#[track_caller]
fn until_waiting(server: &Host, cause: &str) {
    eventually(cause, || {
        let output = rotate(server, &["--ca", "--grace-period=3s", "--timeout=1s"]).fails();
        if output.err.contains(cause) { Ok(()) } else { Err(output) }
    });
}

#[track_caller]
fn count_successes(log: &str) -> usize {
    assert!(log.lines().all(|line| line == "ok"), "a request has failed:\n{log}");
    log.lines().count()
}

#[test]
fn every_key_is_replaced_while_no_request_fails() {
    let Some(lan) = Lan::new(&["a", "b", "x", "w"]) else { return };
    let [a, b, witness, worker] = &lan.hosts[..] else { unreachable!() };
    let save = |name: &str, text: &str| {
        let file = lan.directory.path().join(name);
        std::fs::write(&file, text).unwrap();
        file.display().to_string()
    };
    let read = |host: &Host, name: &str| std::fs::read_to_string(host.dir.join(name)).unwrap();
    step("two servers, a witness, and a worker whose pods use the API");
    a.found(&[
        "--encryption-provider-config",
        &save("encryption.yaml", ENCRYPTION),
        "--token=chosen-in-advance",
    ]);
    b.join(&a.token(&["--control-plane"])).ok();
    witness.join(&a.token(&["--witness"])).ok();
    b.until_servers("a:voter b:voter x:voter");
    worker.run(&["nft", "-f", "-"], FIREWALL).ok();
    let join_line = a.token(&[]);
    worker.join(&join_line).ok();
    let pod = |name, tokens| POD.replace("NAME", name).replace("TOKENS", tokens);
    let steady = pod("steady", "/var/run/secrets/kubernetes.io/serviceaccount/token, /legacy/token");
    a.kubectl(&["apply", "-f", "-"], &[WEB, CLIENTS, &steady, &pod("stale", "/tmp/token")].join("---")).ok();
    let until_successes = |server: &Host, pod: &str, least: usize| {
        eventually(&format!("requests of {pod}"), || {
            let log = server.kubectl(&["logs", pod], "").done()?;
            Some(count_successes(&log.out)).filter(|count| *count > least).ok_or(log)
        })
    };
    until_successes(a, "steady", 0);
    until_successes(a, "stale", 0);
    let page = format!("curl -fsS -m 60 --noproxy '*' -o /dev/null http://{}/ 2>&1 && echo ok", b.address);
    eventually("the Ingress serves", || run(Command::new("sh").args(["-c", &page]), "").done());
    let ingress = BackgroundProcess::start(
        Command::new("sh").args(["-c", &format!("while sleep 0.2; do {page}; done")]),
    );
    let user = save("user.conf", &a.corten(&["user", "add"], &["alice", "--role=view"]).ok().out);
    let old_admin = save("admin.conf", &read(a, "admin.conf"));
    let old_token = a.kubectl(&["create", "token", "default"], "").ok().out;
    let shared = ["ca.key", "front-proxy-ca.key", "sa.key", "peer-ca.key"].map(|name| format!("pki/{name}"));
    let old_keys = shared.clone().map(|name| read(a, &name));

    step("it waits for a machine that is off, and names it");
    witness.kill();
    worker.kill();
    until_waiting(a, "server x: it does not respond");
    rotate(a, &["--ca", "--skip=x"]).fails().has(&["x is a server"]);
    witness.start();
    until_waiting(b, "node w");
    worker.start();

    step("it waits for a pod that has kept its token, and names it");
    until_waiting(b, "pod default/stale");
    until_successes(b, "stale", 0);
    a.kubectl(&["delete", "pod", "stale"], "").ok();
    rotate(b, &["--ca"]).ok().has(&[
        "following the rotation",
        "replaced the CAs",
        "default/legacy",
        "join tokens are deleted",
        "admit no machine until you set new ones",
    ]);
    a.corten(&["status"], &[]).has(&["token: it admits no machine"]);

    step("no request has failed, and the old keys are worth nothing");
    let so_far = until_successes(a, "steady", 0);
    until_successes(b, "steady", so_far + 4);
    assert!(count_successes(&ingress.out()) > 0);
    let log: Vec<u8> = std::fs::read_dir(witness.dir.join("store"))
        .unwrap()
        .flatten()
        .flat_map(|file| std::fs::read(file.path()).unwrap_or_default())
        .collect();
    for (name, old) in shared.iter().zip(old_keys) {
        let new = read(a, name);
        assert!(new != old && new == read(b, name), "{name}");
        assert!(
            !String::from_utf8_lossy(&log).contains(new.lines().nth(2).unwrap()),
            "{name} is in the store"
        );
    }
    assert!(
        read(witness, "pki/peer-ca.key") == read(a, "pki/peer-ca.key")
            && !witness.dir.join("pki/ca.key").exists()
    );
    for (host, name) in [(a, "ca"), (b, "front-proxy-ca"), (witness, "peer-ca"), (worker, "ca")] {
        assert_eq!(
            read(host, &format!("pki/{name}.crt")).matches("BEGIN").count(),
            1,
            "{} {name}",
            host.name
        );
    }
    for server in [a, b] {
        server.kubectl(&["get", "pods", "--kubeconfig", &user], "").ok().has(&["steady"]);
        for credential in
            [&["--kubeconfig", &old_admin][..], &["--kubeconfig", &user, "--token", old_token.trim()]]
        {
            server
                .kubectl(&[&["get", "--raw=/api"], credential].concat(), "")
                .fails()
                .has(&["must be logged in"]);
        }
    }
    let socket = format!("--endpoints=unix://{}", a.dir.join("etcd.sock").display());
    let stored = a.run(
        &[
            crate::cluster::CORTEN,
            "etcdctl",
            &socket,
            "get",
            "/registry/secrets/default/legacy",
            "-w",
            "fields",
        ],
        "",
    );
    stored.ok().has(&["k8s:enc:aesgcm:v1:corten-rotated-"]);
    let listed = a.corten(&["certificate", "ls"], &["-o", "json"]).ok().json();
    let listed = listed.as_array().unwrap();
    assert!(listed.iter().any(|it| it["machine"] == "w" && it["name"] == "kubelet-client"));
    assert!(listed.iter().all(|it| it["name"] == "ca-cross" || it["issuer"] != "CN=kubernetes"));

    step("the machines start with their new files, the worker also by its first command");
    drop(ingress);
    for host in [b, worker] {
        host.kill();
    }
    b.start();
    worker.join(&join_line).ok().has(&["the token is not needed"]);
    b.until_servers("a:voter b:voter x:voter");
    b.kubectl(&["get", "secret", "legacy"], "").ok();

    step("without a flag, the certificates are renewed and the keys stay");
    let files =
        [(b, "apiserver.crt"), (witness, "peer.crt"), (worker, "kubelet-server-current.pem"), (a, "ca.key")];
    let contents = || files.map(|(host, name)| read(host, &format!("pki/{name}")));
    let before = contents();
    rotate(a, &[]).ok().has(&["replaced the certificates"]);
    assert_eq!(
        Vec::from_iter(contents().iter().zip(&before).map(|(new, old)| new != old)),
        [true, true, true, false]
    );
    eventually("the kubelet serves", || b.kubectl(&["exec", "steady", "--", "true"], "").done());
}

#[test]
fn a_snapshot_from_before_a_rotation_is_restored_with_the_new_keys() {
    let Some(c) = Cluster::prepare(&[]) else { return };
    let (config, snapshot) =
        (c.home.join("encryption.yaml"), |name: &str| c.home.join(name).display().to_string());
    let rotate = |flags: &[&str]| c.corten(&["certificate", "rotate"], flags);
    std::fs::write(&config, ENCRYPTION).unwrap();
    c.up_with(&["--encryption-provider-config", config.to_str().unwrap()]).ok();
    c.kubectl(&["create", "secret", "generic", "kept", "--from-literal=key=value"]).ok();
    let has_secret = || c.until_field("default", "secret/kept", "{.data.key}", "dmFsdWU=");
    let old_keys = snapshot("old-keys");
    run(Command::new("cp").arg("-r").arg(c.dir.join("pki")).arg(&old_keys), "").ok();
    rotate(&["--skip=nope"]).fails().has(&["not found"]);
    rotate(&["--encryption-key"]).ok().has(&["replaced the encryption key"]);
    has_secret();
    let new_token =
        || format!("Authorization: Bearer {}", c.kubectl(&["create", "token", "default"]).ok().out.trim());
    let old_token = new_token();
    rotate(&["--service-account-key", "--grace-period=0"]).ok().has(&["replaced the service account key"]);
    assert_eq!([old_token, new_token()].map(|token| c.curl("/api", &["-H", &token]).0), [401, 200]);
    if !prerequisites::has_builtin_store() {
        return;
    }
    c.corten(&["snapshot", "save"], &[&snapshot("before.db")]).ok();
    rotate(&["--ca", "--grace-period=0"]).ok();
    c.corten(&["snapshot", "save"], &[&snapshot("after.db")]).ok();
    assert_eq!(std::fs::read_to_string(&config).unwrap(), ENCRYPTION);
    c.corten(&["down"], &[]).ok();
    c.corten(&["snapshot", "restore"], &[&snapshot("after.db"), "--keys", &old_keys])
        .fails()
        .has(&["before a rotation"]);
    c.corten(&["snapshot", "restore"], &[&snapshot("before.db")]).ok().has(&["its CA has been replaced"]);
    c.up().ok();
    has_secret();
}
