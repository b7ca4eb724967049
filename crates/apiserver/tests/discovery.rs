//! Tests of discovery formats, versions that are off by default, and limits on concurrent requests.

use std::sync::Arc;

use api::feature_gates::Gates;
use apiserver::body::body;
use apiserver::request::Peer;
use apiserver::runtime_config::ServedResources;
use http::Request;
use http_body_util::BodyExt as _;
use tree::{Value, json};

use crate::access::{cluster, config};
use crate::world::World;

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

#[tokio::test]
async fn discovery_in_protobuf() {
    let world = cluster(true).await;
    for (path, kind) in [
        ("/api", "APIVersions"),
        ("/apis", "APIGroupList"),
        ("/apis/apps", "APIGroup"),
        ("/api/v1", "APIResourceList"),
        ("/apis/apps/v1", "APIResourceList"),
    ] {
        let response = world.raw("GET", path, &[("accept", PROTOBUF)], Vec::new()).await;
        assert_eq!(
            (response.status().as_u16(), &response.headers()["content-type"]),
            (200, &PROTOBUF.parse().unwrap())
        );
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        assert!(bytes.starts_with(b"k8s\0"), "{path}");
        let has = |text: &str| bytes.windows(text.len()).any(|w| w == text.as_bytes());
        assert!(has(kind), "{path}");
        // As `kubectl` names what it reads.
        assert!(path != "/apis/apps/v1" || has("deployments/scale"));
    }
    let aggregated = format!("{PROTOBUF};g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList");
    let response = world.raw("GET", "/apis", &[("accept", &aggregated)], Vec::new()).await;
    assert_eq!(response.headers()["content-type"], aggregated.as_str());
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    assert!(bytes.starts_with(b"k8s\0"));
}

#[tokio::test]
async fn aggregated_discovery_is_sent_again_only_when_it_has_changed() {
    let world = World::new().await;
    let accept = ("accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList");
    let first = world.send("GET", "/apis", &[accept], Vec::new()).await;
    assert_eq!(first.ok()["kind"], "APIGroupDiscoveryList");
    let known = [accept, ("if-none-match", first.headers["etag"].to_str().unwrap())];
    let again = world.send("GET", "/apis", &known, Vec::new()).await;
    assert_eq!((again.code, again.text.as_str()), (304, ""));

    let mut more = config(true);
    more.served = ServedResources::parse("resource.k8s.io/v1beta1", &more.gates).unwrap();
    let changed = World::with(more).send("GET", "/apis", &known, Vec::new()).await;
    assert_eq!(changed.code, 200);
    assert_ne!(changed.headers["etag"], first.headers["etag"]);
}

