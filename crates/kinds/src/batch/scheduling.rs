//! Validation of a Job's `scheduling` (KEP-5547), from which its controller builds a Workload. The field exists
//! only with the gate WorkloadWithJob.

use std::collections::BTreeSet;

use apimachinery::field::{Error, ErrorList, Path};
use tree::Value;

use crate::check::{int, items, label, present, qualified, subdomain, text};
use crate::declarative_validation::{CLEARED, SET, immutable, minimum, required, union};

const MAX_TOPOLOGIES: usize = 1;
const MAX_CLAIMS: usize = 4;

/// Validates the field in a Job's spec. `old` is the previous spec, or null.
pub fn validate(spec: &Value, old: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    let path = path.child("scheduling");
    if !old.is_null() {
        update(&spec["scheduling"], &old["scheduling"], &path, errors);
    }
    let Some(scheduling) = present(spec, "scheduling") else { return };
    if let Some(policy) = present(scheduling, "schedulingPolicy") {
        let (at, parallelism) = (path.child("schedulingPolicy"), int(spec, "parallelism").unwrap_or(1));
        union(policy, &["basic", "gang"], &at, errors);
        minimum(&policy["gang"], "minCount", 1, &at.child("gang"), errors);
        if let Some(count) = int(&policy["gang"], "minCount").filter(|count| *count > parallelism) {
            let why = format!("must not be greater than parallelism ({parallelism})");
            errors.push(Error::invalid(&at.child("gang.minCount"), count, why));
        }
    }
    if let Some(mode) = present(scheduling, "disruptionMode") {
        let at = path.child("disruptionMode");
        union(mode, &["single", "all"], &at, errors);
        if present(mode, "all").is_some() && present(&scheduling["schedulingPolicy"], "gang").is_none() {
            errors.push(Error::invalid(
                &at,
                "",
                "the disruptionMode `all` is not supported with the Basic scheduling policy",
            ));
        }
    }
    let at = path.child("schedulingConstraints.topology");
    match items(&scheduling["schedulingConstraints"], "topology") {
        [] => {}
        [topology] => required(topology, "key", qualified, &at.index(0), errors),
        all => errors.push(Error::too_many(&at, all.len(), MAX_TOPOLOGIES)),
    }
    claims(items(scheduling, "resourceClaims"), &path.child("resourceClaims"), errors);
}

fn claims(claims: &[Value], path: &Path<'_>, errors: &mut ErrorList) {
    const SOURCES: [&str; 2] = ["resourceClaimName", "resourceClaimTemplateName"];
    if claims.len() > MAX_CLAIMS {
        return errors.push(Error::too_many(path, claims.len(), MAX_CLAIMS));
    }
    let mut names = BTreeSet::new();
    for (index, claim) in claims.iter().enumerate() {
        let at = path.index(index);
        if !names.insert(text(claim, "name")) {
            errors.push(Error::duplicate(&at, claim.clone()));
        }
        union(claim, &SOURCES, &at, errors);
        required(claim, "name", label, &at, errors);
        for source in SOURCES.into_iter().filter(|source| present(claim, source).is_some()) {
            subdomain(text(claim, source), &at.child(source), errors);
        }
    }
}

/// Only the size of the gang can change.
fn update(new: &Value, old: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    if !are_both_set(new, old, path, errors) {
        return;
    }
    let (now, was, at) = (&new["schedulingPolicy"], &old["schedulingPolicy"], path.child("schedulingPolicy"));
    if are_both_set(now, was, &at, errors) && now["basic"] != was["basic"] {
        let why = "the basic/gang policy variant is immutable after creation; only schedulingPolicy.gang.minCount \
                   may be updated";
        errors.push(Error::invalid(&at, Value::Null, why));
    }
    for field in ["schedulingConstraints", "disruptionMode", "resourceClaims"] {
        immutable(&new[field], &old[field], &path.child(field), errors);
    }
}

/// Reports a field that an update sets or clears.
fn are_both_set(new: &Value, old: &Value, path: &Path<'_>, errors: &mut ErrorList) -> bool {
    if new.is_null() != old.is_null() {
        errors.push(Error::invalid(path, Value::Null, if new.is_null() { CLEARED } else { SET }));
    }
    !new.is_null() && !old.is_null()
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use crate::table::Table;

    #[test]
    fn scheduling() {
        let pod = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}});
        let good = json!({"metadata": {"name": "j"}, "spec": {"parallelism": 2, "manualSelector": true, "selector": {}, "template": pod}});
        let table =
            Table::new("batch", "v1", "Job", good).with_gates("GenericWorkload=true,WorkloadWithJob=true");
        let with = |scheduling: Value| json!({"spec": {"scheduling": scheduling}});
        let gang = |count: i64| with(json!({"schedulingPolicy": {"gang": {"minCount": count}}}));
        let basic = with(json!({"schedulingPolicy": {"basic": {}}}));
        const COUNT: &[&str] = &["spec.scheduling.schedulingPolicy.gang.minCount: Invalid"];
        table.create(&[
            (gang(2), &[]),
            (gang(0), COUNT),
            (gang(3), COUNT),
            (with(json!({"schedulingPolicy": {}})), &["spec.scheduling.schedulingPolicy: Invalid"]),
            (with(json!({"disruptionMode": {"all": {}}})), &["spec.scheduling.disruptionMode: Invalid"]),
            (
                with(json!({"schedulingConstraints": {"topology": [{}]}})),
                &["spec.scheduling.schedulingConstraints.topology[0].key: Required"],
            ),
            (
                with(json!({"resourceClaims": [{"name": "a"}]})),
                &["spec.scheduling.resourceClaims[0]: Invalid"],
            ),
        ]);
        table.change(&gang(1), &gang(2), "", &[]);
        table.change(&gang(1), &basic, "", &["spec.scheduling.schedulingPolicy: Invalid"]);
        table.change(&json!({}), &basic, "", &["spec.scheduling: Invalid"]);
        table.change(&basic, &json!({}), "", &["spec.scheduling: Invalid"]);
    }
}
