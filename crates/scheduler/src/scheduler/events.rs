//! The informer event handlers, which update the cluster cache and the queue.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use api::dynamic_resources::v1::{DeviceClass, ResourceClaim, ResourceSlice};
use api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment};
use client::{Event, Kind};
use ordered::CollectOrdered;
use tasks::Tasks;
use tokio::time::Instant;

use super::{Core, SchedulerState};
use crate::framework::{Action, Change, ClusterEvent, Rejection, Resource};
use crate::node::Node;
use crate::plugins::dynamic_resources::DeviceTaintRule;
use crate::pod::PodInfo;

impl SchedulerState {
    /// Starts all informers and waits until they have synced. Returns false if shutdown came first.
    pub(super) async fn follow(self: &Arc<SchedulerState>, tasks: &Tasks) -> bool {
        let (on_node, on_pod) = (self.clone(), self.clone());
        self.nodes.add_handler(move |event| on_node.node_event(event));
        self.pods.add_handler(move |event| on_pod.pod_event(event));
        self.follow_others();
        self.follow_pod_groups(tasks);
        self.nodes.start(tasks);
        self.pods.start(tasks);
        self.handle.informers.start(tasks);
        let shutdown = tasks.shutdown();
        self.nodes.wait_for_sync(shutdown).await
            && self.pods.wait_for_sync(shutdown).await
            && self.handle.informers.wait_for_sync(shutdown).await
    }

    /// Watches the other kinds that some plugin has registered for.
    fn follow_others(self: &Arc<SchedulerState>) {
        let plugins = self.profiles.iter().flat_map(|profile| profile.plugins());
        let subscribed: BTreeSet<Resource> =
            plugins.flat_map(|plugin| plugin.events()).map(|event| event.resource).collect_set();
        for resource in subscribed {
            match resource {
                Resource::PersistentVolume => self.follow_kind::<PersistentVolume>(resource),
                Resource::PersistentVolumeClaim => self.follow_kind::<PersistentVolumeClaim>(resource),
                Resource::CsiNode => self.follow_kind::<CSINode>(resource),
                Resource::CsiDriver => self.follow_kind::<CSIDriver>(resource),
                Resource::CsiStorageCapacity => self.follow_kind::<CSIStorageCapacity>(resource),
                Resource::VolumeAttachment => self.follow_kind::<VolumeAttachment>(resource),
                Resource::StorageClass => self.follow_kind::<StorageClass>(resource),
                Resource::ResourceClaim => self.follow_kind::<ResourceClaim>(resource),
                Resource::ResourceSlice => self.follow_kind::<ResourceSlice>(resource),
                Resource::DeviceTaintRule => self.follow_kind::<DeviceTaintRule>(resource),
                Resource::DeviceClass => {
                    self.follow_device_classes();
                    self.follow_kind::<DeviceClass>(resource);
                }
                Resource::Pod
                | Resource::AssignedPod
                | Resource::UnscheduledPod
                | Resource::Node
                | Resource::Any => {}
            }
        }
    }

    /// Watches DeviceClasses. A node that lacks a resource may still fit a pod if a class provides it.
    fn follow_device_classes(self: &Arc<SchedulerState>) {
        let (shared, classes) = (self.clone(), self.handle.informers.get::<DeviceClass>());
        let store = classes.store().clone();
        classes.add_handler(move |_| {
            let mut core = shared.core();
            if shared.handle.device_classes.set(&store.list()) {
                core.cluster.forget();
            }
        });
    }

    fn follow_kind<K: Kind>(self: &Arc<SchedulerState>, resource: Resource) {
        let shared = self.clone();
        self.handle.informers.get::<K>().add_handler(move |event| {
            let change =
                |action, before, after| Change::new(ClusterEvent::new(resource, action), before, after);
            let change = match event {
                Event::Added(object) => change(Action::ADD, None, Some(object.clone())),
                Event::Updated { old, new } => change(Action::UPDATE, Some(old.clone()), Some(new.clone())),
                Event::Deleted(object) => change(Action::DELETE, Some(object.clone()), None),
            };
            shared.notify(&mut shared.core(), &change);
        });
    }

