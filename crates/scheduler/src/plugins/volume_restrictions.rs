//! VolumeRestrictions: keeps a second pod from using a ReadWriteOncePod claim, or from using an unshareable
//! disk on the same node.

use std::collections::BTreeSet;

use api::core::v1::{PersistentVolumeClaim, Volume as Source};
use client::Informer;
use ordered::CollectOrdered;

use super::claims;
use crate::cluster::Cluster;
use crate::framework::{
    Action, Change, ClusterEvent, CycleState, Handle, Plugin, Point, PreFilter, Rejection, Resource,
};
use crate::node::NodeInfo;
use crate::pod::{PodInfo, Volume};

const NAME: &str = "VolumeRestrictions";

pub struct VolumeRestrictions {
    claims: Informer<PersistentVolumeClaim>,
}

/// The pod's claims that no other pod may use at the same time, and how many others do.
#[derive(Clone)]
struct ExclusiveClaims {
    claims: BTreeSet<Box<str>>,
    users: usize,
}

impl VolumeRestrictions {
    pub fn new(handle: &Handle) -> VolumeRestrictions {
        VolumeRestrictions { claims: handle.informers.get() }
    }
}

/// The pod's inline disks that have mount restrictions.
fn disks(pod: &PodInfo) -> impl Iterator<Item = &Source> {
    pod.template.volumes.iter().filter_map(|volume| match volume {
        Volume::Inline(disk) => Some(&**disk).filter(|disk| {
            disk.gce_persistent_disk.is_some()
                || disk.aws_elastic_block_store.is_some()
                || disk.rbd.is_some()
                || disk.iscsi.is_some()
        }),
        _ => None,
    })
}

/// Each disk, and each of its monitors, is compared with those of all other pods.
fn few_enough(pod: &PodInfo) -> Result<(), String> {
    let each = disks(pod).map(|disk| disk.rbd.as_ref().map_or(1, |rbd| rbd.monitors.len()));
    super::few_enough(each.sum(), "inline disks and RBD monitors")
}

/// Whether two pods would have the same disk on a node, and one of them would write.
fn conflict(one: &Source, other: &Source) -> bool {
    let write = |one: Option<bool>, other: Option<bool>| one != Some(true) || other != Some(true);
    if let (Some(one), Some(other)) = (&one.gce_persistent_disk, &other.gce_persistent_disk) {
        return one.pd_name == other.pd_name && write(one.read_only, other.read_only);
    }
    if let (Some(one), Some(other)) = (&one.aws_elastic_block_store, &other.aws_elastic_block_store) {
        return one.volume_id == other.volume_id;
    }
    if let (Some(one), Some(other)) = (&one.iscsi, &other.iscsi) {
        return one.iqn == other.iqn && write(one.read_only, other.read_only);
    }
    if let (Some(one), Some(other)) = (&one.rbd, &other.rbd) {
        return one.monitors.iter().any(|monitor| other.monitors.contains(monitor))
            && one.pool == other.pool
            && one.image == other.image
            && write(one.read_only, other.read_only);
    }
    false
}

fn conflicts(pod: &PodInfo, other: &PodInfo) -> bool {
    disks(pod).any(|disk| disks(other).any(|taken| conflict(disk, taken)))
}

/// Several volumes of a pod may name one claim.
fn distinct(pod: &PodInfo) -> BTreeSet<&str> {
    claims::named(pod).collect_set()
}

impl ExclusiveClaims {
    /// How many of the claims another pod uses.
    fn used_by(&self, pod: &PodInfo, other: &PodInfo) -> usize {
        if pod.namespace() != other.namespace() {
            return 0;
        }
        distinct(other).into_iter().filter(|name| self.claims.contains(*name)).count()
    }
}

