//! PodDisruptionBudget lookups for preemption. Only the budgets of namespaces with a possible victim are
//! read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::policy::v1::PodDisruptionBudget;
use apimachinery::labels::Selector;
use client::{Informer, Object, Store};
use ordered::CollectOrdered;

use crate::pod::PodInfo;

pub(crate) struct Budgets {
    informer: Informer<PodDisruptionBudget>,
    known: Arc<Mutex<BudgetCache>>,
}

impl Budgets {
    pub(crate) fn new(informer: Informer<PodDisruptionBudget>) -> Budgets {
        let known = Arc::<Mutex<BudgetCache>>::default();
        let shared = known.clone();
        informer.add_handler(move |event| lock(&shared).changed(event.object().namespace()));
        Budgets { informer, known }
    }

    /// Increases with every change.
    pub(super) fn version(&self) -> u64 {
        lock(&self.known).version
    }

    /// Charges each pod to its budgets in turn. Returns, in the same order, whether evicting it violates one.
    pub(super) fn violations(&self, pods: &[Arc<PodInfo>]) -> Vec<bool> {
        let pods = pods.iter().map(|pod| (pod.namespace(), pod.name(), &pod.group.labels));
        lock(&self.known).violations(self.informer.store(), pods)
    }
}

fn lock(known: &Mutex<BudgetCache>) -> MutexGuard<'_, BudgetCache> {
    known.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct BudgetCache {
    version: u64,
    /// Namespaces without a budget are not cached, because nothing would remove their entry.
    namespaces: BTreeMap<String, Vec<Budget>>,
}

impl BudgetCache {
    fn changed(&mut self, namespace: &str) {
        self.version += 1;
        self.namespaces.remove(namespace);
    }

    fn of(&mut self, store: &Store<PodDisruptionBudget>, namespace: &str) -> &[Budget] {
        if !self.namespaces.contains_key(namespace) && store.has_any_in(namespace) {
            let all = store.list_namespace(namespace);
            self.namespaces.insert(namespace.into(), all.iter().filter_map(|one| Budget::new(one)).collect());
        }
        self.namespaces.get(namespace).map_or(&[], Vec::as_slice)
    }

    /// Pods are given as namespace, name and labels.
    fn violations<'a>(
        &mut self,
        store: &Store<PodDisruptionBudget>,
        pods: impl Iterator<Item = (&'a str, &'a str, &'a BTreeMap<String, String>)>,
    ) -> Vec<bool> {
        let mut left = BTreeMap::new();
        pods.map(|(namespace, name, labels)| {
            let mut violated = false;
            for (number, budget) in self.of(store, namespace).iter().enumerate() {
                if budget.selector.matches_map(Some(labels)) && !budget.disrupted.contains(name) {
                    let left = left.entry((namespace, number)).or_insert(budget.allowed);
                    *left -= 1;
                    violated |= *left < 0;
                }
            }
            violated
        })
        .collect()
    }
}

/// A disruption budget, prepared for matching.
struct Budget {
    selector: Selector,
    allowed: i32,
    /// Pods whose disruption is counted already.
    disrupted: BTreeSet<String>,
}

impl Budget {
    fn new(budget: &PodDisruptionBudget) -> Option<Budget> {
        let (spec, status) = (budget.spec.as_ref()?, budget.status.as_ref());
        let selector = tree::to_value(spec.selector.as_ref()?).ok()?;
        let selector = Selector::of_value(&selector).ok().filter(|selector| !selector.is_everything())?;
        let disrupted = status.and_then(|status| status.disrupted_pods.as_ref());
        Some(Budget {
            selector,
            allowed: status.and_then(|status| status.disruptions_allowed).unwrap_or(0),
            disrupted: disrupted.into_iter().flat_map(|pods| pods.keys().cloned()).collect_set(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_namespace_has_its_own_budgets_as_they_are_now() {
        let (store, mut known) = (Store::new(), BudgetCache::default());
        let labels = BTreeMap::from([("a".into(), "b".into())]);
        let mut allow = |namespace: &str, allowed: i32| {
            let budget = tree::json!({"metadata": {"name": "b", "namespace": namespace},
                "spec": {"selector": {"matchLabels": {"a": "b"}}}, "status": {"disruptionsAllowed": allowed}});
            store.put(Arc::new(tree::from_value(budget).unwrap()));
            known.changed(namespace);
            known.violations(&store, ["m", "n", "m", "o"].into_iter().map(|at| (at, "p", &labels)))
        };
        assert_eq!(allow("m", 1), [false, false, true, false]);
        assert_eq!(allow("n", 1), [false, false, true, false]);
        assert_eq!(allow("m", 0), [true, false, true, false]);
        assert_eq!(known.namespaces.len(), 2);
    }
}
