//! Tests of audit logging, based on upstream's documentation and `test/integration/controlplane/audit`.

use std::convert::Infallible;

use apiserver::audit::{Auditor, Entry, Mode, Policy, Sink};
use apiserver::authentication;
use apiserver::body::body;
use apiserver::request::Peer;
use apiserver::request::UserInfo;
use apiserver::response;
use apiserver::server::Config;
use bytes::Bytes;
use futures::FutureExt as _;
use http::Request;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;
use tree::{Value, json};

use crate::world::{World, config_map};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

pub fn world(policy: &str, mode: Mode) -> (World, mpsc::Receiver<Entry>) {
    let config = Config::new(authentication::Config { anonymous: true, ..Default::default() });
    let (config, entries) = audited(config, policy, mode);
    (World::with(config), entries)
}

pub fn audited(mut config: Config, policy: &str, mode: Mode) -> (Config, mpsc::Receiver<Entry>) {
    let (sink, entries) = Sink::new("log", mode, 1000);
    let text = format!("apiVersion: audit.k8s.io/v1\nkind: Policy\n{policy}");
    config.auditor = Some(Auditor::new(Policy::parse(&text).unwrap(), vec![sink]));
    (config, entries)
}

pub fn next(entries: &mut mpsc::Receiver<Entry>) -> Value {
    let entry = entries.try_recv().expect("an event");
    serde_json::from_slice(&entry.event).unwrap()
}

/// A connection that has switched to WebSocket.
async fn websocket(w: &World, path: &str) -> TokioIo<hyper::upgrade::Upgraded> {
    let (near, far) = tokio::io::duplex(64 << 10);
    let server = w.server.clone();
    tokio::spawn(async move {
        let service = service_fn(move |request: Request<Incoming>| {
            let server = server.clone();
            async move {
                let admin = UserInfo::new("admin", &["system:masters"]);
                Ok::<_, Infallible>(
                    server.handle(Peer::Identity(admin.into()), request.map(response::incoming)).await,
                )
            }
        });
        let http = hyper::server::conn::http1::Builder::new();
        let _ = http.serve_connection(TokioIo::new(far), service).with_upgrades().await;
    });
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(near)).await.unwrap();
    tokio::spawn(connection.with_upgrades());
    let request = Request::get(path).header("host", "h").header("origin", "http://h");
    let request = request.header("connection", "Upgrade").header("upgrade", "websocket");
    let request =
        request.header("sec-websocket-version", "13").header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
    let response = sender.send_request(request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap();
    assert_eq!(response.status(), 101);
    TokioIo::new(hyper::upgrade::on(response).await.unwrap())
}

#[tokio::test]
async fn levels() {
    let rules = "omitStages: [RequestReceived]\nrules:
- {level: RequestResponse, omitManagedFields: true, resources: [{resources: [configmaps]}]}
- {level: Request, resources: [{resources: [secrets]}]}
- {level: Metadata, resources: [{resources: [namespaces]}]}";
    let (w, mut entries) = world(rules, Mode::Batch);
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
    let event = next(&mut entries);
    assert_eq!(event["objectRef"], json!({"resource": "namespaces", "name": "default", "apiVersion": "v1"}));
    assert_eq!(event["responseStatus"], json!({"metadata": {}, "code": 201}));
    assert_eq!((&event["requestObject"], &event["responseObject"]), (&Value::Null, &Value::Null));
    assert_eq!(event["annotations"]["authorization.k8s.io/decision"], "allow");

    let made = w.post(MAPS, config_map("a", &[])).await;
    let event = next(&mut entries);
    assert_eq!(event["auditID"], made.headers["audit-id"].to_str().unwrap());
    for (field, expect) in [
        ("kind", json!("Event")),
        ("apiVersion", json!("audit.k8s.io/v1")),
        ("level", json!("RequestResponse")),
        ("stage", json!("ResponseComplete")),
        ("verb", json!("create")),
        ("requestURI", json!(MAPS)),
        ("user", json!({"username": "admin", "groups": ["system:masters", "system:authenticated"]})),
        ("requestReceivedTimestamp", json!("2023-11-14T22:13:20.000000Z")),
    ] {
        assert_eq!(event[field], expect, "{field}");
    }
    assert_eq!(event["requestObject"]["data"], json!({"k": "v"}));
    let mut expect = made.json();
    expect["metadata"].as_object_mut().unwrap().remove("managedFields");
    assert_eq!(event["responseObject"], expect);

    // A protobuf response is recorded as JSON.
    let accept = [("accept", "application/vnd.kubernetes.protobuf")];
    assert_eq!(w.send("GET", &format!("{MAPS}/a"), &accept, Vec::new()).await.code, 200);
    assert_eq!(next(&mut entries)["responseObject"]["data"], json!({"k": "v"}));

    // A failure's status is recorded at every level.
    w.get("/api/v1/namespaces/default/secrets/none").await;
    let event = next(&mut entries);
    assert_eq!(event["responseStatus"]["reason"], "NotFound");
    assert_eq!((&event["responseStatus"]["code"], &event["responseObject"]), (&json!(404), &Value::Null));

    w.get("/api/v1/namespaces/default/pods").await.ok();
    assert!(entries.try_recv().is_err(), "no rule wants pods recorded");
}

