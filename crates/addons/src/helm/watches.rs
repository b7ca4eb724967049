//! Watches the single objects that HelmCharts refer to, so that the cluster's other Secrets cost nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use apimachinery::clock::Entropy;
use client::{Client, Event, Gvr, Informer, Key, ListParams, PartialObject, WorkQueue};
use tasks::Tasks;
use tokio_util::sync::DropGuard;

/// A resource and a name, in the HelmChart's namespace.
pub type Target = (Gvr, String);

type ByChart = BTreeMap<Key, BTreeMap<Target, DropGuard>>;

pub struct Watches {
    client: Client,
    queue: WorkQueue<Key>,
    entropy: Arc<dyn Entropy>,
    tasks: Tasks,
    by_chart: Mutex<ByChart>,
}

impl Watches {
    pub fn new(client: Client, queue: WorkQueue<Key>, entropy: Arc<dyn Entropy>, tasks: Tasks) -> Watches {
        Watches { client, queue, entropy, tasks, by_chart: Mutex::default() }
    }

    fn by_chart(&self) -> MutexGuard<'_, ByChart> {
        self.by_chart.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Once this returns, every change of the target queues the chart.
    pub async fn add(&self, chart: &Key, target: &Target) {
        if self.by_chart().get(chart).is_some_and(|targets| targets.contains_key(target)) {
            return;
        }
        let (client, entropy) = (self.client.clone(), self.entropy.clone());
        let one = ListParams::fields(format!("metadata.name={}", target.1));
        let informer =
            Informer::<PartialObject>::metadata(client, target.0.clone(), &chart.namespace, one, entropy);
        let (queue, key) = (self.queue.clone(), chart.clone());
        informer.add_handler(move |event| match event {
            Event::Updated { old, new } if old == new => {}
            _ => queue.add(key.clone()),
        });
        let (tasks, stop) = self.tasks.scoped();
        informer.start(&tasks);
        informer.wait_for_sync(tasks.shutdown()).await;
        self.by_chart().entry(chart.clone()).or_default().insert(target.clone(), stop);
    }

    /// Stops the chart's other watches.
    pub fn retain(&self, chart: &Key, targets: &BTreeSet<Target>) {
        if let Some(watched) = self.by_chart().get_mut(chart) {
            watched.retain(|target, _| targets.contains(target));
        }
    }

    pub fn remove(&self, chart: &Key) {
        self.by_chart().remove(chart);
    }
}
