//! VolumeZone: restricts a pod to the zones in its volumes' labels.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use api::storage::v1::StorageClass;
use client::Informer;
use kinds::volume_binding::claim_class;
use ordered::CollectOrdered;

use super::claims;
use crate::cluster::Cluster;
use crate::framework::{
    Action, Change, ClusterEvent, CycleState, Handle, Plugin, Point, PreFilter, Rejection, Resource,
};
use crate::node::{Node, NodeInfo};
use crate::pod::PodInfo;

const NAME: &str = "VolumeZone";

/// Labels of volumes and nodes, each with its newer name.
const LABELS: [(&str, &str); 4] = [
    ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
    ("topology.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    ("topology.kubernetes.io/region", "topology.kubernetes.io/region"),
];

pub struct VolumeZone {
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
}

/// A node must have one of these values for a label, which has an older and a newer name.
#[derive(Clone, Debug, PartialEq)]
struct Zones {
    label: (&'static str, &'static str),
    values: BTreeSet<String>,
}

/// The zone requirements of all volumes of a pod.
#[derive(Clone)]
struct PodZones(Arc<Vec<Zones>>);

/// The zones that a volume's labels name, several joined with `__`.
fn zones(volume: &PersistentVolume) -> Vec<Zones> {
    let labels = volume.metadata.labels.as_ref();
    let of = |label: (&'static str, &'static str)| {
        let values: BTreeSet<String> =
            labels?.get(label.0)?.split("__").map(|value| value.trim().to_owned()).collect_set();
        (!values.contains("")).then_some(Zones { label, values })
    };
    LABELS.into_iter().filter_map(of).collect()
}

impl Zones {
    fn accept(&self, node: &Node) -> bool {
        let value = node.label(self.label.0).or_else(|| node.label(self.label.1));
        value.is_some_and(|value| self.values.contains(value))
    }
}

impl VolumeZone {
    pub fn new(handle: &Handle) -> VolumeZone {
        let informers = &handle.informers;
        VolumeZone { claims: informers.get(), volumes: informers.get(), classes: informers.get() }
    }

    fn of_claim(&self, pod: &PodInfo, name: &str) -> Result<Vec<Zones>, Rejection> {
        let refuse = |reason: String| Err(Rejection::unresolvable(NAME, reason));
        let claim = self.claims.store().get(pod.namespace(), name);
        let claim = claim.ok_or_else(|| claims::not_found(NAME, "persistentvolumeclaim", name))?;
        let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
        if !volume.is_empty() {
            let found = self.volumes.store().get("", volume);
            return found
                .map(|volume| zones(&volume))
                .ok_or_else(|| claims::not_found(NAME, "persistentvolume", volume));
        }
        let class = claim_class(&claim).unwrap_or_default();
        if class.is_empty() {
            return refuse("PersistentVolumeClaim had no pv name and storageClass name".to_owned());
        }
        let found = self.classes.store().get("", class);
        let found = found.ok_or_else(|| claims::not_found(NAME, "storageclass.storage.k8s.io", class))?;
        match found.volume_binding_mode.as_deref() {
            Some("WaitForFirstConsumer") => Ok(Vec::new()),
            Some(_) => refuse("PersistentVolume had no name".to_owned()),
            None => refuse(format!("VolumeBindingMode not set for StorageClass {class:?}")),
        }
    }
}

impl Plugin for VolumeZone {
    fn name(&self) -> &'static str {
        NAME
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter]
    }

    fn events(&self) -> Vec<ClusterEvent> {
        vec![
            ClusterEvent::new(Resource::StorageClass, Action::ADD),
            ClusterEvent::new(Resource::Node, Action::ADD | Action::UPDATE_NODE_LABEL),
            ClusterEvent::new(Resource::PersistentVolumeClaim, Action::ADD | Action::UPDATE),
            ClusterEvent::new(Resource::PersistentVolume, Action::ADD | Action::UPDATE),
        ]
    }

    fn hint(&self, pod: &PodInfo, change: &Change) -> bool {
        if let Some(claim) = change.after::<PersistentVolumeClaim>() {
            return claims::names(pod, claim);
        }
        if let Some(class) = change.after::<StorageClass>() {
            return class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer");
        }
        let before = change.before::<PersistentVolume>();
        change
            .after::<PersistentVolume>()
            .is_none_or(|volume| before.is_none_or(|it| zones(it) != zones(volume)))
    }

    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        _cluster: &mut Cluster,
    ) -> Result<PreFilter, Rejection> {
        let mut all = Vec::new();
        for name in claims::named(pod) {
            all.extend(self.of_claim(pod, name)?);
        }
        if all.is_empty() {
            return Ok(PreFilter::Skip);
        }
        state.set(PodZones(Arc::new(all)));
        Ok(PreFilter::All)
    }

    fn filter(
        &self,
        state: &CycleState,
        _pod: &PodInfo,
        node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        let Some(PodZones(all)) = state.get::<PodZones>() else { return Ok(()) };
        // In a cluster without zones every node will do.
        let has_zone = LABELS.iter().any(|(label, _)| node.node.label(label).is_some());
        if has_zone && !all.iter().all(|zones| zones.accept(&node.node)) {
            return Err(Rejection::unresolvable(NAME, "node(s) had no available volume zone"));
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

    const ZONE: &str = "topology.kubernetes.io/zone";
    const OLD_ZONE: &str = "failure-domain.beta.kubernetes.io/zone";

    fn pod(claim: &str) -> Value {
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": claim}});
        json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {"containers": [], "volumes": [volume]}})
    }

    #[test]
    fn zones_of_volumes() {
        let check = |volume: Value, node: Value, claim: &str, expect: &str| {
            let handle = handle();
            let put_claim = |name: &str, volume: &str, class: &str| {
                let claim = json!({"metadata": {"name": name, "namespace": "n"},
                                   "spec": {"volumeName": volume, "storageClassName": class}});
                let claim = tree::from_value(claim).unwrap();
                handle.informers.get::<PersistentVolumeClaim>().store().put(Arc::new(claim));
            };
            put_claim("bound", "pv", "");
            put_claim("lost", "gone", "");
            put_claim("plain", "", "");
            put_claim("late", "", "late");
            put_claim("early", "", "early");
            put_claim("classless", "", "none");
            for (name, mode) in [("late", "WaitForFirstConsumer"), ("early", "Immediate")] {
                let class =
                    json!({"metadata": {"name": name}, "provisioner": "x", "volumeBindingMode": mode});
                let class = tree::from_value(class).unwrap();
                handle.informers.get::<StorageClass>().store().put(Arc::new(class));
            }
            let volume: PersistentVolume =
                tree::from_value(json!({"metadata": {"name": "pv", "labels": volume}})).unwrap();
            handle.informers.get::<PersistentVolume>().store().put(Arc::new(volume));
            let plugin = Arc::new(VolumeZone::new(&handle));
            let mut trial = Trial::new(vec![EnabledPlugin { plugin, weight: 0 }]);
            trial.set_node(&json!({"metadata": {"name": "node", "labels": node}}));
            let pod = trial.pod(pod(claim));
            let message = trial.schedule(&pod, 0).err().unwrap_or_default();
            let message = message.strip_prefix("0/1 nodes are available: ").unwrap_or(&message);
            assert_eq!(message, expect, "{claim} on {node}");
        };
        let no = "1 node(s) had no available volume zone.";
        check(json!({}), json!({ZONE: "a"}), "bound", "");
        check(json!({ZONE: "a"}), json!({ZONE: "a"}), "bound", "");
        check(json!({ZONE: "b"}), json!({ZONE: "a"}), "bound", no);
        check(json!({ZONE: "a__b"}), json!({ZONE: "b"}), "bound", "");
        check(json!({ZONE: "a__"}), json!({ZONE: "b"}), "bound", "");
        check(json!({ZONE: "b"}), json!({}), "bound", "");
        check(json!({OLD_ZONE: "a"}), json!({ZONE: "a"}), "bound", "");
        check(json!({OLD_ZONE: "a"}), json!({ZONE: "b"}), "bound", no);
        check(json!({"topology.kubernetes.io/region": "r"}), json!({ZONE: "b"}), "bound", no);
        check(json!({}), json!({}), "late", "");
        check(json!({}), json!({}), "early", "PersistentVolume had no name.");
        let nothing = "PersistentVolumeClaim had no pv name and storageClass name.";
        check(json!({}), json!({}), "plain", nothing);
        check(json!({}), json!({}), "classless", "storageclass.storage.k8s.io \"none\" not found.");
        check(json!({}), json!({}), "lost", "persistentvolume \"gone\" not found.");
        check(json!({}), json!({}), "none", "persistentvolumeclaim \"none\" not found.");
    }

    #[test]
    fn hints() {
        let plugin = VolumeZone::new(&handle());
        let volume = |labels: Value| Some(json!({"metadata": {"name": "pv", "labels": labels}}));
        let volumes = |before, after, expect| {
            check_hint::<PersistentVolume>(&plugin, &pod("c"), before, after, expect);
        };
        volumes(None, volume(json!({})), true);
        volumes(volume(json!({ZONE: "a"})), volume(json!({ZONE: "b"})), true);
        volumes(volume(json!({ZONE: "a"})), volume(json!({ZONE: "a", "x": "y"})), false);
        let claims = |name: &str, expect| {
            let claim = json!({"metadata": {"name": name, "namespace": "n"}});
            check_hint::<PersistentVolumeClaim>(&plugin, &pod("c"), None, Some(claim), expect);
        };
        claims("c", true);
        claims("d", false);
        let classes = |mode: &str, expect| {
            let class = json!({"metadata": {"name": "s"}, "provisioner": "x", "volumeBindingMode": mode});
            check_hint::<StorageClass>(&plugin, &pod("c"), None, Some(class), expect);
        };
        classes("WaitForFirstConsumer", true);
        classes("Immediate", false);
    }
}
