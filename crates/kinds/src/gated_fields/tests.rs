use std::collections::BTreeMap;

use apimachinery::schema::{Shape, TypeId};
use apimachinery::version::Release;
use tree::json;

use super::*;
use crate::strategy::WriteContext;

#[test]
fn paths() {
    const FEATURES: &[GatedFields] = &[gated("GenericWorkload", &["a|b/c?/d", "m/*/x"])];
    let full = json!({"a": [{"c": {"d": 1}}, {"c": {"d": 1, "e": 2}}, {"c": {}}], "b": {"c": {"d": 1}}, "m": {"k": {"x": 1, "y": 2}}});
    let after = |old: Value, gates: &str| {
        let mut new = full.clone();
        drop_disabled(FEATURES, &mut new, &old, &Gates::parse(gates).unwrap());
        new
    };
    assert_eq!(
        after(Value::Null, ""),
        json!({"a": [{}, {"c": {"e": 2}}, {"c": {}}], "b": {}, "m": {"k": {"y": 2}}})
    );
    assert_eq!(after(Value::Null, "GenericWorkload=true"), full);
    assert_eq!(after(json!({"m": {"other": {"x": 3}}}), ""), full);
}

/// The gate of each `(type, field)` in upstream's API.
fn upstream_gates() -> BTreeMap<(TypeId, String), String> {
    let file = format!("{}/../../upstream/{}/types.txt", env!("CARGO_MANIFEST_DIR"), Release::BINARY);
    let (mut gates, mut current) = (BTreeMap::new(), None);
    for line in std::fs::read_to_string(file).unwrap().lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        if line.starts_with("type ") {
            current = api::schema().find(words[1]);
        } else if let Some((id, gate)) = current.zip(words.iter().find_map(|word| word.strip_prefix("gate=")))
        {
            // No gate has the name that this field's comment gives.
            let gate = if gate == "PodCertificateProjection" { "PodCertificateRequest" } else { gate };
            gates.insert((id, words[0].to_owned()), gate.to_owned());
        }
    }
    gates
}

/// Finds the gated fields below a type: each one's JSON pointer, and whether its gate is on.
struct Search<'a> {
    upstream: &'a BTreeMap<(TypeId, String), String>,
    gates: &'a Gates,
    parents: Vec<TypeId>,
    found: Vec<(String, bool)>,
}

impl Search<'_> {
    fn below(&mut self, shape: &Shape, pointer: &str) {
        match shape {
            Shape::List(list) => self.below(&list.element, &format!("{pointer}/0")),
            Shape::Map(map) => self.below(&map.value, &format!("{pointer}/key")),
            other => other.message().into_iter().for_each(|id| self.fields(id, pointer)),
        }
    }

    fn fields(&mut self, id: TypeId, pointer: &str) {
        if self.parents.contains(&id) {
            return;
        }
        self.parents.push(id);
        for field in &api::schema()[id].fields {
            let pointer = format!("{pointer}/{}", field.name);
            // A gate that has been removed is on for good.
            let gate = self.upstream.get(&(id, field.name.to_string()));
            let gate = gate.filter(|gate| api::feature_gates::exists(gate));
            let is_on = gate.map(|gate| self.gates.enabled(gate));
            self.found.extend(is_on.map(|is_on| (pointer.clone(), is_on)));
            if is_on != Some(false) {
                self.below(&field.shape, &pointer);
            }
        }
        self.parents.pop();
    }
}

fn object_with(pointer: &str) -> Value {
    pointer.rsplit('/').filter(|step| !step.is_empty()).fold(json!({"set": true}), |inner, step| match step {
        "0" => json!([inner]),
        name => json!({ name: inner }),
    })
}

#[test]
fn every_field_of_a_disabled_feature_is_dropped() {
    // Upstream keeps these too, except for the first, which goes with its whole reference.
    const OTHERS: [&str; 3] =
        ["/dataSourceRef/namespace", "Statuses/0/stopSignal", "/volumeClaimTemplates/0/status/healthStatus"];
    let (upstream, mut wrong, mut dropped) = (upstream_gates(), Vec::new(), 0);
    for gates in [Gates::default(), Gates::emulating(Release::OLDEST)] {
        for resource in api::resources().iter().filter(|resource| resource.storage.is_some()) {
            let (group, version, kind) = (&*resource.group, &*resource.version, &*resource.kind);
            // The first is converted before its rules run, and the second is never served.
            if (group, version) == ("resource.k8s.io", "v1beta1") || kind == "CompositePodGroup" {
                continue;
            }
            let mut search =
                Search { upstream: &upstream, gates: &gates, parents: Vec::new(), found: Vec::new() };
            search.fields(resource.object, "");
            for (pointer, is_on) in search.found {
                let is_kept = |old: &Value| {
                    let mut new = object_with(&pointer);
                    let subresource = if pointer.starts_with("/status") { "status" } else { "" };
                    crate::strategy(group, kind)
                        .prepare(&mut new, WriteContext::update(old, subresource, &gates));
                    new.pointer(&pointer).is_some_and(|value| !value.is_null())
                };
                dropped += usize::from(!is_on);
                if !OTHERS.iter().any(|end| pointer.ends_with(end))
                    && (is_kept(&json!({})) != is_on || !is_kept(&object_with(&pointer)))
                {
                    wrong.push(format!("{version} {kind} {pointer}, gate on: {is_on}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(dropped > 100, "only {dropped} fields were found");
}
