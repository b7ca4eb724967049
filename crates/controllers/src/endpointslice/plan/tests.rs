use super::*;
use tree::{Value, json};

fn service(extra: Value) -> Service {
    let mut value = json!({"metadata": {"name": "s", "namespace": "n", "uid": "su", "labels": {"x": "y"}},
        "spec": {"clusterIP": "10.0.0.1", "ipFamilies": ["IPv4"], "selector": {"a": "b"},
            "ports": [{"name": "http", "port": 80, "targetPort": "web", "protocol": "TCP"}]}});
    for (key, entry) in extra.as_object().unwrap() {
        value["spec"][key] = entry.clone();
    }
    tree::from_value(value).unwrap()
}

fn pod(number: usize, ready: bool, port: i32) -> Arc<Pod> {
    Arc::new(
        tree::from_value(json!({
            "metadata": {"name": format!("p{number}"), "namespace": "n", "uid": format!("u{number:04}")},
            "spec": {"nodeName": "node", "hostname": "h", "subdomain": "s",
                "containers": [{"name": "c", "ports": [{"name": "web", "containerPort": port, "protocol": "TCP"}]}]},
            "status": {"phase": "Running", "podIP": format!("10.1.{}.{}", number / 250, number % 250),
                "podIPs": [{"ip": format!("10.1.{}.{}", number / 250, number % 250)}],
                "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]},
        }))
        .unwrap(),
    )
}

fn node(_: &str) -> Option<Arc<Node>> {
    let node = json!({"metadata": {"name": "node", "labels": {"topology.kubernetes.io/zone": "z"}}});
    Some(Arc::new(tree::from_value(node).unwrap()))
}

/// The writes for a plan without hints.
fn plan(
    service: &Service,
    pods: &[Arc<Pod>],
    node: impl Fn(&str) -> Option<Arc<Node>>,
    existing: &[Arc<EndpointSlice>],
) -> Changes {
    let plan = super::plan(service, pods, node, existing, 100);
    let mut all = Changes { delete: plan.delete, ..Changes::default() };
    for family in plan.families {
        let changes = changes(service, family, None);
        all.create.extend(changes.create);
        all.update.extend(changes.update);
        all.delete.extend(changes.delete);
    }
    all
}

/// Applies a plan as the API server would.
fn apply(plan: Changes, slices: &mut Vec<Arc<EndpointSlice>>, next: &mut usize) {
    slices.retain(|slice| !plan.delete.iter().any(|gone| gone.metadata.name == slice.metadata.name));
    for changed in plan.update {
        let place = slices.iter_mut().find(|slice| slice.metadata.name == changed.metadata.name);
        *place.unwrap() = Arc::new(changed);
    }
    for mut made in plan.create {
        *next += 1;
        made.metadata.name = Some(format!("s-{next}"));
        slices.push(Arc::new(made));
    }
}

fn text(plan: &Changes) -> String {
    let sizes = |slices: &[EndpointSlice]| -> Vec<usize> {
        slices.iter().map(|s| s.endpoints.as_ref().unwrap().len()).collect()
    };
    format!("+{:?} ~{:?} -{}", sizes(&plan.create), sizes(&plan.update), plan.delete.len())
}

#[test]
fn slices_over_time() {
    let service = service(json!({}));
    let (mut slices, mut next) = (Vec::new(), 0);
    let mut step = |pods: &[Arc<Pod>], expect: &str| {
        let plan = plan(&service, pods, node, &slices);
        assert_eq!(text(&plan), expect);
        apply(plan, &mut slices, &mut next);
        let settled = self::plan(&service, pods, node, &slices);
        assert_eq!(text(&settled), "+[] ~[] -0", "not settled after {expect}");
    };
    let pods = |range: std::ops::Range<usize>| range.map(|n| pod(n, true, 80)).collect::<Vec<_>>();
    step(&[], "+[0] ~[] -0");
    step(&pods(0..3), "+[] ~[3] -0");
    step(&pods(0..150), "+[100] ~[50] -0");
    step(&pods(1..151), "+[] ~[50] -0");
    step(&pods(1..151).into_iter().chain([pod(200, true, 8080)]).collect::<Vec<_>>(), "+[1] ~[] -0");
    step(&pods(1..2), "+[] ~[1] -2");
    step(&[], "+[] ~[0] -0");
}

/// Cases from upstream's `TestSyncService`.
#[test]
fn the_content_of_a_slice() {
    let plan = plan(&service(json!({"clusterIP": "None"})), &[pod(1, false, 8080)], node, &[]);
    assert_eq!(
        tree::to_value(&plan.create[0]).unwrap(),
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"generateName": "s-", "namespace": "n",
                "labels": {"x": "y", "kubernetes.io/service-name": "s", "service.kubernetes.io/headless": "",
                    "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"},
                "ownerReferences": [{"apiVersion": "v1", "kind": "Service", "name": "s", "uid": "su",
                    "controller": true, "blockOwnerDeletion": true}]},
            "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
            "endpoints": [{"addresses": ["10.1.0.1"], "hostname": "h", "nodeName": "node", "zone": "z",
                "conditions": {"ready": false, "serving": false, "terminating": false},
                "targetRef": {"kind": "Pod", "namespace": "n", "name": "p1", "uid": "u0001"}}]})
    );
}

