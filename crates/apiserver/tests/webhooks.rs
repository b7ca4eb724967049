//! Tests of admission webhooks through the whole server, over HTTPS: their requests, the effect of their
//! responses, and hostile webhooks.

use apiserver::admission::{Chain, configuration::Configuration};
use apiserver::authentication;
use apiserver::server::Config;
use apiserver::webhook::credentials::Credentials;
use tree::{List, Map, Value, json};

use crate::{
    hooks::{Hooks, Reply, patch},
    metrics::sum,
    world::{World, config_map},
};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";

/// A hook on ConfigMaps, with the overrides in `more`.
fn hook(client: Value, more: Value) -> Value {
    let mut hook = json!({
        "name": "w.example.com",
        "clientConfig": client,
        "rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
        "timeoutSeconds": 30,
    });
    hook.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    hook
}

/// `kind`: `validating` or `mutating`.
async fn configure(w: &World, kind: &str, name: &str, hooks: List) {
    let path = format!("{GROUP}/{kind}webhookconfigurations");
    w.post(&path, json!({"metadata": {"name": name}, "webhooks": hooks})).await.ok();
}

/// Configures one hook on a resource of the core group.
async fn ask_about(w: &World, hooks: &Hooks, kind: &str, operation: &str, resource: &str) {
    let rule =
        json!({"operations": [operation], "apiGroups": [""], "apiVersions": ["v1"], "resources": [resource]});
    configure(w, kind, "h", vec![hook(hooks.url("h"), json!({"rules": [rule]}))].into()).await;
}

async fn forget(w: &World, kind: &str, name: &str) {
    w.delete(&format!("{GROUP}/{kind}webhookconfigurations/{name}")).await.ok();
}

fn allow() -> Reply {
    Reply::Response(json!({"allowed": true}))
}

