//! Several servers: growing, failing, shrinking and recovering.

use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cluster::{CORTEN, eventually, run, step};
use crate::history::{self, Clients};
use crate::lan::{FREE_ADDRESS, Host, Lan};
use crate::shared_manifests;

/// A web server on the worker, which stays up whatever happens to the servers.
pub const WEB: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {kubernetes.io/hostname: w}
      terminationGracePeriodSeconds: 0
      containers: [{name: web, image: "e2e.local/busybox:1", command: [sh, -c, "echo up > /tmp/index.html; exec httpd -f -p 80 -h /tmp"]}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
"#;

pub const JOB: &str = r#"
apiVersion: batch/v1
kind: Job
metadata: {name: NAME}
spec:
  template:
    spec:
      nodeSelector: {kubernetes.io/hostname: w}
      restartPolicy: Never
      containers: [{name: job, image: "e2e.local/busybox:1", command: ["true"]}]
"#;

pub const ENCRYPTION: &str = r#"
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets], providers: [{aesgcm: {keys: [{name: one, secret: MDEyMzQ1Njc4OWFiY2RlZg==}]}}, {identity: {}}]}]
"#;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Partition,
}

/// Each server fails once. The long form draws 100 faults, of either kind on any server, from `CORTEN_SEED`.
fn faults() -> Vec<(Fault, usize)> {
    if !prerequisites::is_full_run() {
        return vec![(Fault::Kill, 0), (Fault::Partition, 1), (Fault::Kill, 2)];
    }
    let each = [Fault::Kill, Fault::Partition]
        .into_iter()
        .flat_map(|fault| (0..3).map(move |server| (fault, server)));
    let each: Vec<(Fault, usize)> = each.collect();
    let seed: u64 = std::env::var("CORTEN_SEED").map_or(1, |seed| seed.parse().unwrap());
    let states = std::iter::successors(Some(seed), |state| {
        Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1))
    });
    states.skip(1).take(100).map(|state| each[(state >> 33) as usize % each.len()]).collect()
}

pub fn web_page(address: &str) -> Result<(), String> {
    let url = format!("http://{address}/");
    run(Command::new("curl").args(["-sS", "--noproxy", "*", "--max-time", "10", &url]), "")
        .is("up")
        .map(drop)
        .map_err(|output| output.to_string())
}

#[track_caller]
pub fn until_output(server: &Host, args: &[&str], expected: &str) {
    eventually(&args.join(" "), || server.kubectl(args, "").is(expected));
}

