//! Tests of Services and their IP and port allocation, through the API.

use tree::{Value, json};

use crate::world::World;

const SERVICES: &str = "/api/v1/namespaces/default/services";

fn service(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn addresses_and_ports() {
    let w = World::new().await;
    let spec = json!({"selector": {"a": "b"}, "ports": [{"port": 80}]});
    let made = w.post(SERVICES, service("a", spec.clone())).await.ok();
    let address = made["spec"]["clusterIP"].as_str().unwrap().to_owned();
    assert!(address.starts_with("10.96.0."), "{made}");
    assert_eq!(made["spec"]["type"], "ClusterIP");
    assert_eq!(made["spec"]["ports"][0]["targetPort"], 80);
    assert!(crate::world::stored(&w, "/registry/services/specs/default/a").is_some());

    let mut taken = spec.clone();
    taken["clusterIP"] = json!(address);
    let fault = w.post(SERVICES, service("b", taken.clone())).await.fault();
    assert_eq!(
        fault,
        (
            422,
            "Invalid".into(),
            format!(
                r#"Service "b" is invalid: spec.clusterIPs: Invalid value: ["{address}"]: failed to allocate IP {address}: provided IP is already allocated"#
            )
        )
    );
    // A legacy update without IPs keeps them.
    let updated = w.put(&format!("{SERVICES}/a"), service("a", spec.clone())).await.ok();
    assert_eq!(updated["spec"]["clusterIP"], address.as_str());
    let node_port =
        w.patch("merge", &format!("{SERVICES}/a"), json!({"spec": {"type": "NodePort"}})).await.ok();
    let port = node_port["spec"]["ports"][0]["nodePort"].as_u64().unwrap();
    assert!((30000..=32767).contains(&port));
    w.delete(&format!("{SERVICES}/a")).await.ok();
    w.post(SERVICES, service("b", taken)).await.ok();

    let headless = w
        .post(
            SERVICES,
            service("h", json!({"clusterIP": "None", "ports": [{"port": 1}], "selector": {"a": "b"}})),
        )
        .await
        .ok();
    assert_eq!(headless["spec"]["clusterIPs"], json!(["None"]));
}

#[tokio::test]
async fn many_at_once_never_share() {
    let w = World::new().await;
    let names: Vec<String> = (0..40).map(|i| format!("s{i}")).collect();
    let made = futures::future::join_all(
        names
            .iter()
            .map(|n| w.post(SERVICES, service(n, json!({"type": "NodePort", "ports": [{"port": 80}]})))),
    )
    .await;
    let mut addresses = std::collections::BTreeSet::new();
    let mut ports = std::collections::BTreeSet::new();
    for response in made {
        let service = response.ok();
        assert!(addresses.insert(service["spec"]["clusterIP"].to_string()));
        assert!(ports.insert(service["spec"]["ports"][0]["nodePort"].to_string()));
    }
}

/// Each IP has an IPAddress that is created and deleted with the Service. Another CIDR is used when the first
/// is full.
#[tokio::test]
async fn addresses_are_objects() {
    const ADDRESSES: &str = "/apis/networking.k8s.io/v1/ipaddresses";
    let w = World::new().await;
    let spec = json!({"ports": [{"port": 80}]});
    let made = w.post(SERVICES, service("a", spec.clone())).await.ok();
    let address = made["spec"]["clusterIP"].as_str().unwrap().to_owned();
    let object = w.get(&format!("{ADDRESSES}/{address}")).await.ok();
    assert_eq!(
        object["spec"]["parentRef"],
        json!({"resource": "services", "namespace": "default", "name": "a"})
    );
    assert_eq!(
        object["metadata"]["labels"],
        json!({"ipaddress.kubernetes.io/ip-family": "IPv4",
            "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io"})
    );
    // One transaction: one revision.
    assert_eq!(object["metadata"]["resourceVersion"], made["metadata"]["resourceVersion"]);
    assert_eq!(object["metadata"]["managedFields"][0]["manager"], "kube-apiserver");

    // Neither a failed create nor a dry run leaves an IPAddress.
    assert_eq!(w.post(SERVICES, service("a", spec.clone())).await.fault().0, 409);
    w.post(&format!("{SERVICES}?dryRun=All"), service("dry", spec.clone())).await.ok();
    let count = |list: Value| list["items"].as_array().unwrap().len();
    assert_eq!(count(w.get(ADDRESSES).await.ok()), 1);

    // An IPAddress with another owner is not allocated.
    let mut gateway = object.clone();
    gateway["metadata"] = json!({"name": "10.96.0.77"});
    gateway["spec"]["parentRef"] = json!({"group": "x.io", "resource": "gateways", "name": "g"});
    w.post(ADDRESSES, gateway).await.ok();
    let mut updated = spec.clone();
    updated["clusterIP"] = json!("10.96.0.77");
    let (code, _, message) = w.post(SERVICES, service("b", updated)).await.fault();
    assert!(code == 422 && message.ends_with("provided IP is already allocated"), "{message}");

    let mut outside = spec.clone();
    outside["clusterIP"] = json!("10.200.0.5");
    let (code, _, message) = w.post(SERVICES, service("c", outside.clone())).await.fault();
    assert!(code == 422 && message.ends_with("does not match the current range"), "{message}");
    let range = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.200.0.0/24"]}});
    w.post("/apis/networking.k8s.io/v1/servicecidrs", range).await.ok();
    w.post(SERVICES, service("c", outside)).await.ok();

    let external =
        json!({"type": "ExternalName", "externalName": "x.y", "clusterIP": "", "clusterIPs": null});
    w.patch("merge", &format!("{SERVICES}/c"), json!({"spec": external})).await.ok();
    assert_eq!(w.get(&format!("{ADDRESSES}/10.200.0.5")).await.fault().0, 404);
    w.delete(&format!("{SERVICES}/a")).await.ok();
    assert_eq!(w.get(&format!("{ADDRESSES}/{address}")).await.fault().0, 404);
}

#[tokio::test]
async fn an_update_need_not_repeat_what_was_given() {
    let w = World::new().await;
    let path = format!("{SERVICES}/a");
    let ports = json!([{"name": "a", "port": 80}, {"name": "b", "port": 81}]);
    let mut sent =
        service("a", json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": ports}));
    let made = w.post(SERVICES, sent.clone()).await.ok();
    assert_eq!(w.put(&path, sent.clone()).await.ok()["spec"], made["spec"]);
    // One port takes the other's node port.
    let taken = &made["spec"]["ports"][0]["nodePort"];
    sent["spec"]["ports"][1]["nodePort"] = taken.clone();
    let moved = w.put(&path, sent).await.ok();
    assert_ne!(&moved["spec"]["ports"][0]["nodePort"], taken);
    assert_eq!(&moved["spec"]["ports"][1]["nodePort"], taken);
    // A client that knows only `clusterIP` clears both fields with it.
    let outside = json!({"spec": {"type": "ExternalName", "externalName": "example.com", "clusterIP": ""}});
    let outside = w.patch("merge", &path, outside).await.ok();
    assert!(outside["spec"]["clusterIPs"].is_null() && outside["spec"]["internalTrafficPolicy"].is_null());
}

#[tokio::test]
async fn what_cannot_be_is_neither_allocated_nor_passed_over() {
    let w = World::new().await;
    let ports = json!([{"port": 80}]);
    for (spec, expected) in [
        (json!({"clusterIP": "x", "ports": ports}), "must be a valid IP address"),
        (json!({"ipFamilies": ["x"], "ports": ports}), "spec.ipFamilies[0]: Unsupported value"),
        (
            json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 70000}]}),
            "nodePort: Invalid value: 70000",
        ),
        (
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": -1, "ports": ports}),
            "healthCheckNodePort: Invalid value: -1",
        ),
        (
            json!({"type": "ExternalName", "externalName": "a.b", "clusterIP": "None"}),
            "spec.clusterIPs: Forbidden",
        ),
    ] {
        let (code, _, message) = w.post(SERVICES, service("a", spec)).await.fault();
        assert!(code == 422 && message.contains(expected), "{code} {message}");
    }
    w.post(SERVICES, service("a", json!({"clusterIP": "10.96.0.5", "ports": ports}))).await.ok();
    for other in ["10.96.0.6", "192.0.2.1", "None"] {
        let response =
            w.patch("merge", &format!("{SERVICES}/a"), json!({"spec": {"clusterIP": other}})).await;
        assert!(response.fault().2.ends_with("may not change once set"), "{}", response.text);
    }
}

