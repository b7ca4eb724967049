//! The plugin's results for pods, and its queueing hints.

use super::*;
use crate::cycle::Failure;
use crate::plugins::test::check_hint;

/// The scheduling message and the PostFilter message for a pod that fits nowhere.
fn refused(slices: &[Value], claims: &[Value], pod: Value) -> (String, String) {
    let handle = trial::handle();
    let mut trial = cluster(&handle, slices, claims);
    let pod = trial.pod(pod);
    let Trial { cluster, profile, decider, .. } = &mut trial;
    let Err(Failure::Unfit(diagnosis, state)) = decider.schedule(&pod, cluster, profile, 0) else {
        return Default::default();
    };
    let unfit = UnschedulablePod { state: &state, pod: &pod, cluster, diagnosis: &diagnosis, profile };
    let done = profile.plugins().next().unwrap().post_filter(&unfit);
    let message = diagnosis.to_string();
    (message.strip_prefix("0/2 nodes are available: ").unwrap_or(&message).to_owned(), done.message)
}

#[test]
fn claims_that_cannot_be_used() {
    let check = |claims: &[Value], pod: Value, expect: &str| {
        let nothing = String::new();
        assert_eq!(refused(&[slice("p", &["x"])], claims, pod), (expect.to_owned(), nothing));
    };
    check(&[], pod("p", &["c"]), "could not find ResourceClaim \"n/c\".");
    check(&[], pod("p", &["c"; 256]), "could not find ResourceClaim \"n/c\".");
    check(&[], pod("p", &["c"; 257]), "the pod has more than 256 resource claims.");
    let mut gone = claim("c", &[]);
    gone["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    check(&[gone], pod("p", &["c"]), "resourceclaim \"c\" is being deleted.");
    let mut made = pod("p", &[]);
    made["spec"]["resourceClaims"] = json!([{"name": "own", "resourceClaimTemplateName": "t"}]);
    check(&[], made.clone(), "pod \"n/p\": ResourceClaim not created yet.");
    made["status"] = json!({"resourceClaimStatuses": [{"name": "own", "resourceClaimName": "c"}]});
    let not_owner = "ResourceClaim n/c was not created for Pod n/p (Pod is not owner).";
    check(&[claim("c", &[])], made, not_owner);
}

#[test]
fn devices_in_the_way() {
    let check = |claim: Value, expect: (&str, &str)| {
        let (message, after) = refused(&[slice("p", &["x"])], &[claim], pod("p", &["c"]));
        assert_eq!((message.as_str(), after.as_str()), expect);
    };
    let on_c = |users: &[&str]| allocated(&claim("c", &["r"]), "c", &["x"], users);
    let far = "2 resourceclaim not available on the node.";
    check(on_c(&["q"]), (far, ""));
    check(on_c(&["p", "q"]), (far, ""));
    check(on_c(&["p"]), (far, "deallocation of ResourceClaim completed"));
    check(on_c(&[]), (far, "deallocation of ResourceClaim completed"));
    check(claim("c", &["r 2"]), ("2 cannot allocate all claims.", ""));
    // Devices that could not be prepared, and those that take too long: it is 1970.
    let waits = |since: &str, condition: &str| {
        let mut claim = allocated(&claim("c", &["r"]), "b", &["x"], &["p"]);
        let allocation = &mut claim["status"]["allocation"];
        allocation["allocationTimestamp"] = since.into();
        allocation["devices"]["results"][0]["bindingConditions"] = json!(["ready"]);
        allocation["devices"]["results"][0]["bindingFailureConditions"] = json!(["broken"]);
        let condition = json!({"type": condition, "status": "True", "reason": "R", "message": "",
            "lastTransitionTime": since});
        claim["status"]["devices"] =
            json!([{"driver": DRIVER, "pool": "b", "device": "x", "conditions": [condition]}]);
        claim
    };
    let (now, long_ago) = ("1970-01-01T00:00:00Z", "1969-12-31T23:00:00Z");
    check(waits(now, "other"), ("", ""));
    check(waits(long_ago, "ready"), ("", ""));
    check(waits(long_ago, "other"), (far, "deallocation of ResourceClaim completed"));
    check(waits(now, "broken"), (far, "deallocation of ResourceClaim completed"));
}

