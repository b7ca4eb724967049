//! The three PodGroup plugins (KEP-4671; upstream
//! `plugin/pkg/admission/{scheduling/podgroupprotection,podgroup,job}`). Those for new groups do not check
//! the GenericWorkload feature gate, because no group can be created without it.

use apimachinery::status::Status;
use tree::Value;

use super::{AdmissionAttributes, Operation, View, add_finalizer, forbidden, is_about, items, text};

const GROUP: &str = "scheduling.k8s.io";
const GROUPS: &str = "podgroups";

fn makes_a_group(a: &AdmissionAttributes<'_>) -> bool {
    a.operation == Operation::Create && is_about(a, GROUP, GROUPS, "")
}

/// Protects a group from deletion until a controller has seen that its pods are gone.
pub fn protection(_: &View<'_>, a: &AdmissionAttributes<'_>, group: &mut Value) -> Result<(), Status> {
    if makes_a_group(a) {
        add_finalizer(group, "scheduling.k8s.io/podgroup-protection");
    }
    Ok(())
}

/// Checks that the template of a new group exists.
pub fn workload_exists(view: &View<'_>, a: &AdmissionAttributes<'_>, group: &Value) -> Result<(), Status> {
    let named = makes_a_group(a).then(|| &group["spec"]["podGroupTemplateRef"]["workload"]);
    let Some(named) = named.filter(|named| named.is_object()) else { return Ok(()) };
    let (name, template) = (text(named, "/workloadName"), text(named, "/podGroupTemplateName"));
    let why = match (view.get)(GROUP, "workloads", a.namespace, name) {
        None => format!("Workload {name:?} not found"),
        Some(it) if !text(&it, "/metadata/deletionTimestamp").is_empty() => {
            format!("Workload {name:?} is being deleted")
        }
        Some(it) if items(&it, "/spec/podGroupTemplates").any(|one| one["name"] == template) => return Ok(()),
        Some(_) => format!("Workload {name:?} has no template {template:?}"),
    };
    Err(forbidden(a, group, why))
}

/// A gang's size cannot change, so neither can the parallelism of its Job.
pub fn job_validation(view: &View<'_>, a: &AdmissionAttributes<'_>, job: &Value) -> Result<(), Status> {
    let old = a.old.filter(|_| a.operation == Operation::Update && is_about(a, "batch", "jobs", ""));
    let Some(old) = old.filter(|old| old["spec"]["parallelism"] != job["spec"]["parallelism"]) else {
        return Ok(());
    };
    // When the feature is turned off, groups stay in the store and cannot be deleted.
    if !view.gates.enabled("GenericWorkload") {
        return Ok(());
    }
    let is_its = |group: &Value| match text(old, "/spec/template/spec/schedulingGroup/podGroupName") {
        "" => items(group, "/metadata/ownerReferences")
            .any(|owner| owner["controller"] == true && owner["uid"] == old["metadata"]["uid"]),
        name => group["metadata"]["name"] == name,
    };
    let groups = (view.list)(GROUP, GROUPS, a.namespace);
    let Some(gang) =
        groups.iter().find(|group| is_its(group) && group["spec"]["schedulingPolicy"]["gang"].is_object())
    else {
        return Ok(());
    };
    let name = text(gang, "/metadata/name");
    Err(forbidden(a, job, format!("cannot change parallelism: its pods are the gang of PodGroup {name:?}")))
}
