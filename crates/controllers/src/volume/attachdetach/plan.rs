//! Pure planning for attach/detach: where a volume must be attached, and where it must be detached.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{
    AttachedVolume, CSIPersistentVolumeSource, Node, PersistentVolume, PersistentVolumeClaim,
};
use api::storage::v1::VolumeAttachment;
use ordered::{CollectOrdered, StableSort};
use sha2::{Digest, Sha256};

use crate::cached_pod::Pod;
use crate::context::{name, namespace, uid};
use crate::pods;
use crate::volume::{claim_phase, is_terminated};

/// How long an unresponsive node keeps a volume after its last pod is gone (upstream's
/// `maxWaitForUnmountDuration`).
pub(super) const FORCE_DETACH_TIMEOUT: Duration = Duration::from_secs(6 * 60);
/// The prefix of every [`unique_name`].
const CSI: &str = "kubernetes.io/csi/";
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// A volume's name in the status of nodes.
pub(super) fn unique_name(source: &CSIPersistentVolumeSource) -> String {
    format!("{CSI}{}^{}", source.driver, source.volume_handle)
}

/// The name of the attachment of a volume to a node.
pub(super) fn attachment_name(source: &CSIPersistentVolumeSource, node: &str) -> String {
    let digest = Sha256::digest(format!("{}{}{node}", source.volume_handle, source.driver));
    let text = hex::encode(digest);
    format!("csi-{text}")
}

/// Whether several nodes may have the volume at a time.
fn is_shared(volume: &PersistentVolume) -> bool {
    let modes = volume.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
    modes.is_empty() || modes.iter().any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany")
}

/// Pods by their nodes.
type ByNode = BTreeMap<String, Vec<Arc<Pod>>>;

/// A volume and its related cached objects.
pub(super) struct VolumeState {
    pub(super) volume: Arc<PersistentVolume>,
    /// Whether a PersistentVolume with its name exists.
    pub(super) is_stored: bool,
    /// The claim that it names.
    pub(super) claim: Option<Arc<PersistentVolumeClaim>>,
    pub(super) attachments: Vec<Arc<VolumeAttachment>>,
}

impl VolumeState {
    /// Filters the claim's pods to those that need the volume. If the volume or the claim was force-deleted,
    /// pods keep it where it is attached, but it is attached nowhere else.
    pub(super) fn pods_needing_volume(&self, mut pods: ByNode) -> ByNode {
        let of = self.volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref());
        let is_bound = self.claim.as_deref().is_none_or(|claim| {
            let bound = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
            Some(uid(claim)) == of
                && (!self.is_stored || claim_phase(claim) == "Bound")
                && bound == Some(name(&*self.volume))
        });
        let is_on = |node: &str| self.attachments.iter().any(|a| a.spec.node_name == node);
        pods.retain(|node, _| is_bound && ((self.is_stored && self.claim.is_some()) || is_on(node)));
        pods
    }
}

/// The volumes that count for a disk, and the names of removed ones that can be forgotten. A removed volume
/// counts until its attachments are gone or another volume has its name.
pub(super) fn volumes(
    mut stored: Vec<VolumeState>,
    mut removed: Vec<VolumeState>,
) -> (Vec<VolumeState>, Vec<String>) {
    // Skip these without forgetting them: the stored one may be this same volume, deleted a moment ago.
    removed.retain(|one| stored.iter().all(|other| name(&*other.volume) != name(&*one.volume)));
    let (spent, counting): (Vec<VolumeState>, Vec<VolumeState>) =
        removed.into_iter().partition(|one| one.is_stored || one.attachments.is_empty());
    stored.extend(counting);
    (stored, spent.iter().map(|one| name(&*one.volume).to_owned()).collect())
}

/// The pods that need a disk, by node.
#[derive(Default)]
pub(super) struct DiskUsers {
    pub(super) pods: ByNode,
    /// For each node, a volume through which its pods need the disk. The attacher reads its parameters from
    /// it.
    through: BTreeMap<String, Arc<PersistentVolume>>,
}

impl DiskUsers {
    /// The name of the volume that a node needs.
    pub(super) fn volume(&self, node: &str) -> &str {
        self.through.get(node).map(|volume| name(&**volume)).unwrap_or_default()
    }
}

