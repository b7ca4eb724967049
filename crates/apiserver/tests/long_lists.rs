//! Objects with one list as long as a body allows get the answer of a short one, and one of a size that can be sent.
//!
//! Most of these took time or memory by the square of that length: minutes and gigabytes, which the time limit of a test ends.

use tree::{Value, json};

use crate::world::{Answer, World};

const PODS: &str = "/api/v1/namespaces/default/pods";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const MANY: usize = 30_000;

fn many(element: impl Fn(usize) -> Value) -> Value {
    (0..MANY).map(element).collect()
}

fn pod(container: Value, volumes: Value) -> Value {
    let mut pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [container], "volumes": volumes}});
    pod["spec"]["containers"][0]["name"] = "c".into();
    pod["spec"]["containers"][0]["image"] = "i".into();
    pod["spec"]["automountServiceAccountToken"] = false.into();
    pod
}

async fn world() -> World {
    let w = World::new().await;
    w.post("/api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "default"}})).await;
    w
}

/// Refused with this code, in at most the few mebibytes that a mebibyte of faults makes.
fn refused(answer: &Answer, code: u16) -> Value {
    let status = answer.json();
    assert_eq!(status["code"], code, "{:.300}", status["message"].as_str().unwrap_or_default());
    assert!(status.to_string().len() < 6 << 20, "{} bytes", status.to_string().len());
    status
}

#[tokio::test]
async fn of_very_many_faults_the_first_are_told() {
    let w = world().await;
    let finalizers = many(|n| format!("-{n}").into());
    let scopes = many(|n| format!("s{n}").into());
    let claims = json!({"resources": {"claims": many(|n| json!({"name": format!("a{n}")}))}});
    let mut claiming = pod(claims, json!([]));
    claiming["spec"]["resourceClaims"] = many(|n| json!({"name": format!("b{n}"), "resourceClaimName": "x"}));
    let devices = json!({
        "volumeMounts": many(|n| json!({"name": "a", "mountPath": format!("/a{n}")})),
        "volumeDevices": many(|n| json!({"name": "b", "devicePath": format!("/b{n}")})),
    });
    for (path, object, first) in [
        (MAPS, json!({"metadata": {"name": "m", "finalizers": finalizers}}), "metadata.finalizers"),
        (
            "/api/v1/namespaces/default/resourcequotas",
            json!({"metadata": {"name": "q"}, "spec": {"scopes": scopes}}),
            "spec.scopes",
        ),
        (
            "/apis/storage.k8s.io/v1/storageclasses",
            json!({"metadata": {"name": "s"}, "provisioner": "p", "allowedTopologies": many(|_| json!({}))}),
            "allowedTopologies[0].matchLabelExpressions",
        ),
        (PODS, claiming, "spec.containers[0].resources.claims[0]"),
        (PODS, pod(devices, json!([])), "spec.containers[0].volumeMounts[0].name"),
    ] {
        let status = refused(&w.post(path, object).await, 422);
        let causes = status["details"]["causes"].as_array().unwrap();
        assert_eq!(causes[0]["field"], first);
        assert_eq!(causes.last().unwrap()["message"], "Too many: further faults are not told", "{first}");
    }
}

#[tokio::test]
async fn of_warnings_about_pairs_the_first_are_told() {
    let w = world().await;
    let ports = json!({"ports": many(|_| json!({"containerPort": 80}))});
    let files = json!([{"name": "v", "configMap": {"name": "m", "items": many(|_| json!({"key": "k", "path": "a"}))}}]);
    for (pod, first) in [
        (
            pod(ports, json!([])),
            "spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]",
        ),
        (pod(json!({}), files), "overlapping paths"),
    ] {
        let answer = w.post(&format!("{PODS}?dryRun=All"), pod).await;
        answer.ok();
        let warning = answer.headers["warning"].to_str().unwrap();
        assert!(warning.contains(first), "{warning}");
    }
}

#[tokio::test]
async fn all_conflicts_are_counted_and_the_first_are_named() {
    let w = world().await;
    let apply = async |manager: &str| {
        let data: tree::Map =
            (0..MANY).map(|n| (tree::Text::from(format!("k{n}")), manager[..1].into())).collect();
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": data});
        let path = format!("{MAPS}/m?fieldManager={manager}");
        w.send("PATCH", &path, &[("content-type", "application/apply-patch+yaml")], map.to_string().into())
            .await
    };
    apply(&"a".repeat(128)).await.ok();
    let status = refused(&apply("b").await, 409);
    assert!(status["message"].as_str().unwrap().starts_with("Apply failed with 30000 conflicts: "));
    assert!((5_000..10_000).contains(&status["details"]["causes"].as_array().unwrap().len()));
}

#[tokio::test]
async fn an_apply_that_does_not_fit_its_type_says_that_it_has_more_faults() {
    let w = world().await;
    let data: tree::Map = (0..MANY).map(|n| (tree::Text::from(format!("k{n}")), json!([]))).collect();
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": data});
    let (path, headers) =
        (format!("{MAPS}/m?fieldManager=a"), [("content-type", "application/apply-patch+yaml")]);
    let status = refused(&w.send("PATCH", &path, &headers, map.to_string().into()).await, 500);
    let message = status["message"].as_str().unwrap();
    assert!(message.contains(".data.k0: ") && message.ends_with("\n  further faults are not told"));
    assert!(message.lines().count() < MANY);
}
