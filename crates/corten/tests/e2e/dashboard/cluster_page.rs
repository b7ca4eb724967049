//! The Cluster page, and the endpoints below `/corten/v1/cluster` that it uses.

use std::path::Path;

use tree::{Value, json};

use super::{run_script, script, with_browser};
use crate::cluster::{Cluster, CommandOutput, eventually, step};
use crate::lan::{Host, Lan};

/// The pod's hook holds a backup up while the file `hold` exists.
const SHOP: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
{apiVersion: v1, kind: Secret, metadata: {name: password, namespace: shop}, stringData: {password: kept}}
---
{apiVersion: v1, kind: Secret, metadata: {name: other, namespace: shop}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata:
  name: db
  namespace: shop
  annotations:
    pre.hook.backup.velero.io/command: '["sh", "-c", "while [ -e /data/hold ]; do touch /tmp/held; sleep 0.1; done"]'
    pre.hook.backup.velero.io/timeout: 10m
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {name: db, image: "e2e.local/busybox:1", command: [sleep, "100000"], volumeMounts: [{name: data, mountPath: /data}]}
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
"#;
const PASSWORD: &str = "the password of the repository";
const LISTS: [&str; 8] =
    ["machines", "backups", "restores", "volumes", "volumemoves", "certificates", "users", "rollouts"];

/// Runs kubectl with these arguments and this input.
type Kubectl<'a> = dyn Fn(&[&str], &str) -> CommandOutput + 'a;

struct Caller<'a>(Box<Kubectl<'a>>);

impl<'a> Caller<'a> {
    fn of(cluster: &'a Cluster, kubeconfig: &Path) -> Caller<'a> {
        let flag = format!("--kubeconfig={}", kubeconfig.display());
        Caller(Box::new(move |args, input| cluster.kubectl_with(&[&[flag.as_str()], args].concat(), input)))
    }

    fn on(host: &'a Host) -> Caller<'a> {
        Caller(Box::new(|args, input| host.kubectl(args, input)))
    }

    fn kubectl(&self, words: &str) -> CommandOutput {
        self.0(&Vec::from_iter(words.split(' ')), "")
    }

    fn get(&self, path: &str) -> CommandOutput {
        self.kubectl(&format!("get --raw /corten/v1/cluster/{path}"))
    }

    fn post(&self, path: &str, body: Value) -> CommandOutput {
        self.0(&["create", "--raw", &format!("/corten/v1/cluster/{path}"), "-f", "-"], &body.to_string())
    }

    /// Starts an operation, and returns its path.
    #[track_caller]
    fn start(&self, resource: &str, body: Value) -> String {
        format!("{resource}/{}", text(&self.post(resource, body).ok().json()["id"]))
    }

    #[track_caller]
    fn until_ended(&self, operation: &str, state: &str) -> Value {
        let ended = eventually("the operation has ended", || {
            let output = self.get(operation).done()?;
            if output.json()["state"] == "running" { Err(output) } else { Ok(output.json()) }
        });
        assert!(ended["state"] == state, "{ended}");
        ended
    }

    #[track_caller]
    fn in_pod(&self, script: &str) -> String {
        eventually(script, || self.0(&["exec", "-n", "shop", "db", "--", "sh", "-ec", script], "").done()).out
    }

    /// Starts a backup that does not end by itself.
    fn hold_backup(&self) -> String {
        self.in_pod("touch /data/hold; rm -f /tmp/held");
        let operation = self.start("backups", json!({}));
        self.in_pod("test -e /tmp/held");
        operation
    }

    /// Waits for lines such as `a server true`, one for each item.
    #[track_caller]
    fn until_items(&self, resource: &str, fields: &[&str], expected: &[&str]) {
        eventually(resource, || {
            let output = self.get(resource).done()?;
            let line = |item: &Value| Vec::from_iter(fields.iter().map(|it| text(&item[*it]))).join(" ");
            let found = Vec::from_iter(output.json()["items"].as_array().unwrap().iter().map(line));
            if found == expected { Ok(()) } else { Err(output) }
        });
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns the settings for a repository in `folder`.
fn repository_settings(folder: &Path) -> String {
    std::fs::write(folder.join("password"), PASSWORD).unwrap();
    format!("backup-repository: {0}/backups\nbackup-password-file: {0}/password\n", folder.display())
}

/// The ClusterRoles of the manual.
fn documented_roles() -> &'static str {
    let page = include_str!("../../../../../docs/dashboard-cluster.md");
    let blocks = page.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.into_iter().find(|block| block.contains("kind: ClusterRole")).unwrap()
}

/// A cluster whose configuration file is `config.yaml` in its home, and has no repository yet.
fn start_cluster(settings: impl Fn(&Path) -> String) -> Option<Cluster> {
    let cluster = Cluster::prepare(&[])?;
    let file = cluster.home.join("config.yaml");
    std::fs::write(&file, settings(&cluster.home)).unwrap();
    cluster.up_with(&[&format!("--config={}", file.display())]).ok();
    cluster.apply(documented_roles());
    cluster.apply(SHOP);
    Some(cluster)
}

#[test]
fn an_administrator_runs_the_cluster_in_a_browser() {
    with_browser(|| {
        let cluster = start_cluster(|_| "snapshot-compress: true\n".to_owned()).unwrap();
        run_script(
            script("cluster.js", &cluster).env("REPOSITORY_SETTINGS", repository_settings(&cluster.home)),
        );
    });
}

#[test]
fn the_endpoints_give_no_user_more_than_its_roles() {
    let Some(cluster) = start_cluster(|home| {
        let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: RequestResponse, resources: [{group: corten.dev}]}]}";
        std::fs::write(home.join("policy.yaml"), policy).unwrap();
        let flags =
            format!("audit-policy-file={0}/policy.yaml, audit-log-path={0}/audit.log", home.display());
        format!("{}kube-apiserver-arg: [{flags}]\n", repository_settings(home))
    }) else {
        return;
    };
    let admin = Caller::of(&cluster, &cluster.kubeconfig());
    let add = |by: &Caller, user: Value| {
        let added = by.post("users", user).ok().json();
        let file = cluster.home.join(text(&added["name"]));
        std::fs::write(&file, text(&added["kubeconfig"])).unwrap();
        Caller::of(&cluster, &file)
    };
    let restore = |backup: &str| json!({"backup": backup, "namespace": "shop"});
    let moving = json!({"namespace": "shop", "claim": "data", "to": "other"});

