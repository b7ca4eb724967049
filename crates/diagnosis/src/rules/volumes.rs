//! The volumes of bound claims: those on a node that is down or gone, and those that are full.

use apimachinery::labels::Selector;
use apimachinery::quantity::Quantity;
use tree::{Value, json};

use super::{backups, claims, forecasts, nodes};
use crate::fields::Fields;
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::{CLAIMS, NODES, PODS, STORAGE_CLASSES, VOLUMES};
use crate::text::{between, shell};
use crate::view::View;

/// A volume is full with less than this free, and less than a twentieth. Databases write files of 16 MiB and more,
/// and remove the one that does not fit, so a full disk rarely has nothing free.
const MIN_FREE_BYTES: i64 = 64 << 20;

/// The provisioner whose volumes `corten volume move` moves.
const LOCAL_PATH: &str = "corten.dev/local-path";
const FROM_BACKUP: &str = "corten volume move {} --to NODE --from-backup";

/// The endings of the labels by which provisioners name one node, as opposed to a zone.
const NODE_LABELS: [&str; 3] = ["/hostname", "/node", "/nodename"];

/// The problems of a bound claim that no pod has accounted for.
pub fn of_claim(view: &View, claim: &Value) -> Option<Problem> {
    let of_pods = || {
        // An overview has examined the pods.
        let pods =
            if view.is_overview { None } else { view.optional(|| view.list(&PODS, claim.namespace())) };
        let is_user = |pod: &&Value| written_claims(pod).iter().any(|name| name == claim.name());
        pods?.iter().filter(is_user).find_map(|pod| full(view, pod, claim.name()))
    };
    let filling = || forecasts::of_claim(view, claim.namespace(), claim.name());
    stranded(view, claim).or_else(of_pods).or_else(filling).or_else(|| oversized(view, claim))
}

/// The node has found more data than the claim asks for, and has no quota that would stop it.
fn oversized(view: &View, claim: &Value) -> Option<Problem> {
    let message = view.optional(|| view.last_event(claim, &["VolumeSizeExceeded"]))?;
    let used = Quantity::parse(between(message, "the volume uses ", ",")?).ok()?;
    // The event outlasts an expansion.
    let size = size_of_claim(claim).filter(|size| *size < used)?;
    let summary = format!("the volume of the claim {} is larger than its size", claim.name());
    let problem = Problem::new(Cause::VolumeOverSize, claim, format!("uses {used} of {size}"), summary);
    Some(with_expansion(
        view,
        problem.warning().detail("no quota limits it, so it can fill its disk"),
        claim,
        used,
    ))
}

/// Users who may read only their namespace cannot read it.
fn volume_of<'a>(view: &View<'a>, claim: &Value) -> Option<&'a Value> {
    let name = Some(claim.text("spec.volumeName")).filter(|name| !name.is_empty())?;
    view.optional(|| view.get(&VOLUMES, "", name)).found()
}

/// The label and value of the one node that has the volume.
fn node_label(volume: &Value) -> Option<(&str, &str)> {
    let [term] = volume.items("spec.nodeAffinity.required.nodeSelectorTerms") else { return None };
    term.items("matchExpressions").iter().find_map(|it| {
        let (key, [value]) = (it.text("key"), it.items("values")) else { return None };
        let names_node = it.text("operator") == "In" && NODE_LABELS.iter().any(|end| key.ends_with(end));
        names_node.then_some((key, value.as_str()?))
    })
}

fn place(volume: &Value, node: &str) -> String {
    match [volume.text("spec.local.path"), volume.text("spec.hostPath.path")].concat() {
        path if path.is_empty() => format!("is only on {node}"),
        path => format!("is {path} on {node}"),
    }
}

/// The claim of a volume that Corten can move, as `NAMESPACE/NAME`.
fn movable_claim(volume: &Value) -> Option<String> {
    let provisioner = volume.at("metadata.annotations")["pv.kubernetes.io/provisioned-by"].as_str();
    (provisioner == Some(LOCAL_PATH) && volume.text("status.phase") == "Bound")
        .then(|| format!("{}/{}", volume.text("spec.claimRef.namespace"), volume.text("spec.claimRef.name")))
}