    pub(super) fn notify(&self, core: &mut Core, change: &Change) {
        let begun = Instant::now();
        core.queue.event(change, self.now());
        self.wake.notify_one();
        self.metrics.handled(change.event.label(), begun.elapsed());
    }

    fn node_event(&self, event: &Event<Node>) {
        let mut core = self.core();
        let change =
            |action, before, after| Change::new(ClusterEvent::new(Resource::Node, action), before, after);
        match event {
            Event::Added(node) => {
                core.cluster.set_node(node.clone());
                self.notify(&mut core, &change(Action::ADD, None, Some(node.clone())));
            }
            Event::Updated { old, new } => {
                core.cluster.set_node(new.clone());
                for action in node_changes(old, new) {
                    self.notify(&mut core, &change(action, Some(old.clone()), Some(new.clone())));
                }
            }
            Event::Deleted(node) => {
                // Pods that wait there for volumes or devices would be bound to a missing node, and be
                // garbage-collected.
                for pod in core.cluster.find(node.name()).into_iter().flat_map(|gone| &gone.pods) {
                    let why = format!("node {:?} not found", node.name());
                    self.handle.waiting.reject(pod.uid, Rejection::error("", why));
                }
                core.cluster.remove_node(node.name());
                self.notify(&mut core, &change(Action::DELETE, Some(node.clone()), None));
            }
        }
    }

    fn pod_event(&self, event: &Event<PodInfo>) {
        let core = &mut self.core();
        match event {
            Event::Added(pod) => self.pod_added(core, pod),
            // The store was restored to before the binding. The pod's old placement must not block it.
            Event::Updated { old, new } if new.node_name.is_empty() && !old.node_name.is_empty() => {
                self.pod_deleted(core, old);
                self.pod_added(core, new);
            }
            Event::Updated { old, new } if new.node_name.is_empty() => {
                self.waiting_pod_updated(core, old, new)
            }
            Event::Updated { old, new } if old.node_name.is_empty() => {
                core.queue.remove(new.uid);
                self.pod_added(core, new);
                self.end_nomination(core, old, &new.node_name);
            }
            Event::Updated { old, new } => {
                core.cluster.place(new.clone(), &new.node_name, false);
                for change in pod_changes(Resource::AssignedPod, old, new) {
                    self.notify(core, &change);
                }
            }
            Event::Deleted(pod) => self.pod_deleted(core, pod),
        }
        self.member_event(core, event);
    }

    fn pod_added(&self, core: &mut Core, pod: &Arc<PodInfo>) {
        if !pod.node_name.is_empty() {
            core.cluster.place(pod.clone(), &pod.node_name, false);
            self.notify(core, &Change::new(ClusterEvent::ASSIGNED_POD_ADD, None, Some(pod.clone())));
        } else if self.profiles.find(pod).is_some() {
            self.set_nomination(core, pod, &pod.nominated_node_name);
            core.queue.set(pod.clone(), &[], self.now());
            self.wake.notify_one();
        }
    }

    fn waiting_pod_updated(&self, core: &mut Core, old: &Arc<PodInfo>, new: &Arc<PodInfo>) {
        if self.profiles.find(new).is_none() || old.meta.resource_version == new.meta.resource_version {
            return;
        }
        if core.cluster.is_assumed(new.uid) {
            // If its binding fails, it is retried in its new state. A bound pod has already left the queue.
            if core.queue.get(new.uid).is_some() {
                core.queue.set(new.clone(), &pod_changes(Resource::UnscheduledPod, old, new), self.now());
            }
            if new.is_terminating() && !old.is_terminating() {
                self.assumed_pod_deleted(core, new);
            }
            return;
        }
        // Set the nomination even if it is unchanged, because other pods' anti-affinity needs the current
        // labels.
        let is_news = old.nominated_node_name != new.nominated_node_name;
        let known = if is_news { new.clone() } else { core.with_nomination(new.clone()) };
        self.set_nomination(core, new, &known.nominated_node_name);
        core.queue.set(new.clone(), &pod_changes(Resource::UnscheduledPod, old, new), self.now());
        self.wake.notify_one();
    }

