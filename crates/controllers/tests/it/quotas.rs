//! ResourceQuota usage follows the objects that exist.

use tree::json;

use crate::World;

#[tokio::test(start_paused = true)]
async fn what_is_deleted_is_given_back() {
    let fake = World::cluster();
    for (name, cpu) in [("a", "100m"), ("b", "250m")] {
        let meta = || json!({"name": name, "namespace": "n"});
        let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        fake.put(
            "pods",
            json!({"metadata": meta(), "spec": {"nodeName": "node", "containers": [container]}}),
        );
        fake.put("configmaps", json!({"metadata": meta()}));
    }
    let hard = json!({"configmaps": "5", "pods": "5", "requests.cpu": "1"});
    fake.put("resourcequotas", json!({"metadata": {"name": "q", "namespace": "n"}, "spec": {"hard": hard}}));
    let world = World::over(fake, &["resourcequota-controller"]).await;
    let used = || world.fake.get("resourcequotas", "n", "q").unwrap()["status"]["used"].clone();
    assert_eq!(used(), json!({"configmaps": "2", "pods": "2", "requests.cpu": "350m"}));

    world.fake.delete("pods", "n", "b", json!({}));
    world.settle().await;
    assert_eq!(used(), json!({"configmaps": "2", "pods": "1", "requests.cpu": "100m"}));
    world.fake.delete("configmaps", "n", "a", json!({}));
    world.settle().await;
    assert_eq!(used()["configmaps"], "1");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_claim_counts_as_the_extended_resource_of_its_class() {
    let (fake, name) = (World::cluster(), "requests.example.com/gpu");
    fake.put(
        "deviceclasses",
        json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "example.com/gpu"}}),
    );
    let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 3}});
    fake.put(
        "resourceclaims",
        json!({"metadata": {"name": "c", "namespace": "n"}, "spec": {"devices": {"requests": [request]}}}),
    );
    fake.put(
        "resourcequotas",
        json!({"metadata": {"name": "q", "namespace": "n"}, "spec": {"hard": {name: "5"}}}),
    );
    let world = World::over(fake, &["resourcequota-controller"]).await;
    assert_eq!(world.fake.get("resourcequotas", "n", "q").unwrap()["status"]["used"][name], "3");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_with_an_odd_time_counts() {
    let fake = World::cluster();
    let (spec, status) =
        (json!({"nodeName": "node", "containers": []}), json!({"startTime": "9999-12-31T23:59:59Z"}));
    fake.put("pods", json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec, "status": status}));
    let hard = json!({"pods": "5"});
    fake.put("resourcequotas", json!({"metadata": {"name": "q", "namespace": "n"}, "spec": {"hard": hard}}));
    let world = World::over(fake, &["resourcequota-controller"]).await;
    assert_eq!(world.fake.get("resourcequotas", "n", "q").unwrap()["status"]["used"]["pods"], "1");
    world.stop().await;
}

/// Virtual time stands still while a controller is busy.
#[tokio::test(start_paused = true)]
async fn without_a_period_the_controller_comes_to_rest() {
    let fake = World::cluster();
    let hard = json!({"pods": "5"});
    fake.put("resourcequotas", json!({"metadata": {"name": "q", "namespace": "n"}, "spec": {"hard": hard}}));
    let world = World::of(fake, |config| {
        config.controllers = vec!["resourcequota-controller".into()];
        config.resource_quota_sync_period = std::time::Duration::ZERO;
    })
    .await;
    assert_eq!(world.fake.get("resourcequotas", "n", "q").unwrap()["status"]["used"]["pods"], "0");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_kind_that_does_not_list_holds_up_no_other() {
    let (fake, name) = (World::cluster(), "count/widgets.example.com");
    let meta = || json!({"name": "a", "namespace": "n"});
    fake.put("widgets", json!({"metadata": meta()}));
    fake.put("pods", json!({"metadata": meta(), "spec": {"nodeName": "node", "containers": []}}));
    fake.put("resourcequotas", json!({"metadata": meta(), "spec": {"hard": {name: "5", "pods": "5"}}}));
    let world = World::over(fake, &["resourcequota-controller"]).await;
    let used = || world.fake.get("resourcequotas", "n", "a").unwrap()["status"]["used"].clone();
    assert_eq!(used(), json!({name: "1", "pods": "1"}));

    world.fake.spoil("/apis/example.com/v1/namespaces/n/widgets");
    world.fake.delete("pods", "n", "a", json!({}));
    world.settle().await;
    assert_eq!(used(), json!({name: "1", "pods": "0"}));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_kind_is_followed_as_long_as_some_quota_limits_it() {
    let (fake, name) = (World::cluster(), "count/widgets.example.com");
    let meta = |name: &str| json!({"name": name, "namespace": "n"});
    fake.put("widgets", json!({"metadata": meta("w")}));
    for quota in ["a", "b"] {
        fake.put("resourcequotas", json!({"metadata": meta(quota), "spec": {"hard": {name: "5"}}}));
    }
    let world = World::over(fake, &["resourcequota-controller"]).await;
    world.fake.edit("resourcequotas", "n", "a", |quota| quota["spec"]["hard"] = json!({"pods": "5"}));
    world.settle().await;
    world.fake.delete("widgets", "n", "w", json!({}));
    world.settle().await;
    assert_eq!(world.fake.get("resourcequotas", "n", "b").unwrap()["status"]["used"][name], "0");

    world.fake.delete("resourcequotas", "n", "b", json!({}));
    world.settle().await;
    world.fake.serve("widgets", false);
    tokio::time::sleep(std::time::Duration::from_secs(600)).await;
    assert_eq!(world.fake.refused(), 0);
    world.stop().await;
}