/// A device that is assumed for one pod is not given to another.
#[test]
fn decided_devices() {
    let handle = trial::handle();
    let claims = [claim("c", &["r"]), claim("d", &["r"])];
    let mut trial = cluster(&handle, &[slice("p", &["x"])], &claims);
    let [first, same, second] =
        [("p", "c"), ("s", "c"), ("q", "d")].map(|(name, claim)| trial.pod(pod(name, &[claim])));
    let id = trial.cluster.find("b").unwrap().id;
    let mut state = CycleState::default();
    let plugin = trial.profile.plugins().next().unwrap();
    plugin.pre_filter(&mut state, &first, &mut trial.cluster).unwrap();
    plugin.filter(&state, &first, trial.cluster.node(id), &trial.cluster).unwrap();
    plugin.reserve(&mut state, &first, trial.cluster.node(id)).unwrap();
    let nowhere = "0/2 nodes are available: 2 cannot allocate all claims.";
    assert_eq!(trial.schedule(&second, 0).unwrap_err(), nowhere);
    let waits = "0/2 nodes are available: resource claim n/c is in the process of being allocated.";
    assert_eq!(trial.schedule(&same, 0).unwrap_err(), waits);
    // Nor through another profile.
    assert_eq!(cluster(&handle, &[], &[]).schedule(&second, 0).unwrap_err(), nowhere);
    assert!(trial.profile.plugins().next().unwrap().unreserve(&mut state, &first, "b").is_none());
    assert!(trial.schedule(&second, 0).is_ok());
    assert!(trial.schedule(&same, 0).is_ok());
}

#[test]
fn a_claim_whose_decision_was_written_since_it_was_read_gets_no_second() {
    let handle = trial::handle();
    cluster(&handle, &[], &[claim("c", &["r"])]);
    let claims = Claims::of(&handle);
    let read = claims.get("n", "c").unwrap();
    assert!(!claims.is_being_allocated(&read));
    let mut written = ResourceClaim::clone(&read);
    written.metadata.resource_version = Some("1000".into());
    written.status.get_or_insert_default().allocation.get_or_insert_default();
    claims.wrote(&Arc::new(written));
    assert!(claims.is_being_allocated(&read));
}

#[test]
fn a_claim_that_is_named_twice_gets_its_devices_once() {
    let handle = trial::handle();
    let mut trial = cluster(&handle, &[slice("p", &["x", "y"])], &[claim("c", &["r"])]);
    let mut twice = pod("p", &["c", "c"]);
    twice["spec"]["resourceClaims"][1]["name"] = "again".into();
    let twice = trial.pod(twice);
    assert_eq!(shown(&find(&mut trial, &twice, "b").unwrap()), "x");
}

#[test]
fn a_claim_that_is_gone_when_its_write_returns_has_no_devices() {
    let handle = trial::handle();
    let claims = Claims::new(handle.informers.get());
    let written = allocated(&claim("c", &["r"]), "p", &["x"], &["p"]);
    claims.wrote(&Arc::new(tree::from_value::<ResourceClaim>(written).unwrap()));
    assert!(!claims.known().ledger.is_taken(&format!("{DRIVER}/p/x")));
}

/// A search times out, even if each node takes only a small part of the time.
#[test]
fn long_searches() {
    let handle = trial::handle();
    let mut trial = cluster(&handle, &[slice("p", &["x"])], &[claim("c", &["r"])]);
    let pod = trial.pod(pod("p", &["c"]));
    let plugin = trial.profile.plugins().next().unwrap();
    let mut state = CycleState::default();
    plugin.pre_filter(&mut state, &pod, &mut trial.cluster).unwrap();
    state.get::<ClaimsState>().unwrap().0.has_searched(Args::default().filter_timeout);
    let refused = plugin.filter(&state, &pod, trial.cluster.find("b").unwrap(), &trial.cluster).unwrap_err();
    assert_eq!(
        (refused.code, &*refused.message()),
        (Code::Error, "node b: timed out trying to allocate devices")
    );
}

