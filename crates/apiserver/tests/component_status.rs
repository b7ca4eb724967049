//! Tests of ComponentStatus, which is not stored.

use tree::json;

use crate::{access, world::World};

const ALL: &str = "/api/v1/componentstatuses";

#[tokio::test]
async fn components_say_how_they_are() {
    let mut config = access::config(true);
    config.whole = true;
    let world = World::with(config);
    let well = json!([{"type": "Healthy", "status": "True", "message": "ok"}]);
    let one = |name: &str| json!({"metadata": {"name": name}, "conditions": well.clone()});
    let mut alone = one("scheduler");
    alone["kind"] = json!("ComponentStatus");
    alone["apiVersion"] = json!("v1");
    assert_eq!(world.get(&format!("{ALL}/scheduler")).await.ok(), alone);
    let (code, reason, message) = world.get(&format!("{ALL}/x")).await.fault();
    assert_eq!((code, &*reason, &*message), (404, "NotFound", "componentstatus \"x\" not found"));

    let list = world.get(ALL).await.ok();
    assert_eq!(list["kind"], "ComponentStatusList");
    assert_eq!(list["items"], json!([one("controller-manager"), one("scheduler"), one("etcd-0")]));
    let list = world.get(&format!("{ALL}?fieldSelector=metadata.name%3Detcd-0")).await.ok();
    assert_eq!(list["items"], json!([one("etcd-0")]));
    assert_eq!(world.get(&format!("{ALL}?labelSelector=a%3Db")).await.ok()["items"], json!([]));

    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = world.send("GET", ALL, &accept, Vec::new()).await.ok();
    let cells: Vec<_> =
        table["rows"].as_array().unwrap().iter().map(|row| row["cells"].to_string()).collect();
    assert_eq!(cells[1], r#"["scheduler","Healthy","ok",""]"#);
    let accept = [("accept", "application/vnd.kubernetes.protobuf")];
    let packed = world.send("GET", ALL, &accept, Vec::new()).await;
    assert!(packed.text.starts_with("k8s\0"));
}
