//! Runs the monitors, rules and dashboards of kube-prometheus-stack in a real Prometheus, in a pod. `cargo xtask
//! monitoring` provides both. The test does the operator's part: the scrape configuration, and the kubelets' Service.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::Duration;

use regex::Regex;
use serde_json::{Value, json};

use crate::cluster::{IMAGE, eventually, step};
use crate::lan::{Host, Lan};
use crate::monitoring::items;

/// In place of the rules' own minutes or hours. So a shorter fault fires an alert here.
const ALERT_DELAY: Duration = Duration::from_secs(10);
const INTERVAL: &str = "5s";

const JOBS: [&str; 7] = [
    "apiserver",
    "coredns",
    "kube-controller-manager",
    "kube-etcd",
    "kube-proxy",
    "kube-scheduler",
    "kubelet",
];
const DASHBOARDS: [&str; 7] =
    ["apiserver", "controller-manager", "etcd", "k8s-coredns", "kubelet", "proxy", "scheduler"];

/// The queries that have no result on a healthy cluster.
const WITHOUT_RESULT: &[&str] = &[
    "go_goroutines",
    // Errors, which appear with the first one.
    r#"code=~"[345]\.\.""#,
    "kubelet_runtime_operations_errors_total|kubelet_evictions|apiserver_request_terminations_total",
    "aggregator_unavailable_apiservice_total",
    // Upstream has removed them, or by default lacks them.
    "kubelet_node_config_error|storage_operation_errors_total|scheduler_volume_scheduling_duration_seconds",
    "grpc_server_handling_seconds",
    // The proxy only reads.
    r#"job="kube-proxy".*verb="POST""#,
];

const WORKLOAD: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  nodeSelector: {kubernetes.io/hostname: w}
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: c
    image: e2e.local/busybox:1
    command: [sh, -c, "while sleep 1; do nslookup kubernetes.default.svc.cluster.local; done >/data/log"]
    # Only a container with a limit has the series of CPU throttling.
    resources: {requests: {cpu: 10m}, limits: {cpu: 1}}
    volumeMounts: [{name: data, mountPath: /data}]
"#;

fn read_chart(file: &std::ffi::OsStr) -> Vec<Value> {
    let parse = |text: &str| apimachinery::codec::yaml::parse(text.as_bytes()).unwrap().0;
    let text = std::fs::read_to_string(file).unwrap();
    text.split("\n---\n").map(|text| serde_json::to_value(parse(text)).unwrap()).collect()
}

fn of_kind<'a>(chart: &'a [Value], kind: &'a str) -> impl Iterator<Item = &'a Value> {
    chart.iter().filter(move |object| object["kind"] == kind)
}

/// What the operator makes of one endpoint of a ServiceMonitor.
fn scrape_config(monitor: &Value, number: usize, endpoint: &Value) -> Value {
    let meta = |name: &str| format!("__meta_kubernetes_{}", name.replace(['-', '.', '/'], "_"));
    let keep =
        |name: &str, value: &Value| json!({"action": "keep", "source_labels": [meta(name)], "regex": value});
    let copy = |name: &str, to: &str| json!({"source_labels": [meta(name)], "target_label": to});
    let own = |field: &str| {
        let renamed = endpoint[field].to_string().replace("sourceLabels", "source_labels");
        serde_json::from_str::<Option<Vec<Value>>>(&renamed.replace("targetLabel", "target_label")).unwrap()
    };
    let (spec, account) = (&monitor["spec"], "/var/run/secrets/kubernetes.io/serviceaccount");
    let selector = spec["selector"]["matchLabels"].as_object().unwrap();
    let mut rules =
        Vec::from_iter(selector.iter().map(|(key, value)| keep(&format!("service_label_{key}"), value)));
    rules.extend([
        keep("endpoint_port_name", &endpoint["port"]),
        json!({
            "source_labels": [meta("endpoint_address_target_kind"), meta("endpoint_address_target_name")],
            "regex": "Node;(.*)",
            "target_label": "node",
        }),
        copy("namespace", "namespace"),
        copy("service_name", "service"),
        copy("endpoint_port_name", "endpoint"),
        copy(&format!("service_label_{}", spec["jobLabel"].as_str().unwrap()), "job"),
    ]);
    rules.extend(own("relabelings").unwrap_or_default());
    let tls = &endpoint["tlsConfig"];
    let mut config = json!({
        "job_name": format!("{}/{number}", monitor["metadata"]["name"].as_str().unwrap()),
        "kubernetes_sd_configs": [{"role": "endpoints", "namespaces": {"names": spec["namespaceSelector"]["matchNames"]}}],
        "scheme": endpoint["scheme"].as_str().unwrap_or("http"),
        "metrics_path": endpoint["path"].as_str().unwrap_or("/metrics"),
        "honor_labels": endpoint["honorLabels"] == true,
        "tls_config": {
            "ca_file": format!("{account}/ca.crt"),
            "insecure_skip_verify": tls["insecureSkipVerify"] == true,
            "server_name": tls["serverName"].as_str().unwrap_or_default(),
        },
        "relabel_configs": rules,
        "metric_relabel_configs": own("metricRelabelings").unwrap_or_default(),
    });
    if endpoint["authorization"].is_object() || endpoint["bearerTokenFile"].is_string() {
        config["bearer_token_file"] = json!(format!("{account}/token"));
    }
    config
}

