//! HelmCharts with the real Helm: on the host, and in a Job.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tree::{Value, json};

use crate::cluster::{CORTEN, Cluster, CommandOutput, IMAGE, eventually, run, step};
use crate::registry::Registry;

const HELM_IMAGE: &str = "e2e.local/helm:1";
const PASSWORD: &str = "open-sesame";

/// A ConfigMap with the values. `objects` has further ones. With `waits`, a hook never ends until the ConfigMap `go`
/// exists.
const TEMPLATE: &str = r#"
{apiVersion: v1, kind: ConfigMap, metadata: {name: {{ .Release.Name }} }, data: {values: {{ toJson .Values | quote }} }}
{{- range .Values.objects }}
---
{{ toJson . }}
{{- end }}
{{- if and .Values.waits (not (lookup "v1" "ConfigMap" "default" "go")) }}
---
apiVersion: v1
kind: Pod
metadata: {name: hook, annotations: {helm.sh/hook: "post-install,post-upgrade"}}
spec: {schedulingGates: [{name: never}], containers: [{name: a, image: a}]}
{{- end }}
"#;

struct Fixture {
    c: Cluster,
    helm: PathBuf,
    archive: Vec<u8>,
}

impl Fixture {
    /// Corten finds Helm through a link, which a test can replace.
    fn prepare() -> Option<Fixture> {
        let helm = PathBuf::from(prerequisites::variable("CORTEN_TEST_HELM")?);
        let c = prerequisites::has_builtin_store().then(|| Cluster::prepare(&[]))??;
        fs::create_dir(c.home.join("bin")).and_then(|()| symlink(&helm, c.home.join("bin/helm"))).unwrap();
        let archive = package(&c, &[]);
        Some(Fixture { c, helm, archive })
    }

    fn up(&self) -> CommandOutput {
        let path = format!("{}:{}", self.c.home.join("bin").display(), std::env::var("PATH").unwrap());
        let flags = ["--detach", "--helm-job-image", HELM_IMAGE, "--secure-port", &self.c.port.to_string()];
        run(
            Command::new(CORTEN).env("PATH", path).arg("up").args(flags).arg("--data-dir").arg(&self.c.dir),
            "",
        )
        .ok()
    }

    fn helm(&self, args: &[&str]) -> CommandOutput {
        self.c.other_kubectl(&self.helm, args, "")
    }

    /// Installs into `default`. Without a source in `spec`, it has the chart inline.
    fn chart(&self, name: &str, mut spec: Value) -> Value {
        spec["targetNamespace"] = "default".into();
        if spec["chart"].is_null() && spec["chartContent"].is_null() {
            spec["chartContent"] = STANDARD.encode(&self.archive).into();
        }
        object("helm.cattle.io/v1", "HelmChart", name, json!({"spec": spec}))
    }

    fn apply(&self, objects: &[Value]) {
        self.c.apply(&json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string());
    }

    #[track_caller]
    fn until_values(&self, name: &str, expected: Value) {
        let (chart, ready) = (format!("helmchart/{name}"), "{.status.conditions[?(@.type=='Ready')].status}");
        eventually(&format!("{name} has the values {expected}"), || {
            let values = self.c.field("default", &format!("configmap/{name}"), "{.data.values}");
            values.is(&expected.to_string()).map_err(|_| self.c.field("kube-system", &chart, "{.status}"))
        });
        self.c.until_field("kube-system", &chart, ready, "True");
    }

    #[track_caller]
    fn until_failure(&self, name: &str, part: &str) {
        eventually(&format!("{name} has failed with {part:?}"), || {
            let message = "{.status.conditions[?(@.type=='Failed')].message}";
            let output = self.c.field("kube-system", &format!("helmchart/{name}"), message);
            if output.out.contains(part) { Ok(()) } else { Err(output) }
        });
    }