/// This selector would fail if it were evaluated.
#[test]
fn no_selector_is_asked_when_the_time_is_over() {
    let handle = trial::handle();
    let request = format!(r#"r all ? device.attributes["{DRIVER}"].model == "big""#);
    let mut trial = cluster(&handle, &[slice("p", &["x"])], &[claim("c", &[&request])]);
    let pod = trial.pod(pod("p", &["c"]));
    let plugin = trial.profile.plugins().next().unwrap();
    let mut state = CycleState::default();
    plugin.pre_filter(&mut state, &pod, &mut trial.cluster).unwrap();
    state.get::<ClaimsState>().unwrap().0.has_searched(Args::default().filter_timeout);
    let refused = plugin.filter(&state, &pod, trial.cluster.find("b").unwrap(), &trial.cluster).unwrap_err();
    assert_eq!(&*refused.message(), "node b: timed out trying to allocate devices");
}

#[test]
fn too_many_devices_for_one_search() {
    let refused = "running \"DynamicResources\" filter plugin: the pod asks for more than 512 devices";
    for (count, request, expect) in [
        (16, "r 32", "2 cannot allocate all claims."),
        (17, "r 32", refused),
        (17, "r | many 32 | one", refused),
    ] {
        let claims: Vec<Value> = (0..count).map(|number| claim(&format!("c{number}"), &[request])).collect();
        check(&[slice("p", &["x"])], &claims, expect);
    }
}

#[test]
fn hints() {
    let handle = trial::handle();
    let (own, other) = (claim("c", &[]), claim("other", &[]));
    let trial = cluster(&handle, &[], &[own.clone(), other.clone()]);
    let plugin = trial.profile.plugins().next().unwrap();
    let check = |before: Option<&Value>, after: &Value, expect| {
        check_hint::<ResourceClaim>(plugin, &pod("p", &["c"]), before.cloned(), Some(after.clone()), expect);
    };
    let with = |claim: &Value| allocated(claim, "b", &["x"], &[]);
    check(None, &own, true);
    check(None, &other, false);
    check(Some(&own), &own, false);
    check(Some(&own), &with(&own), true);
    check(Some(&other), &with(&other), false);
    check(Some(&with(&other)), &other, true);
    // The hint fires for the pod's own claim, but not for those of other pods.
    let changed = |name: &str, claim: &str, expect| {
        let mut after = pod(name, &[claim]);
        after["metadata"]["uid"] = name.into();
        check_hint::<PodInfo>(plugin, &pod("p", &["c"]), None, Some(after), expect);
    };
    changed("p", "c", true);
    changed("p", "missing", false);
    changed("q", "c", false);
}

/// Earlier alternatives score higher, even for claims that are already allocated.
#[test]
fn scores() {
    let handle = trial::handle();
    let request = "r | one @net | two | three";
    let slices = [
        slice("p node=a driver=net.example.com", &["x"]),
        slice("q node=b", &["x"]),
        slice("s node=c", &["x", "y"]),
    ];
    let claims = [claim("c", &[request])];
    let mut trial = cluster(&handle, &slices, &claims);
    trial.set_node(&json!({"metadata": {"name": "c"}}));
    let pod = trial.pod(pod("p", &["c"]));
    let plugin = trial.profile.plugins().next().unwrap();
    let mut state = CycleState::default();
    plugin.pre_filter(&mut state, &pod, &mut trial.cluster).unwrap();
    let nodes = ["a", "b", "c"].map(|name| trial.cluster.find(name).unwrap().id);
    for node in nodes {
        plugin.filter(&state, &pod, trial.cluster.node(node), &trial.cluster).unwrap();
    }
    assert!(plugin.pre_score(&mut state, &pod, &nodes, &mut trial.cluster));
    let scores = nodes.map(|node| plugin.score(&state, &pod, trial.cluster.node(node), &trial.cluster));
    assert_eq!(scores, [8, 7, 7]);
}

/// Resources that a class provides: devices are allocated on nodes that lack the resource, and nothing on
/// others.
#[test]
fn extended_resources() {
    let asks = |name: &str| {
        let requests = json!({name: "2"});
        json!({"metadata": {"name": "p", "namespace": "n"},
            "spec": {"containers": [{"name": "c", "resources": {"requests": requests}}]}})
    };
    let check = |slices: &[Value], claims: &[Value], has: Value, resource: &str, expect: &str| {
        let handle = trial::handle();
        let mut trial = cluster(&handle, slices, claims);
        trial.set_node(&json!({"metadata": {"name": "a"}, "status": {"allocatable": has}}));
        let pod = trial.pod(asks(resource));
        let got = match trial.schedule(&pod, 0) {
            Err(why) => why.strip_prefix("0/2 nodes are available: ").unwrap_or(&why).to_owned(),
            Ok(node) => {
                let found = find(&mut trial, &pod, &node).unwrap();
                let results =
                    found.iter().flat_map(|found| found.devices.as_ref().unwrap().results.iter().flatten());
                let devices: Vec<String> =
                    results.map(|result| format!("{} {}", result.request, result.device)).collect();
                format!("{node}: {}", devices.join(", "))
            }
        };
        assert_eq!(got, expect, "{resource} {has}");
    };
    let two = || [slice("p", &["x", "y"])];
    let given = "b: container-0-request-0 x, container-0-request-0 y";
    check(&two(), &[], json!({}), "example.com/gpu", given);
    check(&two(), &[], json!({}), "deviceclass.resource.kubernetes.io/gpu", given);
    check(&[], &[], json!({"example.com/gpu": "2"}), "example.com/gpu", "a: ");
    check(&[], &[], json!({}), "example.com/gpu", "2 cannot allocate all claims.");
    // No class provides this resource.
    check(&[], &[], json!({}), "example.com/other", "a: ");
    let mut old = claim("old", &["r"]);
    old["metadata"]["annotations"] = json!({"resource.kubernetes.io/extended-resource-claim": "true"});
    old["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p", "controller": true}]);
    let stale = "2 cannot schedule extended resource claim.";
    check(&two(), &[old.clone()], json!({}), "example.com/gpu", stale);
    let (_, after) = refused(&two(), &[old], asks("example.com/gpu"));
    assert_eq!(after, "deletion of ResourceClaim completed");
}

