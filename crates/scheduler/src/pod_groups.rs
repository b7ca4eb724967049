//! The cache of PodGroups (KEP-4671) and of the pods that name them in `spec.schedulingGroup`.
//!
//! Pods that are terminating or have scheduling gates are not members. So the replacements for a preempted gang
//! start together, although their predecessors are still shutting down.

use std::collections::{BTreeMap, BTreeSet};

use api::meta::v1::ObjectMeta;
use api::scheduling::v1beta1::{self, PodGroupSpec, PodGroupStatus};
use client::Key;
use ordered::CollectOrdered;
use serde::Deserialize;

use crate::pod::{PodInfo, Uid};

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PodGroup {
    pub metadata: ObjectMeta,
    spec: PodGroupSpec,
    pub status: Option<PodGroupStatus>,
}

api::stands_for!(PodGroup, v1beta1::PodGroup);

/// The parts of a PodGroup that affect scheduling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupSpec {
    pub uid: String,
    /// 0 for the basic policy.
    pub min_count: usize,
    /// `None` in a group that v1.36 stored. It has the priority of its members.
    pub priority: Option<i32>,
    /// The disruption mode `all`: preemption takes all of its pods or none.
    pub disrupted_together: bool,
}

impl GroupSpec {
    pub fn of(group: &PodGroup) -> GroupSpec {
        let spec = &group.spec;
        let min_count = spec.scheduling_policy.gang.as_ref().map_or(0, |gang| gang.min_count);
        GroupSpec {
            uid: group.metadata.uid.clone().unwrap_or_default(),
            min_count: min_count.try_into().unwrap_or(0),
            priority: spec.priority,
            disrupted_together: spec.disruption_mode.as_ref().is_some_and(|mode| mode.all.is_some()),
        }
    }
}

/// The fields in which all members must agree.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SharedFields {
    scheduler_name: Box<str>,
    priority: i32,
    preemption_policy: Box<str>,
}

/// The condition `PodGroupInitiallyScheduled`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupCondition {
    Scheduled,
    NotScheduled { reason: &'static str, message: String },
}

/// A PodGroup and its members. Either may exist without the other.
#[derive(Debug, Default)]
pub(crate) struct GroupState {
    pub spec: Option<GroupSpec>,
    /// The members that are not bound, including assumed ones.
    pub unbound: BTreeSet<Uid>,
    /// The members that are bound or assumed.
    pub placed: BTreeSet<Uid>,
    /// The unbound members that must be retried when the group changes.
    pub waiting: BTreeSet<Uid>,
    /// The condition that was last queued for writing.
    pub condition: Option<GroupCondition>,
    /// The number of entries in `unbound` and `placed` with each combination.
    shared_fields: BTreeMap<SharedFields, usize>,
}

impl GroupState {
    /// How many more members must be placed at once. With 0, they are scheduled one by one.
    pub fn missing(&self) -> usize {
        self.spec.as_ref().map_or(0, |spec| spec.min_count.saturating_sub(self.placed.len()))
    }

    /// Checks that the members agree with each other and with the group (upstream's `validatePodGroup`).
    pub fn validate(&self) -> Result<(), String> {
        let (Some(spec), Some(first)) = (&self.spec, self.shared_fields.keys().next()) else { return Ok(()) };
        let priority = spec.priority.unwrap_or(first.priority);
        let difference = |pod: &SharedFields| {
            if pod.scheduler_name != first.scheduler_name {
                let (one, other) = (&pod.scheduler_name, &first.scheduler_name);
                Some(format!(".spec.schedulerName set, got: {one:?} and {other:?}"))
            } else if pod.priority != priority {
                let (one, other) = (pod.priority, priority);
                Some(format!("priority as the pod group's priority, got {one} and {other}"))
            } else {
                let (one, other) = (&pod.preemption_policy, &first.preemption_policy);
                (one != other).then(|| format!("preemption policy, got {one} and {other}"))
            }
        };
        match self.shared_fields.keys().find_map(difference) {
            Some(what) => Err(format!("all pods in a single pod group should have the same {what}")),
            None => Ok(()),
        }
    }