#[tokio::test]
async fn what_is_asked() {
    let hooks = Hooks::new(|_, _| allow()).await;
    let w = World::new().await;
    configure(&w, "validating", "v", vec![hook(hooks.url("v"), json!({}))].into()).await;
    w.post(&format!("{MAPS}?fieldManager=me"), config_map("a", &[])).await.ok();
    let requests = hooks.requests();
    let (path, request) = &requests[0];
    assert_eq!((requests.len(), &**path), (1, "v"));
    let kind = json!({"group": "", "version": "v1", "kind": "ConfigMap"});
    let resource = json!({"group": "", "version": "v1", "resource": "configmaps"});
    for (field, expect) in [
        ("kind", kind.clone()),
        ("requestKind", kind),
        ("resource", resource.clone()),
        ("requestResource", resource),
        ("name", json!("a")),
        ("namespace", json!("default")),
        ("operation", json!("CREATE")),
        ("oldObject", Value::Null),
        ("dryRun", json!(false)),
        ("options", json!({"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1", "fieldManager": "me"})),
        ("userInfo", json!({"username": "admin", "groups": ["system:masters", "system:authenticated"]})),
    ] {
        assert_eq!(request[field], expect, "{field}");
    }
    let object = &request["object"];
    assert_eq!((&object["kind"], &object["data"]["k"]), (&json!("ConfigMap"), &json!("v")));
    assert!(object["metadata"]["uid"].is_string());

    w.patch("merge", &format!("{MAPS}/a?dryRun=All"), json!({"data": {"k": "w"}})).await.ok();
    w.delete(&format!("{MAPS}/a?gracePeriodSeconds=0")).await.ok();
    let requests = hooks.requests();
    let brief: List = requests
        .iter()
        .map(|(_, r)| {
            json!([
                r["operation"],
                r["object"]["data"]["k"],
                r["oldObject"]["data"]["k"],
                r["dryRun"],
                r["options"]
            ])
        })
        .collect();
    assert_eq!(
        json!(brief),
        json!([
            ["UPDATE", "w", "v", true, {"kind": "UpdateOptions", "apiVersion": "meta.k8s.io/v1", "dryRun": ["All"]}],
            ["DELETE", null, "v", false, {"kind": "DeleteOptions", "apiVersion": "meta.k8s.io/v1", "gracePeriodSeconds": 0}],
        ])
    );
    // One connection has carried all of it.
    assert_eq!(hooks.connections(), 1);

    // A deletecollection calls the hook once per object. The request has no object name, but a create has the
    // generated one.
    for _ in 0..2 {
        w.post(MAPS, json!({"metadata": {"generateName": "g-"}})).await.ok();
    }
    let names: List = hooks.requests().into_iter().map(|(_, r)| r["name"].clone()).collect();
    assert_eq!(
        names.iter().filter(|name| name.as_str().is_some_and(|name| name.starts_with("g-"))).count(),
        2
    );
    w.delete(MAPS).await.ok();
    let deleted = hooks.requests();
    assert_eq!(deleted.len(), 2);
    assert!(
        deleted.iter().all(|(_, r)| r["name"].is_null() && r["oldObject"]["metadata"]["name"].is_string())
    );

    // Webhook configurations are exempt, and an unmatched request causes no call.
    let all = json!({"rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]}]});
    configure(&w, "validating", "all", vec![hook(hooks.url("all"), all)].into()).await;
    forget(&w, "validating", "v").await;
    assert_eq!(hooks.requests(), []);
    forget(&w, "validating", "all").await;
    w.post(MAPS, config_map("b", &[])).await.ok();
    assert_eq!(hooks.requests(), []);
}

#[tokio::test]
async fn a_request_that_runs_out_of_time_is_no_failure_of_its_hook() {
    let hooks = Hooks::new(|_, _| Reply::Hang).await;
    let w = World::new().await;
    // With whole seconds, the two timeouts expire closest together.
    let path = format!("{MAPS}?timeout=1s");
    for policy in ["Fail", "Ignore"] {
        let patient = hook(hooks.url("v"), json!({"failurePolicy": policy}));
        configure(&w, "validating", "v", vec![patient].into()).await;
        let posts = (0..20).map(|_| w.post(&path, config_map("a", &[])));
        for response in futures::future::join_all(posts).await {
            assert_eq!(response.code, 504, "{policy}");
        }
        forget(&w, "validating", "v").await;
        assert_eq!(w.get(&format!("{MAPS}/a")).await.code, 404, "{policy}");
    }
}

#[tokio::test]
async fn the_service_level_is_judged_without_them() {
    let hooks = Hooks::new(|_, _| allow()).await;
    for kind in ["mutating", "validating"] {
        let w = World::new().await;
        let both = async |part: &str, verb: &str| {
            let labels = format!("resource=configmaps verb={verb}");
            let all = sum(&w, &format!("apiserver_request_duration_seconds_{part}"), &labels).await;
            (all, sum(&w, &format!("apiserver_request_sli_duration_seconds_{part}"), &labels).await)
        };
        configure(&w, kind, "w", vec![hook(hooks.url("w"), json!({}))].into()).await;
        w.post(MAPS, config_map("a", &[])).await.ok();
        w.patch("merge", &format!("{MAPS}/a"), json!({"data": {"k": "w"}})).await.ok();
        let (all, sli) = both("sum", "PATCH").await;
        assert!(0.0 < sli && sli < all, "{kind}: {sli} of {all}");
        forget(&w, kind, "w").await;
        w.delete(&format!("{MAPS}/a")).await.ok();
        let (all, sli) = both("sum", "DELETE").await;
        assert_eq!(sli, all);
        // Nor by dry runs.
        w.post(MAPS, config_map("b", &[])).await.ok();
        w.delete(&format!("{MAPS}/b?dryRun=All")).await.ok();
        assert_eq!(both("count", "DELETE").await, (2.0, 1.0));
    }
}

#[tokio::test]
async fn refusals_and_warnings() {
    let hooks = Hooks::new(|path, _| {
        Reply::Response(match path {
            "no" => {
                json!({"allowed": false, "status": {"code": 418, "message": "not today", "reason": "Teapot"}})
            }
            "silent" => json!({"allowed": false}),
            _ => json!({"allowed": true, "warnings": ["careful"], "auditAnnotations": {"a": "b"}}),
        })
    })
    .await;
    let w = World::new().await;
    let named =
        |name: &str, path: &str| hook(hooks.url(path), json!({"name": format!("{name}.example.com")}));
    configure(
        &w,
        "validating",
        "v",
        vec![named("warns", "warns"), named("silent", "silent"), named("no", "no")].into(),
    )
    .await;
    let response = w.post(MAPS, config_map("a", &[])).await;
    let fault = response.fault();
    assert_eq!(fault.0, 400);
    assert_eq!(fault.2, "admission webhook \"silent.example.com\" denied the request without explanation");
    assert_eq!(response.headers["warning"], "299 - \"careful\"");
    // All hooks were called.
    assert_eq!(hooks.requests().len(), 3);
    forget(&w, "validating", "v").await;
    configure(&w, "mutating", "m", vec![named("no", "no")].into()).await;
    let fault = w.post(MAPS, config_map("a", &[])).await.fault();
    let message = "admission webhook \"no.example.com\" denied the request: not today".to_owned();
    assert_eq!(fault, (418, "Teapot".to_owned(), message));
    let text = w.get("/metrics").await.text;
    for line in [
        "apiserver_admission_webhook_rejection_count{name=\"no.example.com\",type=\"admit\",operation=\"CREATE\",error_type=\"no_error\",rejection_code=\"418\"} 1",
        "apiserver_admission_webhook_request_total{name=\"warns.example.com\",type=\"validating\",operation=\"CREATE\",code=\"200\",rejected=\"false\"} 1",
    ] {
        assert!(text.contains(line), "{line}");
    }
}

#[tokio::test]
async fn mutation() {
    let hooks = Hooks::new(|path, request| {
        Reply::Response(match path {
            "add" => {
                let stage = request["object"]["data"].as_object().map_or(0, Map::len);
                patch(json!([{"op": "add", "path": format!("/data/stage-{stage}"), "value": "x"}]))
            }
            "once" if request["object"]["data"].get("once").is_none() => {
                patch(json!([{"op": "add", "path": "/data/once", "value": "x"}]))
            }
            "unknown" => patch(json!([{"op": "add", "path": "/nonsense", "value": 1}, {"op": "add", "path": "/data/known", "value": "x"}])),
            "pod" => patch(json!([{"op": "add", "path": "/spec/initContainers", "value": [{"name": "i", "image": "webhook-added"}]}])),
            "nothing" => patch(json!([])),
            _ => json!({"allowed": true}),
        })
    })
    .await;
    let w = World::new().await;
    // Hooks run in the order of their configurations' names, not of creation.
    configure(&w, "mutating", "b", vec![hook(hooks.url("add"), json!({}))].into()).await;
    configure(
        &w,
        "mutating",
        "a",
        vec![hook(hooks.url("add"), json!({})), hook(hooks.url("nothing"), json!({"name": "n.example.com"}))]
            .into(),
    )
    .await;
    configure(&w, "mutating", "c", vec![hook(hooks.url("unknown"), json!({}))].into()).await;
    let made = w.post(MAPS, config_map("a", &[])).await.ok();
    assert_eq!(made["data"], json!({"k": "v", "stage-1": "x", "stage-2": "x", "known": "x"}));
    assert!(made.get("nonsense").is_none());
    let paths: Vec<String> = hooks.requests().into_iter().map(|(path, _)| path).collect();
    assert_eq!(paths, ["add", "nothing", "add", "unknown"]);
    for name in ["a", "b", "c"] {
        forget(&w, "mutating", name).await;
    }

    // A hook with `IfNeeded` is reinvoked once, and sees the later changes.
    let again = |path: &str, policy: &str| {
        hook(hooks.url(path), json!({"name": format!("{path}.example.com"), "reinvocationPolicy": policy}))
    };
    configure(
        &w,
        "mutating",
        "r",
        vec![again("once", "IfNeeded"), again("never", "Never"), again("add", "IfNeeded")].into(),
    )
    .await;
    w.post(MAPS, config_map("b", &[])).await.ok();
    let paths: Vec<String> = hooks.requests().into_iter().map(|(path, _)| path).collect();
    assert_eq!(paths, ["once", "never", "add", "once"]);
    forget(&w, "mutating", "r").await;

    // Defaults are applied after the patch, and built-in plugins run again.
    let pods = json!({"rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}]});
    configure(&w, "mutating", "p", vec![hook(hooks.url("pod"), pods)].into()).await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let made = w.post("/api/v1/namespaces/default/pods", pod).await.ok();
    let added = &made["spec"]["initContainers"][0];
    assert_eq!(added["terminationMessagePolicy"], "File");
    assert!(added["volumeMounts"][0]["mountPath"].is_string(), "{added}");
}

#[tokio::test]
async fn a_chunked_response_leaves_its_connection_to_the_next() {
    let (w, hooks) = (World::new().await, Hooks::self_signed(&["127.0.0.1"]).await);
    ask_about(&w, &hooks, "validating", "CREATE", "configmaps").await;
    for name in ["a", "b", "c"] {
        w.post("/api/v1/namespaces/default/configmaps", json!({"metadata": {"name": name}})).await.ok();
    }
    assert_eq!((hooks.requests().len(), hooks.connections()), (3, 1));
}

#[tokio::test]
async fn a_connection_that_came_too_late_for_its_call_serves_the_next() {
    let (w, hooks) = (World::new().await, Hooks::self_signed(&["127.0.0.1"]).await);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = hooks.url("v");
    client["url"] = json!(format!("https://{}/v", listener.local_addr().unwrap()));
    configure(&w, "validating", "v", vec![hook(client, json!({}))].into()).await;
    // The call is cancelled before the handshake.
    let mut near = tokio::select! {
        accepted = listener.accept() => accepted.unwrap().0,
        response = w.post(MAPS, config_map("a", &[])) => panic!("{}", response.text),
    };
    let mut far = tokio::net::TcpStream::connect(("127.0.0.1", hooks.port)).await.unwrap();
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
    // No other connection gets through.
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let asking = async {
        while w.post(MAPS, config_map("a", &[])).await.code != 201 {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(30), asking).await.unwrap();
}

#[tokio::test]
async fn versions_scales_and_connections() {
    let hooks = Hooks::new(|path, review_request| {
        Reply::Response(match path {
            "scale" => patch(json!([{"op": "replace", "path": "/spec/replicas", "value": 2}])),
            "labels" if review_request["operation"] == "CREATE" => {
                patch(json!([{"op": "add", "path": "/metadata/labels", "value": {"seen": review_request["kind"]["version"]}}]))
            }
            "attach" => json!({"allowed": false, "status": {"message": "attaching is not allowed"}}),
            _ => json!({"allowed": true}),
        })
    })
    .await;
    let w = World::new().await;
    let about = |group: &str, version: &str, resource: &str| {
        json!({"rules": [{"operations": ["*"], "apiGroups": [group], "apiVersions": [version], "resources": [resource]}],
            "matchPolicy": "Equivalent"})
    };
    let scalers = "horizontalpodautoscalers";
    configure(
        &w,
        "mutating",
        "m",
        vec![hook(hooks.url("labels"), about("autoscaling", "v2", scalers))].into(),
    )
    .await;
    configure(&w, "validating", "v", vec![hook(hooks.url("v"), about("autoscaling", "v2", scalers))].into())
        .await;
    let path = format!("/apis/autoscaling/v1/namespaces/default/{scalers}");
    let target = json!({"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"});
    let object = json!({"metadata": {"name": "h"},
        "spec": {"maxReplicas": 3, "scaleTargetRef": target, "targetCPUUtilizationPercentage": 80}});
    let made = w.post(&path, object).await.ok();
    assert_eq!(
        (&made["metadata"]["labels"]["seen"], &made["spec"]["targetCPUUtilizationPercentage"]),
        (&json!("v2"), &json!(80))
    );
    for (path, request) in hooks.requests() {
        let shown = &request["object"];
        assert_eq!(
            (&shown["apiVersion"], &shown["spec"]["metrics"][0]["type"]),
            (&json!("autoscaling/v2"), &json!("Resource")),
            "{path}"
        );
        assert_eq!(
            (&request["requestKind"]["version"], &request["kind"]["version"]),
            (&json!("v1"), &json!("v2"))
        );
    }
    forget(&w, "mutating", "m").await;

    let labels = json!({"app": "d"});
    let deployment = json!({"metadata": {"name": "d"}, "spec": {"replicas": 1, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}});
    w.post("/apis/apps/v1/namespaces/default/deployments", deployment).await.ok();
    configure(
        &w,
        "mutating",
        "s",
        vec![hook(hooks.url("scale"), about("apps", "v1", "deployments/scale"))].into(),
    )
    .await;
    let scale = json!({"spec": {"replicas": 7}});
    let scaled = w.patch("merge", "/apis/apps/v1/namespaces/default/deployments/d/scale", scale).await.ok();
    assert_eq!(scaled["spec"]["replicas"], 2);
    let (_, request) = hooks.requests().remove(0);
    assert_eq!(
        json!([
            request["kind"],
            request["subResource"],
            request["object"]["spec"],
            request["oldObject"]["spec"]
        ]),
        json!([{"group": "autoscaling", "version": "v1", "kind": "Scale"}, "scale", {"replicas": 7}, {"replicas": 1}])
    );

    configure(&w, "validating", "c", vec![hook(hooks.url("attach"), about("", "v1", "pods/attach"))].into())
        .await;
    let url = "/api/v1/namespaces/default/pods/p/attach?container=c&stdin=true&stdout=true";
    let fault = w.send("POST", url, &[], Vec::new()).await.fault();
    assert_eq!(
        (fault.0, &*fault.2),
        (400, "admission webhook \"w.example.com\" denied the request: attaching is not allowed")
    );
    let (_, request) = hooks.requests().remove(0);
    assert_eq!(
        json!([request["operation"], request["object"], request["oldObject"], request["options"]]),
        json!(["CONNECT", {"kind": "PodAttachOptions", "apiVersion": "v1", "stdin": true, "stdout": true, "container": "c"}, null, null])
    );
}

#[tokio::test]
async fn who_is_asked() {
    let hooks = Hooks::new(|_, _| allow()).await;
    let w = World::new().await;
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "other", "labels": {"hooks": "no"}}}))
        .await
        .ok();
    let selector = |key: &str, value: &str| json!({"matchExpressions": [{"key": key, "operator": "NotIn", "values": [value]}]});
    let conditions = json!([
        {"name": "not-me", "expression": "request.name != 'skip-me'"},
        {"name": "labels", "expression": "!has(object.metadata.labels) || object.metadata.labels.x != 'fault' || object.nothing == 1"},
    ]);
    let more = json!({"namespaceSelector": selector("hooks", "no"), "objectSelector": selector("hooks", "no"),
        "matchConditions": conditions});
    configure(&w, "validating", "v", vec![hook(hooks.url("v"), more.clone())].into()).await;
    let table = [
        ("default", config_map("asked", &[]), 1),
        ("other", config_map("elsewhere", &[]), 0),
        ("default", config_map("labelled", &[("hooks", "no")]), 0),
        ("default", config_map("skip-me", &[]), 0),
        ("default", config_map("asked-too", &[("x", "y")]), 1),
    ];
    for (namespace, object, expect) in table {
        w.post(&format!("/api/v1/namespaces/{namespace}/configmaps"), object.clone()).await.ok();
        assert_eq!(hooks.requests().len(), expect, "{object}");
    }
    // A condition that fails to evaluate rejects the request, unless failures are ignored.
    let fault = w.post(MAPS, config_map("faulty", &[("x", "fault")])).await.fault();
    assert_eq!((fault.0, &*fault.1), (403, "Forbidden"));
    assert!(
        fault.2.starts_with("configmaps \"faulty\" is forbidden: ")
            && fault.2.contains("no such key: nothing"),
        "{}",
        fault.2
    );
    forget(&w, "validating", "v").await;
    let mut ignores = hook(hooks.url("v"), more);
    ignores["failurePolicy"] = json!("Ignore");
    configure(&w, "validating", "i", vec![ignores].into()).await;
    w.post(MAPS, config_map("faulty", &[("x", "fault")])).await.ok();
    assert_eq!(hooks.requests(), []);
    forget(&w, "validating", "i").await;

    // A condition that does not compile is rejected when it is written.
    let broken = json!({"matchConditions": [{"name": "bad", "expression": "... [] bad expression"}]});
    let path = format!("{GROUP}/validatingwebhookconfigurations");
    let fault = w
        .post(&path, json!({"metadata": {"name": "bad"}, "webhooks": [hook(hooks.url("v"), broken)]}))
        .await
        .fault();
    assert_eq!(fault.0, 422);
    assert!(
        fault.2.contains("webhooks[0].matchConditions[0].expression: Invalid value:")
            && fault.2.contains("compilation failed"),
        "{}",
        fault.2
    );

    // A hook with side effects is not called for a dry run.
    let mut older = hook(hooks.url("v"), json!({"admissionReviewVersions": ["v9", "v1beta1"]}));
    configure(&w, "validating", "beta", vec![older.clone()].into()).await;
    w.post(&format!("{MAPS}?dryRun=All"), config_map("dry", &[])).await.ok();
    assert_eq!(hooks.requests().len(), 1);
    older["admissionReviewVersions"] = json!(["v1"]);
}

/// A server that has this kubeconfig for mutating webhooks.
fn with_users(users: &str) -> World {
    let mut admission = Configuration::default();
    let plugin = "{name: MutatingAdmissionWebhook, configuration: {apiVersion: apiserver.config.k8s.io/v1, \
                  kind: WebhookAdmissionConfiguration, kubeConfigFile: /k}}";
    let text = format!(
        "{{apiVersion: apiserver.config.k8s.io/v1, kind: AdmissionConfiguration, plugins: [{plugin}]}}"
    );
    admission
        .read(&text, |_| true, |name| if name == "/k" { Ok(users.to_owned()) } else { Err(name.to_owned()) })
        .unwrap();
    let mut config = Config::new(authentication::Config::default());
    config.admission = Chain::new(&[], &[], admission);
    World::with(config)
}

/// The server authenticates to webhooks with kubeconfig users, separately for mutating and validating ones.
/// Calls to itself use its own identity.
#[tokio::test]
async fn credentials() {
    let hooks = Hooks::new(|_, _| allow()).await;
    let w = with_users(
        "{users: [{name: '127.0.0.1:1', user: {token: other}}, {name: '*', user: {token: secret, as: bob}}]}",
    );
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
    configure(&w, "mutating", "m", vec![hook(hooks.url("m"), json!({}))].into()).await;
    configure(&w, "validating", "v", vec![hook(hooks.url("v"), json!({}))].into()).await;
    w.post(MAPS, config_map("a", &[])).await.ok();
    let requests = hooks.requests();
    let shown =
        |path: &str| &requests.iter().find(|(requests, _)| requests == path).unwrap().1["authorization"];
    assert_eq!((shown("m"), shown("v")), (&json!("Bearer secret"), &Value::Null));
    assert_eq!(requests[0].1["impersonate-user"], "bob");
    forget(&w, "validating", "v").await;
    forget(&w, "mutating", "m").await;
    let own =
        json!({"service": {"name": "kubernetes", "namespace": "default", "path": "/apis/none/v1/reviews"}});
    configure(&w, "mutating", "m", vec![hook(own, json!({}))].into()).await;
    let why = w.post(MAPS, config_map("b", &[])).await.fault().2;
    assert!(
        why.ends_with("failed to call webhook: the server could not find the requested resource"),
        "{why}"
    );
}

#[tokio::test]
async fn a_plugins_token_is_kept_until_the_webhook_refuses_it() {
    let hooks = Hooks::new(|_, request| match request["name"].as_str() {
        Some("refused") => Reply::Raw(401, "text/plain", b"who?".to_vec()),
        _ => allow(),
    })
    .await;
    let audit_log = tempfile::NamedTempFile::new().unwrap();
    let script = r#"echo "$KUBERNETES_EXEC_INFO" >> "$0"; printf '{"apiVersion":"%s","status":{"token":"t%d"}}' "$1" $(wc -l < "$0")"#;
    let version = "client.authentication.k8s.io/v1beta1";
    let exec = json!({"apiVersion": version, "command": "sh", "provideClusterInfo": true,
        "args": ["-c", script, audit_log.path().to_str().unwrap(), version]});
    let w = with_users(&json!({"users": [{"name": "*", "user": {"exec": exec}}]}).to_string());
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
    configure(&w, "mutating", "m", vec![hook(hooks.url("m"), json!({}))].into()).await;
    for (name, code, expect) in
        [("a", 201, "Bearer t1"), ("refused", 500, "Bearer t1"), ("b", 201, "Bearer t2")]
    {
        assert_eq!(w.post(MAPS, config_map(name, &[])).await.code, code, "{name}");
        assert_eq!(hooks.requests()[0].1["authorization"], expect, "{name}");
    }
    let audit_log = std::fs::read_to_string(audit_log.path()).unwrap();
    let info: Value = serde_json::from_str(audit_log.lines().next().unwrap()).unwrap();
    let server = format!("https://127.0.0.1:{}", hooks.port);
    assert_eq!(
        info["spec"]["cluster"],
        json!({"server": server, "certificate-authority-data": hooks.bundle})
    );
}

#[tokio::test]
async fn reached_through_a_service() {
    let hooks = Hooks::new(|_, _| allow()).await;
    let w = World::new().await;
    let port = hooks.port;
    let client = |name: &str| json!({"service": {"name": name, "namespace": "default", "path": "/v", "port": port}, "caBundle": hooks.bundle});
    configure(&w, "validating", "v", vec![hook(client("hooks"), json!({}))].into()).await;
    let url = format!("https://hooks.default.svc:{port}/v?timeout=30s");
    let failed = |why: &str| {
        let why = format!(
            "Internal error occurred: failed calling webhook \"w.example.com\": failed to call webhook: Post \"{url}\": {why}"
        );
        (500, "InternalError".to_owned(), why)
    };
    let fault = w.post(MAPS, config_map("a", &[])).await.fault();
    assert_eq!(fault, failed("service \"hooks\" not found"));
    let services = "/api/v1/namespaces/default/services";
    let spec = json!({"selector": {"app": "hooks"}, "ports": [{"port": port}]});
    w.post(services, json!({"metadata": {"name": "hooks"}, "spec": spec})).await.ok();
    let fault = w.post(MAPS, config_map("a", &[])).await.fault();
    assert_eq!(fault, failed("no endpoints available for service \"hooks\""));
    w.delete(&format!("{services}/hooks")).await.ok();
    let named = json!({"type": "ExternalName", "externalName": "localhost"});
    w.post(services, json!({"metadata": {"name": "hooks"}, "spec": named})).await.ok();
    w.post(MAPS, config_map("a", &[])).await.ok();
    assert_eq!(hooks.requests().len(), 1);
}

#[tokio::test]
async fn a_service_is_not_reached_like_a_url_that_spells_its_name() {
    let hooks = Hooks::new(|_, _| allow()).await;
    let w = World::new().await;
    // Create the target as the hook's first call would, without a DNS lookup.
    let url = json!({"url": format!("https://hooks.default.svc:{}/v", hooks.port), "caBundle": hooks.bundle});
    w.server.webhooks.target(&url, &Credentials::default()).unwrap();
    let named = json!({"type": "ExternalName", "externalName": "localhost"});
    let service = json!({"metadata": {"name": "hooks"}, "spec": named});
    w.post("/api/v1/namespaces/default/services", service).await.ok();
    let client = json!({"service": {"name": "hooks", "namespace": "default", "path": "/v", "port": hooks.port}, "caBundle": hooks.bundle});
    configure(&w, "validating", "v", vec![hook(client, json!({}))].into()).await;
    w.post(MAPS, config_map("a", &[])).await.ok();
    assert_eq!(hooks.requests().len(), 1);
}

#[tokio::test]
async fn certificates() {
    let w = World::new().await;
    let (good, other) = (Hooks::new(|_, _| allow()).await, Hooks::new(|_, _| allow()).await);
    let own = Hooks::self_signed(&["127.0.0.1"]).await;
    let misnamed = Hooks::self_signed(&["elsewhere.example.com"]).await;
    let with = |hooks: &Hooks, bundle: &str| {
        let mut client = hooks.url("v");
        client["caBundle"] = json!(bundle);
        client
    };
    let unknown = "tls: failed to verify certificate: x509: certificate signed by unknown authority";
    let table = [
        (with(&good, &good.bundle), None),
        (with(&good, &other.bundle), Some(unknown)),
        // No system root has signed the certificate.
        (json!({"url": good.url("v")["url"]}), Some(unknown)),
        (with(&own, &own.bundle), None),
        (with(&own, &good.bundle), Some(unknown)),
        (
            with(&misnamed, &misnamed.bundle),
            Some(
                "tls: failed to verify certificate: x509: certificate is valid for elsewhere.example.com, not 127.0.0.1",
            ),
        ),
    ];
    for (client, expect) in table {
        configure(&w, "validating", "v", vec![hook(client.clone(), json!({}))].into()).await;
        let response = w.post(&format!("{MAPS}?dryRun=All"), config_map("a", &[])).await;
        match expect {
            None => drop(response.ok()),
            Some(why) => assert!(response.fault().2.ends_with(why), "{}", response.text),
        }
        forget(&w, "validating", "v").await;
    }
}

/// Whatever a webhook does, the request ends in time with a clear error, or continues unchanged if the hook
/// fails open.
#[tokio::test]
async fn hostile_webhooks() {
    const BIG: usize = 10 << 20;
    let hooks = Hooks::new(|path, _| {
        let response = |value: Value| Reply::Response(value);
        match path {
            "hang" => Reply::Hang,
            "drip" => Reply::Drip,
            "close" => Reply::Close,
            "big" => Reply::Raw(200, "application/json", vec![b' '; BIG]),
            "garbage" => Reply::Raw(200, "application/json", vec![0xff; 100]),
            "page" => Reply::Raw(200, "text/html", b"<html>".to_vec()),
            "empty" => Reply::Raw(200, "application/json", Vec::new()),
            "broken" => Reply::Raw(500, "text/plain", b"oh no".to_vec()),
            "elsewhere" => Reply::Raw(302, "text/plain", Vec::new()),
            "deep" => Reply::Raw(200, "application/json", vec![b'['; 1 << 20]),
            "other" => response(json!({"allowed": true, "uid": "x"})),
            "half" => response(json!({"allowed": true, "patch": "W10="})),
            "unbased" => response(json!({"allowed": true, "patch": "!", "patchType": "JSONPatch"})),
            "merge" => response(json!({"allowed": true, "patch": "W3sib3AiOiJ0ZXN0IiwicGF0aCI6IiIsInZhbHVlIjowfV0=", "patchType": "Merge"})),
            "nonsense" => response(patch(json!({"op": "add"}))),
            "warns" => {
                let warnings: Vec<String> = (0..100_000).map(|n| format!("warning {n}")).collect();
                response(json!({"allowed": true, "warnings": warnings}))
            }
            "nowhere" => response(patch(json!([{"op": "remove", "path": "/data/nothing"}]))),
            "kind" => response(patch(json!([{"op": "replace", "path": "/kind", "value": "Secret"}]))),
            "nobody" => response(patch(json!([{"op": "replace", "path": "", "value": 7}]))),
            "type" => response(patch(json!([{"op": "replace", "path": "/data", "value": [1]}]))),
            _ => allow(),
        }
    })
    .await;
    let w = World::new().await;
    let port = hooks.port;
    let timeout_seconds = |path: &str| if matches!(path, "hang" | "drip") { 1 } else { 30 };
    let post = |path: &str, why: &str| {
        let seconds = timeout_seconds(path);
        format!("failed to call webhook: Post \"https://127.0.0.1:{port}/{path}?timeout={seconds}s\": {why}")
    };
    let read = |why: &str| {
        format!(
            "failed to call webhook: unexpected error when reading response body. Please retry. Original error: {why}"
        )
    };
    let table = [
        ("hang", post("hang", "context deadline exceeded")),
        ("drip", post("drip", "context deadline exceeded")),
        ("close", post("close", "")),
        ("big", read("the body is larger than 3145728 bytes")),
        ("garbage", "failed to call webhook: couldn't get version/kind; json parse error: ".to_owned()),
        ("deep", "failed to call webhook: couldn't get version/kind; json parse error: ".to_owned()),
        ("page", "failed to call webhook: couldn't get version/kind; json parse error: ".to_owned()),
        ("empty", "failed to call webhook: 0-length response with status code: 200 and content type: application/json".to_owned()),
        ("broken", "failed to call webhook: an error on the server (\"oh no\") has prevented the request from succeeding".to_owned()),
        ("elsewhere", "failed to call webhook: the server responded with the status code 302 but did not return more information".to_owned()),
        ("other", "received invalid webhook response: expected response.uid=".to_owned()),
        ("half", "received invalid webhook response: webhook returned response.patch but not response.patchType".to_owned()),
        ("unbased", "failed to call webhook: ".to_owned()),
        ("merge", "unsupported patch type \"Merge\"".to_owned()),
        ("nonsense", "received undecodable patch in webhook response: ".to_owned()),
    ];
    for (path, why) in table {
        let seconds = timeout_seconds(path);
        configure(
            &w,
            "mutating",
            "m",
            vec![hook(hooks.url(path), json!({"timeoutSeconds": seconds}))].into(),
        )
        .await;
        let fault = w.post(MAPS, config_map(path, &[])).await.fault();
        let expect = format!("Internal error occurred: failed calling webhook \"w.example.com\": {why}");
        assert!(fault.0 == 500 && fault.2.starts_with(&expect), "{path}: {fault:?}");
        assert_eq!(w.get(&format!("{MAPS}/{path}")).await.code, 404, "{path}");
        forget(&w, "mutating", "m").await;
        configure(
            &w,
            "mutating",
            "m",
            vec![hook(hooks.url(path), json!({"failurePolicy": "Ignore", "timeoutSeconds": seconds}))].into(),
        )
        .await;
        let made = w.post(MAPS, config_map(path, &[])).await.ok();
        assert_eq!(made["data"], json!({"k": "v"}), "{path}");
        forget(&w, "mutating", "m").await;
    }
    // A patch that does not apply is not a call failure, so no failure policy ignores it.
    for path in ["nowhere", "kind", "nobody", "type"] {
        configure(
            &w,
            "mutating",
            "m",
            vec![hook(hooks.url(path), json!({"failurePolicy": "Ignore"}))].into(),
        )
        .await;
        let fault = w.post(MAPS, config_map(path, &[])).await.fault();
        assert_eq!((fault.0, &*fault.1), (500, "InternalError"), "{path}: {fault:?}");
        forget(&w, "mutating", "m").await;
    }
    let text = w.get("/metrics").await.text;
    assert!(
        text.contains(
            "apiserver_admission_webhook_fail_open_count{name=\"w.example.com\",type=\"admit\"} 15"
        ),
        "{text}"
    );
    // Excessive warnings are truncated.
    configure(&w, "validating", "v", vec![hook(hooks.url("warns"), json!({}))].into()).await;
    let reply = w.post(MAPS, config_map("warned", &[])).await;
    let warned: usize = reply.headers.get_all("warning").iter().map(|warning| warning.len()).sum();
    assert!(reply.code == 201 && warned > 4096 && warned < 16 << 10, "{} {warned}", reply.code);
    forget(&w, "validating", "v").await;
    // Nothing listens on this port.
    let gone = json!({"url": "https://127.0.0.1:1/x", "caBundle": hooks.bundle});
    configure(&w, "validating", "v", vec![hook(gone, json!({}))].into()).await;
    let fault = w.post(MAPS, config_map("gone", &[])).await.fault();
    assert!(fault.2.ends_with("dial tcp 127.0.0.1:1: connect: connection refused"), "{fault:?}");
}

#[tokio::test]
async fn a_hook_moves_nothing_into_another_namespace() {
    let hooks = Hooks::new(|_, request| {
        let namespace = if request["name"] == "moved" { "kube-system" } else { "" };
        Reply::Response(patch(json!([{"op": "add", "path": "/metadata/namespace", "value": namespace}])))
    })
    .await;
    let w = World::new().await;
    ask_about(&w, &hooks, "mutating", "*", "configmaps").await;
    assert_eq!(w.post(MAPS, config_map("moved", &[])).await.code, 400);
    assert_eq!(w.get(&format!("{MAPS}/moved")).await.code, 404);
    // A namespace that a patch removes is filled in again.
    assert_eq!(w.post(MAPS, config_map("a", &[])).await.ok()["metadata"]["namespace"], "default");
    let changed = w.put(&format!("{MAPS}/a"), config_map("a", &[("a", "b")])).await.ok();
    assert_eq!(changed["metadata"]["namespace"], "default");
}

#[tokio::test]
async fn a_hook_may_remove_the_kind_of_a_built_in_object() {
    use crate::custom_resources::{WIDGETS, serving, widget, widgets};
    let hooks = Hooks::new(|_, _| {
        Reply::Response(patch(
            json!([{"op": "remove", "path": "/kind"}, {"op": "remove", "path": "/apiVersion"},
            {"op": "add", "path": "/metadata/labels", "value": {"a": "b"}}]),
        ))
    })
    .await;
    let w = serving(widgets()).await;
    let rule = json!({"operations": ["CREATE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["configmaps", "widgets"]});
    let patient = hook(hooks.url("h"), json!({"rules": [rule]}));
    configure(&w, "mutating", "h", vec![patient].into()).await;
    let made = w.post(MAPS, config_map("a", &[])).await.ok();
    assert_eq!((&made["kind"], &made["metadata"]["labels"]["a"]), (&json!("ConfigMap"), &json!("b")));
    assert_eq!(w.post(WIDGETS, widget("a", json!({"size": 1}))).await.code, 500);
}

#[tokio::test]
async fn a_patch_of_null_hinders_no_deletion() {
    let (w, hooks) = (World::new().await, Hooks::new(|_, _| Reply::Response(patch(Value::Null))).await);
    ask_about(&w, &hooks, "mutating", "*", "configmaps").await;
    w.post(MAPS, config_map("a", &[])).await.ok();
    w.delete(&format!("{MAPS}/a")).await.ok();
}

#[tokio::test]
async fn a_hook_renames_nothing_that_the_url_names() {
    let hooks = Hooks::new(|_, _| {
        Reply::Response(patch(json!([{"op": "add", "path": "/metadata/name", "value": "other"}])))
    })
    .await;
    let w = World::new().await;
    ask_about(&w, &hooks, "mutating", "CREATE", "configmaps").await;
    let config = br#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}}"#.to_vec();
    let headers = [("content-type", "application/apply-patch+yaml")];
    assert_eq!(w.send("PATCH", &format!("{MAPS}/a?fieldManager=m"), &headers, config).await.code, 400);
    assert_eq!(w.post(MAPS, config_map("a", &[])).await.ok()["metadata"]["name"], "other");
}

#[tokio::test]
async fn an_older_version_from_a_hook_is_a_conflict() {
    let hooks = Hooks::new(|_, _| {
        Reply::Response(patch(json!([{"op": "add", "path": "/metadata/resourceVersion", "value": "1"}])))
    })
    .await;
    let w = World::new().await;
    ask_about(&w, &hooks, "mutating", "UPDATE", "configmaps").await;
    w.post(MAPS, config_map("a", &[])).await.ok();
    assert_eq!(w.put(&format!("{MAPS}/a"), config_map("a", &[("a", "b")])).await.code, 409);
}

#[tokio::test]
async fn managed_fields_that_a_hook_spoils_are_put_back() {
    let spoil = json!([{"op": "remove", "path": "/metadata/managedFields/0/fieldsType"}]);
    let (hooks, w) =
        (Hooks::new(move |_, _| Reply::Response(patch(spoil.clone()))).await, World::new().await);
    configure(&w, "mutating", "m", vec![hook(hooks.url("m"), json!({}))].into()).await;
    let response = w.post(MAPS, config_map("a", &[("a", "b")])).await;
    assert_eq!(response.ok()["metadata"]["managedFields"][0]["fieldsType"], "FieldsV1");
    assert!(response.headers["warning"].to_str().unwrap().contains("corrupted .metadata.managedFields"));
}

#[tokio::test]
async fn a_hook_changes_what_is_executed() {
    let mut other = patch(json!([{"op": "replace", "path": "/container", "value": "other"}]));
    other["warnings"] = json!(["elsewhere"]);
    let hooks = Hooks::new(move |_, _| Reply::Response(other.clone())).await;
    let w = World::new().await;
    let pods = "/api/v1/namespaces/default/pods";
    w.post(pods, json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}}))
        .await
        .ok();
    let rules =
        json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods/exec"]}]);
    configure(&w, "mutating", "m", vec![hook(hooks.url("m"), json!({"rules": rules}))].into()).await;
    let response =
        w.send("POST", &format!("{pods}/p/exec?container=c&command=sh&stdout=true"), &[], Vec::new()).await;
    assert!(response.fault().2.contains("container other is not valid"), "{}", response.text);
    assert_eq!(response.headers["warning"], r#"299 - "elsewhere""#);
}

#[tokio::test]
async fn turns_are_audited() {
    let label = json!([{"path": "/metadata/labels/b", "op": "add", "value": "c"}]);
    let hooks = Hooks::new(move |path, _| match path {
        "label" => Reply::Response(patch(label.clone())),
        _ => Reply::Close,
    })
    .await;
    let policy =
        "rules: [{level: Request, omitStages: [RequestReceived], resources: [{resources: [configmaps]}]}]";
    let (w, mut entries) = crate::audit::world(policy, apiserver::audit::Mode::Batch);
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
    let down = hook(hooks.url("down"), json!({"name": "down.example.com", "failurePolicy": "Ignore"}));
    configure(&w, "mutating", "m", vec![down.clone(), hook(hooks.url("label"), json!({}))].into()).await;
    configure(&w, "validating", "v", vec![down].into()).await;
    w.post(MAPS, config_map("a", &[("a", "b")])).await.ok();
    let event = crate::audit::next(&mut entries);
    let patched = r#"{"configuration":"m","webhook":"w.example.com","patch":[{"op":"add","path":"/metadata/labels/b","value":"c"}],"patchType":"JSONPatch"}"#;
    for (sort, index, expected) in [
        ("mutation", 0, r#"{"configuration":"m","webhook":"down.example.com","mutated":false}"#),
        ("failed-open.mutation", 0, "down.example.com"),
        ("mutation", 1, r#"{"configuration":"m","webhook":"w.example.com","mutated":true}"#),
        ("patch", 1, patched),
        ("failed-open.validating", 0, "down.example.com"),
    ] {
        let key = format!("{sort}.webhook.admission.k8s.io/round_0_index_{index}");
        assert_eq!(event["annotations"][key.as_str()], expected, "{key}");
    }
}

#[tokio::test]
async fn what_is_asked_of_a_connection_is_what_would_be_done() {
    let hooks = Hooks::new(|_, _| Reply::Response(json!({"allowed": false}))).await;
    let w = World::new().await;
    ask_about(&w, &hooks, "validating", "CONNECT", "*/*").await;
    for (path, field, expect) in [
        ("nodes/n/proxy/pods?path=/healthz", "path", json!("/pods")),
        ("nodes/n/proxy/healthz/../pods/", "path", json!("/pods/")),
        ("nodes/n%2Fproxy%2Fhealthz/pods", "path", json!("/healthz/pods")),
        ("namespaces/default/pods/p/proxy?path=/x", "path", Value::Null),
        ("namespaces/default/pods/p/portforward?ports=22,80&ports=443", "ports", json!([22, 80, 443])),
    ] {
        w.get(&format!("/api/v1/{path}")).await;
        assert_eq!(hooks.requests()[0].1["object"][field], expect, "{path}");
    }
    assert_eq!(w.get("/api/v1/namespaces/default/pods/p/portforward?ports=22,x").await.code, 400);
    assert_eq!(hooks.requests().len(), 0);
}

#[tokio::test]
async fn a_deletion_is_asked_about_once_with_its_grace() {
    let hooks = Hooks::new(|_, _| allow()).await;
    let (w, pods) = (World::new().await, "/api/v1/namespaces/default/pods");
    w.post(pods, json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}]}})).await.ok();
    ask_about(&w, &hooks, "validating", "DELETE", "pods").await;
    for _ in 0..2 {
        w.delete(&format!("{pods}/p")).await.ok();
    }
    let graces: Vec<Value> = hooks
        .requests()
        .iter()
        .map(|(_, request)| request["options"]["gracePeriodSeconds"].clone())
        .collect();
    assert_eq!(graces, [30]);
}