    step("view, edit and a namespace's admin may do nothing");
    for user in [
        json!({"name": "viewer", "role": "view"}),
        json!({"name": "editor", "role": "edit"}),
        json!({"name": "owner", "role": "admin", "namespace": "shop"}),
    ] {
        let user = add(&admin, user);
        eventually("the user has its role", || user.kubectl("get pod db -n shop").done());
        for resource in LISTS {
            user.get(resource)
                .fails()
                .has(&[&format!("cannot list resource \"{resource}\" in API group \"corten.dev\"")]);
        }
        for resource in ["jointokens", "backups", "restores", "volumemoves", "users"] {
            user.post(resource, json!({})).fails().has(&["cannot create resource"]);
        }
        user.kubectl("delete --raw /corten/v1/cluster/users/viewer").fails().has(&["cannot delete resource"]);
    }
    assert_eq!(cluster.curl("/corten/v1/cluster/machines", &[]).0, 403);
    assert!(!admin.kubectl("api-resources").ok().out.contains("jointokens"));

    step("the documented roles allow what they say");
    let reader = add(&admin, json!({"name": "reader", "role": "cluster-page-viewer"}));
    let operator = add(&admin, json!({"name": "operator", "role": "backup-operator"}));
    for resource in LISTS {
        let output = eventually(resource, || reader.get(resource).done());
        assert!(!output.out.contains(PASSWORD) && !output.out.contains("PRIVATE KEY"), "{output}");
    }
    reader.post("backups", json!({})).fails().has(&["Forbidden"]);
    operator.get("users").fails().has(&["Forbidden"]);
    operator.get("backups?namespace=shop").fails().has(&["only a cluster administrator"]);

