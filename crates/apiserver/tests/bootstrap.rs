//! Tests of the bootstrap objects, and of what the server reports about itself.

use std::sync::Arc;

use tokio::sync::Notify;
use tree::{Value, json};

use crate::access::{cluster, config, get};
use crate::hooks::{Hooks, Reply};
use crate::world::World;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

#[tokio::test]
async fn objects_from_the_start() {
    let world = cluster(true).await;
    for path in [
        "/api/v1/namespaces/kube-system",
        "/api/v1/namespaces/kube-public",
        "/api/v1/namespaces/kube-node-lease",
        "/api/v1/namespaces/default",
        "/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical",
        "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/catch-all",
        "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations/exempt",
        &format!("{RBAC}/clusterrolebindings/cluster-admin"),
        &format!("{RBAC}/namespaces/kube-system/roles/extension-apiserver-authentication-reader"),
    ] {
        world.get(path).await.ok();
    }
    let service = world.get("/api/v1/namespaces/default/services/kubernetes").await.ok();
    assert_eq!(service["spec"]["clusterIPs"], json!(["10.96.0.1"]));
    let slice =
        world.get("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes").await.ok();
    assert_eq!(slice["endpoints"][0]["addresses"], json!(["192.0.2.7"]));
    // `admin` aggregates other aggregated roles.
    let admin = world.get(&format!("{RBAC}/clusterroles/admin")).await.ok();
    let has = |resource: &str| {
        admin["rules"]
            .as_array()
            .unwrap()
            .iter()
            .any(|r| r["resources"].as_array().unwrap().contains(&json!(resource)))
    };
    assert!(has("rolebindings") && has("deployments") && has("pods/log"));
}

