//! An overview's work grows with the objects, and not with their square.

use tree::{Value, json};

use super::server::Recorded;
use super::{FIELD_READS, overview};
use crate::Cause;

/// The objects of one application, of which some are broken.
fn application(number: usize) -> Vec<Value> {
    let name = format!("{:08x}", (number as u32).wrapping_mul(0x9e37_79b9));
    let object = |api_version: &str, kind: &str, suffix: &str, mut object: Value| {
        (object["apiVersion"], object["kind"]) = (api_version.into(), kind.into());
        object["metadata"]["name"] = format!("{name}{suffix}").into();
        object["metadata"]["namespace"] = "many".into();
        object["metadata"]["uid"] = format!("{kind}{name}{suffix}").into();
        object
    };
    let labels = json!({"app": name.as_str(), "tier": "web"});
    let image = format!("registry.test/{name}:1");
    let waiting = json!({"waiting": {"reason": "ErrImagePull", "message": "not found"}});
    let pod = json!({
        "metadata": {"labels": labels.clone()},
        "spec": {"nodeName": name.as_str(), "containers": [{"name": "c", "image": image.as_str()}]},
        "status": {"phase": "Pending", "containerStatuses": [{"name": "c", "state": waiting}]},
    });
    let ready = json!([{"type": "Ready", "status": "True"}]);
    let mut node =
        object("v1", "Node", "", json!({"status": {"conditions": ready, "images": [{"names": ["other"]}]}}));
    node["metadata"]["namespace"] = "".into();
    let workload = json!({"spec": {"selector": {"matchLabels": labels.clone()}, "template": {"metadata": {"labels": labels}}}});
    let service = json!({"spec": {"selector": {"app": format!("{name}s"), "tier": "web"}}});
    let ingress = json!({"spec": {"defaultBackend": {"service": {"name": format!("{name}s"), "port": {"number": 80}}}}});
    let owner = json!({"kind": "CronJob", "uid": format!("CronJob{name}"), "controller": true});
    let claim = json!({"metadata": {"deletionTimestamp": "2020-01-01T00:00:00Z", "finalizers": ["kubernetes.io/pvc-protection"]}});
    vec![
        node,
        object("v1", "Pod", "", pod),
        object("apps/v1", "Deployment", "", workload),
        object("v1", "Service", "", service),
        object("networking.k8s.io/v1", "Ingress", "", ingress),
        object("batch/v1", "CronJob", "", json!({})),
        object("batch/v1", "Job", "-1", json!({"metadata": {"ownerReferences": [owner]}})),
        object("v1", "PersistentVolumeClaim", "", claim),
    ]
}

#[test]
fn ten_times_the_problems_take_about_ten_times_the_reads() {
    let [usual, large] = [30, 300].map(|count| {
        let mut state = Recorded::broken();
        state.objects = (0..count).flat_map(application).collect();
        FIELD_READS.set(0);
        let report = overview(&state, &[]);
        for (cause, hint) in [
            (Cause::SelectorMismatch, "if you meant those"),
            (Cause::MissingService, "if you meant"),
            (Cause::ImageName, ""),
            (Cause::Finalizer, ""),
        ] {
            let found = report.problems.iter().filter(|it| it.cause == cause && it.fix.text.contains(hint));
            assert_eq!(found.count(), count, "{cause:?}");
        }
        FIELD_READS.get()
    });
    // Binary searches grow a little.
    assert!(large < 13 * usual, "{usual} and {large}");
}
