//! NodeVolumeLimits: no node gets more volumes than its CSI drivers can attach there. A driver can
//! also keep its pods from nodes where it is not installed (KEP-5030).

use std::collections::BTreeSet;
use std::sync::Arc;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim, Volume as Source};
use api::storage::v1::{CSIDriver, CSINode, StorageClass, VolumeAttachment};
use client::Informer;
use kinds::volume_binding::claim_class;
use ordered::CollectOrdered;

use super::claims;
use crate::cluster::Cluster;
use crate::framework::{
    Action, Change, ClusterEvent, CycleState, Handle, Plugin, Point, PreFilter, Rejection, Resource,
};
use crate::node::NodeInfo;
use crate::pod::{PodInfo, Volume};

const NAME: &str = "NodeVolumeLimits";

/// An index by node.
const NODE: &str = "node";

pub struct NodeVolumeLimits {
    nodes: Informer<CSINode>,
    /// `None` without VolumeLimitScaling.
    drivers: Option<Informer<CSIDriver>>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    attachments: Informer<VolumeAttachment>,
}

/// A volume as its CSI driver knows it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CsiVolume {
    driver: String,
    handle: String,
}

/// The volumes of the incoming pod, or the error in them. The error is raised in Filter, so that the plugins
/// that check claims in PreFilter report it first, in their own words.
#[derive(Clone)]
struct PodVolumes(Arc<Result<BTreeSet<CsiVolume>, Rejection>>);

/// The drivers of the pod's volumes that a node must have.
#[derive(Clone)]
struct RequiredDrivers(BTreeSet<String>);

/// Former in-tree volume plugins, each with the CSI driver that replaces it.
const MIGRATED: [(&str, &str); 5] = [
    ("kubernetes.io/aws-ebs", "ebs.csi.aws.com"),
    ("kubernetes.io/gce-pd", "pd.csi.storage.gke.io"),
    ("kubernetes.io/azure-disk", "disk.csi.azure.com"),
    ("kubernetes.io/cinder", "cinder.csi.openstack.org"),
    ("kubernetes.io/portworx-volume", "pxd.portworx.com"),
];

impl CsiVolume {
    fn new(driver: &str, handle: impl Into<String>) -> CsiVolume {
        CsiVolume { driver: driver.to_owned(), handle: handle.into() }
    }

    fn aws(id: &str) -> CsiVolume {
        // `aws://zone/id` or the id alone.
        let id = id.strip_prefix("aws://").and_then(|path| path.split_once('/')).map_or(id, |(_, id)| id);
        CsiVolume::new("ebs.csi.aws.com", id.trim_matches('/'))
    }

    fn gce(zone: &str, name: &str) -> CsiVolume {
        CsiVolume::new("pd.csi.storage.gke.io", format!("projects/UNSPECIFIED/zones/{zone}/disks/{name}"))
    }

    /// An inline disk of a pod.
    fn inline(disk: &Source) -> Option<CsiVolume> {
        if let Some(disk) = &disk.aws_elastic_block_store {
            return Some(CsiVolume::aws(&disk.volume_id));
        }
        if let Some(disk) = &disk.gce_persistent_disk {
            return Some(CsiVolume::gce("UNSPECIFIED", &disk.pd_name));
        }
        if let Some(disk) = &disk.azure_disk {
            return Some(CsiVolume::new("disk.csi.azure.com", &disk.disk_uri));
        }
        if let Some(disk) = &disk.cinder {
            return Some(CsiVolume::new("cinder.csi.openstack.org", &disk.volume_id));
        }
        disk.portworx_volume.as_ref().map(|disk| CsiVolume::new("pxd.portworx.com", &disk.volume_id))
    }

    fn volume(volume: &PersistentVolume) -> Option<CsiVolume> {
        let spec = volume.spec.as_ref()?;
        if let Some(source) = &spec.csi {
            return Some(CsiVolume::new(&source.driver, &source.volume_handle));
        }
        if let Some(disk) = &spec.aws_elastic_block_store {
            return Some(CsiVolume::aws(&disk.volume_id));
        }
        if let Some(disk) = &spec.gce_persistent_disk {
            let labels = volume.metadata.labels.as_ref();
            let zone = |label: &str| labels?.get(label).filter(|zone| !zone.is_empty());
            let zone = zone("failure-domain.beta.kubernetes.io/zone")
                .or_else(|| zone("topology.kubernetes.io/zone"));
            return Some(CsiVolume::gce(zone.map_or("UNSPECIFIED", String::as_str), &disk.pd_name));
        }
        if let Some(disk) = &spec.azure_disk {
            return Some(CsiVolume::new("disk.csi.azure.com", &disk.disk_uri));
        }
        if let Some(disk) = &spec.cinder {
            return Some(CsiVolume::new("cinder.csi.openstack.org", &disk.volume_id));
        }
        spec.portworx_volume.as_ref().map(|disk| CsiVolume::new("pxd.portworx.com", &disk.volume_id))
    }
}

