//! The placed pods whose affinity terms affect other pods.

use std::sync::Arc;

use slab::Slab;

use super::label_index::{LabelIndex, Slot};
use super::{Map, Pods};
use crate::plugins::inter_pod_affinity::selections;
use crate::pod::{PodInfo, Template};

/// The placed pods of one namespace that have the same affinity terms.
#[derive(Clone, Debug)]
pub struct Host {
    /// The template of one of them.
    pub template: Arc<Template>,
    pub namespace: String,
    pub pods: Pods,
}

#[derive(Debug)]
struct Entry {
    host: Host,
    /// The number of the census' groups that it stands for.
    kinds: usize,
    slots: Vec<Slot>,
}

#[derive(Debug, Default)]
pub struct Hosts {
    entries: Slab<Entry>,
    ids: Map<Pods, usize>,
    by_terms: LabelIndex,
}

fn like(template: &Template, namespace: &str) -> Option<Pods> {
    Some(Pods::Like(template.pod_terms.clone()?, namespace.to_owned()))
}

impl Hosts {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether a pod with the same terms is placed in this pod's namespace.
    pub fn has_like(&self, pod: &PodInfo) -> bool {
        like(&pod.template, pod.namespace()).is_some_and(|pods| self.ids.contains_key(&pods))
    }

    /// All hosts with a term that selects the pod, and possibly some others.
    pub fn near(&self, pod: &PodInfo) -> Vec<Host> {
        let ids = self.by_terms.selectors(&Slot::of_pod(&pod.template, &pod.group));
        ids.into_iter().map(|id| self.entries[id].host.clone()).collect()
    }

    /// Returns whether this made a new host.
    pub(super) fn add(&mut self, template: &Arc<Template>, namespace: &str) -> bool {
        let Some(pods) = like(template, namespace) else { return false };
        if let Some(id) = self.ids.get(&pods) {
            self.entries[*id].kinds += 1;
            return false;
        }
        let slots: Vec<Slot> =
            selections(template, namespace).flat_map(|one| self.by_terms.slots_of(&one)).collect();
        let id = self.entries.vacant_key();
        self.by_terms.insert(&slots, id);
        self.ids.insert(pods.clone(), id);
        let host = Host { template: template.clone(), namespace: namespace.to_owned(), pods };
        self.entries.insert(Entry { host, kinds: 1, slots });
        true
    }

    /// Undoes [`Hosts::add`]. Returns whether the host is gone.
    pub(super) fn remove(&mut self, template: &Template, namespace: &str) -> bool {
        let Some(id) = like(template, namespace).and_then(|pods| self.ids.get(&pods).copied()) else {
            return false;
        };
        self.entries[id].kinds -= 1;
        if self.entries[id].kinds > 0 {
            return false;
        }
        let entry = self.entries.remove(id);
        self.ids.remove(&entry.host.pods);
        self.by_terms.remove(&entry.slots, id);
        true
    }
}
