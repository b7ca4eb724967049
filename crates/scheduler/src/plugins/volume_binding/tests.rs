use std::sync::Mutex;

use bytes::Bytes;
use client::{Body, Client, Key, Transport, TransportError, full_body};
use futures::future::BoxFuture;
use kinds::volume_binding::SELECTED_NODE;
use tree::json;

use super::*;
use crate::framework::EnabledPlugin;
use crate::plugins::test::check_hint;
use crate::trial::{self, Trial};

/// Echoes each object with a newer version, and records it.
#[derive(Default)]
struct Server {
    written: Mutex<tree::List>,
}

impl Transport for Server {
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        let mut object: Value = serde_json::from_slice(request.body()).unwrap();
        object["metadata"]["resourceVersion"] = "20".into();
        self.written.lock().unwrap().push(object.clone());
        Box::pin(async move { Ok(http::Response::new(full_body(object.to_string()))) })
    }
}

fn claim(name: &str, more: &Value) -> Value {
    let mut claim = json!({"metadata": {"name": name, "namespace": "n", "uid": name, "resourceVersion": "10"},
        "spec": {"accessModes": ["RWO"], "storageClassName": "late", "resources": {"requests": {"storage": "5Gi"}}}});
    merge(&mut claim, more);
    claim
}

fn volume(name: &str, size: &str, more: &Value) -> Value {
    let mut volume = json!({"metadata": {"name": name, "resourceVersion": "10"}, "status": {"phase": "Available"},
        "spec": {"accessModes": ["RWO"], "storageClassName": "late", "capacity": {"storage": size}}});
    merge(&mut volume, more);
    volume
}

fn merge(into: &mut Value, more: &Value) {
    match (into, more) {
        (Value::Object(into), Value::Object(more)) => {
            more.iter().for_each(|(key, value)| merge(into.entry(key.clone()).or_insert(Value::Null), value));
        }
        (into, more) => *into = more.clone(),
    }
}

/// Node affinity for this host.
fn on(host: &str) -> Value {
    let term =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [host]}]});
    json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}})
}

fn bound_to(volume: &str) -> Value {
    json!({"metadata": {"annotations": {BIND_COMPLETED: "yes"}}, "spec": {"volumeName": volume}})
}

fn put<K: Kind>(handle: &Handle, object: Value) {
    let object = K::read(&object.to_string()).unwrap_or_else(|error| panic!("{object}: {error}"));
    handle.informers.get::<K>().store().put(Arc::new(object));
}

/// The classes: `late` waits for a pod and has no provisioner. `made` has one, for zones `a` and `b`. `small`
/// has one whose driver reports capacity. `now` binds immediately.
fn cluster(claims: &[Value], volumes: &[Value]) -> Handle {
    let handle = trial::handle();
    let class = |name: &str, provisioner: &str, mode: &str, topologies: Value| {
        put::<StorageClass>(
            &handle,
            json!({"metadata": {"name": name}, "provisioner": provisioner, "volumeBindingMode": mode,
                   "allowedTopologies": topologies}),
        );
    };
    let wait = "WaitForFirstConsumer";
    let zones = json!([{"matchLabelExpressions": [{"key": "zone", "values": ["a", "b"]}]}]);
    class("late", "kubernetes.io/no-provisioner", wait, json!([]));
    class("made", "driver", wait, zones);
    class("small", "tracked", wait, json!([]));
    class("now", "driver", "Immediate", json!([]));
    put::<CSIDriver>(&handle, json!({"metadata": {"name": "tracked"}, "spec": {"storageCapacity": true}}));
    for (zone, capacity, largest) in [("a", "100Gi", None), ("b", "1Gi", None), ("c", "100Gi", Some("1Gi"))] {
        put::<CSIStorageCapacity>(
            &handle,
            json!({"metadata": {"name": zone, "namespace": "n"}, "storageClassName": "small", "capacity": capacity,
                   "maximumVolumeSize": largest, "nodeTopology": {"matchLabels": {"zone": zone}}}),
        );
    }
    claims.iter().for_each(|claim| put::<PersistentVolumeClaim>(&handle, claim.clone()));
    volumes.iter().for_each(|volume| put::<PersistentVolume>(&handle, volume.clone()));
    handle
}

