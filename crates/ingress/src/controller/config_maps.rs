//! Follows the ConfigMaps that annotations name, each with a watch of its own. A cluster has many large ones
//! that no Ingress uses.

use std::collections::{BTreeMap, BTreeSet};

use api::core::v1::ConfigMap;
use client::{Informer, Key, ListParams, Store, key_of};
use tasks::Tasks;
use tokio_util::sync::DropGuard;

use super::observer::Watcher;

#[derive(Default)]
pub struct ConfigMaps(BTreeMap<Key, (Informer<ConfigMap>, DropGuard)>);

impl ConfigMaps {
    /// Returns when each is known, so that no route is refused for one that exists.
    pub async fn follow(&mut self, keys: &BTreeSet<Key>, watcher: &Watcher, tasks: &Tasks) {
        for key in keys {
            self.0.entry(key.clone()).or_insert_with(|| {
                let (one, (tasks, guard)) =
                    (ListParams::fields(format!("metadata.name={}", key.name)), tasks.scoped());
                let informer =
                    Informer::new(watcher.client.clone(), &key.namespace, one, watcher.entropy.clone());
                (
                    watcher.start(informer, &tasks, |dirty, map| _ = dirty.config_maps.insert(key_of(map))),
                    guard,
                )
            });
        }
        for (informer, _) in keys.iter().filter_map(|key| self.0.get(key)) {
            informer.wait_for_sync(tasks.shutdown()).await;
        }
    }

    pub fn copy_to(&self, store: &Store<ConfigMap>, key: &Key) {
        match self.0.get(key).and_then(|(informer, _)| informer.store().get_key(key)) {
            Some(map) => store.put(map),
            None => store.remove(key),
        };
    }

    pub fn retain(&mut self, store: &Store<ConfigMap>, is_used: impl Fn(&Key) -> bool) {
        for (key, _) in self.0.extract_if(.., |key, _| !is_used(key)) {
            store.remove(&key);
        }
    }
}