/// The detail for a volume whose disk is full, if it can be moved.
fn move_elsewhere(volume: &Value) -> String {
    let command = movable_claim(volume).and_then(|claim| shell("corten volume move {} --to NODE", &[&claim]));
    command
        .map(|command| format!("if another node has space, run on a server: {command}"))
        .unwrap_or_default()
}

/// The detail for a volume whose machine may not come back.
fn if_lost(volume: &Value) -> String {
    match movable_claim(volume).and_then(|claim| shell(FROM_BACKUP, &[&claim])) {
        Some(command) => format!("if the machine is lost and you have a backup, run on a server: {command}"),
        None => "if the machine is lost, so is the data: delete the claim, create it again, and fill it from a backup"
            .to_owned(),
    }
}

/// Sets the fix for a volume whose node is no longer in the cluster.
fn with_way_out(view: &View, problem: Problem, volume: &Value, node: &str) -> Problem {
    let with_backup = |claim| Some((claim, backups::record(view)?.last_saved.as_ref()?));
    match movable_claim(volume).and_then(with_backup) {
        Some((claim, backup)) => problem
            .detail(format!("if that machine still exists, join it again as {node}, and no data is lost"))
            .fix(format!(
                "restore the volume onto another node; the last backup is from {:.0}",
                backup.started
            ))
            .host_command("a server", FROM_BACKUP, &[&claim]),
        None => problem
            .detail(if_lost(volume))
            .fix(format!("join that machine again as {node}, with the command that this one prints"))
            .host_command("a server", "corten token create", &[]),
    }
}

/// Puts the claim in front of a problem of its volume.
fn through_claim(view: &View, claim: &Value, problem: Problem) -> Problem {
    view.cover(claim);
    problem.via(claim, "Bound")
}

/// The claim's volume is on a node that can run no pod.
pub fn stranded(view: &View, claim: &Value) -> Option<Problem> {
    Some(through_claim(view, claim, examine(view, volume_of(view, claim)?)?))
}

pub fn examine(view: &View, volume: &Value) -> Option<Problem> {
    let (key, name) = node_label(volume)?;
    let found = view.optional(|| view.selected(&NODES, "", &Selector::from_set([(key, name)])))?;
    let subject = match volume.text("spec.claimRef.name") {
        "" => "the volume".to_owned(),
        claim => format!("the volume of the claim {claim}"),
    };
    let problem = match found.as_slice() {
        [] => {
            let summary = format!("{subject} is on the node {name}, which is no longer in the cluster");
            let node = ObjectRef::new(&NODES, "", name);
            with_way_out(
                view,
                Problem::new(Cause::VolumeStranded, node, "does not exist", summary),
                volume,
                name,
            )
        }
        [node] => match nodes::down(view, node) {
            Some(down) => {
                let summary = format!("{subject} is on the node {}, which is not ready", node.name());
                Problem { cause: Cause::VolumeStranded, summary, ..down }.detail(if_lost(volume))
            }
            None => {
                let condition = node.condition("DiskPressure", "True")?;
                let summary = format!("{subject} is on the node {}, whose disk is full", node.name());
                let problem = Problem::new(Cause::VolumeFull, *node, "DiskPressure", summary);
                let problem = problem.detail(condition.text("message")).detail(move_elsewhere(volume));
                nodes::free_disk_space(problem, node.name())
            }
        },
        _ => return None,
    };
    Some(problem.via(volume, place(volume, name)))
}

/// The claims that a container of the pod mounts for writing.
pub fn written_claims(pod: &Value) -> Vec<String> {
    let containers = || pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"));
    let is_written = |volume: &&Value| {
        let mut mounts = containers().flat_map(|it| it.items("volumeMounts"));
        !volume.flag("persistentVolumeClaim.readOnly")
            && mounts.any(|mount| mount.text("name") == volume.text("name") && !mount.flag("readOnly"))
    };
    pod.items("spec.volumes").iter().filter(is_written).filter_map(|it| claims::name(pod, it)).collect()
}

