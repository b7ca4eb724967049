//! Metric families whose series can be removed. CRDs and extension servers come and go for as long as the
//! server runs.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use prometheus_client::metrics::family::Family;

use super::Labels;

/// A metric family that tracks its label sets. Cheap to clone; clones share their series.
#[derive(Clone)]
pub(crate) struct Series<M> {
    family: Family<Labels, M, fn() -> M>,
    made: Arc<Mutex<BTreeSet<Labels>>>,
}

impl<M: Clone> Series<M> {
    pub fn new(make: fn() -> M) -> Self {
        Self { family: Family::new_with_constructor(make), made: Arc::default() }
    }

    /// The family, for registration.
    pub fn family(&self) -> Family<Labels, M, fn() -> M> {
        self.family.clone()
    }

    /// The series with these labels, created if necessary.
    pub fn of(&self, labels: &Labels) -> M {
        let found = self.family.get(labels).map(|found| M::clone(&found));
        found.unwrap_or_else(|| {
            let mut made = self.made();
            made.insert(labels.clone());
            self.family.get_or_create_owned(labels)
        })
    }

    pub fn count(&self) -> usize {
        self.made().len()
    }

    /// Removes the series that `stays` rejects, and returns whether there were any.
    pub fn retain(&self, stays: &dyn Fn(&Labels) -> bool) -> bool {
        let mut made = self.made();
        let gone: Vec<Labels> = made.iter().filter(|labels| !stays(labels)).cloned().collect();
        for labels in &gone {
            made.remove(labels);
            self.family.remove(labels);
        }
        !gone.is_empty()
    }

    fn made(&self) -> MutexGuard<'_, BTreeSet<Labels>> {
        self.made.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
