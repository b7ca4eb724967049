//! Tests a server and a worker that are set up with k3s's keys.

use super::cluster::{IMAGE, eventually, step};
use super::lan::Lan;

const SERVER: &str = "
bind-address: 10.203.60.111
disable-agent: true
secrets-encryption: true
cluster-dns: 10.43.0.53
flannel-backend: host-gw
disable-network-policy: true
disable-cloud-controller: true
etcd-snapshot-compress: true
";

#[test]
fn a_server_without_an_agent_runs_from_a_file_of_k3s() {
    let Some(lan) = Lan::new(&["s", "w"]) else { return };
    let [server, worker] = &lan.hosts[..] else { unreachable!() };
    server.sh("ip addr add 10.203.60.111/24 dev eth0").ok();
    worker
        .sh("ip link add eth1 link eth0 up type macvlan mode bridge; ip addr add 10.203.60.112/32 dev eth1")
        .ok();
    let file = lan.directory.path().join("config.yaml");
    std::fs::write(&file, SERVER).unwrap();
    server.corten(&["up"], &["--detach", "--node-name=s", "--config", file.to_str().unwrap()]).ok();
    let kubectl =
        |args: &[&str]| server.kubectl(&[&["--server=https://10.203.60.111:6443"], args].concat(), "");

    step("the server is no node, and listens only where it is told to");
    assert_eq!(kubectl(&["get", "nodes", "-o=name"]).ok().out, "");
    server.corten(&["status"], &[]).ok();
    let sockets = server.sh("ss -Hltn | awk '{print $4}' | sort").ok().out;
    assert_eq!(Vec::from_iter(sockets.lines()), ["10.203.60.111:6443", "127.0.0.1:6443"]);

    step("a worker takes the address of its interface, and its pods find the DNS");
    let join = [server.token(&[]), vec!["--flannel-iface=eth1".to_owned()]].concat();
    worker.join(&join).ok();
    let address = "-o=jsonpath={.items[*].status.addresses[?(@.type=='InternalIP')].address}";
    assert_eq!(kubectl(&["get", "nodes", address]).ok().out, "10.203.60.112");
    let script =
        "cat /etc/resolv.conf; until nslookup kubernetes.default.svc.cluster.local; do sleep 1; done";
    kubectl(&["run", "p", "--image", IMAGE, "--restart=Never", "--", "sh", "-c", script]).ok();
    eventually("the pod has resolved a name", || {
        let log = kubectl(&["logs", "p"]).out;
        if log.contains("nameserver 10.43.0.53") && log.contains("10.43.0.1\n") { Ok(()) } else { Err(log) }
    });
    let saved = std::fs::read_to_string(worker.dir.join("cluster.json")).unwrap();
    assert!(saved.contains("disableNetworkPolicy"), "{saved}");

    step("its store is a target, whose metrics need a token");
    crate::component_targets::check_member_without_node(kubectl, "10.203.60.111", worker);
    kubectl(&[
        "create",
        "clusterrolebinding",
        "m",
        "--clusterrole=system:monitoring",
        "--serviceaccount=default:default",
    ])
    .ok();
    let header = format!("Authorization: Bearer {}", kubectl(&["create", "token", "default"]).ok().out);
    let curl = ["curl", "-ksS", "--fail", "--noproxy", "*", "-H", "@-", "https://10.203.60.111:2381/metrics"];
    eventually("the token is accepted", || worker.run(&curl, &header).done())
        .has(&["etcd_server_is_leader 1"]);

    step("a Secret is encrypted, and comes back from a compressed snapshot");
    kubectl(&["create", "secret", "generic", "s", "--from-literal=a=plain-text"]).ok();
    server.corten(&["snapshot", "save"], &[]).ok();
    let snapshots = server.dir.join("snapshots");
    let snapshot = std::fs::read_dir(snapshots).unwrap().next().unwrap().unwrap().path();
    let snapshot = snapshot.to_str().unwrap();
    server
        .sh(&format!("zcat {snapshot} | grep -ac k8s:enc:secretbox; ! zcat {snapshot} | grep -a plain-text"))
        .ok();
    kubectl(&["delete", "secret", "s"]).ok();
    server.corten(&["down"], &[]).ok();
    server.corten(&["snapshot", "restore"], &[snapshot]).ok();
    server.start();
    assert_eq!(kubectl(&["get", "secret", "s", "-o=jsonpath={.data.a}"]).ok().out, "cGxhaW4tdGV4dA==");
}