    step("all of corten.dev is not enough to gain more");
    admin.0(&["apply", "-f", "-"], HELP_DESK).ok();
    let desk = add(&admin, json!({"name": "desk", "role": "help-desk"}));
    eventually("the user has its role", || desk.get("users").done());
    let mut from_backup = moving.clone();
    from_backup["fromBackup"] = json!(true);
    for (resource, body) in [
        ("jointokens", json!({"role": "worker"})),
        ("jointokens", json!({"role": "server"})),
        ("restores", restore("0123abcd")),
        ("volumemoves", from_backup),
    ] {
        desk.post(resource, body).fails().has(&["only a cluster administrator"]);
    }
    for (name, role) in [("intern", "cluster-admin"), ("boss", "view")] {
        desk.post("users", json!({"name": name, "role": role})).fails().has(&["not currently held"]);
        admin.kubectl(&format!("get clusterrole corten:user:{name}")).fails().has(&["NotFound"]);
    }
    admin.kubectl("create clusterrolebinding chief --clusterrole=cluster-admin --user=chief").ok();
    desk.kubectl("--as=chief get --raw /api/v1/namespaces/shop").ok();
    let as_chief = ["--as=chief", "create", "--raw", "/corten/v1/cluster/users", "-f", "-"];
    desk.0(&as_chief, r#"{"name": "boss", "role": "cluster-admin"}"#).fails().has(&["does not extend to"]);
    let intern = add(&desk, json!({"name": "intern", "role": "view"}));
    eventually("the user has its role", || intern.kubectl("get pods").done());
    desk.kubectl("delete --raw /corten/v1/cluster/users/intern").ok();
    eventually("the token is refused", || intern.kubectl("get pods").done().map_or(Ok(()), Err));

    step("bad input changes nothing");
    for (path, body, message) in [
        ("backups", json!({"repository": "/tmp/elsewhere"}), "unknown field `repository`"),
        ("backups?dryRun=All", json!({}), "has no dry run"),
        ("restores", restore("--from=/etc"), "is not a backup's ID"),
        ("restores", restore("0123abcd"), "this cluster has no backup"),
        ("users", json!({"name": "a b", "role": "view"}), "cannot be a user's name"),
        ("users", json!({"name": "a", "role": "view", "namespace": ""}), "leave the namespace out"),
        ("users", json!({"name": "a", "role": "none"}), "there is no ClusterRole none"),
        ("users/b", json!({"name": "a", "role": "view"}), "without a name"),
    ] {
        admin.post(path, body).fails().has(&[message]);
    }
    let failed = admin.until_ended(&admin.start("volumemoves", moving), "failed");
    assert!(!text(&failed["message"]).is_empty(), "{failed}");

    step("the audit log names the resource, and has no token");
    let command = text(&admin.post("jointokens", json!({"role": "worker"})).ok().json()["command"]);
    let log = eventually("the request is in the audit log", || {
        let log = std::fs::read_to_string(cluster.home.join("audit.log")).unwrap();
        let is_it =
            |line: &str| line.contains(r#""resource":"jointokens""#) && line.contains(r#""code":201"#);
        if log.lines().any(is_it) { Ok(log) } else { Err(log) }
    });
    assert!(
        !log.contains(command.rsplit(' ').next().unwrap()) && !log.contains("certificate-authority-data")
    );

    if !prerequisites::has_builtin_store() {
        return;
    }
    step("a second backup is refused, and a restart cuts the first off");
    admin.in_pod("echo saved >/data/file");
    let held = admin.hold_backup();
    operator.post("backups", json!({})).fails().has(&["a backup is running on"]);
    cluster.corten(&["restart"], &[]).ok();
    admin.until_ended(&held, "cutOff");
    admin.in_pod("rm -f /data/hold");
    operator.until_ended(&operator.start("backups", json!({})), "succeeded");

    step("the newest backup with a namespace is found, and single objects are restored");
    admin.kubectl("delete namespace shop").ok();
    let found = admin.get("backups?namespace=shop").ok().json()["items"][0].clone();
    assert!(found["contents"]["PersistentVolumeClaim/data"].is_string(), "{found}");
    for query in ["namespace=none", "namespace=shop&before=2020-01-01T00:00:00Z"] {
        admin.until_items(&format!("backups?{query}"), &["id"], &[]);
    }
    let mut request = restore(&text(&found["id"]));
    (request["kinds"], request["objects"]) = (json!(["PersistentVolumeClaim"]), json!(["Secret/password"]));
    admin.until_ended(&admin.start("restores", request), "succeeded");
    let names = admin.kubectl("get secrets,persistentvolumeclaims,pods -n shop -o name").ok().out;
    assert_eq!(Vec::from_iter(names.lines()), ["secret/password", "persistentvolumeclaim/data"]);
    cluster.apply(SHOP);
    assert_eq!(admin.in_pod("cat /data/file").trim(), "saved");
}

/// It may add only the user `intern`, and only with the role `view`. As `chief`, it may only get namespaces.
const HELP_DESK: &str = r#"
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: help-desk}
rules:
- {apiGroups: [corten.dev], resources: ["*"], verbs: ["*"]}
- {apiGroups: [rbac.authorization.k8s.io], resources: [clusterroles, clusterrolebindings], verbs: [create]}
- {apiGroups: [rbac.authorization.k8s.io], resources: [clusterroles], resourceNames: [view], verbs: [bind]}
- {apiGroups: [""], resources: [users], resourceNames: [intern], verbs: [impersonate]}
- {apiGroups: [authentication.k8s.io], resources: [users], resourceNames: [chief], verbs: ["impersonate:user-info"]}
- {apiGroups: [""], resources: [namespaces], verbs: ["impersonate-on:user-info:get"]}
"#;

#[track_caller]
fn join(host: &Host, through: &Caller, role: &str, flags: &[&str]) {
    let command = text(&through.post("jointokens", json!({"role": role})).ok().json()["command"]);
    let words = command.strip_prefix("corten join ").unwrap().split(' ').chain(flags.iter().copied());
    host.join(&Vec::from_iter(words.map(str::to_owned))).ok();
}

#[test]
fn a_worker_joins_with_the_shown_command_and_gets_a_volume() {
    let Some(lan) = Lan::new(&["a", "w"]) else { return };
    let [a, worker] = &lan.hosts[..] else { unreachable!() };
    a.found(&[]);
    let admin = Caller::on(a);
    a.kubectl(&["apply", "-f", "-"], SHOP).ok();
    admin.in_pod("echo moved >/data/file");
    admin.post("backups", json!({})).fails().has(&["no repository is set"]);

    step("a worker joins");
    join(worker, &admin, "worker", &[]);
    let version = env!("CARGO_PKG_VERSION");
    let machines = [format!("a server {version} true"), format!("w worker {version} true")];
    admin.until_items("machines", &["name", "role", "version", "ready"], &[&machines[0], &machines[1]]);
    admin.get("certificates").ok().has(&[r#""machine":"a""#, r#""machine":"w""#]);

    step("the volume moves there");
    let request = json!({"namespace": "shop", "claim": "data", "to": "w"});
    let moved = admin.until_ended(&admin.start("volumemoves", request), "succeeded");
    assert!(moved["lines"].to_string().contains("shop/data is on w"), "{moved}");
    admin.until_items("volumes", &["claim", "node", "state"], &["shop/data w Available"]);
    assert_eq!(admin.in_pod("cat /data/file").trim(), "moved");
    admin
        .kubectl("get pod db -n shop -o jsonpath={.spec.nodeName}")
        .is("w")
        .map_err(|it| it.to_string())
        .unwrap();
}

#[test]
fn every_server_shows_the_machines_and_the_work_of_the_others() {
    if !prerequisites::is_full_run() {
        return;
    }
    let Some(lan) = Lan::new(&["a", "b", "x"]) else { return };
    let [a, b, witness] = &lan.hosts[..] else { unreachable!() };
    let file = lan.directory.path().join("a.yaml");
    let own = "snapshot-retention: 9\nkube-apiserver-arg: [event-ttl=1234m]\n";
    std::fs::write(&file, repository_settings(lan.directory.path()) + own).unwrap();
    a.found(&[&format!("--config={}", file.display())]);
    let (on_a, on_b) = (Caller::on(a), Caller::on(b));
    a.kubectl(&["apply", "-f", "-"], SHOP).ok();
    on_a.in_pod("true");

    step("a server and a witness join");
    let file = lan.directory.path().join("b.yaml");
    std::fs::write(&file, "").unwrap();
    join(b, &on_a, "server", &[&format!("--config={}", file.display())]);
    join(witness, &on_a, "witness", &[]);
    let fields = ["name", "role", "hasNode", "ready"];
    on_b.until_items(
        "machines",
        &fields,
        &["a server true true", "b server true true", "x witness false true"],
    );
    a.until_servers("a:voter b:voter x:voter");

    step("settings that differ are shown, but not the values of components' flags");
    std::fs::write(&file, "snapshot-retention: 4\nkube-apiserver-arg: [event-ttl=1h]\n").unwrap();
    b.corten(&["restart"], &[]).ok();
    let machines = eventually("the servers differ", || {
        let output = on_a.get("machines").done()?;
        let expected = json!({"a": ["9"], "b": ["4"]});
        if output.json()["differingSettings"]["snapshot-retention"] == expected {
            Ok(output)
        } else {
            Err(output)
        }
    });
    assert!(!machines.has(&["event-ttl=(hidden)"]).out.contains("1234m"));

    step("a rollout is shown on the other server");
    a.corten(&["config", "set"], &["snapshot-compress=true"]).ok();
    on_b.until_items("rollouts", &["change", "phase"], &["the change of snapshot-compress done"]);

    step("a server does not take its own older backup for the newest");
    let own = lan.directory.path().join("of-b");
    std::fs::create_dir(&own).unwrap();
    std::fs::write(&file, repository_settings(&own)).unwrap();
    for host in [b, a] {
        host.corten(&["backup", "create"], &[]).ok();
    }
    on_a.get("backups?namespace=shop").ok().has(&[r#""node":"a""#]);
    on_b.get("backups?namespace=shop").fails().has(&["use the server a"]);

    step("the backup of a server that is killed shows as cut off on the other");
    let held = on_a.hold_backup();
    on_b.get(&held).ok().has(&[r#""state":"running""#]);
    a.kill();
    on_b.until_ended(&held, "cutOff");
    on_b.until_items("machines", &["name", "ready"], &["a false", "b true", "x true"]);
    a.start();
    on_a.in_pod("rm -f /data/hold");
}