/// Merges the needs of all volumes that refer to one disk.
pub(super) fn needs(volumes: impl Iterator<Item = (Arc<PersistentVolume>, ByNode)>) -> DiskUsers {
    let mut needs = DiskUsers::default();
    for (volume, pods_by_node) in volumes {
        for (node, pods) in pods_by_node {
            needs.through.entry(node.clone()).or_insert_with(|| volume.clone());
            needs.pods.entry(node).or_default().extend(pods);
        }
    }
    needs
}

/// The observed state for a decision about one disk.
pub(super) struct DiskState<'a> {
    pub(super) source: &'a CSIPersistentVolumeSource,
    pub(super) needs: &'a DiskUsers,
    pub(super) attachments: &'a [Arc<VolumeAttachment>],
    /// The nodes that the attachments name, if they exist.
    pub(super) nodes: &'a BTreeMap<String, Arc<Node>>,
    /// How long the volume has been unneeded on each node.
    pub(super) idle: &'a BTreeMap<String, Duration>,
    /// Whether a volume is force-detached from an unhealthy node after [`FORCE_DETACH_TIMEOUT`].
    pub(super) forces: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Attach(String),
    Detach(String),
    /// The node still has it mounted. Sync again after this delay.
    Wait(Duration),
    /// This node needs the volume, but it is attached elsewhere and does not allow multi-attach.
    Busy(String),
}

pub(super) fn plan(seen: &DiskState) -> Vec<Step> {
    let on = |attachment: &Arc<VolumeAttachment>| attachment.spec.node_name.clone();
    let attached: BTreeSet<String> = seen.attachments.iter().map(on).collect_set();
    let mut steps = Vec::new();
    let mut held = false;
    for attachment in seen.attachments {
        let node = &attachment.spec.node_name;
        held = true;
        // An attachment that is being deleted needs no further action.
        if seen.needs.pods.contains_key(node) || attachment.metadata.deletion_timestamp.is_some() {
            continue;
        }
        let idle = seen.idle.get(node).copied().unwrap_or_default();
        let found = seen.nodes.get(node).map(|node| &**node);
        match may_detach(found, &unique_name(seen.source), idle, seen.forces) {
            Ok(()) => steps.push(Step::Detach(node.clone())),
            Err(left) => steps.push(Step::Wait(left)),
        }
    }
    // A single-node volume makes the whole disk single-node.
    let shared = seen.needs.through.values().all(|volume| is_shared(volume));
    for node in seen.needs.pods.keys().filter(|node| !attached.contains(*node)) {
        if held && !shared {
            steps.push(Step::Busy(node.clone()));
        } else {
            held = true;
            steps.push(Step::Attach(node.clone()));
        }
    }
    steps
}

/// Whether a volume may be detached from a node, or else how long to wait. It may be detached at once if the
/// node does not use it or is out of service. With `forces`, it is also detached from an unhealthy node after
/// the timeout.
fn may_detach(node: Option<&Node>, volume: &str, idle: Duration, forces: bool) -> Result<(), Duration> {
    let status = node.and_then(|node| node.status.as_ref());
    let in_use =
        node.is_none() || status.is_some_and(|s| s.volumes_in_use.iter().flatten().any(|v| v == volume));
    let mut taints =
        node.iter().flat_map(|node| node.spec.iter()).flat_map(|spec| spec.taints.iter().flatten());
    if !in_use || taints.any(|taint| taint.key == OUT_OF_SERVICE) {
        return Ok(());
    }
    let mut conditions = status.iter().flat_map(|status| status.conditions.iter().flatten());
    let ready = conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True");
    match FORCE_DETACH_TIMEOUT.checked_sub(idle).filter(|left| !left.is_zero()) {
        Some(left) => Err(left),
        None if ready || !forces => Err(FORCE_DETACH_TIMEOUT),
        None => Ok(()),
    }
}

/// Upstream's reason for force-detaching a volume from a node. `None` if the node does not use it.
pub(super) fn forced(node: &Node, source: &CSIPersistentVolumeSource) -> Option<&'static str> {
    let volume = unique_name(source);
    node.status.as_ref()?.volumes_in_use.iter().flatten().find(|used| **used == volume)?;
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    Some(if taints.any(|taint| taint.key == OUT_OF_SERVICE) { "out-of-service" } else { "timeout" })
}

