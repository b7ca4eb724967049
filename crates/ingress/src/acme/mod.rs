//! Gets and renews the certificates that Ingresses name, from an ACME server by HTTP-01 (RFC 8555).
//!
//! A certificate goes into the Secret that the Ingress names, where the proxy finds it like any other. The
//! leader orders. What must survive it is in a [`record`] for each set of hosts.
//!
//! **Invariants:**
//! - A Secret is written only if it is missing, or holds a certificate that we have stored.
//! - An attempt is in the record before the server hears of it, a key before the server signs it, and a
//!   certificate before its Secret gets it.

mod certificate;
mod challenges;
mod order;
mod plan;
mod record;
mod renewal_info;
mod self_check;
#[cfg(test)]
mod tests;
mod transport;
mod worker;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use apimachinery::clock::Clock;
use client::{Client, Key, Recorder, WorkQueue};
use tasks::Tasks;

use crate::lock;
use crate::model::UpdateSink;
use challenges::Challenges;
pub use plan::{Request, requests};
use record::StoreError;
use renewal_info::RenewalSchedule;
pub use self_check::ProxyAddresses;
use worker::{CHANGE_DELAY, CertificateSpec, Worker};

pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// Of the account's key and the records.
const NAMESPACE: &str = "kube-system";
/// The longest pause after an error of our own API server.
const MAX_API_RETRY: Duration = Duration::from_secs(60);
/// How often obsolete records are looked for.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Debug)]
pub struct Config {
    pub email: String,
    /// The URL of the directory.
    pub server: String,
    /// The CAs that verify the server, in PEM. `None` stands for the system's.
    pub ca_file: Option<std::path::PathBuf>,
}

/// A handle on the background tasks.
#[derive(Clone)]
pub struct Acme {
    /// By Ingress.
    requests: Arc<Mutex<BTreeMap<Key, Vec<Request>>>>,
    /// By the Secret of an Ingress, that of its record.
    records: Arc<Mutex<BTreeMap<Key, Key>>>,
    /// Of the Secrets of Ingresses.
    queue: WorkQueue<Key>,
    changed_records: WorkQueue<Key>,
}

impl Acme {
    pub fn start(
        config: Config,
        client: Client,
        routing: UpdateSink,
        proxies: ProxyAddresses,
        recorder: Recorder,
        clock: Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> Acme {
        let acme = Acme {
            requests: Arc::default(),
            records: Arc::default(),
            queue: WorkQueue::with_delays(CHANGE_DELAY, MAX_API_RETRY),
            changed_records: WorkQueue::new(),
        };
        let challenges = Arc::new(Challenges::new(client.clone(), routing, proxies));
        tasks.vital("acme-challenges", challenges.clone().follow(acme.changed_records.clone()));
        tasks.vital("acme-cleanup", clean_up(client.clone(), clock.clone()));
        tasks.vital("acme", acme.clone().run(Worker { config, client, challenges, recorder, clock }));
        acme
    }

    /// Replaces what one Ingress asks for.
    pub fn set_requests(&self, ingress: &Key, new: Vec<Request>) {
        let mut all = lock(&self.requests);
        let old = all.remove(ingress).unwrap_or_default();
        for request in old.iter().chain(&new).filter(|_| old != new) {
            self.queue.add(request.secret.clone());
        }
        if !new.is_empty() {
            all.insert(ingress.clone(), new);
        }
    }

    pub fn secret_changed(&self, secret: &Key) {
        if record::is_record(secret) {
            self.changed_records.add(secret.clone());
            for (user, _) in lock(&self.records).iter().filter(|(_, record)| *record == secret) {
                self.queue.add_after(user.clone(), CHANGE_DELAY);
            }
        } else if lock(&self.requests).values().flatten().any(|request| request.secret == *secret) {
            self.queue.add_after(secret.clone(), CHANGE_DELAY);
        }
    }

    fn spec(&self, secret: &Key) -> Option<CertificateSpec> {
        let requests = lock(&self.requests);
        let users = || requests.values().flatten().filter(|request| request.secret == *secret);
        let hosts = ordered::btree_set(users().flat_map(|request| request.hosts.iter().cloned()));
        let ingresses = Vec::from_iter(users().map(|request| request.ingress.clone()));
        (!hosts.is_empty()).then(|| CertificateSpec { secret: secret.clone(), hosts, ingresses })
    }

    async fn run(self, worker: Worker) {
        let mut schedules = BTreeMap::<Key, RenewalSchedule>::new();
        while let Some(secret) = self.queue.get().await {
            if let Some(spec) = self.spec(&secret) {
                self.sync(&worker, &spec, schedules.entry(secret.clone()).or_default()).await;
            } else {
                schedules.remove(&secret);
                lock(&self.records).remove(&secret);
                self.queue.forget(&secret);
            }
            self.queue.done(&secret);
        }
    }

    async fn sync(&self, worker: &Worker, spec: &CertificateSpec, schedule: &mut RenewalSchedule) {
        let secret = spec.secret.clone();
        lock(&self.records).insert(secret.clone(), record::key(&worker.config.server, &spec.hosts));
        match worker.sync(spec, schedule).await {
            Ok(pause) => {
                self.queue.forget(&secret);
                self.queue.add_after(secret, pause);
            }
            Err(StoreError::Conflict(_)) => self.queue.add_rate_limited(secret),
            Err(StoreError::Other(cause)) => {
                worker.report_failure(spec, &cause);
                self.queue.add_rate_limited(secret);
            }
        }
    }
}

/// Runs also while no Ingress asks for a certificate: the last one may have left a record.
async fn clean_up(client: Client, clock: Arc<dyn Clock>) {
    loop {
        if let Err(error) = record::delete_obsolete(&client, clock.now().as_second()).await {
            tracing::warn!("deleting obsolete ACME records: {}", error.chain());
        }
        tokio::time::sleep(CLEANUP_INTERVAL).await;
    }
}