impl NodeVolumeLimits {
    pub fn new(handle: &Handle) -> NodeVolumeLimits {
        let informers = &handle.informers;
        let attachments = informers.get::<VolumeAttachment>();
        attachments.store().add_index(NODE, |attachment| vec![attachment.spec.node_name.clone()]);
        NodeVolumeLimits {
            nodes: informers.get(),
            drivers: handle.gates.enabled("VolumeLimitScaling").then(|| informers.get()),
            claims: informers.get(),
            volumes: informers.get(),
            classes: informers.get(),
            attachments,
        }
    }

    /// The volume of a claim, or the one that it will have.
    fn of_claim(&self, claim: &PersistentVolumeClaim) -> Option<CsiVolume> {
        let name = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
        let volume = name.filter(|name| !name.is_empty()).and_then(|name| self.volumes.store().get("", name));
        if let Some(volume) = volume {
            return CsiVolume::volume(&volume);
        }
        let class = self.classes.store().get("", claim_class(claim).filter(|class| !class.is_empty())?)?;
        let driver = class.provisioner.as_str();
        let driver = MIGRATED.iter().find(|(old, _)| *old == driver).map_or(driver, |(_, new)| new);
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let (namespace, name) = (text(&claim.metadata.namespace), text(&claim.metadata.name));
        // A placeholder ID that cannot collide with a real volume's.
        Some(CsiVolume::new(driver, format!("\0{namespace}/{name}")))
    }

    /// The volumes of a pod. Claims that do not exist (yet) are passed to `missing`.
    fn of_pod(
        &self,
        pod: &PodInfo,
        mut missing: impl FnMut(Rejection) -> Result<(), Rejection>,
    ) -> Result<BTreeSet<CsiVolume>, Rejection> {
        let disks = pod.template.volumes.iter().filter_map(|volume| match volume {
            Volume::Inline(disk) => CsiVolume::inline(disk),
            _ => None,
        });
        let mut all: BTreeSet<CsiVolume> = disks.collect_set();
        for named in claims::of_pod(pod) {
            let Some(claim) = self.claims.store().get(pod.namespace(), &named.name) else {
                let reason = format!(
                    "looking up PVC {}/{}: persistentvolumeclaim {:?} not found",
                    pod.namespace(),
                    named.name,
                    named.name
                );
                missing(Rejection::unresolvable(NAME, reason))?;
                continue;
            };
            if named.ephemeral {
                claims::is_made_for(pod, &claim).map_err(|reason| Rejection::error(NAME, reason))?;
            }
            all.extend(self.of_claim(&claim));
        }
        Ok(all)
    }

    /// The node's volumes: those of its pods, and any others that are attached.
    fn on_node(
        &self,
        node: &NodeInfo,
        attachments: &[Arc<VolumeAttachment>],
    ) -> Result<BTreeSet<CsiVolume>, Rejection> {
        let mut all = BTreeSet::new();
        for pod in node.pods.iter().filter(|pod| !pod.template.volumes.is_empty()) {
            all.extend(self.of_pod(pod, |_| Ok(()))?);
        }
        for attachment in attachments {
            let name = attachment.spec.source.persistent_volume_name.as_deref();
            let volume = name.and_then(|name| self.volumes.store().get("", name));
            let source = volume.as_ref().and_then(|volume| volume.spec.as_ref()?.csi.as_ref());
            if let Some(source) = source.filter(|_| !attachment.spec.attacher.is_empty()) {
                all.insert(CsiVolume::new(&attachment.spec.attacher, &source.volume_handle));
            }
        }
        Ok(all)
    }
}

/// How many volumes of a driver a node can have.
fn limit(node: &CSINode, driver: &str) -> Option<usize> {
    let known = node.spec.drivers.iter().find(|it| it.name == driver)?;
    usize::try_from(known.allocatable.as_ref()?.count?).ok()
}

fn is_installed(node: &CSINode, driver: &str) -> bool {
    node.spec.drivers.iter().any(|it| it.name == driver)
}

fn is_required(driver: &CSIDriver) -> bool {
    driver.spec.prevent_pod_scheduling_if_missing == Some(true)
}

