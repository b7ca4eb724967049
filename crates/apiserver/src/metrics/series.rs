//! Metric families whose series can be removed. CRDs and extension servers come and go for as long as the
//! server runs.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus_client::metrics::family::Family;

use super::Labels;
use crate::metrics_api;
use crate::server::ApiServer;

/// A metric family that tracks its label sets. Cheap to clone; clones share their series.
#[derive(Clone)]
pub(super) struct Series<M> {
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

/// Removes the series of resources and versions that no longer exist.
pub fn forget_gone(server: &ApiServer) {
    let stays = |labels: &Labels| is_there(server, labels);
    let all = &server.metrics;
    all.requests.retain(&stays);
    all.store.retain(&stays);
    all.conversions.retain(&stays);
    all.deprecated.retain(&stays);
    all.watch_events.retain(&stays);
    all.watch_lists.retain(&stays);
}

fn is_there(server: &ApiServer, labels: &Labels) -> bool {
    let label =
        |name: &str| labels.iter().find(|(known, _)| *known == name).map_or("", |(_, value)| value.as_str());
    let is_defined = |group: &str, plural: &str, versions: &[&str]| {
        server.catalog.defined(group, plural).is_some_and(|definition| {
            versions.iter().all(|version| version.is_empty() || definition.position(version).is_some())
        })
    };
    if let Some((plural, group)) = label("crd_name").split_once('.') {
        return is_defined(group, plural, &[label("from_version"), label("to_version")]);
    }
    let (group, version, plural) = (label("group"), label("version"), label("resource"));
    // A CRD's group always contains a dot.
    if !group.contains('.')
        || api::resources().iter().any(|own| *own.group == *group && *own.plural == *plural)
        || is_defined(group, plural, &[version])
    {
        return true;
    }
    let path = format!("/apis/{group}/{version}");
    server.aggregator.elsewhere(server.storage.store(), &path).is_some() || metrics_api::serves(server, &path)
}
