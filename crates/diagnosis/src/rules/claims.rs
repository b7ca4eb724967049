//! PersistentVolumeClaims that are missing or not bound.

use tree::Value;

use super::{nodes, volumes};
use crate::fields::Fields;
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::{CLAIMS, STORAGE_CLASSES};
use crate::text::some_of;
use crate::view::{Lookup, View};

const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The annotations of a claim while `corten volume move` replaces its PersistentVolume: the new node, and `true` if the
/// data comes from a backup.
pub const MOVING_TO: &str = "corten.dev/moving-to";
pub const MOVING_FROM_BACKUP: &str = "corten.dev/moving-from-backup";

/// The name of the claim of a pod's volume, if it has one.
pub fn name(pod: &Value, volume: &Value) -> Option<String> {
    match volume.text("persistentVolumeClaim.claimName") {
        "" if volume.at("ephemeral").is_null() => None,
        "" => Some(format!("{}-{}", pod.name(), volume.text("name"))),
        name => Some(name.to_owned()),
    }
}

/// The names of the claims that a pod uses.
pub fn names(pod: &Value) -> Vec<String> {
    pod.items("spec.volumes").iter().filter_map(|volume| name(pod, volume)).collect()
}

/// The problems of the claims that keep a pod from being scheduled.
pub fn of_pod(view: &View, pod: &Value) -> Vec<Problem> {
    let namespace = pod.namespace();
    let check = |name: String| {
        let problem = match view.get(&CLAIMS, namespace, &name) {
            Lookup::Found(claim) if claim.is_deleted() => {
                Problem::new(Cause::MissingClaim, claim, "Terminating", "the pod's claim is being deleted")
                    .fix("wait until it is gone, and create it again")
            }
            Lookup::Found(claim) => {
                let problem = unbound(view, claim, true).or_else(|| volumes::stranded(view, claim))?;
                view.cover(claim);
                problem
            }
            Lookup::Missing => {
                let object = ObjectRef::new(&CLAIMS, namespace, &name);
                Problem::new(Cause::MissingClaim, object, "does not exist", "the pod's claim does not exist")
                    .fix("create the PersistentVolumeClaim, or correct the volume's claimName")
            }
            Lookup::Unknown => return None,
        };
        Some(problem.via(pod, "Pending"))
    };
    names(pod).into_iter().filter_map(check).collect()
}

pub fn examine(view: &View, claim: &Value) -> Option<Problem> {
    unbound(view, claim, false).or_else(|| volumes::of_claim(view, claim))
}

fn unbound(view: &View, claim: &Value, has_pod: bool) -> Option<Problem> {
    let (phase, volume) = (claim.text("status.phase"), claim.text("spec.volumeName"));
    if phase == "Bound" {
        return None;
    }
    let problem = |reason: &str| {
        Problem::new(Cause::UnboundClaim, claim, phase, format!("the claim is not bound: {reason}"))
    };
    let age = view.age(claim, "metadata.creationTimestamp");
    let event = view.last_event(claim, &["ProvisioningFailed", "FailedBinding", "VolumeMismatch"]);
    let create_volume = format!(
        "create a PersistentVolume of at least {} with the claim's class and access modes",
        claim.text("spec.resources.requests.storage")
    );
    if phase == "Lost" {
        let annotations = claim.at("metadata.annotations");
        if let Some(node) = annotations[MOVING_TO].as_str() {
            let flag = if annotations[MOVING_FROM_BACKUP].is_null() { "" } else { " --from-backup" };
            let name = format!("{}/{}", claim.namespace(), claim.name());
            let problem = problem(&format!("its volume is being moved to {node}"))
                .fix("if the move is no longer running, finish it; do not delete the claim");
            let command = format!("corten volume move {{}} --to {{}}{flag}");
            return Some(problem.host_command("a server", &command, &[&name, node]));
        }
        let fix = "restore the PersistentVolume, or delete the claim and create it again";
        return Some(problem(&format!("its volume {volume} is gone")).fix(fix));
    }
    if !volume.is_empty() {
        let problem = problem(&format!("it asks for the volume {volume}")).detail(event.unwrap_or_default());
        let fix =
            "check that this volume exists, is Available, and has the claim's class, size and access modes";
        return Some(problem.fix(fix).command("", "get pv/{}", &[volume]).settling(age));
    }
    let name = claim.text("spec.storageClassName");
    if name.is_empty() {
        let problem = problem("it has no StorageClass, and no volume matches it");
        let fix = format!("{create_volume}, or create the claim again with a storageClassName");
        return Some(problem.fix(fix).settling(age));
    }
    let classes = view.list(&STORAGE_CLASSES, "");
    let class = classes.into_iter().flatten().find(|class| class.name() == name);
    if let Some(classes) = classes.filter(|_| class.is_none()) {
        let existing = some_of(classes.iter().map(Fields::name));
        let fix = format!("create that class, or create the claim again with one that exists ({existing})");
        return Some(problem(&format!("the StorageClass {name} does not exist")).fix(fix));
    }
    let selected = claim.at("metadata.annotations")[SELECTED_NODE].as_str();
    if let Some(node) = selected.filter(|node| view.optional(|| nodes::not_ready(view, node)).is_some()) {
        let problem =
            problem(&format!("its volume is to be created on the node {node}, which is down or gone"));
        let problem = problem.fix("let the scheduler choose another node");
        return Some(problem.command(
            claim.namespace(),
            "annotate pvc/{} {}-",
            &[claim.name(), SELECTED_NODE],
        ));
    }
    if let Some(event) = event {
        let problem = problem("provisioning failed").detail(event);
        if let Some(node) = selected.filter(|_| event.to_lowercase().contains("no space left")) {
            return Some(nodes::free_disk_space(problem, node));
        }
        let fix = format!("correct the claim or the StorageClass {name} as the message says");
        return Some(problem.fix(fix));
    }
    let Some(class) = class else {
        // It may only be waiting for a pod that is not scheduled for another reason.
        let problem = problem("the cause is not known").fix("see its events").command_on("describe", claim);
        return (!has_pod).then(|| problem.warning().settling(age));
    };
    if class.text("volumeBindingMode") == "WaitForFirstConsumer" && selected.is_none() {
        let fix = "this is normal for its StorageClass: start a pod that uses it";
        return (!has_pod)
            .then(|| problem("it waits for its first pod to be scheduled").fix(fix).transient_if(true));
    }
    let problem = match class.text("provisioner") {
        "kubernetes.io/no-provisioner" => problem("no volume matches it").fix(create_volume),
        provisioner => problem(&format!("the provisioner {provisioner} has not created a volume"))
            .fix("check that the provisioner is installed and running"),
    };
    Some(problem.settling(age))
}