impl Plugin for VolumeRestrictions {
    fn name(&self) -> &'static str {
        NAME
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter]
    }

    fn events(&self) -> Vec<ClusterEvent> {
        vec![
            ClusterEvent::new(Resource::Pod, Action::DELETE),
            ClusterEvent::new(Resource::Node, Action::ADD),
            ClusterEvent::new(Resource::PersistentVolumeClaim, Action::ADD),
        ]
    }

    fn hint(&self, pod: &PodInfo, change: &Change) -> bool {
        if let Some(claim) = change.after::<PersistentVolumeClaim>() {
            return claims::names(pod, claim);
        }
        change.before::<PodInfo>().is_none_or(|gone| {
            few_enough(pod).is_ok()
                && gone.namespace() == pod.namespace()
                && (conflicts(pod, gone) || !distinct(pod).is_disjoint(&distinct(gone)))
        })
    }

    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        cluster: &mut Cluster,
    ) -> Result<PreFilter, Rejection> {
        if pod.template.volumes.is_empty() {
            return Ok(PreFilter::Skip);
        }
        few_enough(pod).map_err(|why| Rejection::unresolvable(NAME, why))?;
        let mut exclusive = ExclusiveClaims { claims: BTreeSet::new(), users: 0 };
        let mut seen = BTreeSet::new();
        for name in claims::named(pod).filter(|name| seen.insert(*name)) {
            let claim = self.claims.store().get(pod.namespace(), name);
            let claim = claim.ok_or_else(|| claims::not_found(NAME, "persistentvolumeclaim", name))?;
            let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
            if modes.iter().any(|mode| mode == "ReadWriteOncePod") {
                exclusive.users += usize::from(cluster.users_of_claim(pod.namespace(), name) > 0);
                exclusive.claims.insert(name.into());
            }
        }
        if exclusive.users == 0 && disks(pod).next().is_none() {
            return Ok(PreFilter::Skip);
        }
        state.set(exclusive);
        Ok(PreFilter::All)
    }

    fn add_pod(&self, state: &mut CycleState, pod: &PodInfo, other: &PodInfo, _node: &NodeInfo) {
        if let Some(exclusive) = state.get_mut::<ExclusiveClaims>() {
            exclusive.users += exclusive.used_by(pod, other);
        }
    }

    fn remove_pod(&self, state: &mut CycleState, pod: &PodInfo, other: &PodInfo, _node: &NodeInfo) {
        if let Some(exclusive) = state.get_mut::<ExclusiveClaims>() {
            exclusive.users = exclusive.users.saturating_sub(exclusive.used_by(pod, other));
        }
    }

    fn filter(
        &self,
        state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        if disks(pod).next().is_some() && node.pods.iter().any(|other| conflicts(pod, other)) {
            return Err(Rejection::unschedulable(NAME, "node(s) had no available disk"));
        }
        if state.get::<ExclusiveClaims>().is_some_and(|exclusive| exclusive.users > 0) {
            let reason = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already \
                          in-use by another pod";
            return Err(Rejection::unschedulable(NAME, reason));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tree::{Value, json};

    use super::*;
    use crate::framework::EnabledPlugin;
    use crate::plugins::test::{check_filter, check_hint};
    use crate::trial::{Trial, handle};

    fn volumes(each: Value) -> Value {
        let volumes: tree::List = each
            .as_array()
            .unwrap()
            .iter()
            .map(|source| {
                let mut volume = source.clone();
                volume["name"] = "v".into();
                volume
            })
            .collect();
        json!({"containers": [], "volumes": volumes})
    }

    #[test]
    fn disks_of_two_pods() {
        let check = |placed: Value, requested: Value, fits: bool| {
            let expect = if fits { "" } else { "1 node(s) had no available disk" };
            let plugin = VolumeRestrictions::new(&handle());
            check_filter(
                plugin,
                json!({"metadata": {}}),
                volumes(json!([placed])),
                volumes(json!([requested])),
                expect,
            );
        };
        let gce = |name: &str, read_only: bool| json!({"gcePersistentDisk": {"pdName": name, "readOnly": read_only}});
        check(gce("a", false), gce("a", false), false);
        check(gce("a", true), gce("a", false), false);
        check(gce("a", true), gce("a", true), true);
        check(gce("a", false), gce("b", false), true);
        let aws = |id: &str| json!({"awsElasticBlockStore": {"volumeID": id, "readOnly": true}});
        check(aws("a"), aws("a"), false);
        check(aws("a"), aws("b"), true);
        check(aws("a"), gce("a", false), true);
        let rbd = |monitors: &[&str], image: &str, read_only: bool| json!({"rbd": {"monitors": monitors, "pool": "p", "image": image, "readOnly": read_only}});
        check(rbd(&["a", "b"], "i", false), rbd(&["b", "c"], "i", false), false);
        check(rbd(&["a", "b"], "i", true), rbd(&["b", "c"], "i", true), true);
        check(rbd(&["a", "b"], "i", false), rbd(&["c"], "i", false), true);
        check(rbd(&["a"], "i", false), rbd(&["a"], "j", false), true);
        let iscsi = |iqn: &str, read_only: bool| json!({"iscsi": {"targetPortal": "x", "iqn": iqn, "lun": 0, "readOnly": read_only}});
        check(iscsi("a", false), iscsi("a", true), false);
        check(iscsi("a", true), iscsi("a", true), true);
        check(iscsi("a", false), iscsi("b", false), true);
    }

    #[test]
    fn too_many_disks_and_monitors() {
        let check = |requested: Value, expect: &str| {
            let plugin = VolumeRestrictions::new(&handle());
            check_filter(plugin, json!({"metadata": {}}), json!([]), volumes(requested), expect);
        };
        let gce = json!({"gcePersistentDisk": {"pdName": "a"}});
        let rbd = |monitors: usize| json!({"rbd": {"monitors": vec!["m"; monitors], "image": "i"}});
        let many = "the pod has more than 256 inline disks and RBD monitors";
        check(json!([gce, rbd(255)]), "");
        check(json!([gce, rbd(256)]), many);
        check(json!(vec![gce; 257]), many);
    }

    fn claim(name: &str) -> Value {
        json!({"persistentVolumeClaim": {"claimName": name}})
    }

    fn pod(name: &str, namespace: &str, claims: &[&str]) -> Value {
        let each: Value = claims.iter().map(|name| claim(name)).collect();
        json!({"metadata": {"name": name, "namespace": namespace}, "spec": volumes(each)})
    }

    #[test]
    fn claims_for_one_pod() {
        let busy = "0/1 nodes are available: 1 node(s) unavailable due to PersistentVolumeClaim with \
                    ReadWriteOncePod access mode already in-use by another pod.";
        let check = |placed: Value, requested: Value, expect: &str| {
            let handle = handle();
            for (name, mode) in [("one", "ReadWriteOncePod"), ("many", "ReadWriteMany")] {
                let claim =
                    json!({"metadata": {"name": name, "namespace": "n"}, "spec": {"accessModes": [mode]}});
                let claim = tree::from_value(claim).unwrap();
                handle.informers.get::<PersistentVolumeClaim>().store().put(Arc::new(claim));
            }
            let plugin = Arc::new(VolumeRestrictions::new(&handle));
            let mut trial = Trial::new(vec![EnabledPlugin { plugin, weight: 0 }]);
            trial.set_node(&json!({"metadata": {"name": "node"}}));
            trial.place(placed.clone(), "node");
            let pod = trial.pod(requested.clone());
            let message = trial.schedule(&pod, 0).err().unwrap_or_default();
            assert_eq!(message, expect, "{requested} beside {placed}");
        };
        check(pod("a", "n", &["one"]), pod("p", "n", &["one"]), busy);
        check(pod("a", "n", &["one"]), pod("p", "n", &["many", "one"]), busy);
        check(pod("a", "n", &["many"]), pod("p", "n", &["many"]), "");
        check(pod("a", "n", &["many"]), pod("p", "n", &["one"]), "");
        check(pod("a", "m", &["one"]), pod("p", "n", &["one"]), "");
        let none = "0/1 nodes are available: persistentvolumeclaim \"none\" not found.";
        check(pod("a", "n", &["one"]), pod("p", "n", &["none"]), none);
    }

    /// Preemption simulates the removal of the other pod.
    #[test]
    fn trying_out() {
        let (pods, mut trial) = ([pod("p", "n", &["one"]), pod("a", "n", &["one"])], Trial::new(Vec::new()));
        let [pod, other] = pods.map(|pod| trial.pod(pod));
        trial.set_node(&json!({"metadata": {"name": "node"}}));
        let node = trial.cluster.find("node").unwrap();
        let plugin = VolumeRestrictions::new(&handle());
        let mut state = CycleState::default();
        state.set(ExclusiveClaims { claims: BTreeSet::from(["one".into()]), users: 1 });
        let fits = |state: &CycleState| plugin.filter(state, &pod, node, &trial.cluster).is_ok();
        assert!(!fits(&state));
        plugin.remove_pod(&mut state, &pod, &other, node);
        assert!(fits(&state));
        plugin.add_pod(&mut state, &pod, &other, node);
        assert!(!fits(&state));
    }

    #[test]
    fn a_claim_that_is_named_twice_counts_once() {
        let handle = handle();
        let claim = json!({"metadata": {"name": "one", "namespace": "n"},
                           "spec": {"accessModes": ["ReadWriteOncePod"]}});
        let claim = tree::from_value(claim).unwrap();
        handle.informers.get::<PersistentVolumeClaim>().store().put(Arc::new(claim));
        let mut trial = Trial::new(Vec::new());
        trial.set_node(&json!({"metadata": {"name": "node"}}));
        trial.place(pod("a", "n", &["one"]), "node");
        let new_claim = trial.pod(pod("p", "n", &["one", "one"]));
        let mut state = CycleState::default();
        let done = VolumeRestrictions::new(&handle).pre_filter(&mut state, &new_claim, &mut trial.cluster);
        assert_eq!(done, Ok(PreFilter::All));
        assert_eq!(state.get::<ExclusiveClaims>().map(|exclusive| exclusive.users), Some(1));
    }

    #[test]
    fn hints() {
        let plugin = VolumeRestrictions::new(&handle());
        let waiting = pod("p", "n", &["one"]);
        let gone = |other: Value, expect| check_hint::<PodInfo>(&plugin, &waiting, Some(other), None, expect);
        gone(pod("a", "n", &["one"]), true);
        gone(pod("a", "n", &["many"]), false);
        gone(pod("a", "m", &["one"]), false);
        let added = |namespace: &str, name: &str, expect| {
            let claim = json!({"metadata": {"name": name, "namespace": namespace}});
            check_hint::<PersistentVolumeClaim>(&plugin, &waiting, None, Some(claim), expect);
        };
        added("n", "one", true);
        added("n", "many", false);
        added("m", "one", false);
    }
}