/// Names of claims, or `ephemeral:volume`.
fn pod(name: &str, claims: &str) -> Value {
    let volume = |word: &str| match word.split_once(':') {
        Some((_, volume)) => json!({"name": volume, "ephemeral": {"volumeClaimTemplate": {"spec": {}}}}),
        None => json!({"name": "v", "persistentVolumeClaim": {"claimName": word}}),
    };
    let volumes: tree::List = claims.split_whitespace().map(volume).collect();
    json!({"metadata": {"name": name, "namespace": "n"}, "spec": {"containers": [], "volumes": volumes}})
}

/// The trial has nodes `a`, `b` and `c`, each in the zone of its name.
fn trial(plugin: VolumeBinding) -> Trial {
    let mut trial = Trial::new(vec![EnabledPlugin { plugin: Arc::new(plugin), weight: 0 }]);
    for name in ["a", "b", "c"] {
        let labels = json!({"zone": name, "kubernetes.io/hostname": name});
        trial.set_node(&json!({"metadata": {"name": name, "labels": labels}}));
    }
    trial
}

/// The nodes where a pod fits, or why there is none.
fn check(claims: &[Value], volumes: &[Value], requested: &str, expect: &str) {
    let plugin = VolumeBinding::new(&cluster(claims, volumes), &Value::Null).unwrap();
    let mut trial = trial(plugin);
    let pod = trial.pod(pod("p", requested));
    let got = match trial.schedule(&pod, 0) {
        Err(why) => why.strip_prefix("0/3 nodes are available: ").unwrap_or(&why).to_owned(),
        Ok(_) => {
            let mut state = CycleState::default();
            let plugin = trial.profile.plugins().next().unwrap();
            drop(plugin.pre_filter(&mut state, &pod, &mut trial.cluster));
            let fits = |node: &&NodeInfo| plugin.filter(&state, &pod, node, &trial.cluster).is_ok();
            let names: Vec<_> =
                trial.cluster.nodes().filter(fits).map(|node| node.name.to_string()).collect();
            names.join(" ")
        }
    };
    assert_eq!(got, expect, "{requested}: {claims:?} {volumes:?}");
}

#[test]
fn a_claim_does_not_read_the_volumes_of_other_claims() {
    let reads = |others: usize| {
        let bound = |name: String| {
            volume(&name, "5Gi", &json!({"spec": {"claimRef": {"namespace": "n", "name": &*name}}}))
        };
        let mut volumes: Vec<Value> = (0..others).map(|number| bound(format!("v{number}"))).collect();
        volumes.push(volume("free", "5Gi", &on("b")));
        let mut trial =
            trial(VolumeBinding::new(&cluster(&[claim("c", &json!({}))], &volumes), &Value::Null).unwrap());
        let (pod, before) = (trial.pod(pod("p", "c")), client::objects_read());
        assert_eq!(trial.schedule(&pod, 0).as_deref(), Ok("b"));
        client::objects_read() - before
    };
    assert_eq!(reads(10), reads(100));
}

#[test]
fn claims_that_cannot_be_used() {
    let none = json!({});
    let one = |more: Value| [claim("c", &more)];
    check(&[], &[], "", "a b c");
    check(&[], &[], "c", "persistentvolumeclaim \"c\" not found.");
    let waiting = "waiting for ephemeral volume controller to create the persistentvolumeclaim \"p-own\".";
    check(&[], &[], "ephemeral:own", waiting);
    let not_owner = "PVC n/p-own was not created for pod n/p (pod is not owner).";
    check(&[claim("p-own", &none)], &[], "ephemeral:own", not_owner);
    let unbound = "pod has unbound immediate PersistentVolumeClaims.";
    check(&one(json!({"spec": {"storageClassName": "now"}})), &[], "c", unbound);
    check(&one(json!({"spec": {"storageClassName": ""}})), &[], "c", unbound);
    // Pre-bound by the user, and not yet bound by the controller.
    check(&one(json!({"spec": {"volumeName": "v"}})), &[volume("v", "5Gi", &none)], "c", unbound);
    let deleting = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    check(&one(deleting), &[], "c", "persistentvolumeclaim \"c\" is being deleted.");
    let lost = json!({"spec": {"volumeName": "v"}, "status": {"phase": "Lost"}});
    check(&one(lost), &[], "c", "persistentvolumeclaim \"c\" bound to non-existent persistentvolume \"v\".");
}