#[tokio::test]
async fn features_that_change_rules() {
    for on in [false, true] {
        let mut config = config(true);
        config.gates = Gates::parse(&format!("HPAScaleToZero={on},MaxUnavailableStatefulSet={on}")).unwrap();
        let world = World::with(config);
        apiserver::bootstrap::run(&world.server).await.unwrap();
        let metric = json!({"type": "External", "external": {"metric": {"name": "m"},
            "target": {"type": "Value", "value": "1"}}});
        let autoscaler = json!({"metadata": {"name": "a"}, "spec": {"minReplicas": 0, "maxReplicas": 2,
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "metrics": [metric]}});
        let path = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
        assert_eq!(world.post(path, autoscaler).await.code, if on { 201 } else { 422 });
        let labels = json!({"a": "b"});
        let set = json!({"metadata": {"name": "s"}, "spec": {"selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 2}}}});
        let set = world.post("/apis/apps/v1/namespaces/default/statefulsets", set).await.ok();
        let kept = &set["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"];
        assert_eq!(*kept, if on { json!(2) } else { json!(null) });
        let unspecified = json!({"spec": {"updateStrategy": {"rollingUpdate": {"maxUnavailable": null}}}});
        let set =
            world.patch("merge", "/apis/apps/v1/namespaces/default/statefulsets/s", unspecified).await.ok();
        let default = &set["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"];
        assert_eq!(*default, if on { json!(1) } else { json!(null) });
    }
}

#[tokio::test]
async fn versions_that_are_off() {
    let bundles = "/apis/certificates.k8s.io/v1beta1/clustertrustbundles";
    let world = cluster(true).await;
    assert_eq!(world.get(bundles).await.code, 404);
    assert_eq!(world.get("/apis/certificates.k8s.io/v1beta1").await.code, 404);

    let mut config = config(true);
    config.gates = Gates::parse("PodCertificateRequest=false").unwrap();
    config.served =
        ServedResources::parse("certificates.k8s.io/v1beta1,resource.k8s.io/v1beta1", &config.gates).unwrap();
    let world = World::with(config);
    apiserver::bootstrap::run(&world.server).await.unwrap();
    let group = world.get("/apis/certificates.k8s.io").await.ok();
    let versions: Vec<&str> =
        group["versions"].as_array().unwrap().iter().map(|v| v["version"].as_str().unwrap()).collect();
    assert_eq!(versions, ["v1", "v1beta1"]);
    assert_eq!(group["preferredVersion"]["version"], "v1");
    assert_eq!(world.get(bundles).await.ok()["kind"], "ClusterTrustBundleList");
    let paths = world.get("/openapi/v3").await.ok()["paths"].clone();
    assert!(
        paths["apis/certificates.k8s.io/v1beta1"].is_object()
            && paths["apis/storage.k8s.io/v1beta1"].is_null()
    );
    assert_eq!(world.get("/apis/certificates.k8s.io/v1beta1/podcertificaterequests").await.code, 404);

    // Validation rules and the field paths in errors are those of the stable version.
    let claim = |request: Value| {
        json!({"apiVersion": "resource.k8s.io/v1beta1", "kind": "ResourceClaim",
        "metadata": {"name": "c"}, "spec": {"devices": {"requests": [request]}}})
    };
    let beta = "/apis/resource.k8s.io/v1beta1/namespaces/default/resourceclaims";
    for (request, code, field) in [
        (json!({"name": "a"}), 422, "spec.devices.requests[0]"),
        (
            json!({"name": "a", "deviceClassName": "x", "allocationMode": "Some"}),
            422,
            "spec.devices.requests[0].exactly.allocationMode",
        ),
        (json!({"name": "a", "deviceClassName": "x"}), 201, ""),
    ] {
        let response = world.post(beta, claim(request)).await;
        let body: Value = serde_json::from_str(&response.text).unwrap();
        let named = body["details"]["causes"][0]["field"].as_str().unwrap_or_default();
        assert_eq!((response.code, named), (code, field), "{body}");
    }
    let made = world.get(&format!("{beta}/c")).await.ok();
    assert_eq!(made["spec"]["devices"]["requests"][0]["count"], 1);
    let stable = world.get("/apis/resource.k8s.io/v1/namespaces/default/resourceclaims/c").await.ok();
    assert_eq!(stable["spec"]["devices"]["requests"][0]["exactly"]["deviceClassName"], "x");
}

/// Sends a request as `system:authenticated` only, so that limits apply.
async fn ask(world: &World, path: &str) -> (u16, Value, String) {
    let user = apiserver::request::UserInfo::new("jane", &["system:authenticated"]);
    let request = Request::get(path).body(body("")).unwrap();
    let response = world.server.handle(Peer::Identity(user.into()), request).await;
    let text = |name: &str| response.headers().get(name).map(|v| v.to_str().unwrap().to_owned());
    let headers = json!({"schema": text("x-kubernetes-pf-flowschema-uid"),
        "level": text("x-kubernetes-pf-prioritylevel-uid"), "retry": text("retry-after")});
    let code = response.status().as_u16();
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    (code, headers, String::from_utf8_lossy(&bytes).into_owned())
}

#[tokio::test]
async fn requests_are_classified() {
    let world = cluster(true).await;
    let group = "/apis/flowcontrol.apiserver.k8s.io/v1";
    let uid = |object: Value| object["metadata"]["uid"].clone();
    let default = uid(world.get(&format!("{group}/flowschemas/global-default")).await.ok());
    let (code, headers, _) = ask(&world, "/version").await;
    assert_eq!((code, &headers["schema"]), (200, &default));
    assert_eq!(ask(&world, "/api/v1/pods").await.1["schema"], default, "403 or not");
    // A user-defined schema and level take effect at once, and reject excess requests.
    let response = json!({"type": "Queue", "queuing": {"queues": 1, "handSize": 1, "queueLengthLimit": 1}});
    let level = json!({"metadata": {"name": "narrow"}, "spec": {"type": "Limited",
        "limited": {"nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": response}}});
    let level = uid(world.post(&format!("{group}/prioritylevelconfigurations"), level).await.ok());
    let schema = json!({"metadata": {"name": "jane"}, "spec": {"matchingPrecedence": 10,
        "priorityLevelConfiguration": {"name": "narrow"},
        "rules": [{"subjects": [{"kind": "User", "user": {"name": "jane"}}],
            "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/version"]}]}]}});
    let schema = uid(world.post(&format!("{group}/flowschemas"), schema).await.ok());
    let mut waiting = Box::pin(ask(&world, "/version"));
    assert!(futures::poll!(&mut waiting).is_pending());
    let (code, headers, text) = ask(&world, "/version").await;
    assert_eq!(code, 429, "{text}");
    assert_eq!(headers, json!({"schema": schema, "level": level, "retry": "1"}));
    assert_eq!(text, "Too many requests, please try again later.\n");
    // After three rejections in a second, `Retry-After` increases.
    for _ in 0..2 {
        assert_eq!(ask(&world, "/version").await.1["retry"], "1");
    }
    world.advance(1);
    assert_eq!(ask(&world, "/version").await.1["retry"], "2");
    assert_eq!(ask(&world, "/healthz").await.0, 200);
    world.delete(&format!("{group}/flowschemas/jane")).await.ok();
    assert_eq!(ask(&world, "/version").await.0, 200);
}