impl Plugin for NodeVolumeLimits {
    fn name(&self) -> &'static str {
        NAME
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter]
    }

    fn events(&self) -> Vec<ClusterEvent> {
        vec![
            ClusterEvent::new(Resource::CsiNode, Action::ADD | Action::UPDATE),
            ClusterEvent::new(Resource::Pod, Action::DELETE),
            ClusterEvent::new(Resource::PersistentVolumeClaim, Action::ADD),
            ClusterEvent::new(Resource::VolumeAttachment, Action::DELETE),
            ClusterEvent::new(Resource::CsiDriver, Action::UPDATE | Action::DELETE),
        ]
    }

    fn hint(&self, pod: &PodInfo, change: &Change) -> bool {
        if let Some(claim) = change.after::<PersistentVolumeClaim>() {
            return claims::has(pod, claim);
        }
        if let (Some(before), Some(after)) = (change.before::<CSINode>(), change.after::<CSINode>()) {
            let more = |driver: &str| limit(after, driver).unwrap_or(0) > limit(before, driver).unwrap_or(0);
            let is_new = |driver: &str| self.drivers.is_some() && !is_installed(before, driver);
            return after.spec.drivers.iter().any(|driver| more(&driver.name) || is_new(&driver.name));
        }
        if let Some(before) = change.before::<CSIDriver>() {
            return is_required(before) && !change.after().is_some_and(is_required);
        }
        if let Some(detached) = change.before::<VolumeAttachment>() {
            return pod.template.volumes.iter().any(|volume| match volume {
                Volume::Claim { .. } => true,
                Volume::Ephemeral { .. } => false,
                Volume::Inline(disk) => {
                    CsiVolume::inline(disk).is_some_and(|disk| disk.driver == detached.spec.attacher)
                }
            });
        }
        change.before::<PodInfo>().is_none_or(|gone| {
            let counts = |volume: &Volume| match volume {
                Volume::Inline(disk) => CsiVolume::inline(disk).is_some(),
                _ => true,
            };
            gone.occupied_node() && gone.template.volumes.iter().any(counts)
        })
    }

    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        _cluster: &mut Cluster,
    ) -> Result<PreFilter, Rejection> {
        if pod.template.volumes.is_empty() {
            return Ok(PreFilter::Skip);
        }
        let new = self.of_pod(pod, Err);
        if new.as_ref().is_ok_and(BTreeSet::is_empty) {
            return Ok(PreFilter::Skip);
        }
        if let (Some(drivers), Ok(new)) = (&self.drivers, &new) {
            let required = |name: &&String| drivers.store().get("", name).is_some_and(|it| is_required(&it));
            state.set(RequiredDrivers(
                new.iter().map(|it| &it.driver).filter(required).cloned().collect_set(),
            ));
        }
        state.set(PodVolumes(Arc::new(new)));
        Ok(PreFilter::All)
    }

    fn filter(
        &self,
        state: &CycleState,
        _pod: &PodInfo,
        node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        let Some(PodVolumes(new)) = state.get::<PodVolumes>() else { return Ok(()) };
        let new = new.as_ref().as_ref().map_err(Clone::clone)?;
        let drivers = self.nodes.store().get("", &node.name);
        let mut required = state.get::<RequiredDrivers>().into_iter().flat_map(|required| &required.0);
        if let Some(name) = required.find(|name| !drivers.as_ref().is_some_and(|it| is_installed(it, name))) {
            return Err(Rejection::unschedulable(
                NAME,
                format!("{name} CSI driver is not installed on the node"),
            ));
        }
        let Some(drivers) = drivers else { return Ok(()) };
        let mut limits = new.iter().filter_map(|volume| limit(&drivers, &volume.driver)).peekable();
        if limits.peek().is_none() {
            return Ok(());
        }
        // Most nodes are far below their limit, so their volumes need not be listed.
        let attachments = self.attachments.store().by_index(NODE, &node.name);
        let at_most: usize =
            node.pods.iter().map(|pod| pod.template.volumes.len()).sum::<usize>() + attachments.len();
        if limits.all(|limit| at_most + new.len() <= limit) {
            return Ok(());
        }
        let there = self.on_node(node, &attachments)?;
        let names: BTreeSet<&str> = new.iter().map(|volume| volume.driver.as_str()).collect_set();
        for driver in names {
            let same = |other: &&CsiVolume| other.driver == driver;
            let added = new.iter().filter(same).filter(|volume| !there.contains(*volume)).count();
            let full = |limit| added > 0 && there.iter().filter(same).count() + added > limit;
            if limit(&drivers, driver).is_some_and(full) {
                return Err(Rejection::unschedulable(NAME, "node(s) exceed max volume count"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;
    use crate::framework::EnabledPlugin;
    use crate::plugins::test::check_hint;
    use crate::trial::{Trial, handle};

    const EBS: &str = "ebs.csi.aws.com";

    /// Volumes as `claim`, `ephemeral:volume` or `aws:id`.
    fn pod(name: &str, volumes: &str) -> Value {
        let volume = |word: &str| match word.split_once(':') {
            Some(("ephemeral", volume)) => {
                json!({"name": volume, "ephemeral": {"volumeClaimTemplate": {"spec": {}}}})
            }
            Some((_, id)) => json!({"name": "v", "awsElasticBlockStore": {"volumeID": id}}),
            None => json!({"name": "v", "persistentVolumeClaim": {"claimName": word}}),
        };
        let volumes: tree::List = volumes.split_whitespace().map(volume).collect();
        json!({"metadata": {"name": name, "namespace": "n"}, "spec": {"containers": [], "volumes": volumes}})
    }

    fn node(limit: Option<i32>) -> Value {
        let driver = json!({"name": EBS, "nodeID": "x", "allocatable": {"count": limit}});
        json!({"metadata": {"name": "node"}, "spec": {"drivers": [driver]}})
    }

    /// Claims `a`, `b`, … are bound to volumes of the same name, `late` to none yet, `nfs` to another kind.
    fn informers() -> Handle {
        let handle = handle();
        let claims = handle.informers.get::<PersistentVolumeClaim>();
        let put = |name: &str, volume: &str, owner: &str| {
            let owner =
                json!({"apiVersion": "v1", "kind": "Pod", "name": owner, "uid": owner, "controller": true});
            let claim = json!({"metadata": {"name": name, "namespace": "n", "ownerReferences": [owner]},
                               "spec": {"volumeName": volume, "storageClassName": "late"}});
            claims.store().put(Arc::new(tree::from_value(claim).unwrap()));
        };
        ["a", "b", "c", "nfs"].iter().for_each(|name| put(name, name, ""));
        put("late", "", "");
        put("p-own", "", "p");
        let class = json!({"metadata": {"name": "late"}, "provisioner": "kubernetes.io/aws-ebs"});
        let class = tree::from_value(class).unwrap();
        handle.informers.get::<StorageClass>().store().put(Arc::new(class));
        for name in ["a", "b", "c", "other", "nfs"] {
            let source = match name {
                "nfs" => json!({"nfs": {"server": "s", "path": "/"}}),
                "c" => json!({"awsElasticBlockStore": {"volumeID": "aws://zone/vol-c"}}),
                _ => json!({"csi": {"driver": EBS, "volumeHandle": format!("vol-{name}")}}),
            };
            let volume = json!({"metadata": {"name": name}, "spec": source});
            let volume = tree::from_value(volume).unwrap();
            handle.informers.get::<PersistentVolume>().store().put(Arc::new(volume));
        }
        handle
    }

    #[test]
    fn limits() {
        let check = |limit: Option<i32>, placed: &str, attached: &[&str], requested: &str, expect: &str| {
            let handle = informers();
            handle.informers.get::<CSINode>().store().put(Arc::new(tree::from_value(node(limit)).unwrap()));
            let plugin = Arc::new(NodeVolumeLimits::new(&handle));
            for name in attached {
                let attachment = json!({"metadata": {"name": name}, "spec":
                    {"attacher": EBS, "nodeName": "node", "source": {"persistentVolumeName": name}}});
                let attachment = tree::from_value(attachment).unwrap();
                handle.informers.get::<VolumeAttachment>().store().put(Arc::new(attachment));
            }
            let mut trial = Trial::new(vec![EnabledPlugin { plugin, weight: 0 }]);
            trial.set_node(&json!({"metadata": {"name": "node"}}));
            trial.place(pod("placed", placed), "node");
            let pod = trial.pod(pod("p", requested));
            let message = trial.schedule(&pod, 0).err().unwrap_or_default();
            let message = message.strip_prefix("0/1 nodes are available: ").unwrap_or(&message);
            assert_eq!(message, expect, "{requested} beside {placed} and {attached:?}, at most {limit:?}");
        };
        let full = "1 node(s) exceed max volume count.";
        check(Some(2), "a", &[], "b", "");
        check(Some(1), "a", &[], "b", full);
        check(None, "a b c", &[], "late", "");
        // The same volume counts once.
        check(Some(1), "a", &["a"], "a", "");
        check(Some(2), "a", &["a"], "b", "");
        check(Some(2), "a", &["other"], "b", full);
        // Volumes of other drivers do not count.
        check(Some(1), "nfs", &[], "a", "");
        check(Some(0), "", &[], "nfs", "");
        // Volumes that are not provisioned yet count, as do those of the migrated in-tree plugin.
        check(Some(1), "a", &[], "late", full);
        check(Some(1), "a", &[], "ephemeral:own", full);
        check(Some(1), "c", &[], "a", full);
        check(Some(1), "c", &[], "aws:vol-c", "");
        check(Some(1), "a", &[], "aws:vol-d", full);
        let none = "1 looking up PVC n/none: persistentvolumeclaim \"none\" not found.";
        check(Some(1), "none", &[], "none", none);
        check(Some(1), "none", &[], "a", "");
    }

    fn driver(is_required: bool) -> Value {
        json!({"metadata": {"name": EBS}, "spec": {"preventPodSchedulingIfMissing": is_required}})
    }

    #[test]
    fn a_driver_can_require_its_presence() {
        let empty = json!({"metadata": {"name": "node"}, "spec": {"drivers": []}});
        for (gate, is_required, csi_node, requested, fits) in [
            (true, true, None, "a", false),
            (true, true, Some(empty.clone()), "late", false),
            (true, true, Some(node(None)), "a", true),
            (true, true, None, "nfs", true),
            (true, false, None, "a", true),
            (false, true, None, "a", true),
        ] {
            let gates = api::feature_gates::Gates::parse(&format!("VolumeLimitScaling={gate}")).unwrap();
            let handle = Handle { gates, ..informers() };
            let drivers = handle.informers.get::<CSIDriver>();
            drivers.store().put(Arc::new(tree::from_value(driver(is_required)).unwrap()));
            if let Some(node) = csi_node {
                handle.informers.get::<CSINode>().store().put(Arc::new(tree::from_value(node).unwrap()));
            }
            let plugin = Arc::new(NodeVolumeLimits::new(&handle));
            let mut trial = Trial::new(vec![EnabledPlugin { plugin, weight: 0 }]);
            trial.set_node(&json!({"metadata": {"name": "node"}}));
            let pod = trial.pod(pod("p", requested));
            let missing =
                format!("0/1 nodes are available: 1 {EBS} CSI driver is not installed on the node.");
            assert_eq!(trial.schedule(&pod, 0).err(), (!fits).then_some(missing), "{gate} {requested}");
        }
        let (plugin, waiting) = (NodeVolumeLimits::new(&handle()), pod("p", "a"));
        check_hint::<CSINode>(&plugin, &waiting, Some(empty), Some(node(None)), true);
        check_hint::<CSIDriver>(&plugin, &waiting, Some(driver(true)), Some(driver(false)), true);
        check_hint::<CSIDriver>(&plugin, &waiting, Some(driver(true)), None, true);
        check_hint::<CSIDriver>(&plugin, &waiting, Some(driver(true)), Some(driver(true)), false);
    }

    #[test]
    fn hints() {
        let plugin = NodeVolumeLimits::new(&handle());
        let waiting = pod("p", "a ephemeral:own");
        let pods = |volumes: &str, node: &str, expect| {
            let mut gone = pod("gone", volumes);
            gone["spec"]["nodeName"] = node.into();
            check_hint::<PodInfo>(&plugin, &waiting, Some(gone), None, expect);
        };
        pods("b", "n", true);
        pods("b", "", false);
        pods("", "n", false);
        pods("aws:x", "n", true);
        let nodes = |before: Option<i32>, after: Option<i32>, expect| {
            check_hint::<CSINode>(&plugin, &waiting, Some(node(before)), Some(node(after)), expect);
        };
        nodes(Some(1), Some(2), true);
        nodes(None, Some(2), true);
        nodes(Some(2), Some(1), false);
        check_hint::<CSINode>(&plugin, &waiting, None, Some(node(None)), true);
        for (name, expect) in [("a", true), ("p-own", true), ("b", false)] {
            let claim = json!({"metadata": {"name": name, "namespace": "n"}});
            check_hint::<PersistentVolumeClaim>(&plugin, &waiting, None, Some(claim), expect);
        }
        let attachment =
            json!({"metadata": {"name": "x"}, "spec": {"attacher": EBS, "nodeName": "n", "source": {}}});
        let detached = |volumes: &str, expect| {
            check_hint::<VolumeAttachment>(
                &plugin,
                &pod("p", volumes),
                Some(attachment.clone()),
                None,
                expect,
            );
        };
        detached("a", true);
        detached("aws:x", true);
        detached("", false);
    }
}
