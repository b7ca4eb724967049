//! A cache of plugins' plans for similar pods. The pods of a workload share template, namespace, labels and
//! owner, so most reuse the plan of the previous one.

use std::sync::{Arc, Mutex, PoisonError};

use crate::pod::{Group, PodInfo, Template};

/// The number of cached plans.
const CACHE_SIZE: usize = 64;

/// The most recently used plans.
pub struct Plans<T> {
    known: Mutex<Vec<CacheEntry<T>>>,
}

struct CacheEntry<T> {
    template: Arc<Template>,
    group: Arc<Group>,
    version: u64,
    plan: Arc<T>,
}

impl<T> Default for Plans<T> {
    fn default() -> Plans<T> {
        Plans { known: Mutex::default() }
    }
}

impl<T> Plans<T> {
    /// The plan for pods like this one, if it was computed at this `version` of its dependencies.
    pub fn find(&self, pod: &PodInfo, version: u64) -> Option<Arc<T>> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let at = known.iter().rposition(|known| {
            Arc::ptr_eq(&known.template, &pod.template) && Arc::ptr_eq(&known.group, &pod.group)
        })?;
        known[at..].rotate_left(1);
        known.last().filter(|known| known.version == version).map(|known| known.plan.clone())
    }

    pub fn add(&self, pod: &PodInfo, version: u64, plan: T) -> Arc<T> {
        let plan = Arc::new(plan);
        let (template, group) = (pod.template.clone(), pod.group.clone());
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|known| !(Arc::ptr_eq(&known.template, &template) && Arc::ptr_eq(&known.group, &group)));
        if known.len() == CACHE_SIZE {
            known.remove(0);
        }
        known.push(CacheEntry { template, group, version, plan: plan.clone() });
        plan
    }
}
