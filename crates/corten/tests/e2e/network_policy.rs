//! Tests NetworkPolicy on two nodes.

use std::process::Command;

use super::cluster::{Cluster, IMAGE, eventually, run, step};
use super::joined_node::{Machine, here};

/// Nothing may connect to the pods of the namespace.
const SHUT: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: shut}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: nothing-in, namespace: shut}
spec: {podSelector: {}, policyTypes: [Ingress]}
---
apiVersion: v1
kind: Service
metadata: {name: server, namespace: shut}
spec: {selector: {app: server}, ports: [{port: 8080}]}
"#;

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: NAME, namespace: shut, labels: {app: NAME}}
spec:
  nodeName: NODE
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: IMAGE
    command: [sh, -c, 'FIRST; mkdir /www; echo reached > /www/index.html; exec httpd -f -p 8080 -h /www']
    ports: [{name: http, containerPort: 8080}]
    readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
"#;

/// `far` and the Ingress may connect to the server. `far` may connect to nothing else but the DNS.
const OPEN: &str = r#"
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: server-in, namespace: shut}
spec:
  podSelector: {matchLabels: {app: server}}
  ingress:
  - ports: [{port: http}, {protocol: SCTP, port: 9000}]
    from:
    - podSelector: {matchExpressions: [{key: app, operator: In, values: [far, new]}]}
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {app.kubernetes.io/name: corten-ingress}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: far-out, namespace: shut}
spec:
  podSelector: {matchLabels: {app: far}}
  policyTypes: [Egress]
  egress:
  - to: [{podSelector: {matchLabels: {app: server}}}]
  - ports: [{protocol: UDP, port: 53}]
    to:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {k8s-app: kube-dns}}
"#;

const NOTHING_OUT: &str = r#"
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: nothing-out, namespace: shut}
spec: {podSelector: {matchLabels: {app: new}}, policyTypes: [Egress]}
"#;

/// curl's exit code after a timeout.
const DROPPED: &str = "28";
/// The same after a refusal.
const REFUSED: &str = "7";

/// A script that prints the response, or curl's exit code.
fn fetch(url: &str) -> String {
    format!("curl -s --noproxy \"*\" --max-time 2 {url} || echo $?")
}

/// A pod that runs the script `first`, and then a web server.
fn pod(name: &str, node: &str, first: &str) -> String {
    POD.replace("NAME", name).replace("NODE", node).replace("IMAGE", IMAGE).replace("FIRST", first)
}

