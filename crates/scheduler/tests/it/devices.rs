//! ResourceClaims, from the pod to its binding. The tests act as the claim controller and the driver.

use tree::{Value, json};

use super::api::Api;
use super::{node, node_of, pass, pod, scheduler_with, start};

/// Nodes `a` and `b`; a device `x` on `b`, which may wait for a condition; and a class that is also a resource.
pub fn cluster(waits: Value) -> Api {
    let api = Api::default();
    for name in ["a", "b"] {
        api.put("nodes", node(name, "100"));
    }
    api.put(
        "deviceclasses",
        json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "example.com/gpu"}}),
    );
    let device = json!({"name": "x", "bindingConditions": waits});
    let pool = json!({"name": "b", "generation": 1, "resourceSliceCount": 1});
    let spec = json!({"driver": "d", "nodeName": "b", "pool": pool, "devices": [device]});
    api.put("resourceslices", json!({"metadata": {"name": "b"}, "spec": spec}));
    api
}

/// A pod with a claim template, whose claim does not exist yet.
pub fn claiming(name: &str) -> Value {
    let mut pod = pod(name, "1");
    pod["metadata"]["uid"] = name.into();
    pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "gpu"}]);
    pod
}

/// Creates a pod's claim and adds it to the pod's status.
pub fn make_claim(api: &Api, name: &str) {
    let claim = format!("{name}-gpu");
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": name, "uid": name, "controller": true});
    let exactly = json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 1});
    let spec = json!({"devices": {"requests": [{"name": "r", "exactly": exactly}]}});
    let meta = json!({"name": claim, "namespace": "n", "ownerReferences": [owner]});
    api.put("resourceclaims", json!({"metadata": meta, "spec": spec}));
    let mut pod = api.pod(name);
    pod["status"]["resourceClaimStatuses"] = json!([{"name": "gpu", "resourceClaimName": claim}]);
    api.put("pods", pod);
}

/// Marks the device of pod `p` as prepared.
fn attach(api: &Api) {
    let mut claim = api.get("resourceclaims", "p-gpu");
    let condition = json!({"type": "attached", "status": "True", "reason": "", "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z"});
    claim["status"]["devices"] =
        json!([{"driver": "d", "pool": "b", "device": "x", "conditions": [condition]}]);
    api.put("resourceclaims", claim);
}

#[tokio::test(start_paused = true)]
async fn a_device_goes_from_one_pod_to_the_next() {
    let api = cluster(json!(null));
    let _shutdown = start(&api).drop_guard();
    api.put("pods", claiming("p"));
    pass(10).await;
    assert_eq!((node_of(&api, "p"), api.events()), (String::new(), Vec::new()), "it waits for its claim");
    make_claim(&api, "p");
    pass(1).await;
    assert_eq!(node_of(&api, "p"), "b");
    let claim = api.get("resourceclaims", "p-gpu");
    assert_eq!(claim["metadata"]["finalizers"], json!(["resource.kubernetes.io/delete-protection"]));
    assert_eq!(claim["status"]["reservedFor"], json!([{"resource": "pods", "name": "p", "uid": "p"}]));
    let allocation = &claim["status"]["allocation"];
    assert_eq!(
        allocation["devices"]["results"],
        json!([{"request": "r", "driver": "d", "pool": "b", "device": "x"}])
    );
    assert_eq!(allocation["allocationTimestamp"], "2026-01-01T00:00:00Z");
    let field = json!({"key": "metadata.name", "operator": "In", "values": ["b"]});
    assert_eq!(allocation["nodeSelector"]["nodeSelectorTerms"], json!([{"matchFields": [field]}]));

    api.put("pods", claiming("q"));
    make_claim(&api, "q");
    pass(20).await;
    assert_eq!(node_of(&api, "q"), "");
    let why = "0/2 nodes are available: 2 cannot allocate all claims. preemption: 0/2 nodes are \
               available: 2 Preemption is not helpful for scheduling.";
    assert_eq!(api.events().last().unwrap(), &format!("FailedScheduling q: {why}"));
    // The first pod is deleted, and its claim is deallocated.
    api.delete("pods", "p");
    let mut claim = api.get("resourceclaims", "p-gpu");
    claim["status"] = json!({});
    api.put("resourceclaims", claim);
    pass(1).await;
    assert_eq!(node_of(&api, "q"), "b");
    assert_eq!(api.get("resourceclaims", "q-gpu")["status"]["reservedFor"][0]["name"], "q");
}

