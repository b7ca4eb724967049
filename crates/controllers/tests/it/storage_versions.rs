//! StorageVersion entries of API servers that come and go.

use tree::{List, json};

use crate::World;

const NAME: &str = "apps.deployments";

async fn world(feature: bool) -> World {
    let fake = World::cluster();
    fake.put("namespaces", json!({"metadata": {"name": "kube-system"}}));
    for (id, component) in [("a", "kube-apiserver"), ("b", "kube-apiserver"), ("c", "another")] {
        let labels = json!({"apiserver.kubernetes.io/identity": component});
        fake.put("leases", json!({"metadata": {"name": id, "namespace": "kube-system", "labels": labels}}));
    }
    let servers = ["a", "b", "c", "d"]
        .map(|id| json!({"apiServerID": id, "encodingVersion": "apps/v1", "decodableVersions": ["apps/v1"]}));
    fake.put("storageversions", json!({"metadata": {"name": NAME}}));
    fake.edit("storageversions", "", NAME, |it| it["status"] = json!({"storageVersions": servers}));
    World::of(fake, |config| config.gates = crate::gate("StorageVersionAPI", feature)).await
}

fn servers(world: &World) -> List {
    let version = world.fake.get("storageversions", "", NAME).unwrap();
    let all = version["status"]["storageVersions"].as_array().unwrap();
    all.iter().map(|server| server["apiServerID"].clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn what_a_server_has_reported_goes_with_its_lease() {
    let world = world(true).await;
    assert_eq!(servers(&world), ["a", "b"]);
    world.fake.delete("leases", "kube-system", "a", json!({}));
    world.settle().await;
    assert_eq!(servers(&world), ["b"]);
    world.fake.delete("leases", "kube-system", "b", json!({}));
    world.settle().await;
    assert_eq!(world.count("storageversions"), 0);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nothing_goes_without_the_feature() {
    let world = world(false).await;
    assert_eq!(servers(&world), ["a", "b", "c", "d"]);
    world.stop().await;
}