#[tokio::test]
async fn a_quota_does_not_mind_a_condition_without_a_time() {
    let w = World::new().await;
    w.post(SERVICES, service("a", json!({"ports": [{"port": 80}]}))).await.ok();
    w.post("/api/v1/namespaces/default/resourcequotas", json!({"metadata": {"name": "q"}})).await.ok();
    let status = json!({"status": {"conditions": [{"type": "A", "status": "True"}]}});
    w.patch("merge", &format!("{SERVICES}/a/status"), status).await.ok();
}

#[tokio::test]
async fn a_stored_address_with_leading_zeros_hinders_no_update() {
    let w = World::new().await;
    let path = format!("{SERVICES}/a");
    let mut stored = w.post(SERVICES, service("a", json!({"ports": [{"port": 80}]}))).await.ok();
    stored["spec"]["clusterIP"] = "10.96.0.010".into();
    stored["spec"]["clusterIPs"] = json!(["10.96.0.010"]);
    let bytes =
        apiserver::storage::encode(api::resource("", "v1", "services").unwrap(), &mut stored).unwrap();
    w.store.put(etcd::Put::new("/registry/services/specs/default/a", bytes)).await.unwrap();
    let changed = w.patch("merge", &path, json!({"metadata": {"labels": {"a": "b"}}})).await.ok();
    assert_eq!(changed["spec"]["clusterIP"], "10.96.0.010");
}

