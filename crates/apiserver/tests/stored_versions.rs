//! Tests of objects that an earlier release stored in a version that is no longer the storage version. The
//! files are what Corten wrote to its store when it served v1.36.

use apimachinery::codec::protobuf::{envelope, put_bytes};
use tree::{Value, json};

use crate::gates::cluster;
use crate::world::World;

const SCHEDULING: &str = "/apis/scheduling.k8s.io/v1beta1/namespaces/default";
const V1ALPHA2: &str = "scheduling.k8s.io/v1alpha2";

async fn with_groups() -> World {
    cluster("GenericWorkload=true", "scheduling.k8s.io/v1beta1").await
}

/// Stores the bytes, reads them through the API, and checks that a write keeps the spec and status.
async fn open(w: &World, key: &str, stored: &[u8], path: &str) -> Value {
    w.store.put(etcd::Put::new(format!("/registry/{key}"), stored.to_vec())).await.unwrap();
    let read = w.get(path).await.ok();
    let (list, name) = path.rsplit_once('/').unwrap();
    assert_eq!(
        w.get(&format!("{list}?fieldSelector=metadata.name={name}")).await.ok()["items"][0]["spec"],
        read["spec"]
    );
    let change = json!({"apiVersion": read["apiVersion"], "kind": read["kind"], "metadata": {"name": name, "labels": {"a": "b"}}});
    let headers = [("content-type", "application/apply-patch+yaml")];
    w.send("PATCH", &format!("{path}?fieldManager=m"), &headers, change.to_string().into_bytes()).await.ok();
    let written = w.get(path).await.ok();
    assert_eq!((&written["spec"], &written["status"]), (&read["spec"], &read["status"]));
    read
}

#[tokio::test]
async fn groups_and_workloads_of_v1alpha2() {
    let w = with_groups().await;
    let stored = include_bytes!("data/podgroups-v1.36.pb");
    let group = open(&w, "podgroups/default/g", stored, &format!("{SCHEDULING}/podgroups/g")).await;
    assert_eq!(
        group["spec"],
        json!({"workloadRef": {"workloadName": "w", "templateName": "t"},
        "schedulingPolicy": {"gang": {"minCount": 2}}, "disruptionMode": {"single": {}}})
    );
    assert_eq!(group["status"]["conditions"][0]["type"], "PodGroupInitiallyScheduled");
    assert_eq!(group["metadata"]["uid"], "25c49004-f136-489a-b447-9be5d0a866b9");

    let stored = include_bytes!("data/workloads-v1.36.pb");
    let workload = open(&w, "workloads/default/w", stored, &format!("{SCHEDULING}/workloads/w")).await;
    assert_eq!(
        workload["spec"],
        json!({"controllerRef": {"apiGroup": "batch", "kind": "Job", "name": "j"}, "podGroupTemplates": [
        {"name": "t", "schedulingPolicy": {"gang": {"minCount": 2}}, "schedulingConstraints": null},
        {"name": "u", "schedulingPolicy": {"basic": {}}, "schedulingConstraints": null}]})
    );
}

fn field(tag: u16, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(tag, payload, &mut out);
    out
}