/// A cluster in which all of jane's pod requests wait in one queue.
async fn without_seats_for_jane() -> World {
    let world = cluster(true).await;
    let group = "/apis/flowcontrol.apiserver.k8s.io/v1";
    let response = json!({"type": "Queue", "queuing": {"queues": 1, "handSize": 1, "queueLengthLimit": 1}});
    let level = json!({"metadata": {"name": "none"}, "spec": {"type": "Limited",
        "limited": {"nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": response}}});
    world.post(&format!("{group}/prioritylevelconfigurations"), level).await.ok();
    let schema = json!({"metadata": {"name": "janes"}, "spec": {"matchingPrecedence": 10,
        "priorityLevelConfiguration": {"name": "none"}, "distinguisherMethod": {"type": "ByUser"},
        "rules": [{"subjects": [{"kind": "User", "user": {"name": "jane"}}],
            "resourceRules": [{"verbs": ["*"], "apiGroups": [""], "resources": ["pods"], "namespaces": ["*"]}]}]}});
    world.post(&format!("{group}/flowschemas"), schema).await.ok();
    world
}

#[tokio::test]
async fn lists_from_memory_find_the_seats_taken() {
    let mut config = config(true);
    config.max_in_flight = (1, 1);
    let world = World::with(config);
    apiserver::bootstrap::run(&world.server).await.unwrap();
    let lists = (0..20).map(|_| ask(&world, "/api/v1/namespaces"));
    let mut lists = Box::pin(futures::future::join_all(lists));
    assert!(futures::poll!(&mut lists).is_pending());
    let text = world.get("/metrics").await.text;
    let waiting = "apiserver_flowcontrol_current_inqueue_requests{flow_schema=\"global-default\",";
    assert!(text.lines().any(|line| line.starts_with(waiting) && !line.ends_with(" 0")), "{text}");
    assert!(lists.await.iter().all(|(code, ..)| *code == 403));
}

#[tokio::test]
async fn what_waits_is_not_in_flight() {
    let world = without_seats_for_jane().await;
    let mut waiting = Box::pin(ask(&world, "/api/v1/namespaces/default/pods/a"));
    assert!(futures::poll!(&mut waiting).is_pending());
    let text = world.get("/metrics").await.text;
    for line in [
        "apiserver_flowcontrol_current_inqueue_requests{flow_schema=\"janes\",priority_level=\"none\"} 1\n",
        // The request for the metrics themselves.
        "apiserver_current_inflight_requests{request_kind=\"readOnly\"} 1\n",
    ] {
        assert!(text.contains(line), "{line}{text}");
    }
}

#[tokio::test]
async fn what_waits_is_shown() {
    let world = without_seats_for_jane().await;
    let mut waiting = Box::pin(ask(&world, "/api/v1/namespaces/default/pods/a%0Ab"));
    assert!(futures::poll!(&mut waiting).is_pending());
    let plain = "none,janes,0,0,jane,1,0,0s,0001-01-01T00:00:00Z";
    let details = ",jane,get,/api/v1/namespaces/default/pods/ab,default,ab,v1,pods,";
    for (query, more) in [("", ""), ("?includeRequestDetails=1", details)] {
        let text = world.get(&format!("/debug/api_priority_and_fairness/dump_requests{query}")).await.text;
        let cells =
            |line: usize| text.lines().nth(line).unwrap().split(',').map(str::trim).collect::<Vec<_>>();
        let (head, mut row) = (cells(0), cells(1));
        assert_eq!((head.len(), head[5]), (row.len(), "ArriveTime"), "{text}");
        assert!(row.remove(5).parse::<jiff::Timestamp>().is_ok(), "{text}");
        assert_eq!(row.join(","), format!("{plain}{more}"));
    }
}

