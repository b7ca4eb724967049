use apimachinery::codec::yaml;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tree::json;

use super::*;

fn document() -> Value {
    let keyed = |keys: Value| json!({"x-kubernetes-list-map-keys": keys});
    let container =
        json!({"properties": {"env": keyed(json!(["name"])), "ports": keyed(json!(["port", "protocol"]))}});
    let containers =
        json!({"x-kubernetes-patch-merge-key": "name", "items": {"allOf": [{"$ref": "#/x/Container"}]}});
    let app = json!({"x-kubernetes-group-version-kind": [{"kind": "App"}], "properties": {"containers": containers,
        "labels": {"additionalProperties": {}}, "tags": {"x-kubernetes-list-type": "set"}}});
    json!({"components": {"schemas": {"App": app, "Container": container}}})
}

fn reverted(before: &Value, after: &Value, live: &Value) -> Result<Value, Vec<String>> {
    revert(Schema::of_kind(&document(), "App"), before, after, live)
}

/// Before, after, live, and the result or the conflict, as the fields of an object.
const CASES: &str = r#"
a: 1, b: 1 | a: 2, b: 1 | a: 2, b: 2 | a: 1, b: 2
a: 1 | a: 2 | a: 3 | !a
a: 1 | a: 2 | b: 1 | !a
a: 1 | a: 2 | a: 1, b: 1 | a: 1, b: 1
a: null | a: 2 | a: 2, b: 1 | a: null, b: 1
 | labels: {a: x} | labels: {a: x, b: x} | labels: {b: x}
labels: {a: x} |  | labels: {b: x} | labels: {a: x, b: x}
labels: {a: x, b: x} | labels: {b: x} |  | labels: {a: x}
probe: {exec: x} |  | probe: {http: x} | !probe
probe: {exec: x, delay: 1} | probe: {exec: x} |  | !probe
args: [a, b] | args: [a, c] | args: [a, c, d] | !args
tags: [a] | tags: [a, b] | tags: [c, a, b] | tags: [c, a]
rules: [{h: a}, {h: b}] | rules: [{h: c}, {h: b}] | rules: [{h: c}, {h: d}] | rules: [{h: a}, {h: d}]
rules: [{h: a}] | rules: [{h: b}] | rules: [{h: c}] | !rules[{"h":"b"}]
custom: [{name: a, x: 1}] | custom: [{name: a, x: 2}] | custom: [{name: a, x: 2, z: 1}] | custom: [{name: a, x: 1, z: 1}]
containers: [{name: a, image: p}] | containers: [{name: a, image: q}] | containers: [{name: b}, {name: a, image: q}] | containers: [{name: b}, {name: a, image: p}]
containers: [{name: a, image: p}] | containers: [{name: a, image: q}] | containers: [{name: a, image: r}] | !containers[name="a"].image
containers: [{name: a, image: p}] | containers: [{name: a, image: q}] | containers: [{name: b}] | !containers[name="a"]
containers: [] | containers: [{name: a}] | containers: [{name: a, image: q}] | !containers[name="a"]
containers: [{name: a, image: p}] | containers: [] | containers: [{name: a, image: q}] | !containers[name="a"]
containers: [{name: a, ports: [{port: 1}]}] | containers: [{name: a, ports: [{port: 2}]}] | containers: [{name: a, ports: [{port: 3}]}] | !containers[name="a"].ports[port=2]
containers: [{name: a, env: [{name: e, v: 1}]}] | containers: [{name: a, env: [{name: e, v: 2}]}] | containers: [{name: a, env: [{name: e, v: 2}, {name: e}]}] | !containers[name="a"].env
tags: [a, b, c] | tags: [a, c] | tags: [d, a, c, e] | tags: [d, a, b, c, e]
tags: [a, b, c] | tags: [c, b, a] | tags: [c, b, a, d] | tags: [a, b, c, d]
tags: [a, b, c] | tags: [a, b, c, d] | tags: [d, c, b, a] | tags: [c, b, a]
tags: [a, b, c] | tags: [b, a, c] | tags: [c, b, a] | !the order of tags
"#;

#[test]
fn a_change_is_reverted_alone_or_its_conflict_is_named() {
    let object = |fields: &str| yaml::parse(format!("{{{fields}}}").as_bytes()).unwrap().0;
    for line in CASES.lines().skip(1) {
        let [before, after, live, expect] = Vec::from_iter(line.split('|').map(str::trim))[..] else {
            panic!()
        };
        let expect =
            expect.strip_prefix('!').map_or_else(|| Ok(object(expect)), |path| Err(vec![path.to_owned()]));
        assert_eq!(reverted(&object(before), &object(after), &object(live)), expect, "{line}");
    }
}

#[test]
fn the_change_leaves_kubectls_last_manifest_too() {
    let applied = |image: &str, size: i64, cause: &str| {
        let mut object = json!({"image": image, "size": size});
        let annotations = [(LAST_APPLIED, format!("{object}\n")), (CHANGE_CAUSE, cause.to_owned())];
        object["metadata"]["annotations"] = Value::from_iter(annotations);
        object
    };
    let (before, after) = (applied("a", 1, "first"), applied("b", 1, "image"));
    assert_eq!(reverted(&before, &after, &applied("b", 2, "size")), Ok(applied("a", 2, "size")));
    assert_eq!(reverted(&before, &after, &after), Ok(before));
}