#[test]
fn policies_are_enforced_on_two_nodes() {
    let Some(c) = Cluster::prepare(&["--node-name", "first", "--node-ip", &here(81)]) else { return };
    let machine = Machine::new(c.home.join("n"), 81);
    c.up().ok();
    machine.join(&c);
    let table = network::policy::table_name(&network::cni::names(&c.dir));
    let has_table = || run(Command::new("nft").args(["list", "tables"]), "").ok().out.contains(&table);
    let reads_pods =
        || c.kubectl(&["get", "--raw", "/api/v1/pods", "--as=system:node:second", "--as-group=system:nodes"]);
    let expect = |pod: &str, url: &str, result: &str| {
        eventually(&format!("{pod} gets {result} from {url}"), || c.sh("shut", pod, &fetch(url)).is(result));
    };
    let ready =
        || c.kubectl(&["wait", "-n", "shut", "pod", "--all", "--for=condition=Ready", "--timeout=110s"]).ok();

    step("without a policy there are no rules, and a node reads only its own pods");
    assert!(!has_table());
    reads_pods().fails();

    step("a default-deny policy stops pods of both nodes, but no probe");
    c.apply(SHUT);
    eventually("the namespace is set up", || {
        c.kubectl(&["get", "-n", "shut", "serviceaccount/default"]).done()
    });
    let pods = [("server", "second"), ("near", "second"), ("far", "first")];
    c.apply(&pods.map(|(name, node)| pod(name, node, "true")).join("---"));
    ready();
    assert!(has_table());
    let peers = reads_pods().ok().out;
    assert!(peers.contains("\"far\"") && !peers.contains(IMAGE), "{peers}");
    let by_name = "http://server:8080/";
    let by_cluster_ip =
        format!("http://{}:8080/", c.field("shut", "svc/server", "{.spec.clusterIP}").ok().out);
    let by_pod_ip = format!("http://{}:8080/", c.field("shut", "pod/server", "{.status.podIP}").ok().out);
    expect("server", by_name, "reached");
    expect("near", by_name, DROPPED);
    expect("far", by_name, DROPPED);
    let metrics = c.kubectl(&["get", "--raw", "/api/v1/nodes/second/proxy/metrics"]).ok().out;
    let series = r#"denied_packets_total{direction="ingress",namespace="shut",policy="nothing-in"} "#;
    let count = metrics.lines().find_map(|line| line.split_once(series)?.1.parse::<u64>().ok());
    assert!(count > Some(0), "{metrics}");

    step("a Service without endpoints still refuses connections");
    c.kubectl(&["create", "service", "clusterip", "empty", "--tcp=80", "-n", "default"]).ok();
    c.apply(&pod("free", "first", "true").replace("namespace: shut", "namespace: default"));
    eventually("a pod without a policy is refused", || {
        c.sh("default", "free", &fetch("http://empty/")).is(REFUSED)
    });

    step("further policies open it, through the DNS and a Service");
    c.apply(OPEN);
    expect("far", by_name, "reached");
    expect("near", &by_pod_ip, DROPPED);
    expect("far", &format!("http://{}:{}/", here(81), c.port), DROPPED);

    step("the other node's host does not pass for the Ingress");
    let range = c.field("shut", "node/first", "{.spec.podCIDR}").ok().out;
    let gateway = network::cni::gateway(&range.parse().unwrap()).unwrap();
    let from_host = run(Command::new("sh").args(["-c", &fetch(&by_cluster_ip)]), "").ok();
    assert_eq!(from_host.out.trim(), DROPPED);
    let server = c.field("shut", "pod/server", "{.status.podIP}").ok().out;
    eventually("the Ingress gets in", || connect_as_ingress(gateway, &server));

    step("a new pod cannot send before its policy is in force");
    c.apply(&format!("{NOTHING_OUT}---{}", pod("new", "second", &fetch(&by_pod_ip))));
    ready();
    assert_eq!(c.kubectl(&["logs", "-n", "shut", "new"]).ok().out.trim(), DROPPED);

    step("the rules hold while the node's process is stopped");
    machine.stop();
    expect("far", &by_pod_ip, "reached");
    let from_host = run(Command::new("sh").args(["-c", &fetch(&by_pod_ip)]), "").ok();
    assert_eq!(from_host.out.trim(), DROPPED);

    step("--disable removes them");
    machine.corten("up", &["--detach", "--disable", "network-policy"]);
    expect("near", by_name, "reached");

    step("and so does down");
    drop(machine);
    c.corten(&["down"], &[]).ok();
    assert!(!has_table());
}

/// Connects to a pod's port 8080 with the Ingress's source address, user and priority.
fn connect_as_ingress(gateway: std::net::IpAddr, pod: &str) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        // For this thread alone.
        let former = nix::unistd::setfsuid(network::policy::TRAFFIC_USER.into());
        let socket = tokio::net::TcpSocket::new_v4();
        nix::unistd::setfsuid(former);
        let (socket, priority) = (socket?, network::policy::INGRESS_PRIORITY);
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::Priority, &priority)?;
        socket.bind((gateway, 0).into())?;
        let connection = socket.connect(format!("{pod}:8080").parse().unwrap());
        tokio::time::timeout(std::time::Duration::from_secs(2), connection).await?.map(drop)
    })
}
