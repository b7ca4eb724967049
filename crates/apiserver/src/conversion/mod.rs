//! Conversion of built-in objects between API versions. Most versions differ only in name. Each exception has
//! a file here, except for HorizontalPodAutoscaler, which is in crate `kinds`.

mod aliases;
mod certificate_request;
mod endpoint_slice;
mod event;
mod ingress;
mod priority_level;
mod resource;
pub(crate) mod retired_versions;
mod role_binding;
mod runtime_class;
mod webhook;
mod workload;

use kinds::autoscaling::conversion as autoscaling;
use tree::Value;

pub use aliases::agree;

/// Converts an object between two `(group, version)` pairs. Fields that the target version lacks go into
/// annotations where upstream does that; otherwise the encoder drops them. The caller sets `apiVersion`.
pub fn convert(object: &mut Value, kind: &str, from: (&str, &str), to: (&str, &str)) {
    if from == to {
        return;
    }
    match (kind, from, to) {
        ("Event", ("", "v1"), ("events.k8s.io", _)) => event::to_events(object),
        ("Event", ("events.k8s.io", _), ("", "v1")) => event::to_core(object),
        ("HorizontalPodAutoscaler", ("autoscaling", "v2"), (_, "v1")) => autoscaling::to_v1(object),
        ("HorizontalPodAutoscaler", ("autoscaling", "v1"), (_, "v2")) => autoscaling::to_v2(object),
        (_, ("resource.k8s.io", "v1beta1"), _) => resource::to_v1(kind, object),
        (_, _, ("resource.k8s.io", "v1beta1")) => resource::to_v1beta1(kind, object),
        _ => {}
    }
}

/// Converts a stored object from a version that is no longer served to `v1`. There is no reverse conversion.
pub fn of_retired(object: &mut Value, kind: &str, api_version: &str) {
    if matches!(kind, "DaemonSet" | "Deployment" | "ReplicaSet" | "StatefulSet")
        && matches!(api_version, "extensions/v1beta1" | "apps/v1beta1")
    {
        workload::labelled_as_its_pods(object);
    }
    match (kind, api_version) {
        ("PodDisruptionBudget", "policy/v1beta1") => aliases::budget_of_v1beta1(object),
        ("CertificateSigningRequest", "certificates.k8s.io/v1beta1") => certificate_request::to_v1(object),
        ("Ingress", "extensions/v1beta1" | "networking.k8s.io/v1beta1") => ingress::to_v1(object),
        ("EndpointSlice", "discovery.k8s.io/v1beta1") => endpoint_slice::to_v1(object),
        (
            "PriorityLevelConfiguration",
            "flowcontrol.apiserver.k8s.io/v1beta1" | "flowcontrol.apiserver.k8s.io/v1beta2",
        ) => priority_level::of_assured(object),
        ("PriorityLevelConfiguration", "flowcontrol.apiserver.k8s.io/v1beta3") => {
            priority_level::of_v1beta3(object)
        }
        ("RoleBinding" | "ClusterRoleBinding", "rbac.authorization.k8s.io/v1alpha1") => {
            role_binding::to_v1(object)
        }
        ("RuntimeClass", "node.k8s.io/v1alpha1") => runtime_class::to_v1(object),
        ("Deployment", "extensions/v1beta1") => workload::unlimited(object),
        ("Deployment", "apps/v1beta1") => workload::short_history(object),
        ("DaemonSet", "extensions/v1beta1") | ("StatefulSet", "apps/v1beta1") => workload::on_delete(object),
        (
            "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration",
            "admissionregistration.k8s.io/v1beta1",
        ) => webhook::to_v1(object),
        _ => {}
    }
}

/// The version that the rules in crate `kinds` are written for, if it is not the served one. It matches
/// upstream's internal version, whose field names appear in errors.
pub fn rules_version(group: &str, version: &str) -> Option<&'static str> {
    matches!((group, version), ("resource.k8s.io", "v1beta1")).then_some("v1")
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    fn there_and_back(kind: &str, a: (&str, &str), b: (&str, &str), object: Value, expect: Value) {
        let mut converted = object.clone();
        convert(&mut converted, kind, a, b);
        assert_eq!(converted, expect);
        convert(&mut converted, kind, b, a);
        assert_eq!(converted, object);
    }

    #[test]
    fn events() {
        there_and_back(
            "Event",
            ("", "v1"),
            ("events.k8s.io", "v1"),
            json!({"metadata": {"name": "e"}, "involvedObject": {"name": "p"}, "message": "m", "count": 2,
                "source": {"component": "c"}, "reportingComponent": "r", "reason": "x"}),
            json!({"metadata": {"name": "e"}, "regarding": {"name": "p"}, "note": "m", "deprecatedCount": 2,
                "deprecatedSource": {"component": "c"}, "reportingController": "r", "reason": "x"}),
        );
    }

    #[test]
    fn devices() {
        let (beta, stable) = (("resource.k8s.io", "v1beta1"), ("resource.k8s.io", "v1"));
        let exactly = json!({"deviceClassName": "gpu", "count": 2});
        let old = json!({"name": "a", "deviceClassName": "gpu", "count": 2});
        let first = json!({"name": "b", "firstAvailable": [{"name": "c", "deviceClassName": "gpu"}]});
        let requests = |list: Value| json!({"devices": {"requests": list}});
        let (before, after) =
            (requests(json!([old, first])), requests(json!([{"name": "a", "exactly": exactly}, first])));
        for (kind, wrap) in [
            ("ResourceClaim", (|spec: &Value| json!({"spec": spec})) as fn(&Value) -> Value),
            ("ResourceClaimTemplate", |spec| json!({"spec": {"spec": spec}})),
        ] {
            there_and_back(kind, beta, stable, wrap(&before), wrap(&after));
        }
        there_and_back(
            "ResourceSlice",
            beta,
            stable,
            json!({"spec": {"driver": "d", "devices": [{"name": "x", "basic": {"attributes": {"k": {"int": 1}}}}]}}),
            json!({"spec": {"driver": "d", "devices": [{"name": "x", "attributes": {"k": {"int": 1}}}]}}),
        );
        // The later versions have the same shape.
        let same = json!({"spec": after});
        there_and_back("ResourceClaim", ("resource.k8s.io", "v1beta2"), stable, same.clone(), same);
    }

    #[test]
    fn a_custom_kind_of_the_same_name_is_no_autoscaler() {
        let object = json!({"spec": {"metrics": ["mine"]}});
        let (v1, v2) = (("example.com", "v1"), ("example.com", "v2"));
        there_and_back("HorizontalPodAutoscaler", v1, v2, object.clone(), object);
    }

    #[test]
    fn autoscalers() {
        let cpu = json!({"type": "Resource", "resource": {"name": "cpu",
            "target": {"type": "Utilization", "averageUtilization": 80}}});
        let (v1, v2) = (("autoscaling", "v1"), ("autoscaling", "v2"));
        there_and_back(
            "HorizontalPodAutoscaler",
            v1,
            v2,
            json!({"metadata": {"name": "h"}, "spec": {"maxReplicas": 3, "targetCPUUtilizationPercentage": 80},
                "status": {"currentReplicas": 1, "desiredReplicas": 1}}),
            json!({"metadata": {"name": "h"}, "spec": {"maxReplicas": 3, "metrics": [cpu]},
                "status": {"currentReplicas": 1, "desiredReplicas": 1}}),
        );
    }
}