/// Sets or removes one thing: a label, an image, or a container's variable.
#[derive(Clone, Copy, Debug)]
struct Edit {
    place: usize,
    value: Option<u8>,
    /// Where a new variable is inserted.
    position: usize,
}

const PLACES: usize = 16;

fn edited(object: &Value, edits: &[Edit]) -> Value {
    let mut object = object.clone();
    for &Edit { place, value, position } in edits {
        let name = format!("n{place}");
        match (place, value) {
            (0..4, Some(value)) => object["labels"][name.as_str()] = json!(value),
            (0..4, None) => remove(&mut object, "/labels", &[&name]),
            (4..6, _) => object["containers"][place % 2]["image"] = json!(value),
            _ => {
                let env = object["containers"][place % 2]["env"].as_array_mut().unwrap();
                match (env.iter().position(|it| it["name"] == name.as_str()), value) {
                    (Some(at), Some(value)) => env[at]["value"] = json!(value),
                    (Some(at), None) => drop(env.remove(at)),
                    (None, Some(value)) => {
                        env.insert(position % (env.len() + 1), json!({"name": name, "value": value}))
                    }
                    (None, None) => {}
                }
            }
        }
    }
    object
}

fn start(edits: &[Edit]) -> Value {
    let container = |name: &str| json!({"name": name, "image": null, "env": []});
    edited(&json!({"labels": {}, "containers": [container("a"), container("b")]}), edits)
}

fn variables(object: &Value, container: usize) -> &[Value] {
    object["containers"][container]["env"].as_array().unwrap()
}

fn read(object: &Value, place: usize) -> Value {
    let name = format!("n{place}");
    match place {
        0..4 => object["labels"][name.as_str()].clone(),
        4..6 => object["containers"][place % 2]["image"].clone(),
        _ => variables(object, place % 2)
            .iter()
            .find(|it| it["name"] == name.as_str())
            .cloned()
            .unwrap_or_default(),
    }
}

/// The names of `object`'s variables that `other` has too, in their order.
fn order(object: &Value, other: &Value, container: usize) -> Vec<Value> {
    let names = |object| variables(object, container).iter().map(|it| it["name"].clone());
    names(object).filter(|name| names(other).any(|it| it == *name)).collect()
}

/// At most one edit of each place, so that none moves a variable.
fn edits(count: usize) -> impl Strategy<Value = Vec<Edit>> {
    let edits =
        prop::collection::btree_map(0..PLACES, (prop::option::weighted(0.7, 0..3_u8), 0..8_usize), 0..count);
    edits.prop_map(|all| {
        all.into_iter().map(|(place, (value, position))| Edit { place, value, position }).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(25), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_result_has_the_earlier_values_of_the_change_and_all_others_as_they_are(
        first in edits(PLACES), change in edits(5), later in edits(5),
    ) {
        let before = start(&first);
        let after = edited(&before, &change);
        let live = edited(&after, &later);
        let is_changed = |place| read(&before, place) != read(&after, place);
        let is_touched = |place| is_changed(place) && read(&live, place) != read(&after, place);
        let Ok(result) = reverted(&before, &after, &live) else {
            prop_assert!((0..PLACES).any(is_touched), "a conflict without a common field");
            return Ok(());
        };
        for place in 0..PLACES {
            prop_assert!(!is_touched(place) || read(&live, place) == read(&before, place), "a later value is lost");
            prop_assert_eq!(read(&result, place), read(if is_changed(place) { &before } else { &live }, place));
        }
        for container in 0..2 {
            prop_assert_eq!(order(&result, &live, container), order(&live, &result, container));
            if order(&live, &before, container) == order(&before, &live, container) {
                prop_assert_eq!(order(&result, &before, container), order(&before, &result, container));
            }
        }
    }

    #[test]
    fn any_three_states_give_a_conflict_or_lose_no_value(
        before in edits(PLACES), change in edits(4), later in edits(4), turns in [0..4_usize, 0..4_usize],
    ) {
        let rotated = |mut object: Value, turn: usize| {
            let env = object["containers"][0]["env"].as_array_mut().unwrap();
            let turn = turn % env.len().max(1);
            env.rotate_left(turn);
            object
        };
        let before = start(&before);
        let after = rotated(edited(&before, &change), turns[0]);
        let live = rotated(edited(&after, &later), turns[1]);
        prop_assert_eq!(reverted(&before, &after, &after), Ok(before.clone()));
        prop_assert_eq!(reverted(&before, &before, &live), Ok(live.clone()));
        if let Ok(result) = reverted(&before, &after, &live) {
            for place in 0..PLACES {
                let source = if read(&before, place) == read(&after, place) { &live } else { &before };
                prop_assert_eq!(read(&result, place), read(source, place));
            }
            prop_assert_eq!(order(&result, &result, 0).len(), (6..PLACES).step_by(2).filter(|place| !read(&result, *place).is_null()).count());
        }
    }
}