#[test]
fn a_cluster_grows_to_three_servers_and_survives_each_ones_failure() {
    let Some(lan) = Lan::new(&["a", "b", "c", "w"]) else { return };
    let [a, b, c, worker] = &lan.hosts[..] else { unreachable!() };
    let (servers, node_port) = ([a, b, c], format!("{}:30080", worker.address));
    step("one server and a worker");
    a.found(&["--vip", FREE_ADDRESS]);
    let worker_token = a.token(&[]);
    worker.join(&worker_token).ok();
    a.kubectl(&["apply", "-f", "-"], WEB).ok();
    a.kubectl(&["create", "configmap", history::OBJECT], "").ok();
    eventually("the pods serve", || web_page(&node_port));
    let clients = Clients::start(&a.dir.join("admin.conf"), &servers.map(|server| server.address.as_str()));

    step("a worker's token admits no server");
    b.join(&[&worker_token[..], &["--control-plane".to_owned()]].concat())
        .fails()
        .has(&["not a valid control-plane token"]);
    assert!(!b.dir.join("pki/ca.key").exists());

    step("a second server is a learner, and its token is used up");
    let token = a.token(&["--control-plane"]);
    b.join(&token).ok().has(&["node b is Ready"]);
    a.until_servers("a:voter b:learner");
    b.corten(&["status"], &[]).has(&["two servers give no failover"]);
    c.join(&token).fails().has(&["another machine has used this token"]);

    step("a third makes all three voters");
    c.join(&b.token(&["--control-plane"])).ok();
    c.until_servers("a:voter b:voter c:voter");
    for server in servers {
        eventually("each server serves the Ingress", || web_page(&server.address));
    }
    until_output(
        c,
        &["get", "ingress", "web", "-o", "jsonpath={.status.loadBalancer.ingress[*].ip}"],
        FREE_ADDRESS,
    );

    let faults = faults();
    for (number, (fault, failing)) in faults.iter().copied().enumerate() {
        step(&format!("fault {number}: {fault:?} of {}", servers[failing].name));
        let (victim, survivor) = (servers[failing], servers[(failing + 1) % 3]);
        match fault {
            Fault::Kill => victim.kill(),
            Fault::Partition => lan.partition(victim, true),
        }
        web_page(&node_port).unwrap();
        let job = format!("job-{number}");
        eventually("a Job is created", || {
            survivor.kubectl(&["apply", "--validate=false", "-f", "-"], &JOB.replace("NAME", &job)).done()
        });
        until_output(survivor, &["get", "job", &job, "-o", "jsonpath={.status.succeeded}"], "1");
        web_page(&node_port).unwrap();
        let through_vip = ["get", "--raw=/readyz", &format!("--server=https://{FREE_ADDRESS}:6443")];
        until_output(survivor, &through_vip, "ok");
        eventually("the Ingress serves at the virtual IP", || web_page(FREE_ADDRESS));
        match fault {
            Fault::Kill => victim.start(),
            Fault::Partition => lan.partition(victim, false),
        }
        let written = clients.writes[failing].load(Ordering::Relaxed);
        eventually("it takes writes again", || {
            if clients.writes[failing].load(Ordering::Relaxed) > written { Ok(()) } else { Err("none") }
        });
    }

    step("nothing is lost, and nothing ran twice");
    let history = clients.finish();
    println!(
        "{} requests; the longest gap in writes was {:?}",
        history.len(),
        history::longest_gap(&history)
    );
    assert_eq!(history::violation(&history), None);
    let pods = b
        .kubectl(&["get", "pods", "-o", "jsonpath={.items[*].status.containerStatuses[0].restartCount}"], "")
        .ok()
        .out;
    assert_eq!(pods.split(' ').collect::<Vec<_>>(), vec!["0"; faults.len() + 2]);

    step("each server has recorded what it missed, and the first one what it saw alone");
    let changes = |server: &Host, query: &str| {
        let path = format!("/corten/v1/history?{query}");
        let page = eventually(query, || server.kubectl(&["get", "--raw", &path], "").done()).json();
        // A member that catches up from a snapshot gets no events, and must warn of the gap.
        let has_gap = page["warnings"].to_string().contains("nothing was recording");
        assert!(page["items"][0].is_object() || has_gap, "{} {query}: {page}", server.name);
    };
    changes(a, "group=apps&resource=deployments&name=web");
    for server in servers {
        changes(server, "group=batch&resource=jobs&name=job-0");
    }
}