#[tokio::test]
async fn a_service_from_before_dual_stack_keeps_its_address() {
    let w = World::new().await;
    let path = format!("{SERVICES}/a");
    let mut stored = w.post(SERVICES, service("a", json!({"ports": [{"port": 80}]}))).await.ok();
    for field in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
        stored["spec"].as_object_mut().unwrap().remove(field);
    }
    let bytes =
        apiserver::storage::encode(api::resource("", "v1", "services").unwrap(), &mut stored).unwrap();
    w.store.put(etcd::Put::new("/registry/services/specs/default/a", bytes)).await.unwrap();
    for other in ["192.0.2.1", "None"] {
        let response = w.patch("merge", &path, json!({"spec": {"clusterIP": other}})).await;
        assert!(response.fault().2.contains("may not change once set"), "{}", response.text);
    }
    let changed = w.patch("merge", &path, json!({"metadata": {"labels": {"a": "b"}}})).await.ok();
    assert_eq!(changed["spec"]["clusterIPs"][0], stored["spec"]["clusterIP"]);
}

fn on_ports(name: &str, ports: impl IntoIterator<Item = u16>) -> Value {
    let port = |port: u16| json!({"name": format!("p{port}"), "port": port, "nodePort": port});
    service(name, json!({"type": "NodePort", "ports": ports.into_iter().map(port).collect::<tree::List>()}))
}

#[tokio::test]
async fn a_dry_run_minds_a_node_port_that_is_taken_and_not_the_range() {
    let (w, dry) = (World::new().await, format!("{SERVICES}?dryRun=All"));
    let made = w.post(SERVICES, on_ports("a", [30007])).await.ok();
    w.put(&format!("{SERVICES}/a?dryRun=All"), made).await.ok();
    assert!(w.post(&dry, on_ports("b", [30007])).await.fault().2.ends_with("already allocated"));
    w.post(&dry, on_ports("b", [80])).await.ok();
    assert_eq!(w.post(SERVICES, on_ports("b", [80])).await.code, 422);
}

