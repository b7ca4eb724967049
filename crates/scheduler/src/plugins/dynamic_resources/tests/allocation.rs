//! Cases from upstream's `allocatortesting`, as far as their feature gates are on.

use super::*;
use crate::plugins::dynamic_resources::pools::Inventory;

const NOWHERE: &str = "2 cannot allocate all claims.";

fn large(least: &str) -> String {
    format!(r#"device.capacity["{DRIVER}"].memory.compareTo(quantity("{least}")) >= 0"#)
}

#[test]
fn devices_for_requests() {
    let one = || [claim("c", &["r"])];
    let three = [slice("p", &["x mem=8Gi", "y mem=16Gi model=big version=1.2.0", "z mem=8Gi"])];
    check(&three, &one(), "b: x");
    check(&three, &[claim("c", &["r 2"])], "b: x+y");
    check(&three, &[claim("c", &["r 4"])], NOWHERE);
    check(&[], &one(), NOWHERE);
    check(&[slice("p driver=net.example.com", &["x"])], &one(), NOWHERE);
    check(&three, &[claim("c", &["r @tpu"])], "request r: device class tpu does not exist.");
    check(&three, &[claim("c", &[])], "a: ");
    // Selectors.
    let selected = |expression: &str| [claim("c", &[&format!("r ? {expression}")])];
    check(&three, &selected(&large("10Gi")), "b: y");
    let model = format!(
        r#""model" in device.attributes["{DRIVER}"] && device.attributes["{DRIVER}"].model == "big""#
    );
    check(&three, &selected(&model), "b: y");
    let newer = format!(r#"device.attributes["{DRIVER}"].version.isGreaterThan(semver("1.1.0"))"#);
    let version = format!(r#""version" in device.attributes["{DRIVER}"] && {newer}"#);
    check(&three, &selected(&version), "b: y");
    check(&three, &selected(r#""x" in device.attributes["unknown"]"#), NOWHERE);
    let error = "running \"DynamicResources\" filter plugin: claim n/c: selector #0 on device gpu.example.com/p/x: \
                 CEL runtime error: no such key: model. consider using CEL optional chaining (.? followed by \
                 orValue()) or guarding the check with has() for optional fields";
    let absent = format!(r#"device.attributes["{DRIVER}"].model == "big""#);
    check(&three, &selected(&absent), error);
    // Different requests and claims do not get the same device.
    let two = claim("c", &["r", "s"]);
    check(&three, &[two.clone(), claim("d", &["r"])], "b: x+y z");
    check(&[slice("p", &["x"])], &[two], NOWHERE);
    // The first choice is given up for the sake of the next request, or claim.
    let large_first = [slice("p", &["big mem=2Gi", "small mem=1Gi"])];
    let (any, big) = (format!("r ? {}", large("1Gi")), format!("s ? {}", large("2Gi")));
    check(&large_first, &[claim("c", &[&any, &big])], "b: small+big");
    check(&large_first, &[claim("c", &[&any]), claim("d", &[&big])], "b: small big");
    // Pools are tried in order of their names, however they are split into slices.
    let pools = [slice("q", &["x"]), slice("p of=2", &["z"]), slice("p of=2", &["y", "x"])];
    check(&pools, &[claim("c", &["r 4"])], "b: z+y+x+x");
}

#[test]
fn all_devices() {
    let all = || claim("c", &["r all"]);
    let two = [slice("p", &["x", "y"])];
    check(&two, &[all()], "b: x+y");
    check(&[slice("p", &[])], &[all()], NOWHERE);
    check(&[], &[all()], NOWHERE);
    check(&two, &[claim("c", &["r all", "s"])], NOWHERE);
    let others = [slice("p", &["x", "y"]), slice("n driver=net.example.com", &["e"])];
    check(&others, &[claim("c", &["s @net", "r all"])], "b: e+x+y");
    // In use or not.
    let other = allocated(&claim("other", &[]), "p", &["x"], &["q"]);
    check(&two, &[all(), other.clone()], NOWHERE);
    check(&two, &[claim("c", &["r all admin"]), other], "b: x+y");
    let updated = "running \"DynamicResources\" filter plugin: claim n/c, request r: asks for all devices, but resource \
                   pool gpu.example.com/p is currently ";
    check(&[slice("p of=2", &["x"])], &[all()], &format!("{updated}being updated"));
    check(&[slice("p", &["x", "x"])], &[all()], &format!("{updated}invalid"));
    // Only those of the node.
    check(&[slice("p of=2", &["x"]), slice("p of=2 node=far", &["y"])], &[all()], "b: x");
    let differ = "running \"DynamicResources\" filter plugin: claim n/c, request r: cannot add device \
                  gpu.example.com/p/y because a claim constraint would not be satisfied";
    check(&[slice("p", &["x numa=0", "y numa=1"])], &[claim("c", &["r all", "same numa"])], differ);
}

#[test]
fn administrators() {
    let two = [slice("p", &["x", "y"])];
    let other = allocated(&claim("other", &[]), "p", &["x"], &["q"]);
    check(&two, &[claim("c", &["r"]), other.clone()], "b: y");
    check(&two, &[claim("c", &["r admin"]), other.clone()], "b: x");
    check(&two, &[claim("c", &["r admin 2"]), other], "b: x+y");
    // Devices with admin access remain free for other claims, including other admin claims.
    check(&two, &[claim("c", &["r"]), allocated(&claim("other", &[]), "p", &["x!"], &["q"])], "b: x");
    check(&two, &[claim("c", &["r admin"]), claim("d", &["r admin"])], "b: x x");
    check(&two, &[claim("c", &["r"]), claim("d", &["r admin"])], "b: x x");
    check(&two, &[claim("c", &["r admin", "s admin all"])], NOWHERE);
}

#[test]
fn constraints() {
    let numa = [slice("p", &["x numa=0", "y numa=1", "z numa=0"])];
    check(&numa, &[claim("c", &["r 2", "same numa"])], "b: x+z");
    check(&numa, &[claim("c", &["r 3", "same numa"])], NOWHERE);
    check(&numa, &[claim("c", &["r 2", "distinct numa"])], "b: x+y");
    check(&numa, &[claim("c", &["r 3", "distinct numa"])], NOWHERE);
    check(&numa, &[claim("c", &["r", "s", "t", "same numa r t"])], "b: x+y+z");
    check(&numa, &[claim("c", &["r", "s", "t", "distinct numa r s"])], "b: x+y+z");
    for (one, other) in [("0", "1"), ("a", "b"), ("true", "false"), ("1.0.0", "1.0.1"), ("1", "a")] {
        let devices = [format!("x it={one}"), format!("y it={other}"), "z".to_owned()];
        let devices = [slice("p", &devices.iter().map(String::as_str).collect::<Vec<_>>())];
        check(&devices, &[claim("c", &["r 2", "same it"])], NOWHERE);
        check(&devices, &[claim("c", &["r 2", "distinct it"])], "b: x+y");
        check(&devices, &[claim("c", &["r 3"])], "b: x+y+z");
    }
    // One constraint is met at first, the other only later.
    let retry = [slice("p", &["x version=1.0.0 it=a", "y version=2.0.0 it=b", "z version=3.0.0 it=b"])];
    check(&retry, &[claim("c", &["r", "s", "same version r", "same it"])], "b: y+z");
}

#[test]
fn alternatives() {
    let choice = |first: &str, second: &str| [claim("c", &[&format!("r | {first} | {second}")])];
    let two = [slice("p", &["x", "y"])];
    check(&two, &choice("two 2", "one 1"), "b: two:x+two:y");
    check(&[slice("p", &["x"])], &choice("two 2", "one 1"), "b: one:x");
    check(&[], &choice("two 2", "one 1"), NOWHERE);
    check(&two, &choice("all all", "one 1"), "b: all:x+all:y");
    check(&two, &choice("net all @net", "one 1"), "b: one:x");
    check(&two, &choice("many 500", "one 1"), "b: one:x");
    // The node with the better alternative is the better node.
    let nodes = [slice("p node=a", &["x"]), slice("q", &["x", "y"])];
    check(&nodes, &choice("two 2", "one 1"), "b: two:x+two:y");
    // Constraints mean all alternatives of a request, or one.
    let numa = [slice("p", &["x numa=0 mem=1Gi", "y numa=1 mem=2Gi", "z numa=0 mem=2Gi"])];
    let big = format!("s | big ? {} | any", large("2Gi"));
    check(&numa, &[claim("c", &["r", &big, "same numa r s"])], "b: x+big:z");
    check(&numa, &[claim("c", &["r", &big, "distinct numa r s/big"])], "b: x+big:y");
}

#[test]
fn limits() {
    let many: Vec<String> = (0..64).map(|number| format!("d{number:02}")).collect();
    let many = [slice("p", &many.iter().map(String::as_str).collect::<Vec<_>>())];
    let too_many = |count: usize| {
        format!(
            "running \"DynamicResources\" filter plugin: claim n/c: number of requested devices {count} exceeds the \
             claim limit of 32"
        )
    };
    check(&many, &[claim("c", &["r 500"])], &too_many(500));
    check(&many, &[claim("c", &["r 32", "s"])], &too_many(33));
    check(&[], &[claim("c", &["r 32"])], NOWHERE);
    // Alternatives are given up for the limit, at once and not device by device.
    let half = |request: &str| format!("{request} | most 31 | few 2");
    let all: Vec<String> = (0..2).map(|number| format!("few:d{number:02}")).collect();
    let first: Vec<String> = (0..31).map(|number| format!("most:d{number:02}")).collect();
    let expect = format!("b: {}+{}", all.join("+"), "few:d02+few:d03");
    check(&many, &[claim("c", &[&half("r"), &half("s")])], &expect);
    check(&many, &[claim("c", &[&half("r")])], &format!("b: {}", first.join("+")));
}

#[test]
fn taints() {
    let tainted = [slice("p", &["x taint=sick", "y"])];
    check(&tainted, &[claim("c", &["r"])], "b: y");
    check(&tainted, &[claim("c", &["r ~sick"])], "b: x");
    check(&tainted, &[claim("c", &["r ~other"])], "b: y");
    check(&tainted, &[claim("c", &["r admin"])], "b: y");
    check(&tainted, &[claim("c", &["r all"])], NOWHERE);
    check(&tainted, &[claim("c", &["r | one | two ~sick"])], "b: one:y");
}

#[test]
fn taint_rules() {
    let check = |selector: Value, request: &str, expect: &str| {
        let handle = trial::handle();
        let spec = json!({"deviceSelector": selector, "taint": {"key": "sick", "effect": "NoExecute"}});
        put::<DeviceTaintRule>(&handle, &json!({"metadata": {"name": "rule"}, "spec": spec}));
        let claims = [claim("c", &[request])];
        let mut trial = cluster(&handle, &[slice("p", &["x", "y"]), slice("q", &["z"])], &claims);
        let pod = pod_with(&trial, &claims);
        let got = find(&mut trial, &pod, "b").map(|found| shown(&found)).unwrap_or_default();
        assert_eq!(got, expect, "{selector}");
    };
    check(json!({"device": "x"}), "r", "y");
    check(json!({"driver": DRIVER, "pool": "p", "device": "x"}), "r", "y");
    check(json!({"pool": "p"}), "r", "z");
    check(json!({"pool": "q", "device": "x"}), "r", "x");
    check(json!({"driver": "other"}), "r", "x");
    check(json!({}), "r", "");
    check(json!({}), "r ~sick", "x");
    check(json!(null), "r", "x");
}

#[test]
fn fractional_shares() {
    for (gate, expect) in [(true, "x=300m"), (false, "x=1")] {
        let gates = api::feature_gates::Gates::parse(&format!("DRAFractionalCapacityRange={gate}")).unwrap();
        let (handle, claims) = (Handle { gates, ..trial::handle() }, [claim("c", &["r mem=250m"])]);
        let mut trial = cluster(&handle, &[slice("p", &["x shared mem=1 policy=200m/200m/100m/1"])], &claims);
        let pod = pod_with(&trial, &claims);
        assert_eq!(shown(&find(&mut trial, &pod, "b").unwrap()), expect);
    }
}

#[test]
fn partitions() {
    let parts =
        |devices: &[&str], has: &str| [slice("p of=2", devices), slice(&format!("p of=2 has={has}"), &[])];
    let gpu = ["whole takes=g:4", "half takes=g:2", "other takes=g:2"];
    let two = || claim("c", &["r 2"]);
    check(&parts(&gpu, "g:4"), &[two()], "b: half+other");
    let taken = |device: &str| allocated(&claim("other", &[]), "p", &[device], &["q"]);
    check(&parts(&gpu, "g:4"), &[two(), taken("half")], NOWHERE);
    check(&parts(&gpu, "g:4"), &[claim("c", &["r"]), taken("half")], "b: other");
    // More is in use than there is.
    check(&parts(&gpu, "g:3"), &[claim("c", &["r"]), taken("whole")], NOWHERE);
    check(&parts(&["x takes=g:2", "y takes=h:2", "z takes=h:1"], "g:2,h:2"), &[two()], "b: x+y");
    // Also by devices that only other nodes reach.
    let mut far = parts(&["half takes=g:2"], "g:4").to_vec();
    far.iter_mut().for_each(|slice| slice["spec"]["pool"]["resourceSliceCount"] = json!(3));
    far.push(slice("p of=3 node=far", &["far takes=g:3"]));
    check(&far, &[claim("c", &["r"])], "b: half");
    check(&far, &[claim("c", &["r"]), taken("far")], NOWHERE);
    // The counters may be in a slice for another node.
    let apart = [slice("p of=2", &gpu), slice("p of=2 node=far has=g:4", &[])];
    check(&apart, &[two()], "b: half+other");
    let invalid = "1 cannot allocate all claims, 1 invalid resource pools were encountered.";
    check(&[slice("p", &["x takes=g:1"])], &[claim("c", &["r"])], invalid);
    check(&parts(&["x takes=h:1"], "g:4"), &[claim("c", &["r"])], invalid);
    check(&parts(&["x"], "g:4,g:4"), &[claim("c", &["r"])], invalid);
}

#[test]
fn pools() {
    let one = || [claim("c", &["r"])];
    let invalid = "1 cannot allocate all claims, 1 invalid resource pools were encountered.";
    check(&[slice("p", &["x", "x"])], &one(), invalid);
    check(&[slice("p", &["x", "x"]), slice("q", &["y"])], &one(), "b: y");
    check(&[slice("p of=2", &["x"])], &one(), NOWHERE);
    // A newer generation replaces the older one once it appears.
    check(&[slice("p", &["x"]), slice("p gen=2", &["y"])], &one(), "b: y");
    check(&[slice("p of=2", &["x"]), slice("p of=2 gen=2", &["y"])], &one(), NOWHERE);
    check(&[slice("p of=2", &["x"]), slice("p of=2 gen=2 node=far", &["y"])], &one(), NOWHERE);
    check(&[slice("p", &["x"]), slice("p gen=2 node=far", &["y"])], &one(), "b: x");
    // Which nodes can reach the devices.
    check(&[slice("p node=*", &["x"])], &one(), "a: x");
    check(&[slice("p node=zone:b", &["x"])], &one(), "b: x");
    check(&[slice("p node=zone:c", &["x"])], &one(), NOWHERE);
    let each = [slice("p node=each", &["x node=far", "y node=b", "z node=a"])];
    check(&each, &[claim("c", &["r all"]), claim("d", &[])], "a: z ");
    check(&each, &[claim("c", &["r 2"])], NOWHERE);
    // Devices with binding conditions come last.
    check(&[slice("p", &["x waits=ready"]), slice("q", &["y"])], &one(), "b: y");
    check(&[slice("p", &["x waits=ready"])], &one(), "b: x");
}

#[test]
fn shares() {
    let wants = |name: &str, amount: &str| claim(name, &[&format!("r mem={amount}")]);
    let shared = || [slice("p", &["x shared mem=4", "y shared mem=4"])];
    check(&shared(), &[wants("c", "2"), wants("d", "2")], "b: x=2 x=2");
    check(&shared(), &[wants("c", "3"), wants("d", "2")], "b: x=3 y=2");
    check(&shared(), &[wants("c", "5")], NOWHERE);
    check(&shared(), &[claim("c", &["r"]), claim("d", &["r"])], "b: x=4 y=4");
    let other = |share: &str| allocated(&claim("other", &[]), "p", &[share], &["q"]);
    check(&shared(), &[wants("c", "2"), other("x=2")], "b: x=2");
    check(&shared(), &[wants("c", "2"), other("x=3")], "b: y=2");
    check(&shared(), &[wants("c", "2"), other("x")], "b: y=2");
    // All means every device that is large enough, not every one that has enough left.
    check(&shared(), &[claim("c", &["r all mem=2"]), other("x=2")], "b: x=2+y=2");
    check(&shared(), &[claim("c", &["r all mem=2"]), other("x=3")], NOWHERE);
    // The minimum and the step of a capacity request.
    let steps = [slice("p", &["x shared mem=10 policy=2/2/2/4"])];
    check(&steps, &[claim("c", &["r"]), wants("d", "3"), wants("e", "1")], "b: x=2 x=4 x=2");
    check(&steps, &[wants("c", "6")], NOWHERE);
    // An exclusive device only needs enough capacity.
    let whole = [slice("p", &["x mem=2", "y mem=4"])];
    check(&whole, &[wants("c", "3"), wants("d", "1")], "b: y x");
    check(&[slice("p", &["x"])], &[wants("c", "1")], NOWHERE);
    // The same device twice is not distinct.
    let same = [slice("p", &["x shared mem=4 it=a"])];
    check(&same, &[claim("c", &["r mem=1", "s mem=1"])], "b: x=1+x=1");
    check(&same, &[claim("c", &["r mem=1", "s mem=1", "distinct it"])], NOWHERE);
    // A shared device consumes its counters only once.
    let parts = [slice("p of=2", &["x shared mem=4 takes=g:2"]), slice("p of=2 has=g:2", &[])];
    check(&parts, &[wants("c", "1"), wants("d", "1")], "b: x=1 x=1");
    check(&parts, &[wants("c", "1"), other("x=1")], "b: x=1");
}

#[test]
fn results() {
    let check = |slices: &[Value], claim: Value, expect: Value| {
        let handle = trial::handle();
        let mut trial = cluster(&handle, slices, std::slice::from_ref(&claim));
        let pod = trial.pod(pod("p", &["c"]));
        let got = tree::to_value(&find(&mut trial, &pod, "b").unwrap()[0]).unwrap();
        for (name, expect) in expect.as_object().unwrap() {
            assert_eq!(got.pointer(name).unwrap_or(&Value::Null), expect, "{name}: {got}");
        }
    };
    let term = |field: &str, key: &str| json!([{field: [{"key": key, "operator": "In", "values": ["b"]}]}]);
    let node = "/nodeSelector/nodeSelectorTerms";
    check(&[slice("p", &["x"])], claim("c", &["r"]), json!({node: term("matchFields", "metadata.name")}));
    check(&[slice("p node=*", &["x"])], claim("c", &["r"]), json!({"/nodeSelector": null}));
    let zone = slice("p node=zone:b", &["x", "y"]);
    check(&[zone], claim("c", &["r 2"]), json!({node: term("matchExpressions", "zone")}));
    let binds = slice("p node=zone:b", &["x binds waits=ready"]);
    let expect = json!({node: term("matchFields", "metadata.name"),
        "/devices/results/0/bindingConditions": ["ready"],
        "/devices/results/0/bindingFailureConditions": ["no-ready"]});
    check(&[binds], claim("c", &["r"]), expect);

    // The configuration of each class once, then the claim's for the requests that were chosen.
    let mut configured = claim("c", &["r", "s @also", "t | u | v"]);
    let own = |requests: Value| json!({"requests": requests, "opaque": {"driver": DRIVER, "parameters": {}}});
    configured["spec"]["devices"]["config"] =
        json!([own(json!([])), own(json!(["s", "t/u"])), own(json!(["t/v"]))]);
    let of = |name: &str| json!({"driver": DRIVER, "parameters": {"of": name}});
    let own = json!({"driver": DRIVER, "parameters": {}});
    let expect = json!([
        {"source": "FromClass", "requests": ["r", "t/u"], "opaque": of("gpu")},
        {"source": "FromClass", "requests": ["s"], "opaque": of("also")},
        {"source": "FromClaim", "opaque": own},
        {"source": "FromClaim", "requests": ["s", "t/u"], "opaque": own},
    ]);
    check(&[slice("p", &["x", "y", "z"])], configured, json!({"/devices/config": expect}));
    let tolerated = json!([{"key": "sick", "operator": "Exists"}]);
    let expect = json!({"/devices/results/0/tolerations": tolerated, "/devices/results/0/adminAccess": true});
    check(&[slice("p", &["x"])], claim("c", &["r ~sick admin"]), expect);
    let share = "/devices/results/0/shareID";
    let zero = "00000000-0000-4000-8000-000000000000";
    check(&[slice("p", &["x shared"])], claim("c", &["r"]), json!({ share: zero }));
}

#[test]
fn a_node_keeps_no_counters_of_other_nodes() {
    let slices =
        [slice("p of=2 has=s:4", &[]), slice("p of=2", &["x takes=s:1"]), slice("q of=2 has=s:4", &[])];
    let trial = cluster(&trial::handle(), &[], &[]);
    let read = |slice: &Value| Arc::new(tree::from_value::<ResourceSlice>(slice.clone()).unwrap());
    let inventory = Inventory::new(slices.iter().map(read).collect(), 1);
    let on = |name: &str| inventory.on(&trial.cluster.find(name).unwrap().node);
    let (a, b) = (on("a"), on("b"));
    assert_eq!((a.len(), b.len()), (0, 2));
}

#[test]
fn configuration_for_all_requests_names_none() {
    let mut configured = claim("c", &["r", "s", "t"]);
    let own = json!({"requests": ["r", "s", "t"], "opaque": {"driver": DRIVER, "parameters": {}}});
    configured["spec"]["devices"]["config"] = (0..32).map(|_| own.clone()).collect();
    let handle = trial::handle();
    let mut trial = cluster(&handle, &[slice("p", &["x", "y", "z"])], &[configured]);
    let pod = trial.pod(pod("p", &["c"]));
    let found = find(&mut trial, &pod, "b").unwrap().remove(0);
    let config = found.devices.unwrap().config.unwrap();
    assert_eq!(Vec::from_iter(config.into_iter().map(|it| it.requests)), vec![None; 1 + 32]);
}