#[tokio::test]
async fn the_audit_event_of_a_slow_request_tells_whom_it_waited_for() {
    let hooks = Hooks::new(|_, _| Reply::Hang).await;
    let policy =
        "rules: [{level: Metadata, omitStages: [RequestReceived], resources: [{resources: [configmaps]}]}]";
    let (w, mut entries) = crate::audit::world(policy, apiserver::audit::Mode::Batch);
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
    let slow = hook(hooks.url("m"), json!({"failurePolicy": "Ignore", "timeoutSeconds": 1}));
    configure(&w, "mutating", "m", vec![slow].into()).await;
    w.post(MAPS, config_map("a", &[])).await.ok();
    let event = crate::audit::next(&mut entries);
    let keys = event["annotations"].as_object().unwrap().keys();
    let waits: Vec<&str> = keys.filter_map(|key| key.strip_prefix("apiserver.latency.k8s.io/")).collect();
    assert_eq!(waits, ["etcd", "mutating-webhook", "total"]);
}

#[tokio::test]
async fn a_scale_has_no_labels_to_opt_out_by() {
    let hooks = Hooks::new(|_, _| Reply::Response(json!({"allowed": false}))).await;
    let (w, controllers) = (World::new().await, "/api/v1/namespaces/default/replicationcontrollers");
    let template =
        json!({"metadata": {"labels": {"skip": "x"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    w.post(
        controllers,
        json!({"metadata": {"name": "r", "labels": {"skip": "x"}}, "spec": {"template": template}}),
    )
    .await
    .ok();
    let rules =
        json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["*/scale"]}]);
    let selector = json!({"matchExpressions": [{"key": "skip", "operator": "DoesNotExist"}]});
    let more = json!({"rules": rules, "objectSelector": selector});
    configure(&w, "validating", "v", vec![hook(hooks.url("v"), more)].into()).await;
    assert_eq!(
        w.patch("merge", &format!("{controllers}/r/scale"), json!({"spec": {"replicas": 9}})).await.code,
        400
    );
}

#[tokio::test]
async fn a_hook_changes_the_grace_of_an_eviction() {
    let longer = patch(json!([{"op": "replace", "path": "/deleteOptions/gracePeriodSeconds", "value": 60}]));
    let hooks = Hooks::new(move |_, _| Reply::Response(longer.clone())).await;
    let (w, pods) = (World::new().await, "/api/v1/namespaces/default/pods");
    w.post(pods, json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}]}})).await.ok();
    ask_about(&w, &hooks, "mutating", "*", "pods/eviction").await;
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}, "deleteOptions": {"gracePeriodSeconds": 1}});
    w.post(&format!("{pods}/p/eviction"), eviction).await.ok();
    assert_eq!(w.get(&format!("{pods}/p")).await.ok()["metadata"]["deletionGracePeriodSeconds"], 60);
}