#[test]
fn bound_claims() {
    let bound = [claim("c", &bound_to("v"))];
    check(&bound, &[volume("v", "5Gi", &json!({}))], "c", "a b c");
    check(&bound, &[volume("v", "5Gi", &on("b"))], "c", "b");
    let nowhere = "3 node(s) didn't match PersistentVolume's node affinity.";
    check(&bound, &[volume("v", "5Gi", &on("d"))], "c", nowhere);
    let gone = "3 node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s).";
    check(&bound, &[], "c", gone);
    let own = json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p", "controller": true}]);
    let mut owned = claim("p-own", &bound_to("v"));
    owned["metadata"]["ownerReferences"] = own;
    check(&[owned], &[volume("v", "5Gi", &on("b"))], "ephemeral:own", "b");
}

#[test]
fn claims_that_wait_for_a_node() {
    let of = |class: &str| claim("c", &json!({"spec": {"storageClassName": class}}));
    let no_volume = "3 node(s) didn't find available persistent volumes to bind.";
    let late = [of("late")];
    check(&late, &[], "c", no_volume);
    check(&late, &[volume("v", "5Gi", &on("a")), volume("w", "9Gi", &on("c"))], "c", "a c");
    check(&late, &[volume("v", "4Gi", &on("a")), volume("w", "9Gi", &json!({}))], "c", "a b c");
    check(&late, &[volume("v", "5Gi", &json!({"spec": {"storageClassName": "now"}}))], "c", no_volume);
    // A volume that is pre-bound to the claim takes precedence.
    let mut mine = volume("v", "9Gi", &on("b"));
    mine["spec"]["claimRef"] = json!({"namespace": "n", "name": "c"});
    check(&late, &[mine, volume("w", "5Gi", &on("a"))], "c", "b");
    // Two claims need two volumes.
    let two = [of("late"), claim("d", &json!({}))];
    check(&two, &[volume("v", "5Gi", &on("a")), volume("w", "5Gi", &on("b"))], "c d", no_volume);
    check(&two, &[volume("v", "5Gi", &on("a")), volume("w", "5Gi", &json!({}))], "c d", "a");
    // Volumes can be provisioned where the class and the driver's capacity allow it.
    check(&[of("made")], &[], "c", "a b");
    check(&[of("small")], &[], "c", "a");
    let large = claim(
        "c",
        &json!({"spec": {"storageClassName": "small", "resources": {"requests": {"storage": "1Ti"}}}}),
    );
    check(&[large], &[], "c", "3 node(s) did not have enough free storage.");
    let selected = |class: &str, node: &str| {
        let selected = json!({"metadata": {"annotations": {SELECTED_NODE: node}}});
        let mut claim = of(class);
        merge(&mut claim, &selected);
        [claim]
    };
    check(&selected("made", "b"), &[], "c", "b");
    check(&selected("made", "c"), &[], "c", no_volume);
    let both = [claim("b", &bound_to("v")), of("late")];
    let reasons = "3 node(s) didn't find available persistent volumes to bind, 3 node(s) didn't match \
                   PersistentVolume's node affinity.";
    check(&both, &[volume("v", "5Gi", &on("d"))], "b c", reasons);
}

#[test]
fn too_many_claims_that_wait() {
    let made = [claim("c", &json!({"spec": {"storageClassName": "made"}}))];
    check(&made, &[], &"c ".repeat(256), "a b");
    check(&made, &[], &"c ".repeat(257), "the pod has more than 256 unbound claims.");
}

/// A pod that is reserved on node `a`.
struct ReservedPod {
    handle: Handle,
    trial: Trial,
    pod: Arc<PodInfo>,
    state: CycleState,
    server: Arc<Server>,
    binder: Arc<Binder>,
}