#[tokio::test]
async fn stages_and_people() {
    let (w, mut entries) = world("rules: [{level: Metadata}]", Mode::Batch);
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
    assert_eq!(next(&mut entries)["stage"], "RequestReceived");
    assert_eq!(next(&mut entries)["stage"], "ResponseComplete");

    let watch = w.watch(&format!("{MAPS}?watch=true")).await;
    assert_eq!(next(&mut entries)["stage"], "RequestReceived");
    let started = next(&mut entries);
    assert_eq!((&started["stage"], &started["verb"]), (&json!("ResponseStarted"), &json!("watch")));
    assert!(entries.try_recv().is_err());
    drop(watch);
    assert_eq!(next(&mut entries)["stage"], "ResponseComplete");

    // An upgraded request completes when its connection closes.
    w.post("/api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "default"}})).await.ok();
    while entries.try_recv().is_ok() {}
    let mut connection = websocket(&w, &format!("{MAPS}?watch=true")).await;
    assert_eq!(next(&mut entries)["stage"], "RequestReceived");
    assert_eq!(next(&mut entries)["responseStatus"], json!({"metadata": {}, "code": 101}));
    w.post(MAPS, config_map("x", &[])).await.ok();
    let mut bytes = [0; 2];
    connection.read_exact(&mut bytes).await.unwrap();
    next(&mut entries);
    next(&mut entries);
    assert!(entries.try_recv().is_err());
    drop(connection);
    let last: Value = serde_json::from_slice(&entries.recv().await.unwrap().event).unwrap();
    assert_eq!((&last["stage"], &last["verb"]), (&json!("ResponseComplete"), &json!("watch")));

    let ask = |peer: Peer, headers: &[(&str, &str)]| {
        let mut request = Request::get(MAPS);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        w.server.handle(peer, request.body(body("")).unwrap())
    };
    let admin = UserInfo::new("admin", &["system:masters"]);
    let as_jane =
        ask(Peer::Identity(admin.into()), &[("impersonate-user", "jane"), ("x-forwarded-for", "1.2.3.4")]);
    let denied = as_jane.await;
    assert_eq!(denied.status(), 403);
    denied.into_body().collect().await.unwrap();
    next(&mut entries);
    let event = next(&mut entries);
    assert_eq!(
        (&event["user"]["username"], &event["impersonatedUser"]["username"]),
        (&json!("admin"), &json!("jane"))
    );
    assert_eq!(event["annotations"]["authorization.k8s.io/decision"], "forbid");
    assert_eq!(event["authenticationMetadata"], json!({"impersonationConstraint": "impersonate:user-info"}));
    assert_eq!(event["sourceIPs"], json!(["1.2.3.4"]));
}

#[tokio::test]
async fn who_cannot_say_who_they_are_has_one_event() {
    for (omitted, is_recorded) in [("", true), ("ResponseComplete", true), ("ResponseStarted", false)] {
        let (w, mut entries) =
            world(&format!("omitStages: [{omitted}]\nrules: [{{level: Metadata}}]"), Mode::Batch);
        for query in ["", "?watch=true"] {
            assert_eq!(crate::access::get(&w, &format!("{MAPS}{query}"), "nonsense").await.code, 401);
            if is_recorded {
                let event = next(&mut entries);
                assert_eq!((&event["stage"], &event["user"]), (&json!("ResponseStarted"), &json!({})));
                assert_eq!(event["responseStatus"]["code"], 401);
                assert_eq!(event["responseStatus"]["reason"], "Unauthorized");
            }
            assert!(entries.try_recv().is_err(), "{omitted} {query}");
        }
    }
}

#[tokio::test]
async fn a_stream_that_is_open_at_the_end_is_recorded_before_the_flush() {
    let policy = "omitStages: [RequestReceived, ResponseStarted]\nrules: [{level: Metadata, verbs: [watch]}]";
    let (config, mut entries) = audited(Config::new(authentication::Config::default()), policy, Mode::Batch);
    let auditor = config.auditor.clone().unwrap();
    let w = World::with(config);
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
    let mut connection = websocket(&w, "/api/v1/namespaces?watch=true").await;
    connection.read_exact(&mut [0; 2]).await.unwrap();
    let written = async {
        let last: Value = serde_json::from_slice(&entries.recv().await.unwrap().event).unwrap();
        assert_eq!(last["stage"], "ResponseComplete");
        assert_eq!(last["responseStatus"]["code"], 101);
        assert!(entries.recv().await.unwrap().event.is_empty());
    };
    tokio::join!(auditor.finish(), written);
}

#[tokio::test]
async fn no_request_without_its_event() {
    for (mode, code) in [(Mode::Batch, 200), (Mode::Blocking, 200), (Mode::BlockingStrict, 500)] {
        let (w, entries) = world("rules: [{level: Metadata}]", mode);
        drop(entries);
        let response = w.get("/api/v1/namespaces").await;
        assert_eq!(response.code, code, "{mode:?}: {}", response.text);
    }
}

#[tokio::test]
async fn what_is_deprecated_is_noted() {
    let (w, mut entries) = world("omitStages: [RequestReceived]\nrules:\n- level: Metadata\n", Mode::Batch);
    w.get("/api/v1/endpoints").await.ok();
    assert_eq!(next(&mut entries)["annotations"]["k8s.io/deprecated"], "true");
}

#[tokio::test]
async fn a_response_waits_for_a_blocking_backend() {
    let (w, mut entries) = world("omitStages: [RequestReceived]\nrules: [{level: Metadata}]", Mode::Blocking);
    let mut response = std::pin::pin!(w.get("/api/v1/namespaces/none"));
    let entry = tokio::select! {
        biased;
        _ = &mut response => panic!("it did not wait"),
        entry = entries.recv() => entry.unwrap(),
    };
    assert_eq!(serde_json::from_slice::<Value>(&entry.event).unwrap()["stage"], "ResponseComplete");
    assert!(response.as_mut().now_or_never().is_none());
    entry.done(true);
    assert_eq!(response.await.fault().1, "NotFound");
}

#[tokio::test]
async fn a_response_waits_for_its_own_event_and_leaves_nothing_else() {
    let (w, mut entries) = world("omitStages: [RequestReceived]\nrules: [{level: Metadata}]", Mode::Blocking);
    // This delivery hangs, and its client disconnects.
    let _stuck = tokio::select! {
        biased;
        _ = w.get("/api/v1/namespaces") => panic!("it did not wait"),
        entry = entries.recv() => entry.unwrap(),
    };
    assert!(entries.try_recv().is_err());
    let kept = async { entries.recv().await.unwrap().done(true) };
    let (response, ()) = tokio::join!(w.get("/api/v1/namespaces"), kept);
    assert_eq!(response.code, 200);
}

#[tokio::test]
async fn a_backend_that_blocks_costs_another_no_event() {
    let (log, mut stuck) = Sink::new("log", Mode::Blocking, 10);
    let (webhook, mut entries) = Sink::new("webhook", Mode::Batch, 10);
    let policy = Policy::parse("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]");
    let mut config = Config::new(authentication::Config::default());
    config.auditor = Some(Auditor::new(policy.unwrap(), vec![log, webhook]));
    let w = World::with(config);
    // The client disconnects while the log is writing its first event.
    let _held = tokio::select! {
        biased;
        _ = w.get("/api/v1/namespaces") => panic!("it did not wait"),
        entry = stuck.recv() => entry.unwrap(),
    };
    assert_eq!(next(&mut entries)["stage"], "RequestReceived");
    assert_eq!(next(&mut entries)["stage"], "ResponseComplete");
}

/// A no-op apply is not served from the cache if admission annotates it.
#[tokio::test]
async fn a_repeated_apply_is_annotated_each_time() {
    let (w, mut entries) = world("omitStages: [RequestReceived]\nrules: [{level: Metadata}]", Mode::Batch);
    let labels = json!({"pod-security.kubernetes.io/audit": "restricted"});
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default", "labels": labels}})).await.ok();
    next(&mut entries);
    let config = json!({"apiVersion": "v1", "kind": "PodTemplate", "metadata": {"name": "t"},
        "template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}});
    let path = "/api/v1/namespaces/default/podtemplates/t?fieldManager=m";
    let content = [("content-type", "application/apply-patch+yaml")];
    for round in 0..4 {
        w.send("PATCH", path, &content, config.to_string().into_bytes()).await.ok();
        let noted = &next(&mut entries)["annotations"];
        assert!(noted["pod-security.kubernetes.io/audit-violations"].is_string(), "{round}: {noted}");
    }
}

#[tokio::test]
async fn no_body_hides_from_the_log() {
    let (w, mut entries) = world("omitStages: [RequestReceived]\nrules:\n- level: Request\n", Mode::Batch);
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
    next(&mut entries);
    let claimed = [("content-type", "application/json"), ("content-encoding", "identity")];
    w.send("POST", MAPS, &claimed, config_map("a", &[]).to_string().into()).await.ok();
    assert_eq!(next(&mut entries)["requestObject"]["metadata"]["name"], "a");
    // An envelope that names no kind, around a message whose metadata has the name `b`.
    let nameless = b"k8s\0\x12\x05\x0a\x03\x0a\x01b".to_vec();
    w.send("POST", MAPS, &[("content-type", "application/vnd.kubernetes.protobuf")], nameless).await.ok();
    assert_eq!(next(&mut entries)["requestObject"]["metadata"]["name"], "b");
}

#[tokio::test]
async fn who_hangs_up_is_recorded_all_the_same() {
    let (w, mut entries) = world("omitStages: [RequestReceived]\nrules: [{level: Metadata}]", Mode::Batch);
    let never = futures::stream::pending::<Result<http_body::Frame<Bytes>, apiserver::body::BoxError>>();
    let request = Request::post("/api/v1/namespaces").header("content-type", "application/json");
    let request = request.body(http_body_util::StreamBody::new(never).boxed_unsync()).unwrap();
    let admin = UserInfo::new("admin", &["system:masters"]);
    assert!(w.server.handle(Peer::Identity(admin.into()), request).now_or_never().is_none());
    let event = next(&mut entries);
    assert_eq!((&event["stage"], &event["verb"]), (&json!("ResponseComplete"), &json!("create")));
    assert_eq!(event["responseStatus"]["code"], 504);
    assert!(entries.try_recv().is_err());
}

#[tokio::test]
async fn what_a_backend_loses_is_counted() {
    let (w, mut entries) = world("rules: [{level: Metadata, verbs: [list]}]", Mode::Batch);
    w.get("/api/v1/namespaces").await.ok();
    for is_kept in [true, false] {
        entries.try_recv().unwrap().done(is_kept);
    }
    assert_eq!(crate::metrics::sum(&w, "apiserver_audit_error_total", "plugin=log").await, 1.0);
}

#[tokio::test]
async fn the_options_of_a_deletion_name_nothing() {
    let (w, mut entries) = world("omitStages: [RequestReceived]\nrules: [{level: Metadata}]", Mode::Batch);
    let options = json!({"metadata": {"name": "harmless", "uid": "u"}}).to_string();
    w.send("DELETE", MAPS, &[("content-type", "application/json")], options.into()).await.ok();
    let expect = json!({"resource": "configmaps", "namespace": "default", "apiVersion": "v1"});
    assert_eq!(next(&mut entries)["objectRef"], expect);
}

#[tokio::test]
async fn why_a_watch_or_a_stream_is_refused_is_reported() {
    let policy = "omitStages: [RequestReceived, ResponseStarted]\nrules: [{level: Metadata}]";
    let (w, mut entries) = world(policy, Mode::Batch);
    for path in ["configmaps?watch=true&labelSelector=%21", "pods/none/log"] {
        let response = w.get(&format!("/api/v1/namespaces/default/{path}")).await.json();
        assert_eq!(response["status"], "Failure");
        let event = next(&mut entries);
        for field in ["status", "message", "reason", "code"] {
            assert_eq!(event["responseStatus"][field], response[field], "{path}: {field}");
        }
    }
}

#[tokio::test]
async fn an_object_is_recorded_as_it_is_understood_or_else_as_it_was_sent() {
    let (w, mut entries) = world("omitStages: [RequestReceived]\nrules: [{level: Request}]", Mode::Batch);
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
    next(&mut entries);
    let secrets = "/api/v1/namespaces/default/secrets";
    w.post(secrets, json!({"metadata": {"name": "s"}, "unknown": 1})).await.ok();
    let event = next(&mut entries);
    for (field, expect) in [("kind", "Secret"), ("apiVersion", "v1"), ("type", "Opaque")] {
        assert_eq!(event["requestObject"][field], expect);
    }
    assert!(event["requestObject"].get("unknown").is_none());
    let unreadable = json!({"metadata": {"name": "t"}, "data": 1});
    assert_eq!(w.post(secrets, unreadable.clone()).await.code, 400);
    assert_eq!(next(&mut entries)["requestObject"], unreadable);
}

#[tokio::test]
async fn who_is_unknown_makes_no_series_by_hanging_up() {
    let policy = "rules: [{level: Metadata, verbs: [list]}]";
    let (config, mut stuck) = audited(crate::access::config(false), policy, Mode::Blocking);
    let w = World::with(config);
    for (token, counted) in [("wrong", 0), ("root-token", 1)] {
        let _held = tokio::select! {
            biased;
            _ = crate::access::get(&w, MAPS, token) => panic!("it did not wait"),
            entry = stuck.recv() => entry.unwrap(),
        };
        // A rejected request has no further event.
        if counted > 0 {
            assert_eq!(next(&mut stuck)["stage"], "ResponseComplete");
        }
        let sum = crate::metrics::sum(&w, "apiserver_request_total", "code=504").await;
        assert_eq!(sum as u64, counted, "{token}");
    }
}

#[tokio::test]
async fn at_most_fifty_failed_validations_are_recorded() {
    let rules =
        "omitStages: [RequestReceived]\nrules: [{level: Metadata, resources: [{resources: [configmaps]}]}]";
    let (w, mut entries) = world(rules, Mode::Batch);
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let policy = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": vec![json!({"expression": "false"}); 51]});
    for (plural, spec) in
        [("policies", policy), ("policybindings", json!({"policyName": "p", "validationActions": ["Audit"]}))]
    {
        let path = format!("/apis/admissionregistration.k8s.io/v1/validatingadmission{plural}");
        w.post(&path, json!({"metadata": {"name": "p"}, "spec": spec})).await.ok();
    }
    w.post(MAPS, config_map("a", &[])).await.ok();
    let event = next(&mut entries);
    let failures =
        event["annotations"]["validation.policy.admission.k8s.io/validation_failure"].as_str().unwrap();
    assert_eq!(serde_json::from_str::<Vec<Value>>(failures).unwrap().len(), 50);
}