/// The volumes to report in a node's status.
#[derive(Default)]
pub(super) struct Report {
    /// The volumes that the node may mount.
    pub(super) attached: Vec<AttachedVolume>,
    /// Removed volumes that are known only from the node's status. They must be remembered before it is
    /// overwritten.
    pub(super) recalled: Vec<Arc<PersistentVolume>>,
}

/// `listed` is the node's current `status.volumesAttached`. `find` looks up a volume by name.
pub(super) fn report(
    attachments: &[Arc<VolumeAttachment>],
    listed: &[AttachedVolume],
    find: impl Fn(&str) -> Option<Arc<PersistentVolume>>,
) -> Report {
    let mut report = Report::default();
    for attachment in attachments {
        let there = attachment.status.as_ref().is_some_and(|status| status.attached);
        if !there || attachment.metadata.deletion_timestamp.is_some() {
            continue;
        }
        let mut volume = find(attachment.spec.source.persistent_volume_name.as_deref().unwrap_or_default());
        if volume.is_none() {
            volume = recall(attachment, listed).map(Arc::new);
            report.recalled.extend(volume.clone());
        }
        let disk = volume.as_deref().and_then(super::source).map(unique_name);
        report.attached.extend(disk.map(|name| AttachedVolume { name, device_path: String::new() }));
    }
    report.attached.stable_sort_by(|a, b| a.name.cmp(&b.name));
    report
}

/// Reconstructs an attachment's volume from the node's status, if the volume was deleted before the
/// controller started.
fn recall(attachment: &VolumeAttachment, listed: &[AttachedVolume]) -> Option<PersistentVolume> {
    let mut volume = PersistentVolume::default();
    volume.metadata.name = Some(attachment.spec.source.persistent_volume_name.clone()?);
    let mut sources = listed.iter().filter_map(|listed| {
        let (driver, handle) = listed.name.strip_prefix(CSI)?.split_once('^')?;
        Some(CSIPersistentVolumeSource {
            driver: driver.to_owned(),
            volume_handle: handle.to_owned(),
            ..CSIPersistentVolumeSource::default()
        })
    });
    let found =
        sources.find(|source| attachment_name(source, &attachment.spec.node_name) == name(attachment))?;
    volume.spec.get_or_insert_default().csi = Some(found);
    Some(volume)
}

/// The multi-attach message for a pod. `others` are the pods on the other nodes. Only those in its own
/// namespace are named.
pub(super) fn busy(volume: &str, pod: &Pod, others: &[Arc<Pod>]) -> String {
    let (near, far): (Vec<_>, Vec<_>) =
        others.iter().partition(|other| namespace(&***other) == namespace(pod));
    let near: Vec<&str> = near.into_iter().map(|pod| name(&**pod)).collect();
    let why = match (near.is_empty(), far.len()) {
        (true, 0) => {
            "Volume is already exclusively attached to one node, waiting on detach before it can be attached to \
             another node".to_owned()
        }
        (true, far) => format!("Volume is already used by {far} pod(s) in different namespaces"),
        (false, 0) => format!("Volume is already used by pod(s) {}", near.join(", ")),
        (false, far) => format!(
            "Volume is already used by pod(s) {} and {far} pod(s) in different namespaces",
            near.join(", ")
        ),
    };
    format!("Waiting for detach for volume {volume:?} {why}")
}