impl ReservedPod {
    fn new(claims: &[Value], volumes: &[Value], requested: &str) -> ReservedPod {
        let server = Arc::new(Server::default());
        let client = Client::new(server.clone(), "test");
        let handle = Handle { client, ..cluster(claims, volumes) };
        let plugin = VolumeBinding::new(&handle, &Value::Null).unwrap();
        let binder = plugin.binder.clone();
        let mut trial = trial(plugin);
        let pod = trial.pod(pod("p", requested));
        let mut state = CycleState::default();
        let plugin = trial.profile.plugins().next().unwrap();
        assert_eq!(plugin.pre_filter(&mut state, &pod, &mut trial.cluster), Ok(PreFilter::All));
        assert_eq!(plugin.reserve(&mut state, &pod, trial.cluster.find("a").unwrap()), Ok(()));
        ReservedPod { handle, trial, pod, state, server, binder }
    }

    fn plugin(&self) -> &dyn Plugin {
        self.trial.profile.plugins().next().unwrap()
    }

    /// Makes the informer show the claim as bound.
    fn bind(&self, name: &str, volume: &str, selected: &Value) {
        let mut claim = claim(name, &bound_to(volume));
        merge(&mut claim, &json!({"metadata": {"resourceVersion": "30", "annotations": selected}}));
        put::<PersistentVolumeClaim>(&self.handle, claim);
        binder::wake(&self.binder.awaited, &Key::new("n", name));
    }
}

/// A volume that is assumed for one pod is not given to another until it is released.
#[test]
fn promises() {
    let claims = [claim("c", &json!({})), claim("d", &json!({}))];
    let mut first = ReservedPod::new(&claims, &[volume("v", "5Gi", &on("a"))], "c");
    let second = first.trial.pod(pod("q", "d"));
    assert!(first.trial.schedule(&second, 0).is_err());
    let plugin = first.trial.profile.plugins().next().unwrap();
    plugin.unreserve(&mut first.state, &first.pod, "a");
    assert_eq!(first.trial.schedule(&second, 0).as_deref(), Ok("a"));
}

#[tokio::test(start_paused = true)]
async fn binding() {
    let claims = [claim("c", &json!({})), claim("d", &json!({"spec": {"storageClassName": "made"}}))];
    let begin = || {
        let reserved = ReservedPod::new(&claims, &[volume("v", "5Gi", &on("a"))], "c d");
        let step = reserved.plugin().pre_bind(&reserved.state, &reserved.pod, "a").unwrap();
        (reserved, step)
    };
    // The claims are never bound.
    let (reserved, step) = begin();
    let late = Err(Rejection::error(NAME, "binding volumes: context deadline exceeded"));
    assert_eq!(step.await, late);
    assert!(reserved.binder.awaited.lock().unwrap().is_empty());
    let written = reserved.server.written.lock().unwrap().clone();
    assert_eq!(written.len(), 2);
    assert_eq!(written[0]["spec"]["claimRef"]["uid"], "c");
    assert_eq!(written[1]["metadata"]["name"], "d");
    assert_eq!(written[1]["metadata"]["annotations"][SELECTED_NODE], "a");

    // The controller binds them later, or the provisioner gives up.
    let gives_up = Err(Rejection::error(NAME, "binding volumes: provisioning failed for PVC \"d\""));
    for (selected, expect) in [(json!({SELECTED_NODE: "a"}), Ok(())), (json!({}), gives_up)] {
        let (reserved, step) = begin();
        let act = async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            let mut bound = reserved.server.written.lock().unwrap()[0].clone();
            bound["metadata"]["resourceVersion"] = "30".into();
            put::<PersistentVolume>(&reserved.handle, bound);
            put::<PersistentVolume>(&reserved.handle, volume("made", "5Gi", &on("a")));
            reserved.bind("c", "v", &json!({}));
            tokio::time::sleep(Duration::from_secs(5)).await;
            reserved.bind("d", "made", &selected);
        };
        let (bound, ()) = tokio::join!(step, act);
        assert_eq!(bound, expect);
        assert!(reserved.binder.awaited.lock().unwrap().is_empty());
    }
}

