//! Metrics of store operations, under the names of upstream's etcd client metrics.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Arc, PoisonError, RwLock};

use apimachinery::schema::Resource;
use prometheus_client::metrics::{counter::Counter, histogram::Histogram};
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use super::waits::{Wait, has_waited};
use super::{Labels, Series, requests::SECONDS};

/// Series by operation (`get`, `list`, `create`, `update`, `delete`) and resource. Cheap to clone; clones
/// share their series.
#[derive(Clone)]
pub struct StoreTimes {
    durations: Series<Histogram>,
    requests: Series<Counter>,
    errors: Series<Counter>,
    /// Keyed by hash, so that an operation allocates no labels.
    known: Arc<RwLock<HashMap<u64, Arc<OperationSeries>>>>,
}

struct OperationSeries {
    of: (&'static str, Box<str>, Box<str>),
    durations: Histogram,
    requests: Counter,
    errors: Counter,
}

impl Default for StoreTimes {
    fn default() -> Self {
        Self {
            durations: Series::new(|| Histogram::new(SECONDS)),
            requests: Series::new(Counter::default),
            errors: Series::new(Counter::default),
            known: Arc::default(),
        }
    }
}

impl StoreTimes {
    /// Records a finished operation.
    pub fn observe(&self, operation: &'static str, resource: &Resource, began: Instant, good: bool) {
        let known = self.known(operation, resource);
        let now = Instant::now();
        known.durations.observe((now - began).as_secs_f64());
        has_waited(Wait::Store, began, now);
        known.requests.inc();
        if !good {
            known.errors.inc();
        }
    }

    fn known(&self, operation: &'static str, resource: &Resource) -> Arc<OperationSeries> {
        let of = (operation, &*resource.group, &*resource.plural);
        let mut hasher = DefaultHasher::new();
        of.hash(&mut hasher);
        let key = hasher.finish();
        if let Some(known) = self.known.read().unwrap_or_else(PoisonError::into_inner).get(&key)
            && (known.of.0, &*known.of.1, &*known.of.2) == of
        {
            return known.clone();
        }
        let labels = vec![
            ("operation", operation.to_owned()),
            ("group", resource.group.to_string()),
            ("resource", resource.plural.to_string()),
        ];
        // Lock first, so that no series is cached after `retain` has removed it.
        let mut all = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let known = Arc::new(OperationSeries {
            of: (operation, of.1.into(), of.2.into()),
            durations: self.durations.of(&labels),
            requests: self.requests.of(&labels),
            errors: self.errors.of(&labels),
        });
        all.insert(key, known.clone());
        known
    }

    pub(super) fn retain(&self, stays: &dyn Fn(&Labels) -> bool) {
        let gone = [self.durations.retain(stays), self.requests.retain(stays), self.errors.retain(stays)];
        if gone.contains(&true) {
            self.known.write().unwrap_or_else(PoisonError::into_inner).clear();
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "etcd_request_duration_seconds",
            "Duration of store operations in seconds",
            self.durations.family(),
        );
        registry.register("etcd_requests", "Number of store operations", self.requests.family());
        registry.register("etcd_request_errors", "Number of failed store operations", self.errors.family());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations() {
        let (mut registry, times) = (Registry::default(), StoreTimes::default());
        times.register(&mut registry);
        let resource = |group: &str, plural: &str| api::resource(group, "v1", plural).unwrap();
        for (operation, resource, good) in [
            ("get", resource("", "pods"), true),
            ("get", resource("", "pods"), false),
            ("list", resource("apps", "deployments"), true),
        ] {
            times.observe(operation, resource, Instant::now(), good);
        }
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        for line in [
            "etcd_requests_total{operation=\"get\",group=\"\",resource=\"pods\"} 2",
            "etcd_request_errors_total{operation=\"get\",group=\"\",resource=\"pods\"} 1",
            "etcd_request_duration_seconds_count{operation=\"list\",group=\"apps\",resource=\"deployments\"} 1",
        ] {
            assert!(text.lines().any(|it| it == line), "{line}\n{text}");
        }
    }
}
