//! Defaults of the cluster infrastructure groups: admission, API services, CRDs, flow control, devices,
//! priorities and storage (upstream's `pkg/apis/*/*/defaults.go`).

use tree::{Map, Value, json};

use super::{Rule, has, is_empty, set, sub, text, there};

pub const RULES: &[(&str, Rule)] = &[
    ("scheduling.v1.PriorityClass", |map| set(map, "preemptionPolicy", "PreemptLowerPriority")),
    ("storage.v1.StorageClass", storage_class),
    ("storage.v1.CSIDriverSpec", csi_driver),
    ("admissionregistration.v1.ValidatingWebhook", webhook),
    ("admissionregistration.v1.MutatingWebhook", mutating_webhook),
    ("admissionregistration.v1.RuleWithOperations", |map| set(map, "scope", "*")),
    ("admissionregistration.v1.NamedRuleWithOperations", |map| set(map, "scope", "*")),
    ("admissionregistration.v1.ServiceReference", |map| set(map, "port", 443)),
    ("admissionregistration.v1.ValidatingAdmissionPolicySpec", |map| set(map, "failurePolicy", "Fail")),
    ("admissionregistration.v1.MutatingAdmissionPolicySpec", |map| set(map, "failurePolicy", "Fail")),
    ("admissionregistration.v1.MatchResources", match_resources),
    ("kube-aggregator.pkg.apis.apiregistration.v1.ServiceReference", |map| set(map, "port", 443)),
    ("flowcontrol.v1.FlowSchemaSpec", |map| number(map, "matchingPrecedence", 1000)),
    ("flowcontrol.v1.ExemptPriorityLevelConfiguration", exempt_level),
    ("flowcontrol.v1.LimitedPriorityLevelConfiguration", limited_level),
    ("flowcontrol.v1.QueuingConfiguration", queuing),
    ("resource.v1.ExactDeviceRequest", device_request),
    ("resource.v1.DeviceSubRequest", device_request),
    (
        "apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinition",
        custom_resource_definition,
    ),
    ("apiextensions-apiserver.pkg.apis.apiextensions.v1.ServiceReference", |map| set(map, "port", 443)),
    ("admissionregistration.v1beta1.MatchResources", match_resources),
    ("admissionregistration.v1beta1.MutatingAdmissionPolicySpec", |map| set(map, "failurePolicy", "Fail")),
    ("admissionregistration.v1beta1.NamedRuleWithOperations", |map| set(map, "scope", "*")),
    ("admissionregistration.v1alpha1.MatchResources", match_resources),
    ("admissionregistration.v1alpha1.MutatingAdmissionPolicySpec", |map| set(map, "failurePolicy", "Fail")),
    ("admissionregistration.v1alpha1.ValidatingAdmissionPolicySpec", |map| set(map, "failurePolicy", "Fail")),
    ("admissionregistration.v1alpha1.NamedRuleWithOperations", |map| set(map, "scope", "*")),
    ("admissionregistration.v1alpha1.ParamRef", |map| set(map, "parameterNotFoundAction", "Deny")),
    ("resource.v1beta2.ExactDeviceRequest", device_request),
    ("resource.v1beta2.DeviceSubRequest", device_request),
    ("resource.v1beta1.DeviceRequest", flat_device_request),
    ("resource.v1beta1.DeviceSubRequest", device_request),
];

fn storage_class(map: &mut Map) {
    set(map, "reclaimPolicy", "Delete");
    set(map, "volumeBindingMode", "Immediate");
}

fn csi_driver(map: &mut Map) {
    set(map, "attachRequired", true);
    for field in ["podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount"] {
        set(map, field, false);
    }
    set(map, "fsGroupPolicy", "ReadWriteOnceWithFSType");
    if is_empty(map, "volumeLifecycleModes") {
        map.insert("volumeLifecycleModes".into(), json!(["Persistent"]));
    }
}

fn webhook(map: &mut Map) {
    set(map, "failurePolicy", "Fail");
    match_resources(map);
    set(map, "timeoutSeconds", 10);
}

fn mutating_webhook(map: &mut Map) {
    webhook(map);
    set(map, "reinvocationPolicy", "Never");
}

fn match_resources(map: &mut Map) {
    set(map, "matchPolicy", "Equivalent");
    sub(map, "namespaceSelector");
    sub(map, "objectSelector");
}

fn exempt_level(map: &mut Map) {
    set(map, "nominalConcurrencyShares", 0);
    set(map, "lendablePercent", 0);
}

fn limited_level(map: &mut Map) {
    set(map, "nominalConcurrencyShares", 30);
    set(map, "lendablePercent", 0);
}

fn queuing(map: &mut Map) {
    number(map, "queues", 64);
    number(map, "handSize", 8);
    number(map, "queueLengthLimit", 50);
}

fn device_request(map: &mut Map) {
    set(map, "allocationMode", "ExactCount");
    if text(map, "allocationMode") == "ExactCount" {
        number(map, "count", 1);
    }
}

/// Defaults the names from the kind, the conversion to none, and the stored versions to the current storage
/// version.
fn custom_resource_definition(map: &mut Map) {
    let Some(spec) = there(map, "spec") else { return };
    if let Some(names) = there(spec, "names") {
        let kind = text(names, "kind").to_owned();
        if !kind.is_empty() {
            set(names, "singular", kind.to_lowercase());
            set(names, "listKind", format!("{kind}List"));
        }
    }
    if !has(spec, "conversion") {
        spec.insert("conversion".into(), json!({"strategy": "None"}));
    }
    let versions = spec.get("versions").and_then(Value::as_array).into_iter().flatten();
    let stored = versions.into_iter().find(|version| version.get("storage") == Some(&Value::Bool(true)));
    let stored = stored.and_then(|version| version.get("name")).cloned();
    if let Some(name) = stored
        && let Some(status) = sub(map, "status")
        && is_empty(status, "storedVersions")
    {
        status.insert("storedVersions".into(), json!([name]));
    }
}

/// Sets a number that is absent or zero.
fn number(map: &mut Map, name: &str, value: i64) {
    if map.get(name).is_none_or(|present| present.is_null() || *present == 0) {
        map.insert(name.into(), value.into());
    }
}

/// Defaults a request that has a class. A request with alternatives has neither mode nor count.
fn flat_device_request(map: &mut Map) {
    if !text(map, "deviceClassName").is_empty() {
        device_request(map);
    }
}