/// etcd's alerts about latency keep their own. On a busy machine, one slow sample meets their condition for minutes.
fn delay(alert: &Value) -> Value {
    let name = alert["alert"].as_str().unwrap();
    match name.starts_with("etcd") && (name.ends_with("Slow") || name.ends_with("Durations")) {
        true => alert["for"].clone(),
        false => json!(format!("{}s", ALERT_DELAY.as_secs())),
    }
}

/// The files of Prometheus' configuration. JSON is YAML.
fn configuration(chart: &[Value]) -> [(&'static str, Value); 2] {
    // The others monitor the chart's own pods.
    let is_of_cluster = |monitor: &&Value| {
        items(&monitor["spec"]["namespaceSelector"]["matchNames"])
            .any(|it| it == "kube-system" || it == "default")
    };
    let jobs = of_kind(chart, "ServiceMonitor").filter(is_of_cluster).flat_map(|monitor| {
        items(&monitor["spec"]["endpoints"])
            .enumerate()
            .map(move |(number, it)| scrape_config(monitor, number, it))
    });
    let main = json!({
        "global": {"scrape_interval": INTERVAL, "evaluation_interval": INTERVAL},
        "rule_files": ["rules.json"],
        "scrape_configs": Vec::from_iter(jobs),
    });
    let mut groups =
        Vec::from_iter(of_kind(chart, "PrometheusRule").flat_map(|it| items(&it["spec"]["groups"])).cloned());
    for group in &mut groups {
        let rules = items(&group["rules"]).map(|rule| match rule["alert"].is_string() {
            // Without the annotations, whose templates may need a newer Prometheus.
            true => json!({
                "alert": rule["alert"], "expr": rule["expr"], "labels": rule["labels"],
                "for": delay(rule),
            }),
            false => rule.clone(),
        });
        *group = json!({"name": group["name"], "rules": Vec::from_iter(rules)});
    }
    [("prometheus.json", main), ("rules.json", json!({"groups": groups}))]
}

/// The chart's Services and Prometheus' account, the operator's objects for the kubelets, and the pod.
fn objects(chart: &[Value], nodes: &[&Host], folder: &std::path::Path) -> Value {
    let account = &of_kind(chart, "Prometheus").next().unwrap()["spec"]["serviceAccountName"];
    let is_needed = |object: &&Value| match object["kind"].as_str() {
        Some("Service" | "Endpoints") => object["metadata"]["namespace"] == "kube-system",
        Some("ServiceAccount" | "ClusterRole" | "ClusterRoleBinding") => {
            object["metadata"]["name"] == *account
        }
        _ => false,
    };
    let labels = json!({"k8s-app": "kubelet", "app.kubernetes.io/name": "kubelet"});
    let kubelet = json!({"name": "kubelet", "namespace": "kube-system", "labels": labels});
    let ports = json!([{"name": "https-metrics", "port": 10250}]);
    let nodes =
        nodes.iter().map(|it| json!({"ip": it.address, "targetRef": {"kind": "Node", "name": it.name}}));
    // A distribution's Prometheus needs the C library.
    let libraries = ["/lib", "/lib64"].into_iter().filter(|path| std::path::Path::new(path).exists());
    let paths = [(folder.to_str().unwrap(), "/own")].into_iter().chain(libraries.map(|path| (path, path)));
    let (volumes, mounts): (Vec<Value>, Vec<Value>) = paths
        .map(|(from, to)| {
            let (name, is_read_only) = (&to[1..], from == to);
            (
                json!({"name": name, "hostPath": {"path": from}}),
                json!({"name": name, "mountPath": to, "readOnly": is_read_only}),
            )
        })
        .unzip();
    let mut all = vec![json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "monitoring"}})];
    all.extend(chart.iter().filter(is_needed).cloned());
    all.extend([
        json!({"apiVersion": "v1", "kind": "Service", "metadata": kubelet, "spec": {"clusterIP": "None", "ports": ports}}),
        json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": kubelet,
            "subsets": [{"addresses": Vec::from_iter(nodes), "ports": ports}]}),
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "prometheus", "namespace": "monitoring"}, "spec": {
            "nodeName": "w",
            "serviceAccountName": account,
            "volumes": volumes,
            "containers": [{
                "name": "prometheus",
                "image": IMAGE,
                "workingDir": "/own",
                "command": ["sh", "-c", "exec ./prometheus --config.file=prometheus.json --storage.tsdb.path=data 2>log"],
                "volumeMounts": mounts,
            }],
        }}),
    ]);
    json!({"apiVersion": "v1", "kind": "List", "items": all})
}