#[tokio::test]
async fn nothing_comes_into_a_namespace_that_was_deleted_while_a_hook_was_asked() {
    let notify = std::sync::Arc::new(tokio::sync::Notify::new());
    let sender = notify.clone();
    let hooks = Hooks::new(move |_, _| {
        sender.notify_one();
        allow()
    })
    .await;
    let w = World::new().await;
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "going"}})).await.ok();
    configure(&w, "validating", "v", vec![hook(hooks.url("v"), json!({}))].into()).await;
    let mut late =
        Box::pin(w.post("/api/v1/namespaces/going/configmaps", json!({"metadata": {"name": "late"}})));
    // The request gets no further while it is not polled.
    tokio::select! {
        biased;
        () = notify.notified() => {}
        _ = &mut late => panic!("the webhook was not called"),
    }
    w.delete("/api/v1/namespaces/going").await.ok();
    assert_eq!(late.await.code, 403);
}

#[tokio::test]
async fn what_waits_for_a_hook_does_not_outlive_its_definition() {
    use crate::custom_resources::{WIDGETS, serving, widget, widgets};
    let notify = std::sync::Arc::new(tokio::sync::Notify::new());
    let sender = notify.clone();
    let hooks = Hooks::new(move |_, _| {
        sender.notify_one();
        allow()
    })
    .await;
    let w = serving(widgets()).await;
    let rule = json!({"operations": ["CREATE"], "apiGroups": ["example.com"], "apiVersions": ["*"], "resources": ["*"]});
    let patient = hook(hooks.url("h"), json!({"rules": [rule]}));
    configure(&w, "validating", "h", vec![patient].into()).await;
    let mut late = Box::pin(w.post(WIDGETS, widget("a", json!({"size": 1}))));
    tokio::select! {
        biased;
        () = notify.notified() => {}
        _ = &mut late => panic!("the webhook was not called"),
    }
    let definition = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.com";
    w.delete(definition).await.ok();
    while w.get(definition).await.code != 404 {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    assert_eq!(late.await.code, 403);
    assert!(w.store.get(b"/registry/example.com/widgets/default/a").is_none());
}

#[tokio::test]
async fn the_end_of_a_registration_leaves_its_successor_alone() {
    use apiserver::aggregator::registration;
    const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
    let hooks = Hooks::new(|_, request| {
        let waits = request["name"] == "v1.c.test" && request["userInfo"]["username"] != "admin";
        if waits { Reply::Hang } else { allow() }
    })
    .await;
    let w = crate::access::cluster(true).await;
    let rule = json!({"operations": ["DELETE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["apiservices"]});
    let slow = hook(hooks.url("v"), json!({"rules": [rule], "failurePolicy": "Ignore", "timeoutSeconds": 2}));
    configure(&w, "validating", "v", vec![slow].into()).await;
    let service = |group: &str, managed: &str| registration::object(group, "v1", (1000, 100), managed);
    let pause = std::time::Duration::from_millis(5);
    // It has no CRD, so the server deletes it.
    w.post(SERVICES, service("c.test", "true")).await.ok();
    while hooks.requests().is_empty() {
        tokio::time::sleep(pause).await;
    }
    let path = format!("{SERVICES}/v1.c.test");
    w.delete(&path).await;
    w.post(SERVICES, service("c.test", "")).await.ok();
    // This one is deleted after the server is done with the first.
    w.post(SERVICES, service("d.test", "true")).await.ok();
    while w.get(&format!("{SERVICES}/v1.d.test")).await.code != 404 {
        tokio::time::sleep(pause).await;
    }
    assert_eq!(w.get(&path).await.code, 200);
}

#[tokio::test]
async fn what_a_hook_has_turned_away_unread_is_sent_again() {
    use crate::frames::{INTERNAL_ERROR, REFUSED_STREAM, goaway, reset};
    let hooks = Hooks::new(|_, _| allow()).await;
    let w = World::new().await;
    ask_about(&w, &hooks, "validating", "CREATE", "configmaps").await;
    for (frames, code, tries) in [
        // The hook may have acted on this one.
        (vec![reset(INTERNAL_ERROR)], 500, 1),
        (vec![goaway(0); 20], 500, 11),
        (vec![goaway(0), reset(REFUSED_STREAM)], 201, 3),
    ] {
        let before = hooks.connections();
        hooks.meet_with(frames);
        assert_eq!(w.post(MAPS, config_map("a", &[])).await.code, code);
        assert_eq!(hooks.connections() - before, tries);
    }
    assert_eq!(hooks.requests().len(), 1);
}

/// A server with a gate on or off, and the namespace `default`.
async fn with_gate(name: &str, is_on: bool) -> World {
    let gates = api::feature_gates::Gates::parse(&format!("{name}={is_on}")).unwrap();
    let w = World::with(Config { gates, ..Config::new(authentication::Config::default()) });
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
    w
}

#[tokio::test]
async fn reviews_are_not_sent_to_webhooks() {
    let hooks = Hooks::new(|_, _| allow()).await;
    let rule = |group: &str| json!({"operations": ["*"], "apiGroups": [group], "apiVersions": ["*"], "resources": ["selfsubjectreviews"]});
    let warning = "299 - \"webhooks[0].rules[1]: selfsubjectreviews.authentication.k8s.io is excluded from admission \
                   webhooks; this rule will have no effect\"";
    for (is_on, warnings, calls) in [(true, &[warning][..], 0), (false, &[], 2)] {
        let w = with_gate("ExcludeAdmissionWebhookVirtualResources", is_on).await;
        for kind in ["mutating", "validating"] {
            let hook = hook(hooks.url("h"), json!({"rules": [rule("*"), rule("authentication.k8s.io")]}));
            let path = format!("{GROUP}/{kind}webhookconfigurations");
            let created = w.post(&path, json!({"metadata": {"name": "h"}, "webhooks": [hook]})).await;
            assert_eq!(Vec::from_iter(created.headers.get_all("warning")), warnings, "{}", created.text);
        }
        w.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", json!({})).await.ok();
        assert_eq!(hooks.requests().len(), calls);
    }
}

#[tokio::test]
async fn consecutive_calls_are_spread_over_a_services_endpoints() {
    use base64::{Engine as _, engine::general_purpose::STANDARD};
    for (is_on, used_endpoints) in [(true, 2), (false, 1)] {
        let w = with_gate("WebhookRoundTripLoadBalancing", is_on).await;
        let service = json!({"metadata": {"name": "hooks"}, "spec": {"ports": [{"port": 443}]}});
        w.post("/api/v1/namespaces/default/services", service).await.ok();
        let endpoints = [Hooks::new(|_, _| allow()).await, Hooks::self_signed(&["hooks.default.svc"]).await];
        for (name, endpoint) in ["a", "b"].into_iter().zip(&endpoints) {
            // The API rejects loopback addresses.
            let mut slice = json!({"metadata": {"name": name, "labels": {"kubernetes.io/service-name": "hooks"}},
                "addressType": "IPv4", "endpoints": [{"addresses": ["127.0.0.1"]}], "ports": [{"port": endpoint.port}]});
            let slices = api::resource("discovery.k8s.io", "v1", "endpointslices").unwrap();
            let key = apiserver::storage::key(slices, "default", name).unwrap();
            w.store
                .put(etcd::Put::new(key, apiserver::storage::encode(slices, &mut slice).unwrap()))
                .await
                .unwrap();
        }
        let bundle =
            STANDARD.encode(endpoints.each_ref().map(|it| STANDARD.decode(&it.bundle).unwrap()).concat());
        let client = json!({"service": {"name": "hooks", "namespace": "default"}, "caBundle": bundle});
        configure(&w, "validating", "v", vec![hook(client, json!({}))].into()).await;
        for _ in 0..32 {
            w.post(&format!("{MAPS}?dryRun=All"), config_map("a", &[])).await.ok();
        }
        assert_eq!(endpoints.iter().filter(|it| !it.requests().is_empty()).count(), used_endpoints);
        assert_eq!(endpoints.iter().map(Hooks::connections).sum::<usize>(), used_endpoints);
    }
}
