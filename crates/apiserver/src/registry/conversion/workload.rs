//! The first betas of workloads meant otherwise than `apps/v1` by saying nothing, and an object may be older than a field.

use tree::Value;

/// A Deployment of `extensions/v1beta1` keeps all its history, and has all the time that it needs.
pub fn unlimited(deployment: &mut Value) {
    for field in ["progressDeadlineSeconds", "revisionHistoryLimit"] {
        if deployment["spec"][field].is_null() {
            deployment["spec"][field] = i32::MAX.into();
        }
    }
}

/// A set from before rolling updates does not replace its pods.
pub fn on_delete(set: &mut Value) {
    if set["spec"]["updateStrategy"]["type"].is_null() {
        set["spec"]["updateStrategy"]["type"] = "OnDelete".into();
    }
}