    /// The status of each revision.
    fn history(&self, name: &str) -> Vec<String> {
        let revisions = format!("secrets -l owner=helm,name={name}");
        self.c.words(
            "default",
            &revisions,
            "{range .items[*]}{.metadata.labels.version}:{.metadata.labels.status} {end}",
        )
    }
}

fn package(c: &Cluster, more_files: &[(&str, &str)]) -> Vec<u8> {
    let folder = tempfile::tempdir_in(&c.home).unwrap();
    fs::create_dir_all(folder.path().join("web/templates")).unwrap();
    let files =
        [("Chart.yaml", "{apiVersion: v2, name: web, version: 1.0.0}"), ("templates/all.yaml", TEMPLATE)];
    for (name, text) in files.iter().chain(more_files) {
        fs::write(folder.path().join("web").join(name), text).unwrap();
    }
    run(Command::new("tar").args(["czf", "web.tgz", "web"]).current_dir(folder.path()), "").ok();
    fs::read(folder.path().join("web.tgz")).unwrap()
}

fn object(api_version: &str, kind: &str, name: &str, mut object: Value) -> Value {
    (object["apiVersion"], object["kind"]) = (api_version.into(), kind.into());
    (object["metadata"]["namespace"], object["metadata"]["name"]) = ("kube-system".into(), name.into());
    object
}

fn secret(name: &str, data: Value) -> Value {
    object("v1", "Secret", name, json!({"stringData": data}))
}

/// A repository and a registry that want a password and a client certificate, and the Secret and ConfigMap for them.
fn private_server(f: &Fixture) -> (Registry, Value, Value) {
    let server = Registry::start_with_tls(Some(("ann", PASSWORD)), &f.c.home);
    let metadata = json!({"apiVersion": "v2", "name": "web", "version": "1.0.0", "urls": ["web.tgz"]});
    server.put("/index.yaml", json!({"apiVersion": "v1", "entries": {"web": [metadata]}}).to_string().into());
    server.put("/web.tgz", f.archive.clone());
    let config = ("application/vnd.cncf.helm.config.v1+json", metadata.to_string().into());
    let layer = ("application/vnd.cncf.helm.chart.content.v1.tar+gzip", f.archive.clone());
    server.push_artifact("web", "1.0.0", config, layer);
    let [ca, certificate, key] =
        ["ca.pem", "client.pem", "client.key"].map(|name| fs::read_to_string(f.c.home.join(name)).unwrap());
    let login = json!({"username": "ann", "password": format!("{PASSWORD}\n"), "tls.crt": certificate, "tls.key": key});
    (server, secret("login", login), object("v1", "ConfigMap", "ca", json!({"data": {"ca.crt": ca}})))
}

fn with_login(mut spec: Value) -> Value {
    (spec["authSecret"], spec["repoCAConfigMap"]) = (json!({"name": "login"}), json!({"name": "ca"}));
    spec
}

/// What k3s's controller leaves behind for a HelmChart whose repository is out of reach.
fn objects_of_k3s(f: &Fixture, name: &str) -> Vec<Value> {
    let mut chart =
        f.chart(name, json!({"repo": "http://127.0.0.1:1", "chart": "web", "set": {"by": "k3s"}}));
    chart["metadata"]["finalizers"] = json!(["wrangler.cattle.io/on-helm-chart-remove"]);
    chart["metadata"]["annotations"] = json!({"helmcharts.cattle.io/managed-by": "helm-controller"});
    let env =
        [("CHART", &*format!("{name}/web")), ("REPO", "http://127.0.0.1:1"), ("TARGET_NAMESPACE", "default")]
            .map(|(name, value)| json!({"name": name, "value": value}));
    let args = ["install", "--namespace", "default", "--set-string", "by=k3s"];
    let container = json!({"name": "helm", "image": IMAGE, "command": ["true"], "args": args, "env": env});
    let metadata = json!({
        "labels": {"helmcharts.helm.cattle.io/chart": name},
        "annotations": {"objectset.rio.cattle.io/owner-name": name, "objectset.rio.cattle.io/owner-namespace": "kube-system"},
    });
    let spec = json!({"template": {"spec": {"restartPolicy": "OnFailure", "containers": [container]}}});
    vec![
        object(
            "batch/v1",
            "Job",
            &format!("helm-install-{name}"),
            json!({"metadata": metadata, "spec": spec}),
        ),
        object("v1", "ServiceAccount", &format!("helm-{name}"), json!({"metadata": metadata})),
        chart,
    ]
}