/// The full volumes of a pod that has a node.
pub fn of_pod(view: &View, pod: &Value) -> Vec<Problem> {
    let finding = if pod.is_ready() { "ready" } else { "not ready" };
    let problems = written_claims(pod).into_iter().filter_map(|name| full(view, pod, &name));
    problems.map(|problem| problem.via(pod, finding)).collect()
}

fn full(view: &View, pod: &Value, claim: &str) -> Option<Problem> {
    let node = Some(pod.text("spec.nodeName")).filter(|node| !node.is_empty() && !pod.has_ended())?;
    // The request to a node that is down would only time out.
    view.optional(|| view.get(&NODES, "", node)).found().filter(|node| node.is_ready())?;
    let usage = view.volume_usage(node, pod.namespace(), claim)?;
    let (free, capacity) = (usage.int("availableBytes"), usage.int("capacityBytes"));
    let margin = MIN_FREE_BYTES.min(capacity / 20);
    let state = if free < margin {
        format!("{} of {} MiB are free", free >> 20, capacity >> 20)
    } else if usage.int("inodes") > 0 && usage.int("inodesFree") == 0 {
        format!("all {} inodes are in use", usage.int("inodes"))
    } else {
        return None;
    };
    let claim = view.get(&CLAIMS, pod.namespace(), claim).found()?;
    view.cover(claim);
    let size = size_of_claim(claim).unwrap_or_default();
    // Under a quota, the capacity is the claim's size, in whole blocks. Otherwise it is the disk's.
    let is_at_quota =
        capacity.abs_diff(size.value()) <= 1 << 16 && usage.int("usedBytes") >= capacity - margin;
    let directory = volume_of(view, claim).filter(|volume| !volume.text("spec.local.path").is_empty());
    let Some(volume) = directory.filter(|_| !is_at_quota) else {
        let summary = format!("the volume of the claim {} is full", claim.name());
        return Some(with_expansion(
            view,
            Problem::new(Cause::VolumeFull, claim, state, summary),
            claim,
            size,
        ));
    };
    let summary = format!("the disk under the volume of the claim {} is full", claim.name());
    Some(with_disk_usage(Problem::new(Cause::VolumeFull, claim, state, summary), volume, node))
}

/// Sets the fix for a claim whose volume is a directory on a disk that fills.
pub fn with_disk_space(view: &View, problem: Problem, claim: &Value) -> Problem {
    match volume_of(view, claim).and_then(|volume| Some((volume, node_label(volume)?.1))) {
        Some((volume, node)) => with_disk_usage(problem, volume, node),
        None => problem.fix("free space on that disk, or enlarge it"),
    }
}

fn with_disk_usage(problem: Problem, volume: &Value, node: &str) -> Problem {
    let path = volume.text("spec.local.path");
    problem
        .detail(format!("it is {path} on {node}"))
        .detail(move_elsewhere(volume))
        .fix("free space on that disk, or enlarge it; this lists what takes the space")
        .host_command(node, "du -xh -d 2 \"$(stat -c %m {})\" | sort -h | tail", &[path])
}

pub fn size_of_claim(claim: &Value) -> Option<Quantity> {
    Quantity::from_value(claim.at("status.capacity.storage")).ok()
}

/// Sets the fix: twice the size that is in use, if the claim's class can expand it.
pub fn with_expansion(view: &View, problem: Problem, claim: &Value, mut size: Quantity) -> Problem {
    let classes = view.optional(|| view.list(&STORAGE_CLASSES, "")).unwrap_or_default();
    let class = classes.iter().find(|class| class.name() == claim.text("spec.storageClassName"));
    if size.is_zero() || !class.is_some_and(|class| class.flag("allowVolumeExpansion")) {
        return problem
            .fix("delete files in it, or move the data to a larger claim")
            .command_on("describe", claim);
    }
    size.mul(2);
    let patch = json!({"spec": {"resources": {"requests": {"storage": size.to_string()}}}}).to_string();
    let problem = problem.fix("delete files in it, or expand it");
    problem.command(claim.namespace(), "patch pvc/{} -p {}", &[claim.name(), &patch])
}
