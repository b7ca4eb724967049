//! The strategy and validation of Deployment.

use apimachinery::field::{Error, ErrorList, Path};
use tree::{Value, json};

use crate::check::{int, not_negative, present, text};
use crate::meta;
use crate::strategy::{GENERIC, Strategy};
use crate::workload::{self, SPEC, amount, at_most_all, int_or_percent};

/// Asks the controller to roll back to an earlier revision. It was a spec field before `apps/v1`, and is
/// treated as one.
const ROLLBACK_TO: &str = "deprecated.deployment.rollback.to";

pub const STRATEGY: Strategy = Strategy {
    generation: true,
    pod_spec: workload::POD_SPEC,
    prepare_for_update,
    validate: |object, errors| {
        validate(&object["spec"], &Value::Null, errors);
        rollback(object, &Value::Null, errors);
    },
    validate_update,
    warnings: workload::replica_warnings,
    warned_of: workload::replica_warned_of,
    ..GENERIC
};

/// Annotations are copied to ReplicaSets, so changing them bumps the generation. A status update cannot
/// change labels or request a rollback.
fn prepare_for_update(new: &mut Value, old: &Value, subresource: &str) {
    if subresource == "status" {
        meta::keep_annotations(new, old, &[ROLLBACK_TO]);
        return meta::keep(new, old, "labels");
    }
    let annotations = |object: &Value| {
        let map = object["metadata"]["annotations"].as_object();
        map.filter(|map| !map.is_empty()).cloned()
    };
    if annotations(new) != annotations(old) {
        workload::next_generation(new, old);
    }
}

fn validate(spec: &Value, old: &Value, errors: &mut ErrorList) {
    not_negative(spec, "replicas", &SPEC, errors);
    workload::required_selector(spec, "deployment", &SPEC, errors);
    workload::replica_template(spec, old, &SPEC, errors);
    strategy(&spec["strategy"], &SPEC.child("strategy"), errors);
    for field in ["minReadySeconds", "revisionHistoryLimit", "progressDeadlineSeconds"] {
        not_negative(spec, field, &SPEC, errors);
    }
    let ready = int(spec, "minReadySeconds").unwrap_or(0);
    if let Some(deadline) = int(spec, "progressDeadlineSeconds").filter(|deadline| *deadline <= ready) {
        let why = "must be greater than minReadySeconds";
        errors.push(Error::invalid(&SPEC.child("progressDeadlineSeconds"), deadline, why));
    }
}

fn strategy(strategy: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    let at = path.child("rollingUpdate");
    match (text(strategy, "type"), present(strategy, "rollingUpdate")) {
        ("Recreate", None) => {}
        ("Recreate", Some(_)) => {
            errors.push(Error::forbidden(&at, "may not be specified when strategy `type` is 'Recreate'"));
        }
        ("RollingUpdate", None) => {
            errors.push(Error::required(&at, "this should be defaulted and never be nil"));
        }
        ("RollingUpdate", Some(rolling)) => {
            int_or_percent(rolling, "maxUnavailable", &at, errors);
            int_or_percent(rolling, "maxSurge", &at, errors);
            if amount(rolling, "maxUnavailable") == 0 && amount(rolling, "maxSurge") == 0 {
                let value = rolling["maxUnavailable"].clone();
                let why = "may not be 0 when `maxSurge` is 0";
                errors.push(Error::invalid(&at.child("maxUnavailable"), value, why));
            }
            at_most_all(rolling, "maxUnavailable", &at, errors);
        }
        (kind, rolling) => {
            // The names are those of upstream's internal type.
            let value = json!({"Type": kind, "RollingUpdate": rolling});
            errors.push(Error::not_supported(path, value, ["Recreate", "RollingUpdate"]));
        }
    }
}

fn validate_update(new: &Value, old: &Value, subresource: &str, errors: &mut ErrorList) {
    if subresource == "status" {
        status(&new["status"], errors);
        return workload::collisions(new, old, errors);
    }
    validate(&new["spec"], &old["spec"], errors);
    rollback(new, old, errors);
    workload::fixed_selector(new, old, errors);
}

/// Upstream's API server cannot decode a Deployment whose rollback revision is not a number. An already
/// stored value may stay.
fn rollback(new: &Value, old: &Value, errors: &mut ErrorList) {
    let revision = text(&new["metadata"]["annotations"], ROLLBACK_TO);
    if revision.is_empty() || revision == text(&old["metadata"]["annotations"], ROLLBACK_TO) {
        return;
    }
    if !revision.parse::<i64>().is_ok_and(|number| number >= 0) {
        let path = Path::new("metadata.annotations");
        errors.push(Error::invalid(&path.key(ROLLBACK_TO), revision, "must be a whole number, 0 or more"));
    }
}

