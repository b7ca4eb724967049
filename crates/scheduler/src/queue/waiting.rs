//! The unschedulable pods by the plugins that rejected them, to find those that an event may help.
//!
//! An event costs one hint for each waiting workload, and none for daemon pods of other nodes. Of a workload with
//! many waiting pods, it wakes one. If that fails again, so would its peers. Otherwise it wakes the next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::QueuedPod;
use crate::framework::{Change, Plugin, Profile, Profiles, Reach};
use crate::node::Node;
use crate::pod::Uid;

/// Up to this many pods of a workload are woken together, which keeps their messages up to date.
const MAX_WOKEN_TOGETHER: usize = 8;

/// A pod's number in the queue, and its UID.
pub(super) type Member = (u64, Uid);

/// The addresses of a template and a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Workload(usize, usize);

impl Workload {
    /// The pod's workload, if the pod was rejected for reasons that hold for all of its pods.
    fn of(entry: &QueuedPod, profile: &Profile) -> Option<Workload> {
        let pod = &entry.pod;
        let is_shared = |plugin: &&str| profile.plugin(plugin).is_some_and(Plugin::judges_by_workload);
        let is_special = entry.nominated || !pod.nominated_node_name.is_empty() || pod.is_resizing();
        let stands_for_all = !is_special && entry.pending.is_empty() && entry.plugins.iter().all(is_shared);
        stands_for_all.then(|| Workload(Arc::as_ptr(&pod.template).addr(), Arc::as_ptr(&pod.group).addr()))
    }
}

/// Pods that a plugin's events affect alike.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    /// Each pod needs a hint of its own.
    Unique,
    Workload(Workload),
    /// The pods that can run only on this node, and that nothing on another node can help.
    Pinned(Box<str>),
}

/// Where a pod is in the index.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub workload: Option<Workload>,
    classes: Vec<(&'static str, Class)>,
}

impl Listing {
    pub fn of(entry: &QueuedPod, profiles: &Profiles) -> Listing {
        let profile = profiles.find(&entry.pod).map(|(_, profile)| profile);
        let only_node = profile.and_then(|profile| profile.only_node(&entry.pod));
        let workload = profile.and_then(|profile| Workload::of(entry, profile));
        let class = |name: &str| match (only_node, profile.and_then(|profile| profile.plugin(name))) {
            (Some(node), Some(plugin)) if plugin.reach() == Reach::Node => Class::Pinned(node.into()),
            _ => workload.map_or(Class::Unique, Class::Workload),
        };
        let classes = entry.plugins.union(&entry.pending).map(|plugin| (*plugin, class(plugin)));
        Listing { workload, classes: classes.collect() }
    }
}

/// The waiting pods of a workload.
#[derive(Default)]
struct Peers {
    pods: BTreeSet<Member>,
    /// Whether an event has woken only one of them.
    deferred: bool,
}

#[derive(Default)]
pub(super) struct WaitingIndex {
    by_plugin: BTreeMap<&'static str, BTreeMap<Class, BTreeSet<Member>>>,
    peers: BTreeMap<Workload, Peers>,
}

impl WaitingIndex {
    pub fn insert(&mut self, listing: &Listing, pod: Member) {
        for (plugin, class) in &listing.classes {
            self.by_plugin.entry(plugin).or_default().entry(class.clone()).or_default().insert(pod);
        }
        if let Some(workload) = listing.workload {
            self.peers.entry(workload).or_default().pods.insert(pod);
        }
    }

    pub fn remove(&mut self, listing: &Listing, pod: Member) {
        let was_last = |pods: &mut BTreeSet<Member>| pods.remove(&pod) && pods.is_empty();
        for (plugin, class) in &listing.classes {
            if let Some(classes) = self.by_plugin.get_mut(plugin)
                && classes.get_mut(class).is_some_and(was_last)
            {
                classes.remove(class);
            }
        }
        if let Some(workload) = listing.workload
            && self.peers.get_mut(&workload).is_some_and(|peers| was_last(&mut peers.pods))
        {
            self.peers.remove(&workload);
        }
    }

    /// The pods to check after a change. `helps` asks a plugin's hint for a pod.
    pub fn affected(
        &mut self,
        change: &Change,
        profiles: &Profiles,
        helps: impl Fn(&str, Uid) -> bool,
    ) -> BTreeSet<Member> {
        // The changed pod may get another hint than the rest of its workload.
        let changed = change.pod().map(|pod| pod.uid);
        let mut found = BTreeSet::new();
        for (plugin, classes) in &self.by_plugin {
            if classes.is_empty() || !profiles.wants(plugin, change.event) {
                continue;
            }
            let node = node_of(change);
            let is_pinned = |class: &Class| matches!(class, Class::Pinned(_));
            let anywhere = classes.iter().take_while(|(class, _)| node.is_none() || !is_pinned(class));
            let there = node.and_then(|node| classes.get_key_value(&Class::Pinned(node.into())));
            for (class, pods) in anywhere.chain(there) {
                let Class::Workload(workload) = class else {
                    found.extend(pods);
                    continue;
                };
                let first = pods.iter().find(|(_, uid)| Some(*uid) != changed);
                let Some(first) = first.filter(|(_, uid)| helps(plugin, *uid)) else { continue };
                match self.peers.get_mut(workload).filter(|_| pods.len() > MAX_WOKEN_TOGETHER) {
                    Some(peers) => {
                        peers.deferred = true;
                        found.insert(*first);
                    }
                    None => found.extend(pods),
                }
            }
        }
        found
    }

    /// The pod of a workload whose turn it is, if an event may have helped more of them than it woke.
    pub fn next_deferred(&self, workload: Workload) -> Option<Uid> {
        self.peers.get(&workload).filter(|peers| peers.deferred)?.pods.first().map(|(_, uid)| *uid)
    }
}

/// The node that has changed, or whose pod has.
fn node_of(change: &Change) -> Option<&str> {
    let node = change.after::<Node>().or(change.before()).map(Node::name);
    node.or_else(|| change.pod().map(|pod| &*pod.node_name)).filter(|name| !name.is_empty())
}
