//! Cluster events that may make unschedulable pods schedulable.

use std::any::Any;
use std::ops::BitOr;
use std::sync::Arc;

use crate::pod::PodInfo;

/// The resource that an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Resource {
    /// Any pod. Plugins register for this.
    Pod,
    /// A pod that has a node. Used only in emitted events.
    AssignedPod,
    /// A pod that has no node. Used only in emitted events.
    UnscheduledPod,
    Node,
    PersistentVolume,
    PersistentVolumeClaim,
    CsiNode,
    CsiDriver,
    CsiStorageCapacity,
    VolumeAttachment,
    StorageClass,
    ResourceClaim,
    ResourceSlice,
    DeviceClass,
    DeviceTaintRule,
    /// Anything.
    Any,
}

/// The kind of change. Several can be combined with `|`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Action(u32);

impl Action {
    pub const ADD: Action = Action(1);
    pub const DELETE: Action = Action(1 << 1);
    pub const UPDATE_NODE_ALLOCATABLE: Action = Action(1 << 2);
    pub const UPDATE_NODE_LABEL: Action = Action(1 << 3);
    /// Also emitted when a node is uncordoned.
    pub const UPDATE_NODE_TAINT: Action = Action(1 << 4);
    pub const UPDATE_NODE_CONDITION: Action = Action(1 << 5);
    pub const UPDATE_NODE_ANNOTATION: Action = Action(1 << 6);
    pub const UPDATE_NODE_DECLARED_FEATURE: Action = Action(1 << 7);
    pub const UPDATE_POD_LABEL: Action = Action(1 << 8);
    pub const UPDATE_POD_SCALE_DOWN: Action = Action(1 << 9);
    pub const UPDATE_POD_TOLERATION: Action = Action(1 << 10);
    pub const UPDATE_POD_SCHEDULING_GATES_ELIMINATED: Action = Action(1 << 11);
    pub const UPDATE_POD_GENERATED_RESOURCE_CLAIM: Action = Action(1 << 12);
    pub const ALL: Action = Action((1 << 13) - 1);
    /// Any change but adding and deleting.
    pub const UPDATE: Action = Action(Action::ALL.0 & !3);

    const NAMES: [(Action, &str); 15] = [
        (Action::ADD, "Add"),
        (Action::DELETE, "Delete"),
        (Action::UPDATE_NODE_ALLOCATABLE, "UpdateNodeAllocatable"),
        (Action::UPDATE_NODE_LABEL, "UpdateNodeLabel"),
        (Action::UPDATE_NODE_TAINT, "UpdateNodeTaint"),
        (Action::UPDATE_NODE_CONDITION, "UpdateNodeCondition"),
        (Action::UPDATE_NODE_ANNOTATION, "UpdateNodeAnnotation"),
        (Action::UPDATE_NODE_DECLARED_FEATURE, "UpdateNodeDeclaredFeature"),
        (Action::UPDATE_POD_LABEL, "UpdatePodLabel"),
        (Action::UPDATE_POD_SCALE_DOWN, "UpdatePodScaleDown"),
        (Action::UPDATE_POD_TOLERATION, "UpdatePodToleration"),
        (Action::UPDATE_POD_SCHEDULING_GATES_ELIMINATED, "UpdatePodSchedulingGatesEliminated"),
        (Action::UPDATE_POD_GENERATED_RESOURCE_CLAIM, "UpdatePodGeneratedResourceClaim"),
        (Action::ALL, "All"),
        (Action::UPDATE, "Update"),
    ];
}

impl BitOr for Action {
    type Output = Action;

    fn bitor(self, other: Action) -> Action {
        Action(self.0 | other.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterEvent {
    pub resource: Resource,
    pub action: Action,
}

impl ClusterEvent {
    pub const ANY: ClusterEvent = ClusterEvent { resource: Resource::Any, action: Action::ALL };
    pub const UNSCHEDULED_POD_ADD: ClusterEvent = ClusterEvent::new(Resource::UnscheduledPod, Action::ADD);
    pub const ASSIGNED_POD_ADD: ClusterEvent = ClusterEvent::new(Resource::AssignedPod, Action::ADD);
    pub const ASSIGNED_POD_DELETE: ClusterEvent = ClusterEvent::new(Resource::AssignedPod, Action::DELETE);

    pub const fn new(resource: Resource, action: Action) -> ClusterEvent {
        ClusterEvent { resource, action }
    }

    /// The event's metric label.
    pub fn label(self) -> String {
        let resource = match self.resource {
            Resource::Any => "*".to_owned(),
            Resource::CsiNode => "storage.k8s.io/CSINode".to_owned(),
            Resource::CsiDriver => "storage.k8s.io/CSIDriver".to_owned(),
            Resource::CsiStorageCapacity => "storage.k8s.io/CSIStorageCapacity".to_owned(),
            Resource::VolumeAttachment | Resource::StorageClass => {
                format!("storage.k8s.io/{:?}", self.resource)
            }
            Resource::ResourceClaim
            | Resource::ResourceSlice
            | Resource::DeviceClass
            | Resource::DeviceTaintRule => {
                format!("resource.k8s.io/{:?}", self.resource)
            }
            resource => format!("{resource:?}"),
        };
        let known = Action::NAMES.iter().find(|(action, _)| *action == self.action);
        format!("{resource}{}", known.map(|(_, name)| *name).unwrap_or_default())
    }

    /// Whether a registration for `self` matches `incoming` (upstream's `MatchClusterEvents`).
    pub fn covers(self, incoming: ClusterEvent) -> bool {
        let pod = matches!(incoming.resource, Resource::AssignedPod | Resource::UnscheduledPod);
        self == ClusterEvent::ANY
            || (self.resource == Resource::Any
                || self.resource == incoming.resource
                || self.resource == Resource::Pod && pod)
                && self.action.0 & incoming.action.0 != 0
                && incoming.action <= self.action
    }
}

type Object = Arc<dyn Any + Send + Sync>;

/// An event with the object before and after it. Pods are [`crate::pod::PodInfo`], nodes [`crate::node::Node`],
/// everything else the typed kind.
#[derive(Clone)]
pub struct Change {
    pub event: ClusterEvent,
    before: Option<Object>,
    after: Option<Object>,
}

impl Change {
    pub fn new<K: Any + Send + Sync>(
        event: ClusterEvent,
        before: Option<Arc<K>>,
        after: Option<Arc<K>>,
    ) -> Change {
        let (before, after) = (before.map(|it| it as Object), after.map(|it| it as Object));
        Change { event, before, after }
    }

    /// Whether the pod itself was changed.
    pub fn is_of(&self, pod: &PodInfo) -> bool {
        self.after::<PodInfo>().is_some_and(|after| after.uid == pod.uid)
    }

    /// The changed pod in its latest state, if the object is a pod.
    pub(crate) fn pod(&self) -> Option<&PodInfo> {
        self.after().or(self.before())
    }

    /// The object as it was; absent when it is new.
    pub fn before<K: Any>(&self) -> Option<&K> {
        self.before.as_ref()?.downcast_ref()
    }

    /// The object as it is; absent when it is gone.
    pub fn after<K: Any>(&self) -> Option<&K> {
        self.after.as_ref()?.downcast_ref()
    }
}
