//! The metrics endpoints of the built-in components: when they exist, who may read them, and their values. These are
//! steps of the test in `monitoring`, whose cluster they use.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::{CommandOutput, eventually, step};
use crate::lan::Host;

/// A Service's name, its selector and its port, as in kube-prometheus-stack.
const COMPONENTS: [(&str, &str, u16); 5] = [
    ("etcd", "component: etcd", 2381),
    ("dns", "k8s-app: kube-dns", 9153),
    ("proxy", "k8s-app: kube-proxy", 10249),
    ("controllers", "component: kube-controller-manager", 10257),
    ("scheduler", "component: kube-scheduler", 10259),
];

/// Both run on the worker. Only the first has an account that may read metrics.
pub const CLIENTS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: reader, namespace: monitoring}
spec: {nodeName: c, serviceAccountName: prometheus, containers: [{name: c, image: "e2e.local/busybox:1", command: [sleep, "9999"]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: other, namespace: monitoring}
spec: {nodeName: c, containers: [{name: c, image: "e2e.local/busybox:1", command: [sleep, "9999"]}]}
"#;

/// What the chart creates for the value `kubeEtcd.endpoints`, as users of k3s set it.
const LISTED_BY_HAND: &str = "
apiVersion: v1
kind: Service
metadata: {name: by-hand, namespace: kube-system}
spec: {clusterIP: None, ports: [{port: 2381}]}
---
apiVersion: v1
kind: Endpoints
metadata: {name: by-hand, namespace: kube-system}
subsets: [{addresses: [{ip: ADDRESS}], ports: [{port: 2381}]}]
";

fn in_pod(server: &Host, pod: &str, script: &str) -> CommandOutput {
    server.kubectl(&["exec", "-n", "monitoring", pod, "--", "sh", "-c", script], "")
}

/// The sum of the series that begin with `name` and contain `label`.
fn sum(pages: &[String], name: &str, label: &str) -> f64 {
    let is_named = |line: &&str| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' ']));
    let lines =
        pages.iter().flat_map(|page| page.lines()).filter(is_named).filter(|line| line.contains(label));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

/// The metrics ports that are open on a machine, as `IP:PORT`.
fn open_ports(host: &Host) -> Vec<String> {
    let sockets = host.sh("ss -Hltn").ok().out;
    let addresses = sockets.lines().filter_map(|line| line.split_whitespace().nth(3));
    let is_of_component =
        |address: &&str| COMPONENTS.iter().any(|it| address.ends_with(&format!(":{}", it.2)));
    addresses.filter(is_of_component).filter(|it| !it.starts_with("127.")).map(str::to_owned).collect()
}

/// Selects etcd, and checks the target of a member without a Node. `client` sends no token.
pub fn check_member_without_node(kubectl: impl Fn(&[&str]) -> CommandOutput, address: &str, client: &Host) {
    let kubectl = |words: &str| kubectl(&Vec::from_iter(words.split(' ').chain(["-n", "kube-system"])));
    kubectl("create service clusterip etcd --clusterip=None --tcp=2381").ok();
    kubectl("set selector service etcd component=etcd").ok();
    for kind in ["endpoints", "endpointslices"] {
        eventually(&format!("the {kind} have {address}"), || {
            let found = kubectl(&format!("get {kind} -l app=etcd -o json"));
            if found.out.contains(&format!("\"{address}\"")) { Ok(()) } else { Err(found) }
        });
    }
    for scheme in ["http", "https"] {
        let curl = format!("curl -ksS --fail --noproxy '*' {scheme}://{address}:2381/metrics");
        let page = eventually("the port is open", || client.sh(&curl).done()).out;
        let samples = Vec::from_iter(page.lines().filter(|line| !line.starts_with('#')));
        assert_eq!(samples, ["etcd_server_has_leader 1"]);
    }
}

