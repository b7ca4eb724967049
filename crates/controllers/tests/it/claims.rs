//! The life cycle of ResourceClaims, from a pod's template to the pod's termination.

use std::time::Duration;

use tokio::time::sleep;
use tree::{List, Value, json};

use crate::World;
use crate::fake::FakeServer;

fn pod(name: &str, claims: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "n"}, "spec": {"containers": [], "resourceClaims": claims}})
}

impl World {
    /// Acts as the scheduler: allocates a device to a claim and reserves it.
    fn allocate(&self, claim: &str, pod: &str) {
        let uid = self.fake.get("pods", "n", pod).unwrap()["metadata"]["uid"].clone();
        self.fake.edit("resourceclaims", "n", claim, |claim| {
            claim["metadata"]["finalizers"] = json!(["resource.kubernetes.io/delete-protection"]);
            claim["status"] = json!({"reservedFor": [{"resource": "pods", "name": pod, "uid": uid}],
                "allocation": {"devices": {"results": [
                    {"driver": "d", "pool": "p", "device": "one", "request": "r"}]}}});
        });
    }
}

#[tokio::test(start_paused = true)]
async fn claims_come_and_go_with_their_pods() {
    let world = World::start().await;
    let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu"}});
    let own = json!([{"name": "gpu", "resourceClaimTemplateName": "t"}]);
    world.fake.put("pods", pod("p", own));
    world.settle().await;
    let events = || world.fake.list("events").iter().map(|e| e["reason"].clone()).collect::<Vec<_>>();
    assert!(events().contains(&json!("FailedResourceClaimCreation")), "{:?}", events());
    world.fake.put(
        "resourceclaimtemplates",
        json!({"metadata": {"name": "t", "namespace": "n"},
            "spec": {"metadata": {"labels": {"a": "b"}}, "spec": {"devices": {"requests": [request]}}}}),
    );
    world.settle().await;
    let claims = world.fake.list("resourceclaims");
    assert_eq!(claims.len(), 1);
    let claim = claims[0]["metadata"]["name"].as_str().unwrap().to_owned();
    assert!(claim.starts_with("p-gpu-"), "{claim}");
    assert_eq!(
        (&claims[0]["metadata"]["labels"]["a"], &claims[0]["spec"]["devices"]["requests"][0]["name"]),
        (&json!("b"), &json!("r"))
    );
    let statuses = &world.fake.get("pods", "n", "p").unwrap()["status"]["resourceClaimStatuses"];
    assert_eq!(*statuses, json!([{"name": "gpu", "resourceClaimName": claim}]));

    world.allocate(&claim, "p");
    world.settle().await;
    assert!(world.fake.get("resourceclaims", "n", &claim).is_some());
    world.fake.edit("pods", "n", "p", |pod| pod["status"]["phase"] = json!("Succeeded"));
    world.settle().await;
    assert_eq!(world.count("resourceclaims"), 0, "{:#?}", world.fake.log());
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn shared_claims_give_their_devices_back() {
    let world = World::start().await;
    world.fake.put("resourceclaims", json!({"metadata": {"name": "c", "namespace": "n"}, "spec": {}}));
    world.fake.put("pods", pod("p", json!([{"name": "x", "resourceClaimName": "c"}])));
    world.settle().await;
    world.allocate("c", "p");
    world.settle().await;
    world.fake.delete("pods", "n", "p", json!({}));
    world.settle().await;
    let claim = world.fake.get("resourceclaims", "n", "c").unwrap();
    assert!(claim["status"]["allocation"].is_null() && claim["status"]["reservedFor"].is_null(), "{claim}");
    assert!(claim["metadata"]["finalizers"].as_array().is_none_or(List::is_empty), "{claim}");

    // The controller reserves the claim of a pod that bypassed the scheduler.
    let mut bound = pod("q", json!([{"name": "x", "resourceClaimName": "c"}]));
    bound["spec"]["nodeName"] = json!("node");
    world.fake.put("pods", bound);
    world.fake.edit("resourceclaims", "n", "c", |claim| claim["status"] = json!({"allocation": {}}));
    world.settle().await;
    let claim = world.fake.get("resourceclaims", "n", "c").unwrap();
    assert_eq!(claim["status"]["reservedFor"][0]["name"], "q");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_keeps_its_devices_while_the_last_of_its_name_is_still_seen() {
    let world = World::over(World::cluster(), &["resourceclaim-controller"]).await;
    let user = || pod("p", json!([{"name": "x", "resourceClaimName": "c"}]));
    world.fake.put("resourceclaims", json!({"metadata": {"name": "c", "namespace": "n"}, "spec": {}}));
    world.fake.put("pods", user());
    world.settle().await;
    world.fake.mute("pods");
    world.fake.delete("pods", "n", "p", json!({}));
    world.fake.put("pods", user());
    world.allocate("c", "p");
    world.settle().await;
    let claim = world.fake.get("resourceclaims", "n", "c").unwrap();
    assert!(!claim["status"]["allocation"].is_null(), "{claim}");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pods_leave_tainted_devices() {
    let world = World::start().await;
    world.fake.put("resourceclaims", json!({"metadata": {"name": "c", "namespace": "n"}, "spec": {}}));
    world.fake.put("pods", pod("p", json!([{"name": "x", "resourceClaimName": "c"}])));
    world.settle().await;
    world.allocate("c", "p");
    let slice = json!({"metadata": {"name": "s"}, "spec": {"driver": "d",
        "pool": {"name": "p", "generation": 1, "resourceSliceCount": 1}, "devices": [{"name": "one"}]}});
    world.fake.put("resourceslices", slice);
    world.settle().await;
    assert_eq!(world.count("pods"), 1);
    world.fake.edit("resourceslices", "", "s", |slice| {
        slice["spec"]["devices"][0]["taints"] = json!([
            {"key": "broken", "effect": "NoExecute", "timeAdded": "2023-11-14T22:13:20Z"}]);
    });
    world.settle().await;
    assert_eq!(world.count("pods"), 0);
    let log = world.fake.log();
    let place = |text: &str| log.iter().rposition(|line| line == text).unwrap();
    assert!(place("patch pods/p status") < place("delete pods/p"), "{log:#?}");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_the_cache_lacks_is_not_created_again() {
    let world = World::over(World::cluster(), &["resourceclaim-controller"]).await;
    let template = json!({"metadata": {"name": "t", "namespace": "n"}, "spec": {"spec": {}}});
    world.fake.put("resourceclaimtemplates", template);
    world.fake.mute("resourceclaims");
    let mut user = pod("p", json!([{"name": "gpu", "resourceClaimTemplateName": "t"}]));
    user["status"] = json!({"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "c"}]});
    world.fake.put("pods", user);
    let uid = world.fake.get("pods", "n", "p").unwrap()["metadata"]["uid"].clone();
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid, "controller": true});
    let metadata = json!({"name": "c", "namespace": "n", "ownerReferences": [owner]});
    world.fake.put("resourceclaims", json!({"metadata": metadata, "spec": {}}));
    world.settle().await;
    assert_eq!(world.count("resourceclaims"), 1);
    world.stop().await;
}

const RULES: &str = "devicetaintrules";

/// The pod `p` uses the first of two devices.
async fn with_a_device_in_use(fake: FakeServer, has_rules: bool) -> World {
    let world = World::of(fake, |config| {
        config.controllers = vec!["device-taint-eviction-controller".into()];
        config.gates = crate::gate("DRADeviceTaintRules", has_rules);
    })
    .await;
    world.fake.put("resourceclaims", json!({"metadata": {"name": "c", "namespace": "n"}, "spec": {}}));
    world.fake.put("pods", pod("p", json!([{"name": "x", "resourceClaimName": "c"}])));
    world.allocate("c", "p");
    let pool = json!({"name": "p", "generation": 1, "resourceSliceCount": 1});
    let spec = json!({"driver": "d", "pool": pool, "devices": [{"name": "one"}, {"name": "two"}]});
    world.fake.put("resourceslices", json!({"metadata": {"name": "s"}, "spec": spec}));
    world.settle().await;
    world
}

fn taint(effect: &str) -> Value {
    json!({"key": "broken", "effect": effect, "timeAdded": "2023-11-14T22:13:20Z"})
}

fn rule(name: &str, selector: Value, effect: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"deviceSelector": selector, "taint": taint(effect)}})
}

fn progress(world: &World, rule: &str) -> String {
    let condition = world.fake.get(RULES, "", rule).unwrap()["status"]["conditions"][0].clone();
    assert_eq!(condition["type"], "EvictionInProgress");
    ["status", "reason", "message"].map(|field| condition[field].as_str().unwrap()).join(" ")
}

#[tokio::test(start_paused = true)]
async fn a_taint_rule_is_tried_out_and_then_evicts() {
    let world = with_a_device_in_use(World::cluster(), true).await;
    world.fake.put(RULES, rule("other", json!({"device": "two"}), "NoExecute"));
    world.fake.put(RULES, rule("r", json!({"driver": "d"}), "None"));
    world.settle().await;
    let dry_run = "False NoEffect 2 published devices selected. 1 allocated device selected. 1 pod would be evicted \
        in 1 namespace if the effect was NoExecute.";
    assert!(progress(&world, "r").starts_with(dry_run), "{}", progress(&world, "r"));
    assert_eq!((world.count("pods"), &*progress(&world, "other")), (1, "False NotStarted "));

    world.fake.edit(RULES, "", "r", |rule| rule["spec"]["taint"] = taint("NoExecute"));
    sleep(Duration::from_secs(30)).await;
    assert_eq!(world.count("pods"), 0);
    assert_eq!(progress(&world, "r"), "False Completed 1 pod evicted since starting the controller.");
    let requests = world.fake.load();
    sleep(Duration::from_secs(300)).await;
    assert_eq!(world.fake.load(), requests);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deleting_a_taint_rule_calls_off_a_tolerated_eviction() {
    for (is_deleted, pods) in [(true, 1), (false, 0)] {
        let world = with_a_device_in_use(World::cluster(), true).await;
        world.fake.edit("resourceclaims", "n", "c", |claim| {
            claim["status"]["allocation"]["devices"]["results"][0]["tolerations"] =
                json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}]);
        });
        world.settle().await;
        world.fake.put(RULES, rule("r", json!({"driver": "d", "pool": "p"}), "NoExecute"));
        sleep(Duration::from_secs(200)).await;
        assert_eq!(
            progress(&world, "r"),
            "True PodsPendingEviction 1 pod needs to be evicted in 1 namespace."
        );
        if is_deleted {
            world.fake.delete(RULES, "", "r", json!({}));
        }
        sleep(Duration::from_secs(200)).await;
        assert_eq!(world.count("pods"), pods);
        world.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn without_taint_rules_a_drivers_taint_still_evicts() {
    for (is_served, is_enabled) in [(true, false), (false, true)] {
        let fake = World::cluster();
        fake.serve(RULES, is_served);
        fake.put(RULES, rule("r", json!({}), "NoExecute"));
        let world = with_a_device_in_use(fake, is_enabled).await;
        assert_eq!(world.count("pods"), 1);
        world.fake.edit("resourceslices", "", "s", |slice| {
            slice["spec"]["devices"][0]["taints"] = json!([taint("NoExecute")])
        });
        world.settle().await;
        assert_eq!(world.count("pods"), 0);
        world.stop().await;
    }
}