struct Prometheus<'a> {
    host: &'a Host,
    ip: String,
}

impl<'a> Prometheus<'a> {
    /// Runs it on the last of the `nodes`, which is named `w`.
    fn start((chart, program): (&[Value], &OsString), lan: &Lan, server: &Host, nodes: &[&'a Host]) -> Self {
        let folder = lan.directory.path().join("prometheus");
        std::fs::create_dir(&folder).unwrap();
        std::fs::copy(program, folder.join("prometheus")).unwrap();
        for (name, content) in configuration(chart) {
            std::fs::write(folder.join(name), content.to_string()).unwrap();
        }
        server.kubectl(&["apply", "-f", "-"], &objects(chart, nodes, &folder).to_string()).ok();
        eventually("Prometheus runs", || {
            let get = ["get", "-n", "monitoring", "pod/prometheus", "-o=jsonpath={.status.podIP}"];
            let prometheus = Prometheus { host: nodes[nodes.len() - 1], ip: server.kubectl(&get, "").out };
            prometheus.ip.parse::<std::net::IpAddr>().map_err(|_| "it has no IP".to_owned())?;
            let log = std::fs::read_to_string(folder.join("log"));
            prometheus.firing().map(|_| prometheus).map_err(|error| format!("{error}\n{log:?}"))
        })
    }

    /// Waits until each of the [`JOBS`] has that many targets that are up.
    #[track_caller]
    fn until_up(&self, counts: [usize; JOBS.len()]) {
        let expect = Vec::from_iter(JOBS.into_iter().zip(counts).flat_map(|(job, count)| vec![job; count]));
        eventually("all targets are up", || {
            let mut up = self.query("up == 1", &["job"])?;
            up.sort();
            let targets = self.get("targets", "")?;
            let errors =
                Vec::from_iter(items(&targets["activeTargets"]).filter_map(|it| it["lastError"].as_str()));
            if up == expect { Ok(()) } else { Err(format!("{up:?}\n{}", errors.join("\n"))) }
        });
    }

    fn get(&self, path: &str, query: &str) -> Result<Value, String> {
        let (url, query) = (format!("http://{}:9090/api/v1/{path}", self.ip), format!("query={query}"));
        let curl = ["curl", "-sSG", "--fail-with-body", "--noproxy", "*", "--data-urlencode", &query, &url];
        let output = self.host.run(&curl, "").done().map_err(|output| output.to_string())?;
        Ok(serde_json::from_str::<Value>(&output.out).unwrap()["data"].take())
    }

    /// For each series of the result, these labels with spaces between them.
    fn query(&self, query: &str, labels: &[&str]) -> Result<Vec<String>, String> {
        let describe = |series: &Value| {
            Vec::from_iter(labels.iter().filter_map(|label| series["metric"][label].as_str())).join(" ")
        };
        Ok(items(&self.get("query", query)?["result"]).map(describe).collect())
    }

    fn firing(&self) -> Result<BTreeSet<String>, String> {
        let all = self.query(r#"ALERTS{alertstate="firing"}"#, &["alertname", "job"])?;
        Ok(all.into_iter().collect())
    }

    /// The alerts that fire, if they are the watchdog, `expected`, and any of `possible`.
    fn right_alerts(&self, expected: &[String], possible: &[&str]) -> Result<BTreeSet<String>, String> {
        let expected = BTreeSet::from_iter(expected.iter().cloned().chain(["Watchdog".to_owned()]));
        let firing = self.firing()?;
        let is_possible =
            |it: &String| !expected.contains(it) && possible.iter().any(|name| it.starts_with(name));
        let is_right = firing.symmetric_difference(&expected).all(is_possible);
        if is_right { Ok(firing) } else { Err(format!("{firing:#?}")) }
    }

    #[track_caller]
    fn until_alerts(&self, expected: &[String], possible: &[&str]) {
        println!(
            "firing: {:#?}",
            eventually("the right alerts fire", || self.right_alerts(expected, possible))
        );
    }

    /// As [`Self::until_alerts`], and then no other alert follows.
    #[track_caller]
    fn stays_at(&self, expected: &[String], possible: &[&str]) {
        self.until_alerts(expected, possible);
        for _ in 0..4 {
            std::thread::sleep(ALERT_DELAY);
            self.right_alerts(expected, possible).unwrap();
        }
        println!("later: {:#?}", self.query("ALERTS", &["alertstate", "alertname", "job"]).unwrap());
    }
}

fn expressions(value: &Value) -> Vec<String> {
    let children = value.as_object().into_iter().flat_map(|object| object.values()).chain(items(value));
    value["expr"].as_str().map(str::to_owned).into_iter().chain(children.flat_map(expressions)).collect()
}

/// The components' panels, and each selector of a component's job in a rule.
fn queries(chart: &[Value]) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for name in DASHBOARDS {
        let text =
            of_kind(chart, "ConfigMap").find_map(|it| it["data"][format!("{name}.json")].as_str()).unwrap();
        for panel in expressions(&serde_json::from_str(text).unwrap()) {
            let panel = panel.replace(r#"job="$job""#, r#"job=~".*""#).replace("$cluster", "");
            all.insert(
                panel.replace("$job", ".*").replace("$instance", ".*").replace("$__rate_interval", "5m"),
            );
        }
    }
    let selector = Regex::new(&format!(r#"\b(\w+)\{{job=~?"({}|\.\*etcd\.\*)""#, JOBS.join("|"))).unwrap();
    for rule in of_kind(chart, "PrometheusRule").flat_map(expressions) {
        all.extend(
            selector.captures_iter(&rule).map(|found| format!(r#"{}{{job=~"{}"}}"#, &found[1], &found[2])),
        );
    }
    all
}

/// The rendered chart, and Prometheus' program.
fn inputs() -> Option<(Vec<Value>, OsString)> {
    let variables = std::env::var_os("CORTEN_TEST_CHART").zip(std::env::var_os("CORTEN_TEST_PROMETHEUS"));
    if variables.is_none() {
        prerequisites::skip_unsupported("`cargo xtask monitoring`");
    }
    variables.map(|(chart, program)| (read_chart(&chart), program))
}

/// The alerts of a server with a node that has stopped.
fn of_stopped_server() -> Vec<String> {
    let unreachable = [
        "KubeControllerManagerInstanceUnreachable kube-controller-manager",
        "KubeProxyInstanceUnreachable kube-proxy",
        "KubeSchedulerInstanceUnreachable kube-scheduler",
        "KubeletInstanceUnreachable kubelet",
        "etcdMembersDown kube-etcd",
    ];
    JOBS[1..].iter().map(|job| format!("TargetDown {job}")).chain(unreachable.map(str::to_owned)).collect()
}

/// They fire until the other servers have removed a stopped one from the Service `kubernetes`, as upstream's do.
const OF_API_SERVER: [&str; 2] = ["KubeAPIInstanceUnreachable", "TargetDown apiserver"];

#[test]
fn the_charts_targets_rules_and_dashboards_work() {
    let Some((chart, program)) = inputs() else { return };
    let Some(lan) = Lan::new(&["a", "b", "c", "w"]) else { return };
    let [a, b, c, w] = &lan.hosts[..] else { unreachable!() };
    step("one server and a worker, on which Prometheus runs");
    a.found(&[]);
    // The test's own tmpfs, since the machine's disk may be nearly full.
    w.join(&[a.token(&[]), vec!["--default-local-storage-path=/dev/shm/volumes".to_owned()]].concat()).ok();
    let prometheus = Prometheus::start((&chart, &program), &lan, a, &[a, b, c, w]);
    prometheus.until_up([1, 2, 1, 1, 2, 1, 6]);

    step("three servers");
    for server in [b, c] {
        server.join(&a.token(&["--control-plane"])).ok();
    }
    a.until_servers("a:voter b:voter c:voter");
    prometheus.until_up([3, 4, 3, 3, 4, 3, 12]);

    step("the panels and the rules have data");
    a.kubectl(&["apply", "-f", "-"], WORKLOAD).ok();
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "things.example.test"},
        "spec": {"group": "example.test", "scope": "Cluster", "names": {"kind": "Thing", "plural": "things"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}});
    a.kubectl(&["apply", "-f", "-"], &definition.to_string()).ok();
    let (mut left, without_result) = (queries(&chart), Regex::new(&WITHOUT_RESULT.join("|")).unwrap());
    let count = left.len();
    left.retain(|query| !without_result.is_match(query));
    println!("{} of {count} queries must have a result", left.len());
    eventually("each has a result", || {
        left.retain(|query| !prometheus.query(query, &[]).is_ok_and(|result| !result.is_empty()));
        if left.is_empty() { Ok(()) } else { Err(format!("{left:#?}")) }
    });

    step("only the watchdog fires, and stays alone");
    prometheus.stays_at(&[], &[]);
    let rules = prometheus.get("rules", "").unwrap();
    let rules = Vec::from_iter(items(&rules["groups"]).flat_map(|group| items(&group["rules"])));
    assert_eq!(Vec::from_iter(rules.iter().filter(|rule| rule["health"] != "ok")), [&&Value::Null; 0]);
    println!("{} rules are evaluated", rules.len());

    step("a server stops");
    c.kill();
    let mut expected = of_stopped_server();
    prometheus.stays_at(&expected, &OF_API_SERVER);

    step("a second one stops, and the majority is lost");
    b.kill();
    expected.extend(["etcdInsufficientMembers kube-etcd", "etcdNoLeader kube-etcd"].map(str::to_owned));
    let of_failed_requests = ["KubeAPIErrorBudgetBurn", "KubeAPITerminatedRequests", "KubeClientErrors"];
    prometheus.until_alerts(&expected, &[&OF_API_SERVER[..], &of_failed_requests].concat());
}

#[test]
fn a_witness_and_a_server_without_a_node_count_as_members() {
    let Some((chart, program)) = inputs() else { return };
    let Some(lan) = Lan::new(&["a", "b", "x", "w"]) else { return };
    let [a, b, witness, w] = &lan.hosts[..] else { unreachable!() };
    a.found(&["--disable-agent"]);
    for (host, flags) in [(b, &["--control-plane"][..]), (witness, &["--witness"][..]), (w, &[][..])] {
        host.join(&a.token(flags)).ok();
    }
    a.until_servers("a:voter b:voter x:voter");
    let prometheus = Prometheus::start((&chart, &program), &lan, a, &[b, w]);
    prometheus.until_up([2, 2, 2, 3, 2, 2, 6]);

    step("only the watchdog fires");
    prometheus.stays_at(&[], &[]);

    step("a server stops, and the majority holds");
    b.kill();
    prometheus.stays_at(&of_stopped_server(), &OF_API_SERVER);
}