#[tokio::test(start_paused = true)]
async fn a_binding_that_fails_takes_the_reservation_back() {
    let api = cluster(json!(null));
    api.refuse(403, "Forbidden");
    api.put("pods", claiming("p"));
    make_claim(&api, "p");
    let _shutdown = start(&api).drop_guard();
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    let status = api.get("resourceclaims", "p-gpu")["status"].clone();
    assert_eq!((node_of(&api, "p"), &status["reservedFor"]), (String::new(), &json!([])));
    assert_eq!(status["allocation"]["devices"]["results"][0]["device"], "x", "it keeps its device");
    pass(5).await;
    assert_eq!(node_of(&api, "p"), "b");
    assert_eq!(api.get("resourceclaims", "p-gpu")["status"]["reservedFor"][0]["uid"], "p");
}

#[tokio::test(start_paused = true)]
async fn a_pod_waits_until_its_device_is_prepared() {
    let api = cluster(json!(["attached"]));
    api.put("pods", claiming("p"));
    make_claim(&api, "p");
    let _shutdown = start(&api).drop_guard();
    pass(30).await;
    assert_eq!(node_of(&api, "p"), "");
    let expected = "BindingConditionsPending p: waiting for binding conditions for device on node b";
    assert_eq!(api.events(), [expected]);
    attach(&api);
    pass(1).await;
    assert_eq!(node_of(&api, "p"), "b");
}