#[test]
fn a_witness_votes_and_one_survivor_recovers_the_cluster() {
    let Some(lan) = Lan::new(&["a", "b", "x"]) else { return };
    let [a, b, witness] = &lan.hosts[..] else { unreachable!() };
    let config = lan.directory.path().join("encryption.yaml");
    std::fs::write(&config, ENCRYPTION).unwrap();
    a.found(&["--encryption-provider-config", config.to_str().unwrap()]);
    a.kubectl(&["create", "secret", "generic", "kept", "--from-literal=key=value"], "").ok();
    let has_secret = |server: &Host| {
        until_output(server, &["get", "secret", "kept", "-o", "jsonpath={.data.key}"], "dmFsdWU=")
    };

    step("a join that was interrupted is run again");
    let token = a.token(&["--control-plane"]);
    b.join(&token).ok();
    assert_eq!(
        std::fs::read_dir(a.dir.join("snapshots")).unwrap().count(),
        1,
        "a snapshot precedes the new format"
    );
    b.kill();
    std::fs::remove_dir_all(b.dir.join("store")).unwrap();
    b.join(&token).ok();
    has_secret(b);

    step("a witness gets no CA key, and is no node");
    witness.join(&a.token(&["--witness"])).ok().has(&["a witness"]);
    witness.until_servers("a:voter b:voter x:voter");
    assert!(!witness.dir.join("pki/ca.key").exists() && !witness.dir.join("pki/encryption.yaml").exists());
    until_output(a, &["get", "nodes", "-o", "jsonpath={.items[*].metadata.name}"], "a b");

    step("it has a metrics port once a Service selects etcd");
    assert!(!witness.sh("ss -Hltn").ok().out.contains(":2381"));
    crate::component_targets::check_member_without_node(|args| a.kubectl(args, ""), &witness.address, b);

    step("a removal that would break the quorum is refused, and a dead server is removed");
    a.kill();
    eventually("b takes writes", || b.kubectl(&["label", "--overwrite", "secret/kept", "a=b"], "").done());
    b.corten(&["node", "remove"], &["x"]).fails().has(&["no majority, because a is down"]);
    b.corten(&["node", "remove"], &["nope"]).fails().has(&["no node or server named nope"]);
    b.corten(&["node", "remove"], &["a"]).ok();
    b.until_servers("b:voter x:voter");
    a.corten(&["up"], &["--detach"]).fails().has(&["has been removed from the cluster"]);

    step("the survivor becomes a cluster of its own");
    b.corten(&["recover"], &[]).fails().has(&["Corten is running"]);
    b.kubectl(&["create", "configmap", "last-write"], "").ok();
    b.kill();
    b.corten(&["recover"], &[]).fails().has(&["has a majority", "nothing was changed"]);
    witness.kill();
    b.corten(&["recover"], &[]).ok().has(&["only server"]);
    b.start();
    b.kubectl(&["get", "configmap", "last-write"], "").ok();
    has_secret(b);

    step("it grows again, with a former server");
    a.join(&b.token(&["--control-plane"])).ok().has(&["former store is kept"]);
    b.until_servers("a:learner b:voter");
    has_secret(a);
}

#[test]
fn servers_renew_their_certificates_and_share_the_leases() {
    let Some(lan) = Lan::new(&["a", "b"]) else { return };
    let [a, b] = &lan.hosts[..] else { unreachable!() };
    a.found(&["--certificate-validity-period=30s"]);
    shared_manifests::apply_alone(a);
    b.join(&a.token(&["--control-plane"])).ok();
    shared_manifests::belong_to_the_cluster(a, b);

    step("a standalone controller manager waits for the lease");
    let (admin, kubeconfig) = (
        std::fs::read_to_string(a.dir.join("admin.conf")).unwrap(),
        lan.directory.path().join("manager.conf"),
    );
    std::fs::write(&kubeconfig, admin.replace("127.0.0.1", &a.address)).unwrap();
    let mut manager = Command::new("timeout")
        .args(["600", CORTEN, "kube-controller-manager", "--secure-port=0", "--kubeconfig"])
        .arg(kubeconfig)
        .env("NO_PROXY", "*")
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    // No node has the name that these pods ask for.
    eventually("it is created", || {
        a.kubectl(&["apply", "-f", "-"], &WEB.replace("replicas: 2", "replicas: 4")).done()
    });
    until_output(b, &["get", "deployment", "web", "-o", "jsonpath={.status.replicas}"], "4");

    step("the peer certificates are renewed until the first ones have expired");
    let certificate = || std::fs::read(a.dir.join("pki/peer.crt")).unwrap();
    for _ in 0..2 {
        let before = certificate();
        eventually("a renews it", || if certificate() == before { Err("unchanged") } else { Ok(()) });
    }
    assert_eq!(manager.try_wait().unwrap(), None, "the controller manager has exited");
    kill(Pid::from_raw(manager.id().try_into().unwrap()), Signal::SIGTERM).unwrap();
    manager.wait().unwrap();
    b.kill();
    b.start();
    b.until_servers("a:voter b:learner");
    let created =
        ["get", "events", "--field-selector=reason=SuccessfulCreate", "-o", "jsonpath={.items[*].count}"];
    until_output(b, &created, "1 1 1 1");
    shared_manifests::outlive_their_server(a, b);
}
