//! Aggregated ClusterRoles.

use tree::{List, Value, json};

use crate::World;

const PART: &str = "rbac.authorization.k8s.io/aggregate-to-view";

fn part(name: &str, resource: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {PART: "true"}},
        "rules": [{"apiGroups": [""], "resources": [resource], "verbs": ["get"]}]})
}

#[tokio::test(start_paused = true)]
async fn a_sum_follows_its_parts() {
    let world = World::start().await;
    let selector = json!({"matchLabels": {PART: "true"}});
    world.fake.put(
        "clusterroles",
        json!({"metadata": {"name": "view"}, "aggregationRule": {"clusterRoleSelectors": [selector]}}),
    );
    let view = || -> List {
        let role = world.fake.get("clusterroles", "", "view").unwrap();
        role["rules"].as_array().into_iter().flatten().map(|rule| rule["resources"][0].clone()).collect()
    };
    world.fake.put("clusterroles", part("a", "pods"));
    world.fake.put("clusterroles", part("b", "nodes"));
    world.settle().await;
    assert_eq!(view(), ["pods", "nodes"]);
    world.fake.delete("clusterroles", "", "a", json!({}));
    world.settle().await;
    assert_eq!(view(), ["nodes"]);
    world.fake.put("clusterroles", part("c", "secrets"));
    world.settle().await;
    assert_eq!(view(), ["nodes", "secrets"]);
    world.fake.edit("clusterroles", "", "c", |role| role["metadata"]["labels"][PART] = json!("false"));
    world.settle().await;
    assert_eq!(view(), ["nodes"]);
    world.fake.edit("clusterroles", "", "view", |role| role["rules"][0]["resources"][0] = json!("*"));
    world.settle().await;
    assert_eq!(view(), ["nodes"]);
    world.stop().await;
}