/// Upstream stores these fields with its alpha gates on.
#[tokio::test]
async fn every_field_of_v1alpha2_in_protobuf_and_json() {
    let w = with_groups().await;
    let old = json!({"schedulingPolicy": {"basic": {}}, "schedulingConstraints": {"topology": [{"key": "k"}]},
        "resourceClaims": [{"name": "c"}], "disruptionMode": "PodGroup", "priorityClassName": "high", "priority": 7});
    let message = [
        field(2, &field(1, b"")),
        field(3, &field(1, &field(1, b"k"))),
        field(4, &field(1, b"c")),
        field(5, b"PodGroup"),
        field(6, b"high"),
        vec![7 << 3, 7],
    ]
    .concat();
    let with = |more: Value| apimachinery::patch::merge::apply(old.clone(), more).unwrap();
    let all = json!({"all": {}});
    let reference = field(1, &field(1, &[field(1, b"w"), field(2, b"t")].concat()));
    for (kind, plural, spec_message, spec, expect) in [
        (
            "PodGroup",
            "podgroups",
            [reference, message.clone()].concat(),
            with(
                json!({"podGroupTemplateRef": {"workload": {"workloadName": "w", "podGroupTemplateName": "t"}}}),
            ),
            with(json!({"workloadRef": {"workloadName": "w", "templateName": "t"}, "disruptionMode": all})),
        ),
        (
            "Workload",
            "workloads",
            field(2, &[field(1, b"t"), message.clone()].concat()),
            json!({"podGroupTemplates": [with(json!({"name": "t"}))]}),
            json!({"podGroupTemplates": [with(json!({"name": "t", "disruptionMode": all}))]}),
        ),
    ] {
        let metadata = [field(1, b"a"), field(3, b"default"), field(5, b"u")].concat();
        let raw = [field(1, &metadata), field(2, &spec_message)].concat();
        let text = json!({"apiVersion": V1ALPHA2, "kind": kind, "metadata": {"name": "a", "namespace": "default", "uid": "u"}, "spec": spec});
        let (key, path) = (format!("{plural}/default/a"), format!("{SCHEDULING}/{plural}/a"));
        for stored in [envelope::wrap(V1ALPHA2, kind, &raw), text.to_string().into_bytes()] {
            assert_eq!(open(&w, &key, &stored, &path).await["spec"], expect);
        }
        // A message that is cut short is an error, not an object with fewer fields.
        let cut = envelope::wrap(V1ALPHA2, kind, &raw[..raw.len() - 1]);
        w.store.put(etcd::Put::new(format!("/registry/{key}"), cut)).await.unwrap();
        assert_eq!(w.get(&path).await.code, 500);
    }
}

#[tokio::test]
async fn a_taint_rule_of_v1alpha3() {
    let (w, stored) = (cluster("", "").await, include_bytes!("data/devicetaintrules-v1.36.pb"));
    let rule = open(&w, "devicetaintrules/r", stored, "/apis/resource.k8s.io/v1/devicetaintrules/r").await;
    assert_eq!(
        rule["spec"],
        json!({"deviceSelector": {"driver": "d.example.com"},
        "taint": {"key": "k", "value": "v", "effect": "NoSchedule", "timeAdded": "2027-01-09T15:50:12Z"}})
    );
}

/// These versions have the messages of their successors.
#[tokio::test]
async fn versions_that_v1_37_removed() {
    let w = cluster("", "").await;
    for (group, version, kind, plural, message, pointer) in [
        (
            "networking.k8s.io",
            "v1beta1",
            "ServiceCIDR",
            "servicecidrs",
            field(2, &field(1, b"x")),
            "/spec/cidrs/0",
        ),
        (
            "networking.k8s.io",
            "v1beta1",
            "IPAddress",
            "ipaddresses",
            field(2, &field(1, &field(4, b"x"))),
            "/spec/parentRef/name",
        ),
        (
            "storage.k8s.io",
            "v1beta1",
            "VolumeAttributesClass",
            "volumeattributesclasses",
            field(2, b"x"),
            "/driverName",
        ),
        (
            "certificates.k8s.io",
            "v1alpha1",
            "ClusterTrustBundle",
            "clustertrustbundles",
            field(2, &field(2, b"x")),
            "/spec/trustBundle",
        ),
    ] {
        let stored = envelope::wrap(
            &format!("{group}/{version}"),
            kind,
            &[field(1, &field(1, b"a")), message].concat(),
        );
        w.store.put(etcd::Put::new(format!("/registry/{plural}/a"), stored)).await.unwrap();
        let object = w.get(&format!("/apis/{group}/v1/{plural}/a")).await.ok();
        assert_eq!(object.pointer(pointer), Some(&json!("x")), "{kind}");
    }
}
