//! The StorageObjectInUseProtection plugin adds a finalizer to volumes, claims and volume attributes classes.
//! A controller removes it when they are no longer in use (upstream
//! `plugin/pkg/admission/storage/storageobjectinuseprotection`).

use apimachinery::status::Status;
use tree::Value;

use super::{AdmissionAttributes, Operation, View, add_finalizer};

pub fn mutate(_: &View<'_>, a: &AdmissionAttributes<'_>, object: &mut Value) -> Result<(), Status> {
    let finalizer = match (a.group, a.resource) {
        ("", "persistentvolumes") => "kubernetes.io/pv-protection",
        ("", "persistentvolumeclaims") => "kubernetes.io/pvc-protection",
        ("storage.k8s.io", "volumeattributesclasses") => "kubernetes.io/vac-protection",
        _ => return Ok(()),
    };
    if a.operation == Operation::Create && a.subresource.is_empty() {
        add_finalizer(object, finalizer);
    }
    Ok(())
}