#[tokio::test]
async fn two_servers_give_a_node_port_once() {
    let mut w = World::with(crate::access::config(true));
    let mut other = w.another(crate::access::config(true));
    for server in [&w.server, &other] {
        apiserver::bootstrap::run(server).await.unwrap();
    }
    w.post(SERVICES, on_ports("a", [30007])).await.ok();
    std::mem::swap(&mut w.server, &mut other);
    assert!(w.post(SERVICES, on_ports("b", [30007])).await.fault().2.ends_with("already allocated"));
    w.delete(&format!("{SERVICES}/a")).await.ok();
    std::mem::swap(&mut w.server, &mut other);
    w.post(SERVICES, on_ports("b", [30007])).await.ok();

    // Two concurrent creates that share only the last of many ports, and two whose ports merely interleave.
    let both = async |names: [&str; 2], ports: [Vec<u16>; 2]| {
        let create = async |server: &std::sync::Arc<apiserver::server::ApiServer>, at: usize| {
            let service = on_ports(names[at], ports[at].clone());
            let user = apiserver::authentication::UserInfo::loopback();
            server
                .call(user, http::Method::POST, SERVICES, Some(&service))
                .await
                .map_or_else(|status| status.code, |_| 201)
        };
        let mut codes = <[_; 2]>::from(tokio::join!(create(&w.server, 0), create(&other, 1)));
        codes.sort_unstable();
        codes
    };
    let sharing = [30100, 30300].map(|first| (first..first + 150).chain([30500]).collect());
    assert_eq!(both(["c", "d"], sharing).await, [201, 422]);
    let among = [30600, 30601].map(|first| (first..32600).step_by(2).collect());
    assert_eq!(both(["e", "f"], among).await, [201, 201]);
    w.delete(&format!("{SERVICES}/e")).await.ok();
    assert!(w.store.get(b"/registry/ranges/nodeports/32598").is_none());
}

#[tokio::test]
async fn more_node_ports_than_a_transaction_has_room_for() {
    let w =
        World::with(apiserver::server::Config { node_ports: (30000, 39999), ..crate::access::config(true) });
    apiserver::bootstrap::run(&w.server).await.unwrap();
    let until = async |listed: bool| {
        while w.store.get(b"/registry/ranges/nodeports/33099").is_some() != listed {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    w.post(SERVICES, on_ports("a", 30000..33100)).await.ok();
    assert_eq!(w.post(SERVICES, on_ports("b", [33099])).await.code, 422);
    until(true).await;
    w.delete(&format!("{SERVICES}/a")).await.ok();
    until(false).await;
}

#[tokio::test]
async fn node_port_keys_are_repaired_at_startup() {
    let w = crate::access::cluster(true).await;
    w.post(SERVICES, on_ports("a", [30007])).await.ok();
    let key = |port: u16| format!("/registry/ranges/nodeports/{port}");
    w.store.delete(etcd::KeyRange::key(key(30007))).await.unwrap();
    w.store.put(etcd::Put::new(key(30008), "")).await.unwrap();
    apiserver::bootstrap::run(&w.server).await.unwrap();
    assert_eq!(w.post(SERVICES, on_ports("b", [30007])).await.code, 422);
    w.post(SERVICES, on_ports("b", [30008])).await.ok();
}

#[tokio::test]
async fn the_endpoints_of_a_deleted_service_are_left_to_their_controller() {
    let (w, endpoints) = (World::new().await, "/api/v1/namespaces/default/endpoints");
    w.post(SERVICES, service("a", json!({"ports": [{"port": 80}]}))).await.ok();
    let created = w.post(endpoints, json!({"metadata": {"name": "a"}})).await.ok();
    w.delete(&format!("{SERVICES}/a")).await.ok();
    assert_eq!(w.get(&format!("{endpoints}/a")).await.ok(), created);
}
