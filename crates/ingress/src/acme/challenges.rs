//! Gives this server's proxy the responses to the challenges in the records. It runs on every server, since the
//! CA may ask any of a host's addresses.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Client, Key, WorkQueue};
use tokio::sync::Mutex;

use super::record::{StoreError, StoredRecord};
use super::self_check::{self, ProxyAddresses};
use crate::model::{TableUpdate, UpdateSink};

pub struct Challenges {
    client: Client,
    routing: UpdateSink,
    proxies: ProxyAddresses,
    /// By record, the responses that the proxy has, by token. It stays locked while a record is read, so that
    /// an older state cannot replace a newer one.
    served: Mutex<BTreeMap<Key, BTreeMap<String, String>>>,
}

impl Challenges {
    pub fn new(client: Client, routing: UpdateSink, proxies: ProxyAddresses) -> Challenges {
        Challenges { client, routing, proxies, served: Mutex::default() }
    }

    /// `queue` has the records that have changed.
    pub async fn follow(self: Arc<Self>, queue: WorkQueue<Key>) {
        while let Some(key) = queue.get().await {
            match self.refresh(&key).await {
                Ok(()) => queue.forget(&key),
                Err(error) => {
                    tracing::debug!("reading ACME challenges: {error}");
                    queue.add_rate_limited(key.clone());
                }
            }
            queue.done(&key);
        }
    }

    /// Returns when the CA may be asked to validate the challenges of a record that was just saved.
    pub async fn publish(&self, record: Key) -> Result<(), StoreError> {
        self.refresh(&record).await?;
        let challenges = self.served.lock().await.get(&record).cloned().unwrap_or_default();
        let missing = self_check::wait_for((self.proxies)(), challenges).await;
        if !missing.is_empty() {
            tracing::info!(
                "{missing:?} did not respond to the challenges of {record}; the CA is asked anyway"
            );
        }
        Ok(())
    }

    async fn refresh(&self, key: &Key) -> Result<(), StoreError> {
        let mut served = self.served.lock().await;
        let order = StoredRecord::read(&self.client, key).await?.and_then(|stored| stored.record.order);
        let old = served.remove(key).unwrap_or_default();
        let mut challenges = Vec::new();
        if let Some(order) = order {
            challenges
                .extend(order.challenges.iter().map(|(token, text)| (token.clone(), Some(text.clone()))));
            served.insert(key.clone(), order.challenges);
        }
        // Orders that have a host in common can share its challenge.
        for token in old.keys().filter(|token| !served.values().any(|all| all.contains_key(*token))) {
            challenges.push((token.clone(), None));
        }
        (self.routing)(TableUpdate { challenges, ..TableUpdate::default() });
        Ok(())
    }
}