#[test]
fn devices_count_where_nodes_are_ranked_by_an_extended_resource() {
    use crate::plugins::node_resources_balanced_allocation::NodeResourcesBalancedAllocation;
    use crate::plugins::node_resources_fit::NodeResourcesFit;

    let handle = trial::handle();
    let four = ["d0", "d1", "d2", "d3"];
    let slices = [slice("a node=a", &four), slice("b", &four), slice("net driver=net.example.com", &four)];
    let other = allocated(&claim("other", &["r 2"]), "b", &["d0", "d1"], &[]);
    cluster(&handle, &slices, &[other]);
    let gpu = json!({"name": "example.com/gpu"});
    let packing = json!({"scoringStrategy": {"type": "MostAllocated", "resources": [gpu.clone()]}});
    let fit = NodeResourcesFit::new(&handle, &packing).unwrap();
    let balanced =
        NodeResourcesBalancedAllocation::new(&handle, &json!({"resources": [{"name": "cpu"}, gpu]})).unwrap();
    let mut trial = Trial::new(vec![
        EnabledPlugin { plugin: Arc::new(fit), weight: 1 },
        EnabledPlugin { plugin: Arc::new(balanced), weight: 1 },
    ]);
    for name in ["a", "b"] {
        trial.set_node(
            &json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": "4", "pods": "9"}}}),
        );
    }
    let container = json!({"name": "c", "resources": {"requests": {"example.com/gpu": "1"}}});
    let pod = trial.pod(json!({"metadata": {"name": "p"}, "spec": {"containers": [container]}}));
    let scores = trial.scores(&pod, &["a", "b"]);
    assert_eq!(scores["NodeResourcesFit"], [25, 75]);
    assert_eq!(scores["NodeResourcesBalancedAllocation"], [68, 68]);
    assert_eq!(trial.schedule(&pod, 0).as_deref(), Ok("b"));
    // Deallocating devices changes no node. Both nodes now score the same, and the first is taken.
    Claims::of(&handle).known().ledger.show("other", None);
    assert_eq!(trial.schedule(&pod, 0).as_deref(), Ok("a"));
}