/// The pods by their nodes, without those that have ended and those that have none.
pub(super) fn by_node(all: Vec<Arc<Pod>>) -> BTreeMap<String, Vec<Arc<Pod>>> {
    let mut nodes: BTreeMap<String, Vec<Arc<Pod>>> = BTreeMap::new();
    for pod in all.into_iter().filter(|pod| !is_terminated(pod) && !pods::node_name(pod).is_empty()) {
        nodes.entry(pods::node_name(&pod).to_owned()).or_default().push(pod);
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    fn pod(namespace: &str, name: &str) -> Arc<Pod> {
        let meta = json!({"namespace": namespace, "name": name});
        Arc::new(tree::from_value(json!({"metadata": meta})).unwrap())
    }

    /// A volume, and a pod on each of these nodes that needs it.
    fn needed(name: &str, mode: &str, nodes: &[&str]) -> (Arc<PersistentVolume>, ByNode) {
        let volume = json!({"metadata": {"name": name}, "spec": {"accessModes": [mode]}});
        let pods = nodes.iter().map(|node| ((*node).to_owned(), vec![pod("n", "p")])).collect();
        (Arc::new(tree::from_value(volume).unwrap()), pods)
    }

    #[test]
    fn the_strictest_volume_that_is_needed_decides_for_its_disk() {
        let source: CSIPersistentVolumeSource =
            tree::from_value(json!({"driver": "d", "volumeHandle": "h"})).unwrap();
        let (nodes, idle) = (BTreeMap::new(), BTreeMap::new());
        let steps = |needs: &DiskUsers| {
            plan(&DiskState {
                source: &source,
                needs,
                attachments: &[],
                nodes: &nodes,
                idle: &idle,
                forces: true,
            })
        };
        let both = needs(
            [needed("many", "ReadWriteMany", &["a"]), needed("one", "ReadWriteOnce", &["b"])].into_iter(),
        );
        assert_eq!((both.volume("a"), both.volume("b")), ("many", "one"));
        assert_eq!(steps(&both), [Step::Attach("a".to_owned()), Step::Busy("b".to_owned())]);
        let shared = needs(
            [needed("many", "ReadWriteMany", &["a", "b"]), needed("one", "ReadWriteOnce", &[])].into_iter(),
        );
        assert_eq!(steps(&shared), [Step::Attach("a".to_owned()), Step::Attach("b".to_owned())]);
    }

    #[test]
    fn where_a_volume_is_attached() {
        let source: CSIPersistentVolumeSource =
            tree::from_value(json!({"driver": "d", "volumeHandle": "h"})).unwrap();
        let node = |status: Value, spec: Value| -> Arc<Node> {
            Arc::new(tree::from_value(json!({"status": status, "spec": spec})).unwrap())
        };
        let uses = || json!(["kubernetes.io/csi/d^h"]);
        let ready = || json!([{"type": "Ready", "status": "True"}]);
        let nodes = BTreeMap::from([
            ("idle".to_owned(), node(json!({"conditions": ready()}), json!({}))),
            ("uses".to_owned(), node(json!({"conditions": ready(), "volumesInUse": uses()}), json!({}))),
            ("silent".to_owned(), node(json!({"volumesInUse": uses()}), json!({}))),
            (
                "out".to_owned(),
                node(
                    json!({"volumesInUse": uses()}),
                    json!({"taints": [{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]}),
                ),
            ),
        ]);
        let minutes = |minutes: u64| Duration::from_secs(60 * minutes);
        // Where it is needed, where it is attached (`-` in front: being deleted), minutes without pods.
        let check = |mode: &str, pods_by_node: &[&str], attached: &[&str], idle: u64, expect: &[Step]| {
            let attachment = |name: &&str| -> Arc<VolumeAttachment> {
                let time = name.starts_with('-').then_some("2024-01-01T00:00:00Z");
                let spec = json!({"attacher": "d", "nodeName": name.trim_start_matches('-'), "source": {}});
                let meta = json!({"deletionTimestamp": time});
                Arc::new(tree::from_value(json!({"metadata": meta, "spec": spec})).unwrap())
            };
            let attachments: Vec<_> = attached.iter().map(attachment).collect();
            let seen = DiskState {
                source: &source,
                needs: &needs(std::iter::once(needed("v", mode, pods_by_node))),
                attachments: &attachments,
                nodes: &nodes,
                idle: &attached.iter().map(|node| ((*node).to_owned(), minutes(idle))).collect(),
                forces: true,
            };
            assert_eq!(plan(&seen), expect, "{mode} {pods_by_node:?} {attached:?} {idle}");
        };
        let attach = |node: &str| Step::Attach(node.to_owned());
        let detach = |node: &str| Step::Detach(node.to_owned());
        let busy = |node: &str| Step::Busy(node.to_owned());
        check("ReadWriteOnce", &["idle"], &[], 0, &[attach("idle")]);
        check("ReadWriteOnce", &["idle"], &["idle"], 0, &[]);
        check("ReadWriteOnce", &[], &["idle"], 0, &[detach("idle")]);
        check("ReadWriteOnce", &[], &["-idle"], 0, &[]);
        check("ReadWriteOnce", &["a", "b"], &[], 0, &[attach("a"), busy("b")]);
        check("ReadWriteOnce", &["a"], &["idle"], 0, &[detach("idle"), busy("a")]);
        check("ReadWriteMany", &["a"], &["uses"], 0, &[Step::Wait(FORCE_DETACH_TIMEOUT), attach("a")]);
        // A node that still uses it keeps it, unless the node has long been unresponsive or is out of
        // service.
        check("ReadWriteOnce", &[], &["uses"], 2, &[Step::Wait(minutes(4))]);
        check("ReadWriteOnce", &[], &["uses"], 7, &[Step::Wait(FORCE_DETACH_TIMEOUT)]);
        check("ReadWriteOnce", &[], &["silent"], 5, &[Step::Wait(minutes(1))]);
        check("ReadWriteOnce", &[], &["silent"], 6, &[detach("silent")]);
        check("ReadWriteOnce", &[], &["gone"], 5, &[Step::Wait(minutes(1))]);
        check("ReadWriteOnce", &[], &["gone"], 6, &[detach("gone")]);
        check("ReadWriteOnce", &[], &["out"], 0, &[detach("out")]);
    }

    #[test]
    fn a_removed_volume_counts_where_it_is_attached() {
        // The claim is in the Lost phase.
        let observed = |name: &str, is_stored: bool, attached: &[&str]| {
            let volume = json!({"metadata": {"name": name}, "spec": {"claimRef": {"uid": "u"}}});
            let claim =
                json!({"metadata": {"uid": "u"}, "spec": {"volumeName": name}, "status": {"phase": "Lost"}});
            let attachment = |node: &&str| -> Arc<VolumeAttachment> {
                let spec = json!({"attacher": "d", "nodeName": *node, "source": {}});
                Arc::new(tree::from_value(json!({"metadata": {}, "spec": spec})).unwrap())
            };
            VolumeState {
                volume: Arc::new(tree::from_value(volume).unwrap()),
                is_stored,
                claim: Some(Arc::new(tree::from_value(claim).unwrap())),
                attachments: attached.iter().map(attachment).collect(),
            }
        };
        let removed = vec![
            observed("again", true, &["a"]),
            observed("held", false, &["a"]),
            observed("free", false, &[]),
            observed("taken", true, &["a"]),
        ];
        let (counting, spent) = volumes(vec![observed("again", true, &["a"])], removed);
        let names: Vec<&str> = counting.iter().map(|one| name(&*one.volume)).collect();
        assert_eq!(names, ["again", "held"]);
        assert_eq!(spent, ["free", "taken"]);
        let pods = || needed("v", "ReadWriteOnce", &["a", "b"]).1;
        assert!(counting[0].pods_needing_volume(pods()).is_empty());
        assert_eq!(counting[1].pods_needing_volume(pods()).into_keys().collect::<Vec<_>>(), ["a"]);
    }

    #[test]
    fn names() {
        let source = tree::from_value(json!({"driver": "d", "volumeHandle": "h"})).unwrap();
        let expect = "csi-9072ed11cc1acb5fa433a877ff339b6311d013f33bddd1d0092711a8ace5b16d";
        assert_eq!(attachment_name(&source, "n"), expect);
        assert_eq!(unique_name(&source), "kubernetes.io/csi/d^h");
    }

    /// Cases from upstream's `Test_ReportMultiAttachError`.
    #[test]
    fn who_has_it() {
        let check = |others: &[(&str, &str)], expect: &str| {
            let others: Vec<_> = others.iter().map(|(namespace, name)| pod(namespace, name)).collect();
            let expect = format!("Waiting for detach for volume \"v\" Volume is already {expect}");
            assert_eq!(busy("v", &pod("n", "p"), &others), expect);
        };
        check(
            &[],
            "exclusively attached to one node, waiting on detach before it can be attached to another node",
        );
        check(&[("n", "a"), ("n", "b")], "used by pod(s) a, b");
        check(&[("n", "a"), ("m", "b")], "used by pod(s) a and 1 pod(s) in different namespaces");
        check(&[("m", "b")], "used by 1 pod(s) in different namespaces");
    }
}
