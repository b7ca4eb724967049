//! The NamespaceLifecycle plugin rejects creates in a missing or terminating namespace, and protects three
//! system namespaces from deletion (upstream `admission/plugin/namespace/lifecycle`).

use apimachinery::status::{Cause, Status};
use tree::Value;

use super::{AdmissionAttributes, Operation, View, forbidden};

pub const NAME: &str = "NamespaceLifecycle";

const IMMORTAL: [&str; 3] = ["default", "kube-public", "kube-system"];

pub fn mutate(view: &View<'_>, a: &AdmissionAttributes<'_>, object: &mut Value) -> Result<(), Status> {
    check_namespace(view, a, object)
}

pub fn check_namespace(view: &View<'_>, a: &AdmissionAttributes<'_>, object: &Value) -> Result<(), Status> {
    let is_namespace = a.group.is_empty() && a.resource == "namespaces";
    if a.operation == Operation::Delete && is_namespace && IMMORTAL.contains(&a.name) {
        return Err(Status::forbidden(a.group, a.resource, a.name, "this namespace may not be deleted"));
    }
    if a.namespace.is_empty() || is_namespace || a.operation != Operation::Create {
        return Ok(());
    }
    if a.group == "authorization.k8s.io" && a.resource == "localsubjectaccessreviews" {
        return Ok(());
    }
    let Some(phase) = (view.phase)(a.namespace) else {
        return Err(Status::not_found("", "namespaces", a.namespace));
    };
    if phase == "Terminating" {
        let why = format!(
            "unable to create new content in namespace {} because it is being terminated",
            a.namespace
        );
        return Err(forbidden(a, object, why).with_cause(Cause {
            kind: "NamespaceTerminating".into(),
            message: format!("namespace {} is being terminated", a.namespace),
            field: "metadata.namespace".into(),
        }));
    }
    Ok(())
}

/// NamespaceExists, off by default: also rejects deletes in a namespace that does not exist.
pub fn exists(view: &View<'_>, a: &AdmissionAttributes<'_>, _: &Value) -> Result<(), Status> {
    let is_namespace = a.group.is_empty() && a.resource == "namespaces";
    if a.namespace.is_empty()
        || is_namespace
        || a.operation == Operation::Connect
        || (view.phase)(a.namespace).is_some()
    {
        return Ok(());
    }
    Err(Status::not_found("", "namespaces", a.namespace))
}