    /// Takes the waiting members to retry. One stands for a gang, because its attempt includes the others.
    pub fn take_waiting(&mut self) -> BTreeSet<Uid> {
        match (&self.spec, self.missing()) {
            (None, _) => BTreeSet::new(),
            (Some(_), 0) => std::mem::take(&mut self.waiting),
            (Some(_), _) => self.waiting.pop_first().into_iter().collect_set(),
        }
    }
}

/// All groups. It stays empty unless the feature gate GenericWorkload is on.
#[derive(Debug, Default)]
pub(crate) struct PodGroups {
    pub enabled: bool,
    groups: BTreeMap<Key, GroupState>,
    version: u64,
}

impl PodGroups {
    /// The group that the pod names.
    pub fn key_of(&self, pod: &PodInfo) -> Option<Key> {
        let name = self.enabled.then(|| pod.template.pod_group.as_deref())??;
        Some(Key::new(pod.namespace(), name))
    }

    pub fn get(&self, key: &Key) -> Option<&GroupState> {
        self.groups.get(key)
    }

    pub fn get_mut(&mut self, key: &Key) -> Option<&mut GroupState> {
        self.groups.get_mut(key)
    }

    /// Increases with every change that can alter the victims of preemption on a node that has not changed.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Adds, changes or removes a PodGroup. Returns whether that can affect scheduling.
    pub fn set_spec(&mut self, key: &Key, spec: Option<GroupSpec>) -> bool {
        let changed = self.change(key, |group| {
            if spec.is_none() {
                group.condition = None;
            }
            std::mem::replace(&mut group.spec, spec) != group.spec
        });
        self.version += u64::from(changed);
        changed
    }

    /// Records whether a pod is an unbound member. Returns whether that has changed.
    pub fn set_unbound(&mut self, key: &Key, pod: &PodInfo, is_member: bool) -> bool {
        self.change(key, |group| {
            if !is_member {
                group.waiting.remove(&pod.uid);
            }
            set_member(&mut group.unbound, &mut group.shared_fields, pod, is_member)
        })
    }

    /// Records that a pod was put on a node, or removed from it.
    pub fn set_placed(&mut self, pod: &PodInfo, is_placed: bool) {
        let Some(key) = self.key_of(pod).filter(|_| !pod.is_terminating()) else { return };
        let affects_other_nodes = self.change(&key, |group| {
            set_member(&mut group.placed, &mut group.shared_fields, pod, is_placed);
            group.spec.as_ref().is_some_and(|spec| spec.disrupted_together)
        });
        self.version += u64::from(affects_other_nodes);
    }

    fn change<T>(&mut self, key: &Key, change: impl FnOnce(&mut GroupState) -> T) -> T {
        let group = self.groups.entry(key.clone()).or_default();
        let result = change(group);
        if group.spec.is_none() && group.unbound.is_empty() && group.placed.is_empty() {
            self.groups.remove(key);
        }
        result
    }
}

/// Adds a pod to `members` or removes it. Returns whether that was a change.
fn set_member(
    members: &mut BTreeSet<Uid>,
    counts: &mut BTreeMap<SharedFields, usize>,
    pod: &PodInfo,
    is_member: bool,
) -> bool {
    let changed = if is_member { members.insert(pod.uid) } else { members.remove(&pod.uid) };
    if changed {
        let template = &pod.template;
        let fields = SharedFields {
            scheduler_name: template.scheduler_name.clone(),
            priority: template.priority,
            preemption_policy: template.preemption_policy.as_deref().unwrap_or("PreemptLowerPriority").into(),
        };
        let before = counts.remove(&fields).unwrap_or(0);
        let after = if is_member { before + 1 } else { before.saturating_sub(1) };
        if after > 0 {
            counts.insert(fields, after);
        }
    }
    changed
}
