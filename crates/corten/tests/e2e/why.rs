//! Breaks a cluster in several ways at once, and asks `corten why`. Some of its fixes are run as printed.

use std::process::Command;

use tree::Value;

use super::cluster::{CORTEN, Cluster, CommandOutput, eventually, run, step};

const BROKEN: &str = r#"
apiVersion: v1
kind: List
items:
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: crash}
  spec:
    replicas: 2
    selector: {matchLabels: {app: crash}}
    template:
      metadata: {labels: {app: crash}}
      spec:
        containers: [{name: c, image: e2e.local/busybox:1, command: [sh, -c, 'printf "\033[2Jno database\n"; exit 3']}]
- {apiVersion: v1, kind: Service, metadata: {name: crash}, spec: {selector: {app: crash}, ports: [{port: 80}]}}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: front}
  spec: {defaultBackend: {service: {name: crash, port: {number: 80}}}}
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: keep}
  spec:
    selector: {matchLabels: {app: keep}}
    template:
      metadata: {labels: {app: keep}}
      spec:
        terminationGracePeriodSeconds: 0
        containers: [{name: c, image: e2e.local/busybox:1, command: [httpd, -f], volumeMounts: [{name: d, mountPath: /d}]}]
    volumeClaimTemplates: [{metadata: {name: d}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}]
- {apiVersion: v1, kind: Service, metadata: {name: keep}, spec: {selector: {app: kepe}, ports: [{port: 80}]}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: keep}, spec: {maxUnavailable: 0, selector: {matchLabels: {app: keep}}}}
- {apiVersion: v1, kind: Secret, metadata: {name: database}, stringData: {password: not-for-reports}}
- apiVersion: v1
  kind: Pod
  metadata: {name: client, labels: {app: client}}
  spec:
    containers:
    - name: c
      image: e2e.local/busybox:1
      command: [sleep, "3600"]
      env: [{name: U, valueFrom: {secretKeyRef: {name: database, key: user}}}]
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: shut}, spec: {podSelector: {}, policyTypes: [Ingress, Egress]}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: reader}}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: reader}, rules: [{apiGroups: [""], resources: [pods], verbs: [get, list]}]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata: {name: reader}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
  subjects: [{kind: ServiceAccount, name: reader, namespace: default}]
"#;

/// Waits until the report has exactly these causes, and returns its problems.
#[track_caller]
fn until_causes(why: impl Fn(&[&str]) -> CommandOutput, args: &[&str], expect: &[&str]) -> Vec<Value> {
    eventually(&format!("why {args:?} finds {expect:?}"), || {
        let output = why(&[args, &["-o", "json"]].concat());
        let report: Value = serde_json::from_str(&output.out).unwrap_or_default();
        let Some(problems) = report["problems"].as_array() else { return Err(output) };
        let mut causes: Vec<&str> = problems.iter().filter_map(|problem| problem["cause"].as_str()).collect();
        causes.sort_unstable();
        if causes == expect { Ok(problems.to_vec()) } else { Err(output) }
    })
}

/// Runs a problem's command in a shell. It has to name the cluster itself.
#[track_caller]
fn fix(c: &Cluster, problem: &Value) {
    let mut shell = Command::new("sh");
    shell
        .args(["-c", problem["fix"]["command"].as_str().unwrap()])
        .env("HOME", &c.home)
        .env_remove("KUBECONFIG");
    run(shell.env_remove("HTTPS_PROXY").env_remove("https_proxy"), "").ok();
}

#[test]
fn why_names_causes_and_fixes() {
    let Some(c) = Cluster::start() else { return };
    let why = |args: &[&str]| c.corten(&["why"], args);
    step("a healthy cluster");
    eventually("there is no problem", || why(&[]).is("no problem found"));
    why(&["deploy/absent"]).fails().has(&["there is no deployment/absent in the namespace default"]);
    why(&["-n", "absent"]).fails().has(&["there is no namespace absent"]);

    step("everything that is unhealthy");
    c.apply(BROKEN);
    until_causes(why, &[], &["CrashLoop", "MissingKey", "SelectorMismatch"]);
    let all = why(&["-A"]).fails().has(&["its keys: password"]);
    assert!(!all.out.contains("not-for-reports") && !all.out.contains('\x1b'), "{all}");

    step("from an Ingress to a log line");
    eventually("the chain is complete", || {
        let output = why(&["ing/front"]);
        let parts = ["→ service/crash", "→ deployment/crash", "(and 1 more pod)", "code 3", "[2Jno database"];
        if parts.iter().all(|part| output.out.contains(part)) { Ok(()) } else { Err(output) }
    });

    step("a user who may only read one namespace's pods");
    let (config, token) = (c.home.join("reader.conf"), c.kubectl(&["create", "token", "reader"]).ok().out);
    std::fs::copy(c.kubeconfig(), &config).unwrap();
    let flag = format!("--kubeconfig={}", config.display());
    c.kubectl(&[&flag, "config", "set-credentials", "reader", "--token", token.trim()]).ok();
    c.kubectl(&[&flag, "config", "set-context", "--current", "--user=reader"]).ok();
    let as_reader =
        |args: &[&str]| run(Command::new(CORTEN).args(["why", &flag]).args(args).env("HOME", &c.home), "");
    until_causes(as_reader, &[], &["CrashLoop", "MissingKey"]);
    as_reader(&[]).fails().has(&["only default was examined", "cannot get secrets in default: forbidden"]);
    as_reader(&["deploy/crash"]).fails().has(&["cannot get deployments in default: forbidden"]);

    step("the fixes for a selector and a key");
    fix(&c, &until_causes(why, &["svc/keep"], &["SelectorMismatch"])[0]);
    fix(&c, &until_causes(why, &["pod/client"], &["MissingKey"])[0]);
    c.kubectl(&["delete", "deployment/crash"]).ok();
    until_causes(why, &["pod/client"], &[]);
    until_causes(why, &["svc/keep"], &[]);

    step("a blocked connection");
    let connection = ["--from", "client", "--to", "keep:80"];
    for problem in until_causes(why, &connection, &["DnsBlocked", "NetworkPolicy", "NetworkPolicy"]) {
        fix(&c, &problem);
    }
    why(&connection).ok().has(&["no NetworkPolicy blocks this connection"]);
    eventually("the connection works", || c.sh("default", "client", "curl -sS -m 2 http://keep/").done());

    step("a drain that a budget holds, and the pod that it leaves pending");
    let name = c.field("default", "pod/keep-0", "{.spec.nodeName}").ok().out;
    let (name, node) = (name.trim(), format!("node/{}", name.trim()));
    c.kubectl(&["cordon", name]).ok();
    fix(&c, &until_causes(why, &[&node], &["DrainBlocked"])[0]);
    until_causes(why, &[&node], &["Cordoned"]);
    c.kubectl(&["drain", name, "--pod-selector=app=keep"]).ok();
    c.until_field("", &node, "{.spec.taints[*].key}", "node.kubernetes.io/unschedulable");
    c.until_field("default", "pod/keep-0", "{.status.conditions[0].reason}", "Unschedulable");
    let pending = until_causes(why, &["sts/keep"], &["Unschedulable"]).remove(0);
    assert!(pending["fix"]["command"].as_str().unwrap().contains("uncordon"), "{pending}");
    fix(&c, &pending);
    until_causes(why, &["sts/keep"], &[]);
}
