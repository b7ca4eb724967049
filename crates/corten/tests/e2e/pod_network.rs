//! Tests the network between nodes: two on one link, and a third behind a router.

use crate::cluster::{IMAGE, eventually, step};
use crate::lan::{Host, Lan};

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: NODE, labels: {app: NODE}}
spec:
  nodeName: NODE
  terminationGracePeriodSeconds: 0
  automountServiceAccountToken: false
  containers:
  - name: web
    image: IMAGE
    command: [sh, -c, "mkdir /www; head -c 1000000 /dev/zero > /www/big; exec httpd -f -p 8080 -h /www"]
---
"#;

const SERVICE: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: far}
spec: {type: NodePort, selector: {app: c}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
"#;

#[test]
fn pods_reach_each_other_across_a_router() {
    let Some(mut lan) = Lan::new(&["a", "b", "c"]) else { return };
    lan.move_behind_router(2);
    let [a, b, c] = &lan.hosts[..] else { unreachable!() };
    step("a new cluster, and nodes that learn its mode");
    a.found(&[]);
    let token = a.token(&[]);
    for worker in [b, c] {
        worker.join(&token).ok().has(&["ready after"]);
    }
    let pods: String = ["a", "b", "c"].map(|node| POD.replace("NODE", node).replace("IMAGE", IMAGE)).concat();
    eventually("the pods are accepted", || {
        a.kubectl(&["apply", "-f", "-"], &format!("{pods}{SERVICE}")).done()
    });
    let address = |pod: &str| {
        eventually("the pod runs", || {
            let running = "jsonpath={.status.phase} {.status.podIP}";
            let status = a.kubectl(&["get", "pod", pod, "-o", running], "").out;
            status.strip_prefix("Running ").map(str::to_owned).ok_or(status.clone())
        })
    };
    let [_, near, far] = ["a", "b", "c"].map(address);
    let in_pod = |pod: &str, script: &str| a.kubectl(&["exec", pod, "--", "sh", "-c", script], "");
    let download = |pod: &str, from: &str| {
        let script = format!("curl -sS -f --max-time 5 http://{from}/big | wc -c");
        eventually(&format!("{pod} downloads from {from}"), || in_pod(pod, &script).is("1000000"));
    };
    let route = |from: &Host, to: &str, interface: &str| {
        eventually(&format!("{} reaches {to} through {interface}", from.name), || {
            let found = from.sh(&format!("ip route get {to}"));
            if found.out.contains(&format!("dev {interface}")) { Ok(()) } else { Err(found) }
        });
    };

    step("a direct route on the link, and VXLAN across the router");
    route(a, &near, "eth0");
    route(a, &far, "cvx");
    download("a", &format!("{near}:8080"));
    download("a", &format!("{far}:8080"));
    download("c", &format!("{near}:8080"));
    download("b", "far.default");
    // The switch is outside the cluster, so `a` masquerades this into the tunnel.
    let curl =
        format!("curl -q -sS -f --noproxy '*' --max-time 5 -o /dev/null http://{}:30080/big", a.address);
    eventually("the node port leads there", || {
        crate::cluster::run(std::process::Command::new("sh").args(["-c", &curl]), "").done()
    });

    step("full-size packets pass, and none is fragmented");
    in_pod("c", "cat /sys/class/net/eth0/mtu").ok().has(&["1450"]);
    in_pod("c", &format!("ping -c 1 -W 20 -s 1422 {near}")).ok();
    for host in [a, b, c] {
        let fragments = host.sh("awk '/^Ip:/ { print $20 }' /proc/net/snmp").ok();
        assert_eq!(fragments.out, "FragCreates\n0\n");
    }

    step("workers follow a change of the mode, and keep their pods");
    a.corten(&["stop"], &[]).ok();
    a.corten(&["up"], &["--detach", "--pod-network=none"]).fails().has(&["run `corten down"]);
    a.corten(&["up"], &["--detach", "--pod-network=vxlan"]).ok();
    route(a, &near, "cvx");
    route(b, &address("a"), "cvx");
    download("a", &format!("{near}:8080"));
    b.corten(&["config", "show"], &[]).ok().has(&["vxlan"]);

    step("down removes the tunnel");
    c.corten(&["down"], &["--grace-period=0"]).ok();
    let left = c.sh("ip link; ip route; nft list tables").ok().out;
    assert!(!left.contains("cvx") && !left.contains("corten"), "{left}");
}
