//! The PodGroupProtection plugin (KEP-4671; upstream `plugin/pkg/admission/scheduling/podgroupprotection`). It
//! does not check the GenericWorkload feature gate, because no group can be created without it.

use apimachinery::status::Status;
use tree::Value;

use super::{AdmissionAttributes, Operation, View, add_finalizer, is_about};

const GROUP: &str = "scheduling.k8s.io";
const GROUPS: &str = "podgroups";

pub fn creates_group(a: &AdmissionAttributes<'_>) -> bool {
    a.operation == Operation::Create && is_about(a, GROUP, GROUPS, "")
}

/// Protects a group from deletion until a controller has seen that its pods are gone.
pub fn protection(_: &View<'_>, a: &AdmissionAttributes<'_>, group: &mut Value) -> Result<(), Status> {
    if creates_group(a) {
        add_finalizer(group, "scheduling.k8s.io/podgroup-protection");
    }
    Ok(())
}
