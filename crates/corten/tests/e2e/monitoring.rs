//! Scrapes the targets of `examples/monitoring` with its ServiceAccount, and checks that every metric and label that
//! its rules and its dashboard name has samples.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use regex::Regex;
use serde_json::Value;

use crate::cluster::{eventually, run, step};
use crate::component_targets;
use crate::lan::{Host, Lan};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/monitoring");

/// Makes the series appear that exist only after their first use.
const WORKLOAD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: web
    image: e2e.local/busybox:1
    command: [httpd, -f, -p, "80"]
    livenessProbe: {tcpSocket: {port: 81}, periodSeconds: 1, failureThreshold: 100000}
    resources: {limits: {cpu: 500m, memory: 64Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: greedy}
spec:
  containers: [{name: c, image: "e2e.local/busybox:1", command: [tail, /dev/zero], resources: {limits: {memory: 32Mi}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: nowhere}
spec: {nodeSelector: {disk: none}, containers: [{name: c, image: "e2e.local/busybox:1"}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{ports: [{port: 80}]}]}
"#;

/// The starts of lines in the kubelet's `/metrics`.
const OF_EVERY_NODE: &[&str] = &[
    "kubelet_certificate_manager_server_ttl_seconds ",
    "process_cpu_seconds_total ",
    "process_resident_memory_bytes ",
    "rest_client_request_duration_seconds_bucket{",
    "rest_client_requests_total{code=\"200\"",
];
const OF_A_WORKER: &[&str] = &[
    "kubelet_certificate_manager_client_expiration_renew_errors 0",
    "kubelet_certificate_manager_client_ttl_seconds ",
    "kubelet_server_expiration_renew_errors 0",
];

/// The metric's name is the label `__name__`. As in Prometheus, an empty label is absent.
type Labels = BTreeMap<String, String>;

/// An expression, and the legend or annotations that show its labels.
struct Query {
    expression: String,
    templates: String,
}

fn read(file: &str) -> Value {
    let text = std::fs::read_to_string(format!("{EXAMPLE}/{file}")).unwrap();
    if file.ends_with(".json") {
        serde_json::from_str(&text).unwrap()
    } else {
        serde_json::to_value(apimachinery::codec::yaml::parse(text.as_bytes()).unwrap().0).unwrap()
    }
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn queries(value: &Value, found: &mut Vec<Query>) {
    if let Some(expression) = value["expr"].as_str() {
        let templates = format!("{} {}", value["legendFormat"], value["annotations"]);
        found.push(Query { expression: expression.to_owned(), templates });
    }
    // A dashboard variable.
    if let Some(arguments) = value["query"].as_str().and_then(|query| query.strip_prefix("label_values(")) {
        let (metric, label) = arguments.trim_end_matches(')').rsplit_once(", ").unwrap();
        found.push(Query { expression: metric.to_owned(), templates: format!("{{{{{label}}}}}") });
    }
    let fields = value.as_object().into_iter().flat_map(|object| object.values());
    fields.chain(items(value)).for_each(|child| queries(child, found));
}

/// Applies the relabelling actions that the example uses. `None` if they drop the target or the sample.
fn relabel(rules: &Value, mut labels: Labels) -> Option<Labels> {
    for rule in items(rules) {
        let source = |name: &Value| labels.get(name.as_str().unwrap()).cloned().unwrap_or_default();
        let value = items(&rule["source_labels"]).map(source).collect::<Vec<_>>().join(";");
        let regex = Regex::new(&format!("^(?:{})$", rule["regex"].as_str().unwrap_or("(.*)"))).unwrap();
        match (rule["action"].as_str().unwrap_or("replace"), regex.is_match(&value)) {
            ("keep", false) | ("drop", true) => return None,
            ("keep" | "drop", _) | ("replace", false) => {}
            ("replace", true) => {
                let new = regex.replace(&value, rule["replacement"].as_str().unwrap_or("$1"));
                labels.insert(rule["target_label"].as_str().unwrap().to_owned(), new.into_owned());
            }
            (action, _) => panic!("this test does not know the action {action}"),
        }
    }
    Some(labels)
}

/// What Prometheus' discovery makes of a Node.
fn discover(node: &Value) -> Labels {
    let ip = items(&node["status"]["addresses"]).find(|address| address["type"] == "InternalIP").unwrap();
    let port = &node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"];
    let mut labels = Labels::from([
        ("__address__".to_owned(), format!("{}:{port}", ip["address"].as_str().unwrap())),
        ("__meta_kubernetes_node_name".to_owned(), node["metadata"]["name"].as_str().unwrap().to_owned()),
    ]);
    for key in node["metadata"]["labels"].as_object().unwrap().keys() {
        let key = key.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        labels.insert(format!("__meta_kubernetes_node_labelpresent_{key}"), "true".to_owned());
    }
    labels
}

/// One series of each distinct name and label set, from all targets of the configuration.
fn scrape(server: &Host, token: &str) -> Result<BTreeSet<Labels>, String> {
    let get = |url: &str| {
        let mut curl = Command::new("curl");
        curl.args([
            "-sS",
            "--fail-with-body",
            "--noproxy",
            "*",
            "--max-time",
            "30",
            "-H",
            "@-",
            url,
            "--cacert",
        ]);
        let output = run(curl.arg(server.dir.join("pki/ca.crt")), &format!("Authorization: Bearer {token}"));
        output.done().map(|output| output.out).map_err(|output| output.to_string())
    };
    let nodes: Value =
        serde_json::from_str(&get(&format!("https://{}:6443/api/v1/nodes", server.address))?).unwrap();
    let pair = Regex::new(r#"(\w+)="((?:[^"\\]|\\.)*)""#).unwrap();
    let mut series = BTreeSet::new();
    for job in items(&read("prometheus/prometheus.yml")["scrape_configs"]) {
        assert_eq!(job["kubernetes_sd_configs"], serde_json::json!([{"role": "node"}]));
        for mut target in
            items(&nodes["items"]).filter_map(|node| relabel(&job["relabel_configs"], discover(node)))
        {
            let path = job["metrics_path"].as_str().unwrap_or("/metrics");
            let text =
                get(&format!("{}://{}{path}", job["scheme"].as_str().unwrap(), target["__address__"]))?;
            target.retain(|name, _| !name.starts_with("__"));
            target.insert("job".to_owned(), job["job_name"].as_str().unwrap().to_owned());
            let mut is_kept = BTreeMap::new();
            for line in text.lines().filter(|line| !line.starts_with('#')).chain(["up 1"]) {
                let name = line.split(['{', ' ']).next().unwrap();
                let mut labels = Labels::from([("__name__".to_owned(), name.to_owned())]);
                // The example drops samples only by name.
                let keeps = || relabel(&job["metric_relabel_configs"], labels.clone()).is_some();
                if *is_kept.entry(name).or_insert_with(keeps) {
                    let own = pair.captures_iter(line).filter(|pair| !pair[2].is_empty());
                    labels.extend(own.map(|pair| (pair[1].to_owned(), pair[2].to_owned())));
                    labels.extend(target.clone());
                    series.insert(labels);
                }
            }
        }
    }
    Ok(series)
}

/// What a query names and the series lack. Each selector must match a series by its `=` matchers, and name only
/// labels of that series. Labels elsewhere in the query must be on one of the matched series.
fn missing(query: &Query, series: &BTreeSet<Labels>) -> Vec<String> {
    let regex = |text| Regex::new(text).unwrap();
    let (grouping, matcher) = (regex(r"\b(?:by|on) \(([^)]*)\)"), regex(r#"(\w+)(=~|!~|!=|=)"([^"]*)""#));
    let bare = grouping.replace_all(&query.expression, "");
    let bare = regex(r"\[[^\]]*\]|offset \w+|\b(?:and|or|unless)\b").replace_all(&bare, "");
    let (mut missing, mut matched) = (Vec::new(), Vec::new());
    for selector in regex(r"\b([a-z_]\w*)(\{[^}]*\})?( *\()?").captures_iter(&bare) {
        let is_function = selector.get(3).is_some();
        if is_function {
            continue;
        }
        let matchers: Vec<_> =
            matcher.captures_iter(selector.get(2).map_or("", |all| all.as_str())).collect();
        let matches = |labels: &&Labels| {
            labels["__name__"] == selector[1]
                && matchers.iter().all(|matcher| match (&matcher[2], labels.get(&matcher[1])) {
                    ("=", value) => value.map_or("", String::as_str) == &matcher[3],
                    (_, value) => value.is_some(),
                })
        };
        let before = matched.len();
        matched.extend(series.iter().filter(matches));
        if matched.len() == before {
            missing.push(selector[0].to_owned());
        }
    }
    let grouped =
        grouping.captures_iter(&query.expression).flat_map(|list| list.get(1).unwrap().as_str().split(", "));
    let shown = regex(r"\{\{ *(?:\$labels\.)?(\w+)");
    let shown = shown.captures_iter(&query.templates).map(|label| label.get(1).unwrap().as_str());
    for label in
        grouped.chain(shown).filter(|label| !matched.iter().any(|labels| labels.contains_key(*label)))
    {
        missing.push(format!("the label {label} in {}", query.expression));
    }
    missing
}

#[test]
fn the_monitoring_example_names_only_metrics_that_exist() {
    let Some(lan) = Lan::new(&["a", "b", "c"]) else { return };
    let [a, b, c] = &lan.hosts[..] else { unreachable!() };
    step("two servers, one of them with a problem, and a worker");
    a.found(&["--etcd-expose-metrics"]);
    std::fs::write(b.dir.join("images/damaged.tar"), "no archive").unwrap();
    b.join(&a.token(&["--control-plane"])).has(&["node b is Ready"]);
    c.join(&a.token(&[])).has(&["node c is Ready"]);

    step("the example's account reads metrics, and cannot reach containers");
    let manifest = |name: &str| format!("{EXAMPLE}/manifests/{name}");
    a.kubectl(&["apply", "-f", &manifest("1-rbac.yaml")], "").ok();
    a.kubectl(&["apply", "--dry-run=server", "-f", &manifest("2-prometheus.yaml")], "").ok();
    let token = a.kubectl(&["create", "token", "-n", "monitoring", "prometheus"], "").ok().out;
    let account = "--as=system:serviceaccount:monitoring:prometheus";
    a.kubectl(&["get", "--raw", "/api/v1/nodes/a/proxy/pods", account], "").fails().has(&["Forbidden"]);

    step("every metric and label has samples");
    eventually("the workload exists", || a.kubectl(&["apply", "-f", "-"], WORKLOAD).done());
    eventually("the clients exist", || a.kubectl(&["apply", "-f", "-"], component_targets::CLIENTS).done());
    let mut all = Vec::new();
    for file in ["prometheus/alerts.yml", "grafana/dashboard.json"] {
        let before = all.len();
        queries(&read(file), &mut all);
        assert!(all.len() > before, "{file} has no queries");
    }
    let series = eventually("nothing is missing", || {
        run(Command::new("curl").args(["-s", "--noproxy", "*", "--max-time", "5", &a.address]), "");
        let series = scrape(a, token.trim())?;
        let missing: Vec<String> = all.iter().flat_map(|query| missing(query, &series)).collect();
        if missing.is_empty() { Ok(series) } else { Err(missing.join("\n")) }
    });
    assert_eq!(
        series.iter().filter(|labels| labels["__name__"] == "up").count(),
        11,
        "four jobs on two servers, and three on the worker"
    );

    step("the process adds what kube-prometheus reads of it to the kubelet's metrics");
    for (node, names) in [("a", OF_EVERY_NODE.to_vec()), ("c", [OF_EVERY_NODE, OF_A_WORKER].concat())] {
        let page = a.kubectl(&["get", "--raw", &format!("/api/v1/nodes/{node}/proxy/metrics")], "").ok().out;
        for name in names {
            assert!(page.lines().any(|line| line.starts_with(name)), "{node} lacks {name}");
        }
        let mut families = BTreeSet::new();
        for name in page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
            assert!(families.insert(name), "{node} has {name} twice");
        }
    }

    component_targets::check(a, b, c, token.trim());

    step("a wrong name would be noticed");
    for (expression, templates) in [
        ("sum(rate(no_such_total[5m]))", ""),
        (r#"up{job="other"}"#, ""),
        (r#"up{zone=~"a"}"#, ""),
        ("sum by (zone) (up)", ""),
        ("up", "{{ $labels.zone }}"),
    ] {
        let query = Query { expression: expression.to_owned(), templates: templates.to_owned() };
        assert_eq!(missing(&query, &series).len(), 1, "{expression}");
    }
}