#[test]
fn helm_charts_are_installed_upgraded_and_uninstalled() {
    let Some(f) = Fixture::prepare() else { return };
    let c = &f.c;
    let image = oci::Image::new(HELM_IMAGE).program(&f.helm, "/bin/helm").unwrap().env("PATH", "/bin");
    image.write_to(&c.dir.join("images/helm.tar")).unwrap();

    step("a chart in the manifests gets its values in k3s's order");
    let spec = json!({
        "valuesContent": "{a: 1, b: 1, c: 1, d: 1, e: 1}", "values": {"b": 2, "c": 2, "d": 2, "e": 2},
        "valuesSecrets": [{"name": "values", "keys": ["k"]}], "set": {"e": "$(id), --debug", "f": "true"},
    });
    let config =
        object("helm.cattle.io/v1", "HelmChartConfig", "web", json!({"spec": {"values": {"d": 4, "e": 4}}}));
    let objects = [secret("values", json!({"k": "{c: 3, d: 3, e: 3}"})), config, f.chart("web", spec)];
    fs::create_dir(c.dir.join("manifests")).unwrap();
    fs::write(c.dir.join("manifests/web.yaml"), objects.map(|it| it.to_string()).join("\n---\n")).unwrap();
    f.up();
    let values = |c: u8| json!({"a": 1, "b": 2, "c": c, "d": 4, "e": "$(id), --debug", "f": true});
    f.until_values("web", values(3));

    step("a role for everything in one namespace does not allow a HelmChart");
    c.kubectl(&["create", "rolebinding", "ann", "--clusterrole=cluster-admin", "--user=ann"]).ok();
    let mut of_tenant = f.chart("tenant", json!({}));
    of_tenant["metadata"]["namespace"] = "default".into();
    let file = c.home.join("tenant.json");
    fs::write(&file, of_tenant.to_string()).unwrap();
    let create = |user: &str| c.kubectl(&["create", "--dry-run=server", user, "-f", file.to_str().unwrap()]);
    eventually("ann is refused", || {
        let output = create("--as=ann");
        if output.err.contains("create helmcharts in kube-system") { Ok(()) } else { Err(output) }
    });
    create("--as=").ok();

    step("a changed Secret upgrades it");
    f.apply(&[secret("values", json!({"k": "c: 5"}))]);
    f.until_values("web", values(5));

    step("a wrong password shows in status and why, until it is corrected");
    let (server, login, ca) = private_server(&f);
    let mut wrong = login.clone();
    wrong["stringData"]["password"] = "mistyped".into();
    let private = with_login(json!({"repo": format!("https://{}", server.address), "chart": "web"}));
    f.apply(&[wrong, ca, f.chart("private", private.clone())]);
    f.until_failure("private", "401 Unauthorized");
    c.corten(&["status"], &[]).has(&["error: HelmChart kube-system/private", "401 Unauthorized"]);
    c.other_kubectl(CORTEN.as_ref(), &["why", "-n", "kube-system"], "")
        .has(&["helmchart.helm.cattle.io/private", "401"]);
    f.apply(&[login]);
    f.until_values("private", json!({}));

    step("Helm does not see the host's files");
    let file = c.home.join("schema.json");
    fs::write(&file, "{}").unwrap();
    let schema = json!({"$ref": format!("file://{}", file.display())}).to_string();
    let content = STANDARD.encode(package(c, &[("values.schema.json", &schema)]));
    f.apply(&[f.chart("nosy", json!({"chartContent": content, "backOffLimit": 0}))]);
    f.until_failure("nosy", "no such file");

    step("a release of k3s is taken over as it is");
    fs::write(c.home.join("web.tgz"), &f.archive).unwrap();
    f.helm(&["install", "old", "web.tgz", "--set", "by=k3s"]).ok();
    let objects = objects_of_k3s(&f, "old");
    f.apply(&objects[..2]);
    c.until_field(
        "kube-system",
        "job/helm-install-old",
        "{.status.conditions[?(@.type=='Complete')].status}",
        "True",
    );
    f.apply(&objects[2..]);
    f.until_values("old", json!({"by": "k3s"}));
    c.kubectl(&["wait", "-n", "kube-system", "--for=delete", "job/helm-install-old", "sa/helm-old"]).ok();
    assert_eq!(f.history("old"), ["1:deployed"]);

    step("a Job runs Helm if the host's is of no use");
    let link = c.home.join("bin/helm");
    fs::remove_file(&link).and_then(|()| fs::write(&link, "#!/bin/sh\n")).unwrap();
    fs::set_permissions(&link, fs::Permissions::from_mode(0o755)).unwrap();
    // On the host's network, it reaches the repository on loopback.
    let mut in_job = private;
    (in_job["bootstrap"], in_job["set"]) = (true.into(), json!({"by": "$(HELM_DRIVER)"}));
    f.apply(&[f.chart("private", in_job)]);
    c.kubectl(&["delete", "-n", "kube-system", "helmchart/old", "helmchart/nosy"]).ok();
    f.until_values("private", json!({"by": "$(HELM_DRIVER)"}));
    assert_eq!(
        c.words("default", "configmaps", "{.items[*].metadata.name}"),
        ["kube-root-ca.crt", "private", "web"]
    );
    eventually("the Jobs have gone", || c.kubectl(&["get", "jobs", "-A", "-o", "name"]).is(""));
    assert_eq!(f.history("web"), ["1:superseded", "2:deployed"]);
    let log = fs::read_to_string(c.dir.join("logs/corten.log")).unwrap();
    assert!(log.contains("bin/helm cannot be used") && !log.contains(PASSWORD), "{log}");
}