#[tokio::test]
async fn summed_up_rules_are_the_controllers_whatever_the_roles_name() {
    let mut world = cluster(true).await;
    let selector = json!({"matchLabels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}});
    let odd = json!({"metadata": {"name": "a b?c"}, "aggregationRule": {"clusterRoleSelectors": [selector]}});
    world.post(&format!("{RBAC}/clusterroles"), odd).await.ok();
    world.server = world.another(config(true));
    apiserver::bootstrap::run(&world.server).await.unwrap();
    for name in ["view", "a%20b%3Fc"] {
        let role = world.get(&format!("{RBAC}/clusterroles/{name}")).await.ok();
        assert!(role["rules"][0].is_object(), "{role}");
        let entries = role["metadata"]["managedFields"].as_array().unwrap();
        let owner = entries.iter().find(|entry| entry["fieldsV1"].get("f:rules").is_some()).unwrap();
        assert_eq!(owner["manager"], "clusterrole-aggregation-controller");
        assert_eq!(owner["operation"], "Apply");
    }
}

/// A second start changes no bootstrap object. It writes only its two addresses and its Lease.
#[tokio::test]
async fn a_second_start_writes_that_it_is_there() {
    let world = cluster(true).await;
    let before = world.store.revision();
    apiserver::bootstrap::run(&world.another(config(true))).await.unwrap();
    assert_eq!(world.store.revision(), before + 3);
}

/// With two servers on one store, the `kubernetes` Service has both endpoints until one leaves.
#[tokio::test]
async fn several_servers() {
    let world = cluster(true).await;
    let mut other = config(true);
    other.advertise = Some(([192, 0, 2, 10].into(), 6443));
    other.hostname = "second".into();
    let other = world.another(other);
    apiserver::bootstrap::run(&other).await.unwrap();
    let endpoints = "/api/v1/namespaces/default/endpoints/kubernetes";
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
    let ips = |e: &Value| {
        let list = e["subsets"][0]["addresses"].as_array().cloned().unwrap_or_default();
        list.iter().map(|a| a["ip"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    until(&world, endpoints, |e| ips(e) == ["192.0.2.10", "192.0.2.7"]).await;
    until(&world, slices, |s| s["endpoints"].as_array().is_some_and(|e| e.len() == 2)).await;
    assert!(world.store.get(b"/registry/masterleases/192.0.2.10").is_some());
    let leases = world.get("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases").await.ok();
    let mut hosts: Vec<_> = leases["items"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|l| l["metadata"]["labels"]["apiserver.kubernetes.io/identity"] == "kube-apiserver")
        .map(|l| l["metadata"]["labels"]["kubernetes.io/hostname"].as_str().unwrap().to_owned())
        .collect();
    hosts.sort();
    assert_eq!(hosts, ["localhost", "second"]);
    // The second server leaves gracefully.
    apiserver::bootstrap::leave(&other).await.unwrap();
    until(&world, endpoints, |e| ips(e) == ["192.0.2.7"]).await;
    other.stop();
    // The first server's address stays even if it is deleted from the store.
    world.store.delete(etcd::KeyRange::key("/registry/masterleases/192.0.2.7")).await.unwrap();
    until(&world, endpoints, |e| ips(e) == ["192.0.2.7"]).await;
}

/// Otherwise it would add itself back each time another server removes it, forever.
#[tokio::test]
async fn a_server_whose_lease_has_run_out_counts_as_the_others_do() {
    let world = cluster(true).await;
    world.store.put(etcd::Put::new("/registry/masterleases/192.0.2.99", "x")).await.unwrap();
    world.store.delete(etcd::KeyRange::key("/registry/masterleases/192.0.2.7")).await.unwrap();
    let endpoints = "/api/v1/namespaces/default/endpoints/kubernetes";
    until(&world, endpoints, |e| e["subsets"][0]["addresses"] == json!([{"ip": "192.0.2.99"}])).await;
}

/// Waits until a GET returns the expected object.
pub async fn until(world: &World, path: &str, good: impl Fn(&Value) -> bool) {
    let begin = tokio::time::Instant::now();
    while begin.elapsed() < crate::world::POLL_TIMEOUT {
        let response = world.get(path).await;
        if response.code == 200 && good(&response.json()) {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(25)).await;
    }
    panic!("{path}: {}", world.get(path).await.text);
}

#[tokio::test]
async fn what_is_taken_away_comes_back() {
    let world = cluster(true).await;
    let service = "/api/v1/namespaces/default/services/kubernetes";
    world.delete(service).await.ok();
    until(&world, service, |s| s["spec"]["clusterIP"] == "10.96.0.1").await;
    let endpoints = "/api/v1/namespaces/default/endpoints/kubernetes";
    let is_ours = |e: &Value| e["subsets"][0]["addresses"][0]["ip"] == "192.0.2.7";
    // The endpoints were deleted with their Service, and are recreated after it.
    until(&world, endpoints, is_ours).await;
    world.patch("merge", endpoints, json!({"subsets": null})).await.ok();
    until(&world, endpoints, is_ours).await;
}

#[tokio::test]
async fn startup_repairs_the_policy_except_where_auto_update_is_off() {
    let mut world = cluster(true).await;
    let (role, taken) =
        (format!("{RBAC}/clusterroles/system:discovery"), format!("{RBAC}/clusterroles/system:heapster"));
    let own = json!({"nonResourceURLs": ["/own"], "verbs": ["get"]});
    world.patch("merge", &role, json!({"rules": [own]})).await.ok();
    let binding = format!("{RBAC}/clusterrolebindings/system:discovery");
    world.patch("merge", &binding, json!({"subjects": null})).await.ok();
    let annotations = json!({"rbac.authorization.kubernetes.io/autoupdate": "false"});
    world
        .patch("merge", &taken, json!({"metadata": {"annotations": annotations}, "rules": [own]}))
        .await
        .ok();
    assert_eq!(get(&world, "/api", "jane-token").await.code, 403);
    world.server = world.another(config(true));
    apiserver::bootstrap::run(&world.server).await.unwrap();
    assert_eq!(get(&world, "/api", "jane-token").await.code, 200);
    assert_eq!(world.get(&role).await.ok()["rules"][0], own);
    assert_eq!(world.get(&taken).await.ok()["rules"], json!([own]));
}

#[tokio::test]
async fn a_start_repairs_a_role_that_was_made_a_sum() {
    let mut world = cluster(true).await;
    let role = format!("{RBAC}/clusterroles/system:discovery");
    let rules = world.get(&role).await.ok()["rules"].clone();
    let selector = json!({"matchLabels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}});
    world.patch("merge", &role, json!({"aggregationRule": {"clusterRoleSelectors": [selector]}})).await.ok();
    world.server = world.another(config(true));
    apiserver::bootstrap::run(&world.server).await.unwrap();
    let repaired = world.get(&role).await.ok();
    assert_eq!((&repaired["aggregationRule"], &repaired["rules"]), (&Value::Null, &rules));
}

#[tokio::test]
async fn ready_only_when_all_is_there() {
    let world = World::with(config(true));
    let response = world.get("/readyz").await;
    assert_eq!(response.code, 500);
    assert!(
        response.text.contains("[-]poststarthook/rbac/bootstrap-roles failed: reason withheld\n"),
        "{}",
        response.text
    );
    assert!(response.text.ends_with("readyz check failed\n"), "{}", response.text);
    assert_eq!((world.get("/livez").await.code, world.get("/livez/ping").await.code), (500, 200));
    apiserver::bootstrap::run(&world.server).await.unwrap();
    for page in ["/livez", "/readyz", "/healthz"] {
        assert_eq!(world.get(page).await.text, "ok", "{page}");
    }
    let verbose = world.get("/readyz?verbose&exclude=ping&exclude=none").await.text;
    let begin = "[+]ping excluded: ok\n[+]log ok\n[+]etcd ok\n[+]etcd-readiness ok\n[+]informer-sync ok\n";
    let end = "[+]shutdown ok\nwarn: some health checks cannot be excluded: no matches for \"none\"\n\
               readyz check passed\n";
    assert!(verbose.starts_with(begin) && verbose.ends_with(end), "{verbose}");
    for hook in [
        "rbac/bootstrap-roles",
        "storage-readiness",
        "crd-informer-synced",
        "priority-and-fairness-filter",
        "storage-object-count-tracker-hook",
    ] {
        assert!(verbose.contains(&format!("[+]poststarthook/{hook} ok\n")), "{verbose}");
    }
    let alive = world.get("/livez?verbose").await.text;
    assert!(!alive.contains("shutdown") && alive.ends_with("livez check passed\n"), "{alive}");
    assert_eq!(world.get("/readyz/etcd").await.text, "ok");
    assert_eq!(world.get("/readyz/autoregister-completion").await.text, "ok");
    assert_eq!(world.get("/readyz/none").await.code, 404);
    // Shutdown is announced in advance.
    world.server.begin_shutdown();
    assert_eq!((world.get("/readyz").await.code, world.get("/livez").await.code), (500, 200));
    let indicators = world.get("/metrics/slis").await.text;
    for line in [
        "kubernetes_healthcheck{name=\"shutdown\",type=\"readyz\"} 0\n",
        "kubernetes_healthchecks_total{name=\"shutdown\",status=\"error\",type=\"readyz\"} 1\n",
        "kubernetes_healthcheck{name=\"ping\",type=\"livez\"} 1\n",
        "\nprocess_start_time_seconds ",
    ] {
        assert!(indicators.contains(line), "{line}{indicators}");
    }
}

#[tokio::test]
async fn alive_in_the_grace_period_though_the_start_is_unfinished() {
    let mut config = config(true);
    config.livez_grace = std::time::Duration::from_secs(60);
    let world = World::with(config);
    world.advance(59);
    for (page, code) in [("/livez", 200), ("/readyz", 500), ("/healthz", 500)] {
        assert_eq!(world.get(page).await.code, code, "{page}");
    }
    world.advance(2);
    assert_eq!(world.get("/livez").await.code, 500);
}

#[tokio::test]
async fn what_the_server_says_of_itself() {
    let world = cluster(true).await;
    let version = world.get("/version").await.ok();
    assert_eq!((&version["major"], &version["minor"]), (&json!("1"), &json!("37")));
    assert!(version["gitVersion"].as_str().unwrap().starts_with("v1.37.0+corten"), "{version}");
    let api = world.get("/api").await.ok();
    assert_eq!(api["serverAddressByClientCIDRs"][0]["serverAddress"], "192.0.2.7:6443");
    for path in ["/apis", "/apis/apps", "/apis/apps/v1", "/api/v1", "/"] {
        world.get(path).await.ok();
    }
    for path in ["/apis/none", "/apis/apps/v9", "/api/v9", "/nothing"] {
        let response = world.get(path).await;
        // Only paths below a served API go through routing and get a Status.
        let status = matches!(path, "/apis/apps/v9" | "/api/v9");
        assert_eq!((response.code, response.text == "404 page not found\n"), (404, !status), "{path}");
    }
    let open_id = world.get("/.well-known/openid-configuration").await.ok();
    assert_eq!(open_id["jwks_uri"], "https://192.0.2.7:6443/openid/v1/jwks");
    assert_eq!(open_id["id_token_signing_alg_values_supported"], json!(["ES256"]));
    let keys = world.get("/openid/v1/jwks").await;
    assert_eq!(keys.headers["content-type"], "application/jwk-set+json");
    assert_eq!(keys.json()["keys"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn openapi() {
    let world = cluster(true).await;
    let index = world.get("/openapi/v3").await.ok();
    let url = index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().unwrap();
    let response = world.get(url).await;
    assert_eq!(response.headers["cache-control"], "public, immutable");
    let tag = response.headers["etag"].to_str().unwrap().to_owned();
    assert_eq!(response.json()["openapi"], "3.0.0");
    let known = world.send("GET", url, &[("if-none-match", &tag)], Vec::new()).await;
    assert_eq!(known.code, 304);
    let stale = world.get("/openapi/v3/apis/apps/v1?hash=OLD").await;
    assert_eq!((stale.code, stale.headers["location"].to_str().unwrap()), (301, url));
    let packed = world.raw("GET", url, &[("accept-encoding", "gzip")], Vec::new()).await;
    assert_eq!(packed.headers()["content-encoding"], "gzip");
    assert_eq!(world.get("/openapi/v3/apis/none/v1").await.code, 404);
}

#[tokio::test]
async fn a_webhook_that_is_down_hinders_no_start() {
    let mut world = cluster(true).await;
    let role = format!("{RBAC}/clusterroles/system:heapster");
    world.delete(&role).await.ok();
    let hooks = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    let hook = json!({"name": "w.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"service": {"namespace": "default", "name": "none"}},
        "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]}]});
    world.post(hooks, json!({"metadata": {"name": "w"}, "webhooks": [hook]})).await.ok();
    world.server = world.another(config(true));
    apiserver::bootstrap::run(&world.server).await.unwrap();
    assert_eq!((world.get("/readyz").await.code, world.get(&role).await.code), (200, 404));
    world.delete(&format!("{hooks}/w")).await.ok();
    until(&world, &role, |role| role["rules"].is_array()).await;
}

/// Replaces `first` with `next` just before a starting server deletes it, and checks that `next` survives.
async fn check_replaced_during_a_start(world: &World, collection: &str, first: Value, next: Value) {
    let path = format!("{collection}/{}", first["metadata"]["name"].as_str().unwrap());
    world.post(collection, first).await.ok();
    let notify = Arc::new(Notify::new());
    let sender = notify.clone();
    let hooks = Hooks::new(move |_, _| {
        sender.notify_one();
        Reply::Response(json!({"allowed": true}))
    })
    .await;
    let plural = collection.rsplit('/').next().unwrap();
    let hook = json!({"name": "w.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": hooks.url("w"), "timeoutSeconds": 30,
        "rules": [{"operations": ["DELETE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [plural]}]});
    let configurations = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    world.post(configurations, json!({"metadata": {"name": "w"}, "webhooks": [hook]})).await.ok();
    let other = world.another(config(true));
    let mut start = Box::pin(apiserver::bootstrap::run(&other));
    // The starting server is paused once it has called the webhook.
    tokio::select! {
        biased;
        () = notify.notified() => {}
        _ = &mut start => panic!("nothing was to be deleted"),
    }
    world.delete(&path).await.ok();
    let made = world.post(collection, next).await.ok();
    start.await.unwrap();
    assert_eq!(world.get(&path).await.ok()["metadata"]["uid"], made["metadata"]["uid"]);
}

#[tokio::test]
async fn a_start_leaves_the_successor_of_a_wrong_binding_alone() {
    let world = cluster(true).await;
    let bindings = format!("{RBAC}/clusterrolebindings");
    world.delete(&format!("{bindings}/system:discovery")).await.ok();
    let wrong = json!({"metadata": {"name": "system:discovery"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"}});
    let mut own = wrong.clone();
    own["metadata"]["annotations"] = json!({"rbac.authorization.kubernetes.io/autoupdate": "false"});
    Box::pin(check_replaced_during_a_start(&world, &bindings, wrong, own)).await;
}

#[tokio::test]
async fn a_start_leaves_the_successor_of_an_old_api_service_alone() {
    let world = cluster(true).await;
    let own = json!({"metadata": {"name": "v1.old.test"},
        "spec": {"group": "old.test", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1}});
    let mut old = own.clone();
    old["metadata"]["labels"] = json!({"kube-aggregator.kubernetes.io/automanaged": "onstart"});
    let services = "/apis/apiregistration.k8s.io/v1/apiservices";
    Box::pin(check_replaced_during_a_start(&world, services, old, own)).await;
}

#[tokio::test]
async fn a_start_deletes_the_default_flow_schemas_of_other_releases() {
    let mut world = cluster(true).await;
    let schemas = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas";
    // There is a default level named `system`, but no such schema.
    let table =
        [("endpoint-controller", "true", 404), ("system", "1", 404), ("own", "false", 200), ("odd", "", 200)];
    for (name, auto, _) in table {
        let schema = json!({"metadata": {"name": name, "annotations": {"apf.kubernetes.io/autoupdate-spec": auto}},
            "spec": {"priorityLevelConfiguration": {"name": "system"}}});
        world.post(schemas, schema).await.ok();
        // A deletion that conflicts with this write of the first server is retried only after a minute.
        until(&world, &format!("{schemas}/{name}"), |schema| schema["status"]["conditions"][0].is_object())
            .await;
    }
    world.server = world.another(config(true));
    apiserver::bootstrap::run(&world.server).await.unwrap();
    for (name, _, code) in table {
        assert_eq!(world.get(&format!("{schemas}/{name}")).await.code, code, "{name}");
    }
    world.get(&format!("{schemas}/system-nodes")).await.ok();
}

#[tokio::test]
async fn another_range_of_services_hinders_no_start() {
    let mut world = cluster(true).await;
    let mut config = config(true);
    config.service_cidrs = vec!["10.97.0.0/24".parse().unwrap()];
    world.server = world.another(config);
    apiserver::bootstrap::run(&world.server).await.unwrap();
    let service = world.get("/api/v1/namespaces/default/services/kubernetes").await.ok();
    assert_eq!((world.get("/readyz").await.code, &service["spec"]["clusterIP"]), (200, &json!("10.96.0.1")));
}

/// Otherwise each would undo the other's writes forever.
#[tokio::test]
async fn servers_that_differ_come_to_rest() {
    let authorities = [(); 2].map(|()| crate::tls::Authority::new().pem());
    let of = |at: usize| {
        let mut config = config(true);
        config.advertise = Some(([192, 0, 2, 7 + at as u8].into(), 6443 + at as u16));
        let verifier = apiserver::authentication::x509::Verifier::new(authorities[at].as_bytes());
        config.authentication.x509 = Some(verifier.unwrap().into());
        config
    };
    let world = World::with(of(0));
    apiserver::bootstrap::run(&world.server).await.unwrap();
    let other = world.another(of(1));
    apiserver::bootstrap::run(&other).await.unwrap();
    // This ConfigMap is restored after the Service and its endpoints have been reconciled.
    let trust = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    world.delete(trust).await.ok();
    let has = |map: &Value, pem: &String| map["data"]["client-ca-file"].as_str().unwrap().contains(pem);
    until(&world, trust, |map| authorities.iter().all(|pem| has(map, pem))).await;
    let service = world.get("/api/v1/namespaces/default/services/kubernetes").await.ok();
    let endpoints = world.get("/api/v1/namespaces/default/endpoints/kubernetes").await.ok();
    assert_eq!(service["spec"]["ports"][0]["targetPort"], 6444);
    assert_eq!(endpoints["subsets"][0]["ports"][0]["port"], 6444);
    other.stop();
}

#[tokio::test]
async fn since_when_old_tokens_are_tracked_stays_a_day() {
    let world = cluster(true).await;
    let path =
        "/api/v1/namespaces/kube-system/configmaps/kube-apiserver-legacy-service-account-token-tracking";
    world.patch("merge", path, json!({"data": {"since": "x"}})).await.ok();
    until(&world, path, |map| map["data"]["since"] == "2023-11-14").await;
}

/// As upstream's server has them (docs/dev/interoperability.md).
#[tokio::test]
async fn who_owns_what_the_server_writes() {
    let world = cluster(true).await;
    let produced = ["api-priority-and-fairness-config-producer-v1", "Update"];
    let consumed = ["api-priority-and-fairness-config-consumer-v1", "Apply"];
    let of_range = [["kubernetes-service-cidr-controller", "Apply"], ["kube-apiserver", "Update"]];
    for (path, expect) in [
        ("flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations/exempt", &[produced][..]),
        ("flowcontrol.apiserver.k8s.io/v1/flowschemas/catch-all", &[consumed, produced]),
        ("networking.k8s.io/v1/servicecidrs/kubernetes", &of_range),
    ] {
        let object = world.get(&format!("/apis/{path}")).await.ok();
        let entries = object["metadata"]["managedFields"].as_array().unwrap().iter();
        let owners = entries.map(|entry| ["manager", "operation"].map(|key| entry[key].as_str().unwrap()));
        assert_eq!(Vec::from_iter(owners), expect, "{path}");
    }
    let service = world.get("/api/v1/namespaces/default/services/kubernetes").await.ok();
    assert_eq!(service["metadata"]["managedFields"][0]["fieldsV1"]["f:spec"]["f:ipFamilyPolicy"], json!({}));
}

#[tokio::test]
async fn what_is_refused_hinders_nothing_else() {
    let mut world = cluster(true).await;
    let hook = json!({"name": "w.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"service": {"namespace": "default", "name": "none"}},
        "matchConditions": [{"name": "n", "expression": "request.name in ['system:heapster', 'kubernetes', 'v1.a.io']"}],
        "rules": [{"operations": ["CREATE"], "apiGroups": ["*"], "apiVersions": ["*"],
            "resources": ["clusterroles", "servicecidrs", "apiservices"]}]});
    let hooks = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    world.post(hooks, json!({"metadata": {"name": "w"}, "webhooks": [hook]})).await.ok();
    let (role, binding) = (
        format!("{RBAC}/clusterroles/system:heapster"),
        format!("{RBAC}/clusterrolebindings/system:kube-scheduler"),
    );
    let cidr = "/apis/networking.k8s.io/v1/servicecidrs/kubernetes";
    let endpoints = "/api/v1/namespaces/default/endpoints/kubernetes";
    for path in [&role, &binding, cidr, endpoints] {
        world.delete(path).await.ok();
    }
    for group in ["a.io", "b.io"] {
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
        let definition = json!({"metadata": {"name": format!("ws.{group}")},
            "spec": {"group": group, "scope": "Cluster", "names": {"plural": "ws", "kind": "W"}, "versions": [version]}});
        world.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition).await.ok();
    }
    world.server = world.another(config(true));
    apiserver::bootstrap::run(&world.server).await.unwrap();
    let [a, b] = ["a", "b"].map(|name| format!("/apis/apiregistration.k8s.io/v1/apiservices/v1.{name}.io"));
    for (refused, made) in [(&*role, &*binding), (cidr, endpoints), (&a, &b)] {
        until(&world, made, |_| true).await;
        assert_eq!(world.get(refused).await.code, 404, "{refused}");
    }
}