/// `a` is a server with `--etcd-expose-metrics`, `b` another server, and `c` a worker. `token` may read metrics.
pub fn check(a: &Host, b: &Host, c: &Host, token: &str) {
    step("without a Service, only the port that a setting asks for is open");
    let exposed = format!("{}:2381", a.address);
    assert_eq!(open_ports(a), [exposed.as_str()]);
    assert!(open_ports(c).is_empty());

    step("Services find the components of servers and workers");
    let services = COMPONENTS.map(|(name, selector, port)| {
        let spec = format!("{{clusterIP: None, selector: {{{selector}}}, ports: [{{port: {port}}}]}}");
        format!("{{apiVersion: v1, kind: Service, metadata: {{name: {name}, namespace: kube-system}}, spec: {spec}}}")
    });
    let services = format!("---\n{}\n", services.join("\n---\n"));
    a.kubectl(&["apply", "-f", "-"], &services).ok();
    let targets = BTreeMap::from(COMPONENTS.map(|(name, _, port)| {
        let ips = eventually(&format!("{name} has its endpoints"), || {
            let path = "-o=jsonpath={.subsets[*].addresses[*].ip}";
            let found = a.kubectl(&["get", "-n", "kube-system", "endpoints", name, path], "");
            let ips = Vec::from_iter(found.out.split_whitespace().map(str::to_owned));
            if ips.len() == if matches!(name, "dns" | "proxy") { 3 } else { 2 } {
                Ok(ips)
            } else {
                Err(found)
            }
        });
        (name, Vec::from_iter(ips.iter().map(|ip| format!("{ip}:{port}"))))
    }));
    let get = |pod, target: &str| in_pod(a, pod, &format!("timeout 20 wget -qO- http://{target}/metrics"));
    let curl = |target: &str, token: &str| {
        let (url, header) = (format!("https://{target}/metrics"), format!("Authorization: Bearer {token}"));
        c.run(&["curl", "-ksS", "--fail", "--noproxy", "*", "--max-time", "20", "-H", "@-", &url], &header)
    };
    // As the chart does: with a token over HTTPS, or with neither.
    let pages = |name: &str| {
        let has_token = matches!(name, "controllers" | "scheduler");
        let page = |target: &String| {
            let scrape = || if has_token { curl(target, token) } else { get("reader", target) }.done();
            eventually(&format!("{target} is up"), scrape).out
        };
        Vec::from_iter(targets[name].iter().map(page))
    };
    let before = BTreeMap::from(COMPONENTS.map(|(name, ..)| (name, pages(name))));

    step("others are refused");
    let powerless = a.kubectl(&["create", "token", "default"], "").ok().out;
    for all in targets.values() {
        let target = all.last().unwrap();
        get("other", target).fails().has(&["401"]);
        curl(target, "invalid").fails().has(&["401"]);
        curl(target, powerless.trim()).fails().has(&["403"]);
    }
    get("reader", &targets["scheduler"][0]).fails().has(&["401"]);
    let as_host =
        |host: &Host, target: &str| host.sh(&format!("curl -sS --fail --noproxy '*' {target}/metrics"));
    as_host(c, &targets["etcd"][0]).fails().has(&["401"]);
    let question = "/corten/v1/metrics-readers?address=10.244.0.2";
    a.kubectl(&["get", "--raw", question], "").fails().has(&["only a node"]);

    step("on the node IP, where both pods have their node's address, only the reader is admitted");
    get("other", &exposed).fails().has(&["401"]);
    let by_hand = LISTED_BY_HAND.replace("ADDRESS", &a.address);
    a.kubectl(&["apply", "-f", "-"], &by_hand).ok();
    eventually("the reader is redirected", || get("reader", &exposed).done()).has(&["etcd_server_is_leader"]);
    get("other", &exposed).fails().has(&["401"]);
    for host in [b, c] {
        as_host(host, &format!("-L {exposed}")).fails().has(&["401"]);
    }
    a.kubectl(&["delete", "--ignore-not-found", "-f", "-"], &by_hand).ok();

    step("the values follow what the cluster does");
    in_pod(a, "other", "for n in 1 2 3; do nslookup -type=mx nothing.cluster.local.; done; true").ok();
    a.kubectl(&["create", "deployment", "counted", "--image=e2e.local/busybox:1", "--", "sleep", "9999"], "")
        .ok();
    a.kubectl(&["expose", "deployment", "counted", "--port=80"], "").ok();
    eventually("the counters have grown", || {
        let after = BTreeMap::from(COMPONENTS.map(|(name, ..)| (name, pages(name))));
        let any = 1.0..=f64::MAX;
        for (component, name, label, expect) in [
            ("dns", "coredns_dns_requests_total", r#"type="MX""#, 3.0..=3.0),
            ("dns", "coredns_dns_responses_total", "NXDOMAIN", 3.0..=f64::MAX),
            ("scheduler", "scheduler_schedule_attempts_total", r#"result="scheduled""#, 1.0..=1.0),
            ("scheduler", "rest_client_requests_total", r#"code="201""#, any.clone()),
            ("controllers", "workqueue_adds_total", r#"name="deployment""#, any.clone()),
            ("controllers", "rest_client_requests_total", r#"code="201""#, any.clone()),
            ("proxy", "kubeproxy_sync_proxy_rules_duration_seconds_count", "", any.clone()),
            ("proxy", "kubeproxy_network_programming_duration_seconds_count", "", any.clone()),
            ("etcd", "etcd_disk_wal_fsync_duration_seconds_count", "", any.clone()),
            ("etcd", "etcd_network_peer_sent_bytes_total", "", any.clone()),
            ("etcd", "etcd_network_peer_received_bytes_total", "", any.clone()),
        ] {
            let growth = sum(&after[component], name, label) - sum(&before[component], name, label);
            if !expect.contains(&growth) {
                return Err(format!("{name} {label} of {component} has grown by {growth}"));
            }
        }
        Ok(())
    });
    for (component, name, expect) in [
        ("etcd", "etcd_server_has_leader", 2.0),
        ("etcd", "etcd_server_is_leader", 1.0),
        ("controllers", "leader_election_master_status", 1.0),
        ("scheduler", "leader_election_master_status", 1.0),
    ] {
        assert_eq!(sum(&before[component], name, ""), expect, "{name} of {component}");
    }
    let of_etcd = |name| sum(&before["etcd"], name, "");
    assert!(of_etcd("etcd_server_quota_backend_bytes") > of_etcd("etcd_mvcc_db_total_size_in_bytes"));

    step("a component's series are on its own endpoint alone");
    let raw = |path: &str| a.kubectl(&["get", "--raw", path], "").ok().out;
    let kubelets = ["a", "b"].map(|node| raw(&format!("/api/v1/nodes/{node}/proxy/metrics")));
    let (api_server, mut owners) = ([raw("/metrics")], BTreeMap::new());
    let others = [("kubelet", &kubelets[..]), ("apiserver", &api_server[..])];
    for (component, pages) in before.iter().map(|(name, pages)| (*name, &pages[..])).chain(others) {
        let lines = pages.iter().flat_map(|page| page.lines());
        for family in
            BTreeSet::from_iter(lines.filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()))
        {
            // Each component has its own of these, except that the first describes the process of them all.
            let common = ["process_", "rest_client_", "workqueue_", "leader_election_", "kubernetes_"];
            if !common.iter().any(|start| family.starts_with(start)) {
                assert_eq!(owners.insert(family, component), None, "{family} is also at {component}");
            }
        }
    }

    step("the ports close with their Services");
    a.kubectl(&["delete", "-f", "-"], &services).ok();
    eventually("they are closed", || {
        let open = [open_ports(a), open_ports(c)].concat();
        if open == [exposed.as_str()] { Ok(()) } else { Err(open.join(" ")) }
    });
}