    fn pod_deleted(&self, core: &mut Core, pod: &Arc<PodInfo>) {
        core.queue.remove(pod.uid);
        // It may be the turn of the next pod of its workload.
        self.wake.notify_one();
        if core.cluster.is_assumed(pod.uid) {
            self.assumed_pod_deleted(core, pod);
        } else if core.cluster.remove_pod(pod.uid).is_some() {
            self.notify(core, &Change::new(ClusterEvent::ASSIGNED_POD_DELETE, Some(pod.clone()), None));
        }
        self.end_nomination(core, pod, "");
    }

    /// Frees the space of an assumed pod at once when it is deleted. Its binding will fail.
    fn assumed_pod_deleted(&self, core: &mut Core, pod: &Arc<PodInfo>) {
        let gone = Rejection::unschedulable("", "assumed pod was deleted");
        if !self.handle.waiting.reject(pod.uid, gone) {
            self.forget(core, pod);
        }
    }

    /// Removes an assumed pod from its node.
    pub(super) fn forget(&self, core: &mut Core, pod: &Arc<PodInfo>) {
        if !core.cluster.is_assumed(pod.uid) {
            return;
        }
        let node = core.cluster.node_of(pod.uid).map(|node| node.name.as_ref().into()).unwrap_or_default();
        core.cluster.remove_pod(pod.uid);
        self.vacated(core, pod, node);
    }
}

/// The parts of a node update that can matter to queued pods.
fn node_changes(old: &Node, new: &Node) -> Vec<Action> {
    let annotations = |node: &Node| node.meta.annotations.clone().unwrap_or_default();
    let changes = [
        (old.unschedulable && !new.unschedulable, Action::UPDATE_NODE_TAINT),
        (
            old.allocatable != new.allocatable || old.allowed_pods != new.allowed_pods,
            Action::UPDATE_NODE_ALLOCATABLE,
        ),
        (old.labels() != new.labels(), Action::UPDATE_NODE_LABEL),
        (old.taints != new.taints, Action::UPDATE_NODE_TAINT),
        (old.conditions != new.conditions, Action::UPDATE_NODE_CONDITION),
        (annotations(old) != annotations(new), Action::UPDATE_NODE_ANNOTATION),
        (old.declared_features != new.declared_features, Action::UPDATE_NODE_DECLARED_FEATURE),
    ];
    changes.into_iter().filter(|(changed, _)| *changed).map(|(_, action)| action).collect()
}

/// The parts of a pod update that can matter to queued pods, including itself (upstream's
/// `PodSchedulingPropertiesChange`).
fn pod_changes(resource: Resource, old: &Arc<PodInfo>, new: &Arc<PodInfo>) -> Vec<Change> {
    let (before, after) = (&old.template, &new.template);
    let changes = [
        (old.group.labels != new.group.labels, Action::UPDATE_POD_LABEL),
        (old.requests().exceeds(new.requests()), Action::UPDATE_POD_SCALE_DOWN),
        (!before.gates.is_empty() && after.gates.is_empty(), Action::UPDATE_POD_SCHEDULING_GATES_ELIMINATED),
        (before.tolerations.len() != after.tolerations.len(), Action::UPDATE_POD_TOLERATION),
        (old.claim_statuses != new.claim_statuses, Action::UPDATE_POD_GENERATED_RESOURCE_CLAIM),
    ];
    let mut actions: Vec<Action> =
        changes.into_iter().filter(|(changed, _)| *changed).map(|(_, action)| action).collect();
    if actions.is_empty() {
        actions.push(Action::UPDATE);
    }
    let change =
        |action| Change::new(ClusterEvent::new(resource, action), Some(old.clone()), Some(new.clone()));
    actions.into_iter().map(change).collect()
}