#[test]
fn hints() {
    let plugin = VolumeBinding::new(&trial::handle(), &Value::Null).unwrap();
    let waiting = pod("p", "c ephemeral:own");
    for (name, expect) in [("c", true), ("p-own", true), ("d", false)] {
        check_hint::<PersistentVolumeClaim>(&plugin, &waiting, None, Some(claim(name, &json!({}))), expect);
    }
    let class = |zone: &str| {
        let topologies = json!([{"matchLabelExpressions": [{"key": "zone", "values": [zone]}]}]);
        Some(json!({"metadata": {"name": "s"}, "provisioner": "x", "allowedTopologies": topologies}))
    };
    let classes =
        |before, after, expect| check_hint::<StorageClass>(&plugin, &waiting, before, after, expect);
    classes(None, class("a"), true);
    classes(class("a"), class("b"), true);
    classes(class("a"), class("a"), false);
    let capacity = |size: &str, largest: Option<&str>| {
        Some(
            json!({"metadata": {"name": "s"}, "storageClassName": "x", "capacity": size, "maximumVolumeSize": largest}),
        )
    };
    let capacities =
        |before, after, expect| check_hint::<CSIStorageCapacity>(&plugin, &waiting, before, after, expect);
    capacities(None, capacity("1Gi", None), true);
    capacities(capacity("1Gi", None), capacity("2Gi", None), true);
    capacities(capacity("2Gi", None), capacity("1Gi", None), false);
    capacities(capacity("1Gi", Some("1Gi")), capacity("2Gi", Some("1Gi")), false);
    let driver =
        |tracked: bool| Some(json!({"metadata": {"name": "d"}, "spec": {"storageCapacity": tracked}}));
    check_hint::<CSIDriver>(&plugin, &waiting, driver(true), driver(false), true);
    check_hint::<CSIDriver>(&plugin, &waiting, driver(false), driver(true), false);
}

/// The scores of nodes `a`, `b` and `c` for a pod with these claims, and the best nodes.
fn scores(handle: &Handle, args: &Value, claims: &str) -> (Vec<i64>, String) {
    let mut trial = trial(VolumeBinding::new(handle, args).unwrap());
    let plugin = Arc::new(VolumeBinding::new(handle, args).unwrap());
    trial.profile =
        crate::framework::Profile::new("s", vec![EnabledPlugin { plugin: plugin.clone(), weight: 1 }]);
    let (pod, mut state) = (trial.pod(pod("p", claims)), CycleState::default());
    plugin.pre_filter(&mut state, &pod, &mut trial.cluster).unwrap();
    let score = |name: &str| plugin.score(&state, &pod, trial.cluster.find(name).unwrap(), &trial.cluster);
    let scores = ["a", "b", "c"].map(score).into();
    let best: std::collections::BTreeSet<_> = (0..6).map(|tie| trial.schedule(&pod, tie).unwrap()).collect();
    (scores, Vec::from_iter(best).join(" "))
}

#[test]
fn nodes_are_scored_by_free_storage() {
    let small = json!({"spec": {"storageClassName": "small"}});
    let claims = [claim("x", &small), claim("y", &small), claim("disk", &json!({}))];
    let mut handle = cluster(&claims, &[volume("one", "5Gi", &on("a")), volume("two", "20Gi", &on("b"))]);
    put::<CSIStorageCapacity>(
        &handle,
        json!({"metadata": {"name": "b", "namespace": "n"}, "storageClassName": "small", "capacity": "10Gi",
               "nodeTopology": {"matchLabels": {"zone": "b"}}}),
    );
    let check = |handle: &Handle, args: &Value, claims: &str, expect: [i64; 3], best: &str| {
        assert_eq!(scores(handle, args, claims), (expect.into(), best.to_owned()), "{claims} with {args}");
    };
    check(&handle, &Value::Null, "x", [95, 50, 0], "a");
    check(&handle, &Value::Null, "x y", [90, 0, 0], "a");
    // An existing volume decides alone.
    check(&handle, &Value::Null, "disk x", [0, 75, 0], "b");
    let packing = json!({"shape": [{"utilization": 0, "score": 0}, {"utilization": 100, "score": 10}]});
    check(&handle, &packing, "x", [5, 50, 0], "b");
    handle.gates = api::feature_gates::Gates::parse("StorageCapacityScoring=false").unwrap();
    check(&handle, &Value::Null, "x", [0, 0, 0], "a b");
}
