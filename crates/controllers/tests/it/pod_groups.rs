//! The Workloads and PodGroups of Jobs, and the protection of PodGroups.

use api::feature_gates::Gates;
use tree::{Value, json};

use crate::World;
use crate::fake::FakeServer;

async fn start(fake: FakeServer) -> World {
    World::of(fake, |config| {
        config.controllers = vec!["job".into(), "podgroup-protection-controller".into()];
        config.gates = Gates::parse("GenericWorkload=true,WorkloadWithJob=true").unwrap();
    })
    .await
}

fn job(name: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "n"}, "spec": {
        "parallelism": 3, "backoffLimit": 6, "selector": {"matchLabels": {"job": name}},
        "template": {"metadata": {"labels": {"job": name}},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}}})
}

fn only(world: &World, plural: &str) -> Value {
    let all = world.fake.list(plural);
    assert_eq!(all.len(), 1, "{plural}");
    all[0].clone()
}

/// The group that each pod names, or null.
fn groups_of_pods(world: &World) -> Vec<Value> {
    world.fake.list("pods").iter().map(|pod| pod["spec"]["schedulingGroup"]["podGroupName"].clone()).collect()
}

fn owner_kinds(object: &Value) -> Vec<&str> {
    let owners = object["metadata"]["ownerReferences"].as_array().unwrap();
    owners.iter().map(|owner| owner["kind"].as_str().unwrap()).collect()
}

/// The steps of a partial admission by Kueue.
#[tokio::test(start_paused = true)]
async fn a_gang_follows_the_parallelism_of_its_job() {
    let world = start(World::cluster()).await;
    let mut job = job("j");
    job["spec"]["suspend"] = json!(true);
    job["spec"]["scheduling"] = json!({"schedulingPolicy": {"gang": {}}, "disruptionMode": {"all": {}}});
    job["spec"]["template"]["spec"]["priorityClassName"] = json!("high");
    world.fake.put("jobs", job);
    world.settle().await;
    let (workload, group) = (only(&world, "workloads"), only(&world, "podgroups"));
    assert_eq!(workload["spec"]["controllerRef"], json!({"apiGroup": "batch", "kind": "Job", "name": "j"}));
    let expected = json!({
        "schedulingPolicy": {"gang": {"minCount": 3}}, "disruptionMode": {"all": {}}, "priorityClassName": "high",
        "workloadRef": {"workloadName": workload["metadata"]["name"], "templateName": "j-pgt-0"},
    });
    assert_eq!(group["spec"], expected);
    assert_eq!((owner_kinds(&workload), owner_kinds(&group)), (vec!["Job"], vec!["Job", "Workload"]));

    world.fake.edit("jobs", "n", "j", |job| {
        job["spec"]["suspend"] = json!(false);
        job["spec"]["parallelism"] = json!(2);
    });
    world.settle().await;
    let smaller = json!({"gang": {"minCount": 2}});
    assert_eq!(only(&world, "workloads")["spec"]["podGroupTemplates"][0]["schedulingPolicy"], smaller);
    assert_eq!(only(&world, "podgroups")["spec"]["schedulingPolicy"], smaller);
    assert_eq!(groups_of_pods(&world), vec![group["metadata"]["name"].clone(); 2]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_lagging_cache_neither_repeats_a_group_nor_leaves_it_out() {
    let world = start(World::cluster()).await;
    world.fake.mute("podgroups");
    world.fake.put("jobs", job("j"));
    world.settle().await;
    world.fake.edit("jobs", "n", "j", |job| job["spec"]["parallelism"] = json!(5));
    world.settle().await;
    let group = only(&world, "podgroups");
    assert_eq!(group["spec"]["schedulingPolicy"], json!({"basic": {}}));
    world.fake.unmute();
    world.fake.edit("podgroups", "n", group["metadata"]["name"].as_str().unwrap(), |_| ());
    world.settle().await;
    assert_eq!(groups_of_pods(&world), vec![group["metadata"]["name"].clone(); 5]);
    assert_eq!(world.fake.clashes(), 0);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn some_jobs_get_no_group() {
    let world = World::over(World::cluster(), &["job"]).await;
    world.fake.put("jobs", job("started-without-the-gate"));
    world.settle().await;
    assert_eq!(world.fake.watches("podgroups") + world.fake.watches("workloads"), 0);
    let fake = world.fake.clone();
    world.stop().await;
    let (mut child, mut own) = (job("child"), job("own"));
    child["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "batch/v1", "kind": "CronJob", "name": "c", "uid": "c", "controller": true}]);
    own["spec"]["template"]["spec"]["schedulingGroup"] = json!({"podGroupName": "mine"});
    fake.put("jobs", child);
    fake.put("jobs", own);
    let world = start(fake).await;
    assert_eq!((world.count("workloads"), world.count("podgroups"), world.count("pods")), (0, 0, 9));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_parent_can_delegate_the_group_to_its_job() {
    let world = start(World::cluster()).await;
    let templates = json!([{"name": "leader", "schedulingPolicy": {"basic": {}}},
        {"name": "workers", "schedulingPolicy": {"gang": {"minCount": 2}}}]);
    world.fake.mute("workloads");
    world.fake.put(
        "workloads",
        json!({"metadata": {"name": "w", "namespace": "n"}, "spec": {"podGroupTemplates": templates,
            "controllerRef": {"apiGroup": "example.com", "kind": "Widget", "name": "p"}}}),
    );
    let mut job = job("j");
    job["metadata"]["annotations"] = json!({"scheduling.k8s.io/group-template-name": "workers"});
    job["metadata"]["ownerReferences"] = json!([{"apiVersion": "example.com/v1", "kind": "Widget", "name": "p", "uid": "p", "controller": true}]);
    world.fake.put("jobs", job);
    world.settle().await;
    assert_eq!(world.count("pods"), 0, "the cache does not show the Workload yet");
    world.fake.unmute();
    world.fake.edit("workloads", "n", "w", |_| ());
    world.settle().await;
    let group = only(&world, "podgroups");
    assert_eq!(group["spec"]["schedulingPolicy"], json!({"gang": {"minCount": 2}}));
    assert_eq!(owner_kinds(&group), ["Job"]);
    assert_eq!(groups_of_pods(&world), vec![group["metadata"]["name"].clone(); 3]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_group_stays_until_its_pods_have_terminated() {
    let world = start(World::cluster()).await;
    let finalizers = ["scheduling.k8s.io/podgroup-protection"];
    world.fake.put(
        "podgroups",
        json!({"metadata": {"name": "g", "namespace": "n", "finalizers": finalizers},
            "spec": {"schedulingPolicy": {"basic": {}}}}),
    );
    for (name, group) in [("a", "g"), ("b", "g"), ("c", "other")] {
        let spec = json!({"containers": [], "schedulingGroup": {"podGroupName": group}});
        world.fake.put("pods", json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec}));
    }
    world.settle().await;
    world.fake.delete("podgroups", "n", "g", json!({}));
    world.fake.delete("pods", "n", "a", json!({}));
    world.settle().await;
    assert_eq!(world.count("podgroups"), 1);
    world.fake.edit("pods", "n", "b", |pod| pod["status"]["phase"] = json!("Succeeded"));
    world.settle().await;
    assert_eq!(world.count("podgroups"), 0);
    world.stop().await;
}