#[tokio::test]
async fn two_limits_without_fairness() {
    let mut config = config(true);
    config.fair = false;
    config.max_in_flight = (1, 1);
    let world = Arc::new(World::with(config));
    apiserver::bootstrap::run(&world.server).await.unwrap();
    // A request whose body never ends holds a mutating slot.
    let (sender, receiver) = tokio::sync::oneshot::channel::<()>();
    let slow = futures::stream::once(async move {
        let _ = receiver.await;
        Ok::<_, apiserver::body::BoxError>(http_body::Frame::data(bytes::Bytes::new()))
    });
    let slow = http_body_util::BodyExt::boxed_unsync(http_body_util::StreamBody::new(slow));
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let jane = || Peer::Identity(apiserver::request::UserInfo::new("jane", &["system:authenticated"]).into());
    let held = {
        let (world, peer) = (world.clone(), jane());
        tokio::spawn(async move {
            world.server.handle(peer, Request::post(path).body(slow).unwrap()).await.status()
        })
    };
    tokio::task::yield_now().await;
    let again = world.server.handle(jane(), Request::post(path).body(body("{}")).unwrap()).await;
    assert_eq!((again.status().as_u16(), again.headers()["retry-after"].as_bytes()), (429, &b"1"[..]));
    assert_eq!(ask(&world, "/version").await.0, 200, "reading has a limit of its own");
    world.post("/api/v1/namespaces", json!({"metadata": {"name": "masters"}})).await.ok();
    drop(sender);
    assert_eq!(held.await.unwrap(), 400);
    assert!(
        world
            .get("/metrics")
            .await
            .text
            .contains("apiserver_dropped_requests_total{request_kind=\"mutating\"} 1\n")
    );
}

#[tokio::test]
async fn a_beta_version_tells_when_it_goes() {
    let mut config = config(true);
    config.served = ServedResources::parse("resource.k8s.io/v1beta1", &config.gates).unwrap();
    let world = World::with(config);
    assert_eq!(
        world.get("/apis/resource.k8s.io/v1beta1/deviceclasses").await.headers["warning"],
        r#"299 - "resource.k8s.io/v1beta1 DeviceClass is deprecated in v1.35+, unavailable in v1.38+""#
    );
    assert!(world.get("/metrics").await.text.contains(r#"removed_release="1.38",resource="deviceclasses""#));
    assert!(!world.get("/apis/resource.k8s.io/v1/deviceclasses").await.headers.contains_key("warning"));
}

#[tokio::test]
async fn status_and_flags() {
    let mut with_flags = config(true);
    with_flags.flags.insert("secure-port".into(), "6443".into());
    let world = World::with(with_flags);
    world.advance(3725);
    let ask =
        async |path: &str, accept: &str| world.send("GET", path, &[("accept", accept)], Vec::new()).await;
    assert!(world.get("/statusz").await.text.contains("\nUp: 1 hr 02 min 05 sec\n"));
    assert!(ask("/flagz", "application/json, */*").await.text.ends_with("\nsecure-port=6443\n"));
    assert_eq!(ask("/flagz", "application/json").await.code, 406);
    let status = ask("/statusz", "application/json;v=v1beta1;g=config.k8s.io;as=Statusz").await.ok();
    assert_eq!(
        (&status["apiVersion"], &status["uptimeSeconds"]),
        (&json!("config.k8s.io/v1beta1"), &json!(3725))
    );
    let flags = ask("/flagz", "application/json;v=v1alpha1;g=config.k8s.io;as=Flagz").await;
    assert_eq!(flags.ok()["flags"], json!({"secure-port": "6443"}));
    assert!(flags.headers.contains_key("warning"));

    let mut without = config(true);
    without.gates = Gates::parse("ComponentFlagz=false").unwrap();
    assert_eq!(World::with(without).get("/flagz").await.code, 404);
}

#[tokio::test]
async fn documents_are_made_one_after_the_other() {
    let w = World::new().await;
    let turn = w.server.openapi.turn().await;
    let mut document = Box::pin(w.get("/openapi/v3"));
    for _ in 0..3 {
        assert!(futures::poll!(&mut document).is_pending());
    }
    assert!(w.server.flow.is_busy(), "it waits with its seat");
    w.get("/version").await.ok();
    drop(turn);
    document.await.ok();
}

/// Routes of built-in resources compare media types literally. The codes are upstream's.
#[tokio::test]
async fn a_bare_star_accepts_anything_where_there_is_no_route() {
    let world = World::new().await;
    for (path, code) in
        [("/apis", 200), ("/apis/apps", 200), ("/apis/apps/v1", 406), ("/api/v1/namespaces", 406)]
    {
        assert_eq!(world.send("GET", path, &[("accept", "*")], Vec::new()).await.code, code, "{path}");
    }
}
