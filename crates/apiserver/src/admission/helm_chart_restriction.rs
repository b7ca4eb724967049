//! The HelmChartRestriction plugin, which upstream does not have. Helm installs a HelmChart as a cluster
//! administrator, so a role for everything in one namespace must not be enough to write one.

use apimachinery::status::Status;
use tree::Value;

use super::{AdmissionAttributes, Operation, View, forbidden};
use crate::authorization;

pub const NAME: &str = "HelmChartRestriction";
const GROUP: &str = "helm.cattle.io";
/// A role in this namespace, or for all of them, is no tenant's.
const SYSTEM_NAMESPACE: &str = "kube-system";

/// The status counts too, since it says where the release is that a deletion uninstalls.
pub fn validate(view: &View<'_>, a: &AdmissionAttributes<'_>, object: &Value) -> Result<(), Status> {
    let verbs: &[&str] = match a.operation {
        _ if a.group != GROUP || a.namespace == SYSTEM_NAMESPACE => return Ok(()),
        Operation::Create => &["create"],
        Operation::Update => &["update", "patch"],
        _ => return Ok(()),
    };
    let in_system_namespace = authorization::Attributes {
        is_resource: true,
        group: a.group,
        version: a.version,
        resource: a.resource,
        subresource: a.subresource,
        namespace: SYSTEM_NAMESPACE,
        name: a.name,
        ..Default::default()
    };
    let is_allowed = |verb: &&str| (view.may)(&authorization::Attributes { verb, ..in_system_namespace });
    if !["helmcharts", "helmchartconfigs"].contains(&a.resource) || verbs.iter().any(is_allowed) {
        return Ok(());
    }
    let why = format!(
        "Helm runs as a cluster administrator, so this also needs the permission to {} {} in {SYSTEM_NAMESPACE}",
        verbs[0], a.resource
    );
    Err(forbidden(a, object, why))
}
