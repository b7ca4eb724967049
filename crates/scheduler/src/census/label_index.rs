//! Finds groups of pods by a selector, and selectors by a group of pods. It works on hashes, and only narrows
//! the search: the selector decides.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hash};

use apimachinery::labels::{Operator, Requirement};
use foldhash::quality::FixedState;

use super::{Pods, Selection};
use crate::pod::{Group, Template};

/// Stands for every label or every namespace. No hash has this value.
const ANY: u32 = 0;

fn hash(value: impl Hash) -> u32 {
    FixedState::default().hash_one(value) as u32 | 1
}

/// A label in a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    label: u32,
    namespace: u32,
}

impl Slot {
    /// The slot that all pods of a namespace have.
    pub fn of_namespace(namespace: &str) -> Slot {
        Slot { label: ANY, namespace: hash(namespace) }
    }

    /// The slots of a pod. Its affinity terms count as a label.
    pub fn of_pod(template: &Template, group: &Group) -> Vec<Slot> {
        let namespace = hash(group.namespace.as_str());
        let labels = group.labels.iter().map(|(key, value)| hash((key.as_str(), value.as_str())));
        let labels = labels.chain(template.pod_terms.as_deref().map(hash)).chain([ANY]);
        labels.map(|label| Slot { label, namespace }).collect()
    }
}

/// Numbers of objects, each under some slots. One index holds either groups of pods or selectors.
#[derive(Debug, Default)]
pub(super) struct LabelIndex(BTreeSet<(Slot, u32)>);

impl LabelIndex {
    pub fn insert(&mut self, slots: &[Slot], id: usize) {
        self.0.extend(slots.iter().map(|slot| (*slot, id as u32)));
    }

    pub fn remove(&mut self, slots: &[Slot], id: usize) {
        slots.iter().for_each(|slot| _ = self.0.remove(&(*slot, id as u32)));
    }

    fn between(&self, first: Slot, last: Slot) -> impl Iterator<Item = usize> {
        self.0
            .range((first, 0)..=(last, u32::MAX))
            .map(|(_, id)| *id as usize)
            .inspect(|_| crate::work::visit())
    }

    /// The objects under these slots, where [`ANY`] matches every namespace. Some may come twice.
    fn under(&self, slots: &[Slot]) -> impl Iterator<Item = usize> {
        slots.iter().flat_map(|slot| {
            let namespace = if slot.namespace == ANY { u32::MAX } else { slot.namespace };
            self.between(*slot, Slot { namespace, ..*slot })
        })
    }

    /// The groups of pods that have one of a selector's slots.
    pub fn pods(&self, slots: &[Slot]) -> BTreeSet<usize> {
        self.under(slots).collect()
    }

    /// The selectors that may match a pod with these slots.
    pub fn selectors(&self, slots: &[Slot]) -> BTreeSet<usize> {
        let slots = slots.iter().flat_map(|slot| [*slot, Slot { namespace: ANY, ..*slot }]);
        slots.flat_map(|slot| self.between(slot, slot)).collect()
    }

    /// Slots of which each of these pods has one.
    pub fn slots_for(&self, pods: &Pods) -> Vec<Slot> {
        match pods {
            Pods::Selected(all) => all.first().map(|first| self.slots_of(first)).unwrap_or_default(),
            Pods::Like(terms, namespace) => {
                vec![Slot { label: hash(&**terms), ..Slot::of_namespace(namespace) }]
            }
        }
    }

    /// Slots of which each selected pod has one. They are those of the requirement with the fewest objects
    /// in this index.
    pub fn slots_of(&self, selection: &Selection) -> Vec<Slot> {
        if selection.selector.is_nothing() {
            return Vec::new();
        }
        let is_one = selection.namespaces.len() == 1 && selection.namespace_selector.is_nothing();
        let namespace = selection.namespaces.first().filter(|_| is_one).map_or(ANY, |one| hash(one.as_str()));
        let slots = |requirement: &Requirement| -> Vec<Slot> {
            let labels = requirement.values().iter().map(|value| hash((requirement.key(), value.as_str())));
            labels.map(|label| Slot { label, namespace }).collect()
        };
        let names_values = |requirement: &&Requirement| {
            matches!(requirement.operator(), Operator::In | Operator::Equals | Operator::DoubleEquals)
        };
        let choices: Vec<Vec<Slot>> =
            selection.selector.requirements().iter().filter(names_values).map(slots).collect();
        match choices.as_slice() {
            [] => vec![Slot { label: ANY, namespace }],
            [only] => only.clone(),
            // Counting in turns stops at the end of the smallest.
            _ => {
                let mut objects: Vec<_> = choices.iter().map(|slots| self.under(slots)).collect();
                loop {
                    if let Some(smallest) = objects.iter_mut().position(|objects| objects.next().is_none()) {
                        break choices[smallest].clone();
                    }
                }
            }
        }
    }
}