#[tokio::test(start_paused = true)]
async fn an_extended_resource_is_given_as_devices() {
    let api = cluster(json!(null));
    let mut asks = pod("p", "1");
    asks["spec"]["containers"][0]["resources"]["requests"]["example.com/gpu"] = "1".into();
    api.put("pods", asks);
    let _shutdown = start(&api).drop_guard();
    pass(1).await;
    assert_eq!(node_of(&api, "p"), "b");
    let status = api.pod("p")["status"]["extendedResourceClaimStatus"].clone();
    let mapping = json!({"containerName": "c", "resourceName": "example.com/gpu", "requestName": "container-0-request-1"});
    assert_eq!(status["requestMappings"], json!([mapping]));
    let claim = api.get("resourceclaims", status["resourceClaimName"].as_str().unwrap());
    assert_eq!(claim["metadata"]["ownerReferences"][0]["name"], "p");
    assert_eq!(claim["status"]["reservedFor"][0]["name"], "p");
    assert_eq!(claim["status"]["allocation"]["devices"]["results"][0]["device"], "x");
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_waits_says_where_it_will_go() {
    let api = cluster(json!(["attached"]));
    api.put("pods", claiming("p"));
    make_claim(&api, "p");
    api.put("pods", pod("plain", "1"));
    let _shutdown = start(&api).drop_guard();
    pass(1).await;
    assert_eq!(api.pod("p")["status"]["nominatedNodeName"], "b");
    assert!(api.pod("plain")["status"]["nominatedNodeName"].is_null());
    api.delete("nodes", "b");
    pass(1).await;
    assert!(api.pod("p")["status"]["nominatedNodeName"].is_null());
}

#[tokio::test(start_paused = true)]
async fn a_nomination_that_the_binding_replaces_frees_its_node() {
    let api = cluster(json!(null));
    api.put("nodes", node("b", "1"));
    let mut first = claiming("p");
    first["status"] = json!({"nominatedNodeName": "a"});
    api.put("pods", first);
    api.put("pods", pod("large", "100"));
    let _shutdown = start(&api).drop_guard();
    pass(20).await;
    assert_eq!(node_of(&api, "large"), "");
    make_claim(&api, "p");
    pass(1).await;
    assert_eq!([node_of(&api, "p"), node_of(&api, "large")], ["b", "a"]);
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_loses_its_node_as_its_wait_ends_is_not_bound() {
    let api = cluster(json!(["attached"]));
    api.put("pods", claiming("p"));
    make_claim(&api, "p");
    let _shutdown = start(&api).drop_guard();
    pass(1).await;
    api.delete("nodes", "b");
    attach(&api);
    pass(1).await;
    assert_eq!(api.bindings(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_is_made_anew_does_not_get_what_was_found_for_the_old_one() {
    let api = cluster(json!(null));
    api.put("pods", claiming("p"));
    make_claim(&api, "p");
    // The claim is written after the nomination.
    api.delay_status(5);
    let _shutdown = start(&api).drop_guard();
    pass(1).await;
    let mut claim = api.get("resourceclaims", "p-gpu");
    api.delete("resourceclaims", "p-gpu");
    claim["metadata"]["uid"] = "other".into();
    claim["spec"]["devices"]["requests"][0]["exactly"]["count"] = json!(2);
    api.put("resourceclaims", claim);
    pass(20).await;
    assert!(api.get("resourceclaims", "p-gpu")["status"]["allocation"].is_null());
    assert_eq!(api.bindings(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_loses_its_devices_is_not_ready() {
    let api = cluster(json!(["attached"]));
    api.put("pods", claiming("p"));
    make_claim(&api, "p");
    let _shutdown = start(&api).drop_guard();
    pass(1).await;
    let mut claim = api.get("resourceclaims", "p-gpu");
    claim["status"] = json!({});
    api.put("resourceclaims", claim);
    pass(10).await;
    assert_eq!(api.bindings(), 0);
    attach(&api);
    pass(1).await;
    assert_eq!(node_of(&api, "p"), "b");
}

/// The scheduler deletes its own claims like this, and a relist shows a claim like this if it was deallocated
/// and then deleted.
#[tokio::test(start_paused = true)]
async fn a_claim_that_goes_with_its_device_is_noticed() {
    let api = cluster(json!(null));
    let _shutdown = start(&api).drop_guard();
    pass(1).await;
    for name in ["p", "q"] {
        api.put("pods", claiming(name));
        make_claim(&api, name);
        pass(20).await;
    }
    assert_eq!([node_of(&api, "p"), node_of(&api, "q")], ["b", ""]);
    api.delete("pods", "p");
    api.delete("resourceclaims", "p-gpu");
    pass(1).await;
    assert_eq!(node_of(&api, "q"), "b");
}

#[tokio::test(start_paused = true)]
async fn a_device_is_held_while_the_claim_of_a_pod_that_is_gone_is_written() {
    let api = cluster(json!(null));
    api.put("pods", claiming("p"));
    make_claim(&api, "p");
    api.delay_claim(5);
    let _shutdown = start(&api).drop_guard();
    pass(1).await;
    api.delete("pods", "p");
    api.put("pods", claiming("q"));
    make_claim(&api, "q");
    pass(20).await;
    let mut claim = api.get("resourceclaims", "p-gpu");
    assert_eq!(claim["status"]["allocation"]["devices"]["results"][0]["device"], "x");
    assert!(api.get("resourceclaims", "q-gpu")["status"]["allocation"].is_null());
    assert_eq!(claim["status"]["reservedFor"], json!([]));
    claim["status"] = json!({});
    api.put("resourceclaims", claim);
    pass(20).await;
    assert_eq!(node_of(&api, "q"), "b");
}

fn taint_rule(effect: &str) -> Value {
    let spec = json!({"deviceSelector": {"driver": "d"}, "taint": {"key": "sick", "effect": effect}});
    json!({"metadata": {"name": "rule"}, "spec": spec})
}

#[tokio::test(start_paused = true)]
async fn a_taint_rule_keeps_a_pod_waiting_until_it_ends() {
    let ends: [fn(&Api); 2] =
        [|api| api.delete("devicetaintrules", "rule"), |api| api.put("devicetaintrules", taint_rule("None"))];
    for end in ends {
        let api = cluster(json!(null));
        api.put("devicetaintrules", taint_rule("NoSchedule"));
        api.put("pods", claiming("p"));
        make_claim(&api, "p");
        let _shutdown = start(&api).drop_guard();
        pass(20).await;
        assert!(matches!(&api.events()[..], [one] if one.contains("2 cannot allocate all claims")));
        end(&api);
        pass(1).await;
        assert_eq!(node_of(&api, "p"), "b");
    }
}

/// A server of v1.36 does not serve the rules, so their list would never arrive.
#[tokio::test(start_paused = true)]
async fn without_their_gate_taint_rules_are_not_read() {
    let api = cluster(json!(null));
    api.put("devicetaintrules", taint_rule("NoSchedule"));
    api.put("pods", claiming("p"));
    make_claim(&api, "p");
    let gates = ::api::feature_gates::Gates::emulating(apimachinery::version::Release::OLDEST);
    let config = scheduler::Config { gates, ..Default::default() };
    tokio::spawn(scheduler_with(&api, config).run(tasks::Tasks::default()));
    pass(1).await;
    assert_eq!(node_of(&api, "p"), "b");
    assert!(api.is_watched("resourceslices") && !api.is_watched("devicetaintrules"));
}