fn status(status: &Value, errors: &mut ErrorList) {
    let fields = [
        "observedGeneration",
        "replicas",
        "updatedReplicas",
        "readyReplicas",
        "availableReplicas",
        "unavailableReplicas",
        "terminatingReplicas",
        "collisionCount",
    ];
    workload::counts(status, &fields, errors);
    let whole = "cannot be greater than status.replicas";
    for part in ["updatedReplicas", "readyReplicas", "availableReplicas"] {
        workload::parts(status, &[(part, "replicas")], whole, errors);
    }
    let ready = "cannot be greater than readyReplicas";
    workload::parts(status, &[("availableReplicas", "readyReplicas")], ready, errors);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::Subject;

    fn subject() -> Subject {
        let good = json!({
            "metadata": {"name": "d", "namespace": "n", "generation": 1},
            "spec": {
                "selector": {"matchLabels": {"a": "b"}},
                "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i",
                    "imagePullPolicy": "Always", "terminationMessagePolicy": "File"}]}},
            },
        });
        Subject { group: "apps", version: "v1", kind: "Deployment", good }
    }

    /// `TestValidateDeployment`
    #[test]
    fn create() {
        let check = |spec: Value, expect: &[&str]| subject().created(json!({"spec": spec}), expect);
        check(json!({}), &[]);
        check(
            json!({"selector": null}),
            &["spec.selector: Required", "spec.template.metadata.labels: Invalid"],
        );
        check(json!({"selector": {"matchLabels": null}}), &["spec.selector: Invalid"]);
        check(json!({"selector": {"matchLabels": {"a": "c"}}}), &["spec.template.metadata.labels: Invalid"]);
        check(
            json!({"selector": {"matchExpressions": [{"key": "a", "operator": "Xn", "values": ["b"]}]}}),
            &["spec.selector.matchExpressions[0].operator: Invalid", "spec.selector: Invalid"],
        );
        check(
            json!({"template": {"spec": {"restartPolicy": "OnFailure"}}}),
            &["spec.template.spec.restartPolicy: NotSupported"],
        );
        check(
            json!({"template": {"spec": {"activeDeadlineSeconds": 30}}}),
            &["spec.template.spec.activeDeadlineSeconds: Forbidden"],
        );
        check(json!({"replicas": -1}), &["spec.replicas: Invalid"]);
        check(json!({"minReadySeconds": -1}), &["spec.minReadySeconds: Invalid"]);
        check(json!({"revisionHistoryLimit": -1}), &["spec.revisionHistoryLimit: Invalid"]);
        check(json!({"progressDeadlineSeconds": -1}), &["spec.progressDeadlineSeconds: Invalid"]);
        check(
            json!({"progressDeadlineSeconds": 5, "minReadySeconds": 5}),
            &["spec.progressDeadlineSeconds: Invalid"],
        );
        check(json!({"strategy": {"type": "Recreate"}}), &[]);
        check(json!({"strategy": {"type": "Blue"}}), &["spec.strategy: NotSupported"]);
        check(
            json!({"strategy": {"type": "Recreate", "rollingUpdate": {}}}),
            &["spec.strategy.rollingUpdate: Forbidden"],
        );
        let rolling = |rolling: Value, expect: &[&str]| {
            check(json!({"strategy": {"type": "RollingUpdate", "rollingUpdate": rolling}}), expect);
        };
        rolling(json!({"maxUnavailable": "110%"}), &["spec.strategy.rollingUpdate.maxUnavailable: Invalid"]);
        rolling(
            json!({"maxUnavailable": "0%", "maxSurge": 0}),
            &["spec.strategy.rollingUpdate.maxUnavailable: Invalid"],
        );
        rolling(json!({"maxSurge": "2"}), &["spec.strategy.rollingUpdate.maxSurge: Invalid"]);
        rolling(json!({"maxSurge": -1}), &["spec.strategy.rollingUpdate.maxSurge: Invalid"]);
        rolling(json!({"maxSurge": "200%"}), &[]);
        subject().says(
            json!({"spec": {"strategy": {"type": "Blue"}}}),
            "spec.strategy: Unsupported value: {\"RollingUpdate\":null,\"Type\":\"Blue\"}: supported values: \
             \"Recreate\", \"RollingUpdate\"",
        );
    }

    #[test]
    fn update() {
        let check = |before: Value, after: Value, sub: &str, expect: &[&str]| {
            subject().updated(before, after, sub, expect)
        };
        check(json!({}), json!({"spec": {"replicas": 3}}), "", &[]);
        check(
            json!({}),
            json!({"spec": {"selector": {"matchLabels": {"c": "d"}}, "template": {"metadata": {"labels": {"c": "d"}}}}}),
            "",
            &["spec.selector: Invalid"],
        );
        check(json!({}), json!({"spec": {"replicas": -1}}), "scale", &["spec.replicas: Invalid"]);
        let status = |before: Value, after: Value, expect: &[&str]| {
            check(json!({"status": before}), json!({"status": after}), "status", expect);
        };
        status(
            json!({}),
            json!({"replicas": 3, "readyReplicas": 2, "availableReplicas": 1, "collisionCount": 2}),
            &[],
        );
        status(
            json!({}),
            json!({"replicas": -1, "observedGeneration": -1}),
            &[
                "status.observedGeneration: Invalid",
                "status.replicas: Invalid",
                "status.updatedReplicas: Invalid",
                "status.readyReplicas: Invalid",
                "status.availableReplicas: Invalid",
            ],
        );
        status(json!({}), json!({"replicas": 1, "updatedReplicas": 2}), &["status.updatedReplicas: Invalid"]);
        status(
            json!({}),
            json!({"replicas": 2, "readyReplicas": 1, "availableReplicas": 2}),
            &["status.availableReplicas: Invalid"],
        );
        status(json!({}), json!({"terminatingReplicas": -1}), &["status.terminatingReplicas: Invalid"]);
    }

    #[test]
    fn collisions() {
        let old = json!({"status": {"collisionCount": 3}});
        for (count, faults) in [(json!(3), 0), (json!(4), 0), (json!(2), 1), (Value::Null, 1)] {
            let new = json!({"status": {"collisionCount": count}});
            let mut errors = ErrorList::new();
            validate_update(&new, &old, "status", &mut errors);
            assert_eq!(errors.len(), faults, "{count}");
        }
    }

    fn back_to(revision: Value) -> Value {
        json!({"metadata": {"annotations": {ROLLBACK_TO: revision}}})
    }

    #[test]
    fn who_writes_the_status_does_not_roll_back() {
        let (_, new) = subject().update(&json!({}), &back_to(json!("1")), "status");
        assert_eq!(new["metadata"].get("annotations"), None);
        for after in [json!("2"), Value::Null] {
            let (_, new) = subject().update(&back_to(json!("1")), &back_to(after), "status");
            assert_eq!(new["metadata"]["annotations"][ROLLBACK_TO], "1");
        }
        let (_, new) = subject().update(&json!({}), &back_to(json!("1")), "");
        assert_eq!(new["metadata"]["annotations"][ROLLBACK_TO], "1");
    }

    #[test]
    fn a_rollback_names_a_number() {
        let fault = format!("metadata.annotations[{ROLLBACK_TO}]: Invalid");
        for revision in ["x", "-1", "9223372036854775808"] {
            subject().created(back_to(json!(revision)), &[fault.as_str()]);
            subject().updated(json!({}), back_to(json!(revision)), "", &[fault.as_str()]);
            subject().updated(back_to(json!(revision)), json!({}), "", &[]);
        }
        for revision in ["", "0", "7"] {
            subject().created(back_to(json!(revision)), &[]);
        }
    }

    #[test]
    fn what_counts_as_a_change() {
        let generation = |after: Value, sub: &str| {
            subject().update(&json!({}), &after, sub).1["metadata"]["generation"].clone()
        };
        assert_eq!(generation(json!({"metadata": {"labels": {"x": "y"}}}), ""), 1);
        assert_eq!(generation(json!({"metadata": {"annotations": {"x": "y"}}}), ""), 2);
        assert_eq!(generation(json!({"metadata": {"annotations": {"x": "y"}}}), "status"), 1);
        let (_, new) = subject().update(&json!({}), &json!({"metadata": {"labels": {"x": "y"}}}), "status");
        assert_eq!(new["metadata"].get("labels"), None);
        subject().warns(
            json!({"metadata": {"name": "a.b"}}),
            &["metadata.name: this is used in Pod names and hostnames, \
            which can result in surprising behavior; a DNS label is recommended: [must not contain dots]"],
        );
    }
}
