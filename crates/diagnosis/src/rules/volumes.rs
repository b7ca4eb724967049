//! The volumes of bound claims: those on a node that is down or gone, and those that are full.

use apimachinery::labels::Selector;
use apimachinery::quantity::Quantity;
use tree::{Value, json};

use super::{claims, nodes};
use crate::fields::Fields;
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::{CLAIMS, NODES, PODS, STORAGE_CLASSES, VOLUMES};
use crate::view::View;

/// A volume is full with less than this free, and less than a twentieth. Databases write files of 16 MiB and more,
/// and remove the one that does not fit, so a full disk rarely has nothing free.
const MIN_FREE_BYTES: i64 = 64 << 20;

/// The endings of the labels by which provisioners name one node, as opposed to a zone.
const NODE_LABELS: [&str; 3] = ["/hostname", "/node", "/nodename"];

/// The problems of a bound claim that no pod has accounted for.
pub fn of_claim(view: &View, claim: &Value) -> Option<Problem> {
    stranded(view, claim).or_else(|| {
        // An overview has examined the pods.
        let pods =
            if view.is_overview { None } else { view.optional(|| view.list(&PODS, claim.namespace())) };
        let is_user = |pod: &&Value| written_claims(pod).iter().any(|name| name == claim.name());
        pods?.iter().filter(is_user).find_map(|pod| full(view, pod, claim.name()))
    })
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
    let give_up = "if the machine is lost, so is the data: delete the claim, create it again, and fill it from a backup";
    let problem = match found.as_slice() {
        [] => {
            let summary = format!("{subject} is on the node {name}, which is no longer in the cluster");
            Problem::new(Cause::VolumeStranded, ObjectRef::new(&NODES, "", name), "does not exist", summary)
                .detail(give_up)
                .fix(format!("join that machine again as {name}, with the command that this one prints"))
                .host_command("a server", "corten token create", &[])
        }
        [node] => match nodes::down(view, node) {
            Some(down) => {
                let summary = format!("{subject} is on the node {}, which is not ready", node.name());
                Problem { cause: Cause::VolumeStranded, summary, ..down }.detail(give_up)
            }
            None => {
                let condition = node.condition("DiskPressure", "True")?;
                let summary = format!("{subject} is on the node {}, whose disk is full", node.name());
                let problem = Problem::new(Cause::VolumeFull, *node, "DiskPressure", summary);
                nodes::free_disk_space(problem.detail(condition.text("message")), node.name())
            }
        },
        _ => return None,
    };
    Some(problem.via(volume, place(volume, name)))
}

/// The claims that a container of the pod mounts for writing.
fn written_claims(pod: &Value) -> Vec<String> {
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
    let state = if free < MIN_FREE_BYTES.min(capacity / 20) {
        format!("{} of {} MiB are free", free >> 20, capacity >> 20)
    } else if usage.int("inodes") > 0 && usage.int("inodesFree") == 0 {
        format!("all {} inodes are in use", usage.int("inodes"))
    } else {
        return None;
    };
    let claim = view.get(&CLAIMS, pod.namespace(), claim).found()?;
    view.cover(claim);
    let summary = format!("the volume of the claim {} is full", claim.name());
    let problem = Problem::new(Cause::VolumeFull, claim, state, summary);
    let path = volume_of(view, claim).map_or("", |volume| volume.text("spec.local.path"));
    Some(if !path.is_empty() {
        // A directory has all the space of its disk, whatever the claim asks for.
        problem
            .detail(format!("it is {path} on {node}, and shares that disk"))
            .fix("free space on that disk, or enlarge it; this lists what takes the space")
            .host_command(node, "du -xh -d 2 \"$(stat -c %m {})\" | sort -h | tail", &[path])
    } else if let Some(size) = expanded_size(view, claim) {
        let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}}).to_string();
        let problem = problem.fix("delete files in it, or expand it");
        problem.command(claim.namespace(), "patch pvc/{} -p {}", &[claim.name(), &patch])
    } else {
        problem.fix("delete files in it, or move the data to a larger claim").command_on("describe", claim)
    })
}

/// Twice the claim's size, if its class can expand it.
fn expanded_size(view: &View, claim: &Value) -> Option<String> {
    let classes = view.optional(|| view.list(&STORAGE_CLASSES, ""))?;
    let class = classes.iter().find(|class| class.name() == claim.text("spec.storageClassName"))?;
    let mut size = Quantity::from_value(claim.at("status.capacity.storage")).ok()?;
    size.mul(2);
    class.flag("allowVolumeExpansion").then(|| size.to_string())
}