#[test]
fn helm_charts_have_many_sources_and_recover_from_failures() {
    let Some(f) = prerequisites::is_full_run().then(Fixture::prepare).flatten() else { return };
    let c = &f.c;
    fs::create_dir_all(c.dir.join("static/charts")).unwrap();
    fs::write(c.dir.join("static/charts/web-1+up2.tgz"), &f.archive).unwrap();
    f.up();

    step("a registry, a URL and the static folder");
    let (server, login, ca) = private_server(&f);
    eventually("the CRDs are served", || c.kubectl(&["get", "helmcharts,helmchartconfigs"]).done());
    let sources = [
        (
            "registry",
            with_login(json!({"chart": format!("oci://{}/web", server.address), "version": "1.0.0"})),
        ),
        ("url", with_login(json!({"chart": format!("https://{}/web.tgz?a=b", server.address)}))),
        (
            "static",
            json!({"chart": "https://%{KUBERNETES_API}%/static/charts/web-1+up2.tgz", "driver": "configmap"}),
        ),
    ];
    f.apply(&[login, ca]);
    f.apply(&sources.clone().map(|(name, spec)| f.chart(name, spec)));
    sources.iter().for_each(|(name, _)| f.until_values(name, json!({})));

    step("an install that a crash cuts off is finished, also with failurePolicy abort");
    f.apply(&[f.chart("slow", json!({"values": {"waits": true}, "failurePolicy": "abort"}))]);
    c.until_field("default", "pod/hook", "{.metadata.name}", "hook");
    c.kubectl(&["create", "configmap", "go"]).ok();
    kill(Pid::from_raw(c.pid()), Signal::SIGKILL).unwrap();
    eventually("it has stopped", || c.kubectl(&["get", "--raw=/livez"]).done().map_or(Ok(()), Err));
    f.up();
    f.until_values("slow", json!({"waits": true}));
    assert_eq!(f.history("slow"), ["1:failed", "2:deployed"]);
    assert_eq!(f.history("url"), ["1:deployed"]);

    step("reinstall gets past an immutable object, unless data would go");
    let values = |text: &str, has_data: bool| {
        let fixed = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "fixed"}, "immutable": true, "data": {"a": text}});
        let data = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "data"}});
        json!({"objects": if has_data { json!([fixed, data]) } else { json!([fixed]) }})
    };
    let set =
        |values: Value| f.apply(&[f.chart("db", json!({"values": values, "failurePolicy": "reinstall"}))]);
    for (text, has_data) in [("1", false), ("2", false), ("2", true)] {
        set(values(text, has_data));
        f.until_values("db", values(text, has_data));
    }
    let uid = || c.field("default", "secret/data", "{.metadata.uid}").ok().out;
    let before = uid();
    set(values("3", true));
    f.until_failure("db", "it is not reinstalled, since that would delete the Secret data");
    eventually("it has been retried", || if f.history("db").len() > 3 { Ok(()) } else { Err("not yet") });
    assert_eq!(uid(), before);

    step("without any values, none are left");
    f.apply(&[f.chart("slow", json!({}))]);
    f.until_values("slow", json!({}));

    step("a Job that cannot start says why, and does not hold up a correction");
    f.apply(&[f.chart("slow", json!({"values": {"a": 1}, "jobImage": "127.0.0.1:1/helm:1"}))]);
    f.until_failure("slow", "which runs Helm, cannot start");
    c.other_kubectl(CORTEN.as_ref(), &["why", "-n", "kube-system", "helmchart/slow"], "")
        .has(&["job/helm-install-slow"]);
    f.apply(&[f.chart("slow", json!({"values": {"a": 1}}))]);
    f.until_values("slow", json!({"a": 1}));

    step("a HelmChart that never worked leaves the release that was there before it");
    fs::write(c.home.join("web.tgz"), &f.archive).unwrap();
    f.helm(&["install", "own", "web.tgz"]).ok();
    f.apply(&[f.chart("own", json!({"valuesContent": "{"}))]);
    f.until_failure("own", "valuesContent");
    c.kubectl(&["delete", "-n", "kube-system", "helmchart/own"]).ok();
    f.helm(&["uninstall", "own"]).ok();

    step("a release keeps its values while the namespace of its HelmChartConfig is deleted");
    let config =
        object("helm.cattle.io/v1", "HelmChartConfig", "kept", json!({"spec": {"values": {"a": 1}}}));
    let objects = [config, f.chart("kept", json!({}))].map(|mut object| {
        object["metadata"]["namespace"] = "charts".into();
        object
    });
    c.kubectl(&["create", "namespace", "charts"]).ok();
    f.apply(&objects);
    c.kubectl(&["wait", "-n", "charts", "--for=condition=Ready", "helmchart/kept"]).ok();
    c.kubectl(&["delete", "namespace", "charts"]).ok();
    assert_eq!(f.history("kept"), ["1:deployed"]);
    f.helm(&["uninstall", "kept"]).ok();

    step("deleting a HelmChart uninstalls its release, and deleting the CRD uninstalls none");
    c.kubectl(&["delete", "-n", "kube-system", "helmchart/static"]).ok();
    c.kubectl(&["delete", "crd", "helmcharts.helm.cattle.io"]).ok();
    assert_eq!(f.helm(&["list", "--short", "--deployed"]).ok().out, "registry\nslow\nurl\n");
    c.kubectl(&["get", "configmap/static"]).fails();
}