#[test]
fn conditions() {
    let check = |publish: bool, ready: bool, terminating: bool, expect: [bool; 3]| {
        let mut pod = Pod::clone(&pod(1, ready, 80));
        pod.metadata.deletion_timestamp =
            terminating.then_some(api::meta::v1::Time(jiff::Timestamp::UNIX_EPOCH));
        let service = service(json!({"publishNotReadyAddresses": publish}));
        let plan = plan(&service, &[Arc::new(pod)], node, &[]);
        let conditions = plan.create[0].endpoints.as_ref().unwrap()[0].conditions.clone().unwrap();
        let got = [conditions.ready, conditions.serving, conditions.terminating].map(Option::unwrap);
        assert_eq!(got, expect);
    };
    check(false, true, false, [true, true, false]);
    check(false, true, true, [false, true, true]);
    check(false, false, false, [false, false, false]);
    check(true, false, true, [true, false, true]);
}

#[test]
fn pods_without_a_node_wait() {
    let (service, pods) = (service(json!({})), [pod(1, true, 80)]);
    let nowhere = |_: &str| None;
    assert_eq!(super::plan(&service, &pods, nowhere, &[], 100).left_out, [("p1".into(), "node".into())]);
    assert_eq!(text(&plan(&service, &pods, nowhere, &[])), "+[0] ~[] -0");
}

/// Each slice as `family:addresses`.
#[test]
fn families_and_owners() {
    let pod = |ips: Value| -> Arc<Pod> {
        let mut pod = Pod::clone(&pod(1, true, 80));
        pod.status.as_mut().unwrap().pod_ips = tree::from_value(ips).unwrap();
        Arc::new(pod)
    };
    let both = json!([{"ip": "10.0.0.9"}, {"ip": "fd00::9"}]);
    let made = |spec: Value, ips: &Value, existing: &[Arc<EndpointSlice>]| {
        let plan = plan(&service(spec), &[pod(ips.clone())], node, existing);
        let show = |slice: &EndpointSlice| {
            let addresses = slice.endpoints.iter().flatten().flat_map(|e| e.addresses.clone());
            format!("{}:{}", slice.address_type, addresses.collect::<Vec<_>>().join(","))
        };
        let made: Vec<_> = plan.create.iter().chain(&plan.update).map(show).collect();
        (made, plan.delete.len(), plan)
    };
    let check = |spec: Value, ips: &Value, expect: &[&str]| assert_eq!(made(spec, ips, &[]).0, expect);
    check(json!({"ipFamilies": ["IPv6"]}), &both, &["IPv6:fd00::9"]);
    check(json!({"ipFamilies": ["IPv4", "IPv6"]}), &both, &["IPv4:10.0.0.9", "IPv6:fd00::9"]);
    check(json!({"ipFamilies": ["IPv4", "IPv6"]}), &json!([{"ip": "10.0.0.9"}]), &["IPv4:10.0.0.9", "IPv6:"]);
    check(json!({"ipFamilies": null, "clusterIP": "fd00::1"}), &both, &["IPv6:fd00::9"]);
    check(json!({"ipFamilies": null, "clusterIP": "None"}), &both, &["IPv4:10.0.0.9", "IPv6:fd00::9"]);
    // Slices of a removed address family, of an earlier Service with this name, and slices that are being
    // deleted.
    let mut slices: Vec<EndpointSlice> = made(json!({"ipFamilies": ["IPv4", "IPv6"]}), &both, &[]).2.create;
    slices.iter_mut().enumerate().for_each(|(n, slice)| slice.metadata.name = Some(format!("s-{n}")));
    let shared = |slices: &[EndpointSlice]| slices.iter().cloned().map(Arc::new).collect::<Vec<_>>();
    let (changed, deleted, _) = made(json!({"ipFamilies": ["IPv4"]}), &both, &shared(&slices));
    assert_eq!((changed.len(), deleted), (0, 1));
    slices[0].metadata.owner_references.as_mut().unwrap()[0].uid = "older".into();
    let (changed, deleted, _) = made(json!({"ipFamilies": ["IPv4"]}), &both, &shared(&slices[..1]));
    assert_eq!((changed, deleted), (vec!["IPv4:10.0.0.9".to_owned()], 1));
    slices[0].metadata.deletion_timestamp = Some(api::meta::v1::Time(Timestamp::UNIX_EPOCH));
    let (changed, deleted, _) = made(json!({"ipFamilies": ["IPv4"]}), &both, &shared(&slices[..1]));
    assert_eq!((changed, deleted), (vec!["IPv4:10.0.0.9".to_owned()], 0));
}

#[test]
fn the_time_of_the_trigger() {
    let service = service(json!({}));
    let family = |existing: &[Arc<EndpointSlice>], pods: &[Arc<Pod>]| {
        super::plan(&service, pods, node, existing, 100).families.pop().unwrap()
    };
    let at = Timestamp::from_second(86400).unwrap();
    let mut made = changes(&service, family(&[], &[pod(1, true, 80)]), Some(at)).create.remove(0);
    assert_eq!(made.metadata.annotations.clone().unwrap()[LAST_CHANGE], "1970-01-02T00:00:00Z");
    made.metadata.name = Some("s-1".into());
    let changed = changes(&service, family(&[Arc::new(made)], &[pod(1, false, 80)]), None);
    assert_eq!(changed.update[0].metadata.annotations, None);
}
