//! Remembers which endpoints fail, so that requests avoid them long before the cluster calls them unready.
//!
//! An avoided endpoint is used again once it accepts a probe's connection, so no request has to wait for it.
//! Requests start the probes: a Service without traffic has none.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::{Instant, timeout};

use super::{State, pool};
use crate::lock;
use crate::model::Endpoint;

/// So many requests in a row must fail, since a single one may itself be the cause.
const MAX_FAILURES: u8 = 3;
/// How long an endpoint is avoided after those. It is nginx's `fail_timeout`.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// Also the time that a probe may take.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A record that no request has looked at for this long may be of an endpoint that is gone.
const RECORD_LIFETIME: Duration = Duration::from_secs(300);

struct Record {
    failures: u8,
    next_probe: Instant,
}

#[derive(Default)]
pub struct EndpointHealth {
    /// By [`Endpoint::id`], so that a Service that uses an address wrongly does not take it from another.
    records: Mutex<HashMap<String, Record>>,
    /// Spares requests the lock while all is well.
    has_records: AtomicBool,
}

impl EndpointHealth {
    pub fn is_all_healthy(&self) -> bool {
        !self.has_records.load(Relaxed)
    }

    pub fn record_success(&self, endpoint: &Endpoint) {
        if !self.is_all_healthy() {
            self.update(|records| _ = records.remove(&endpoint.id));
        }
    }

    /// The endpoint has accepted a connection, and then given no valid response.
    pub fn record_failure(&self, endpoint: &Endpoint) {
        self.record(endpoint, 1, FAILURE_PAUSE);
    }

    pub fn record_unreachable(&self, endpoint: &Endpoint) {
        self.record(endpoint, MAX_FAILURES, PROBE_INTERVAL);
    }

    pub fn remove_old_records(&self) {
        self.update(|records| records.retain(|_, record| record.next_probe.elapsed() < RECORD_LIFETIME));
    }

    fn record(&self, endpoint: &Endpoint, failures: u8, pause: Duration) {
        let next_probe = Instant::now() + pause;
        self.update(|records| {
            let earlier = records.get(&endpoint.id).map_or(0, |record| record.failures);
            let failures = earlier.saturating_add(failures);
            records.insert(endpoint.id.clone(), Record { failures, next_probe });
        });
    }

    fn update(&self, change: impl FnOnce(&mut HashMap<String, Record>)) {
        let mut records = lock(&self.records);
        change(&mut records);
        self.has_records.store(!records.is_empty(), Relaxed);
    }
}

/// Those of the `endpoints` that are not avoided. Starts the probes that are due.
pub fn healthy<'a>(state: &Arc<State>, endpoints: &[&'a Endpoint]) -> Vec<&'a Endpoint> {
    let (mut records, now) = (lock(&state.health.records), Instant::now());
    let mut healthy = Vec::new();
    for &endpoint in endpoints {
        match records.get_mut(&endpoint.id).filter(|record| record.failures >= MAX_FAILURES) {
            None => healthy.push(endpoint),
            Some(record) if record.next_probe <= now => {
                record.next_probe = now + PROBE_INTERVAL;
                tokio::spawn(probe(state.clone(), endpoint.clone()).boxed());
            }
            Some(_) => {}
        }
    }
    healthy
}

async fn probe(state: Arc<State>, endpoint: Endpoint) {
    if let Ok(Ok(_)) = timeout(PROBE_INTERVAL, pool::connect_socket(&state, endpoint.address)).await {
        state.health.record_success(&endpoint);
    }
}

/// A request that waits for its response. An open connection to a dead machine takes long to fail, and a client may
/// give up before that. So the endpoint is probed then, or each idle connection to it would cost a request.
pub struct PendingRequest<'a> {
    state: &'a Arc<State>,
    endpoint: &'a Endpoint,
    sent: Instant,
}

impl<'a> PendingRequest<'a> {
    pub fn new(state: &'a Arc<State>, endpoint: &'a Endpoint) -> Self {
        PendingRequest { state, endpoint, sent: Instant::now() }
    }

    /// It has a response or an error.
    pub fn complete(self) {
        std::mem::forget(self);
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if self.sent.elapsed() >= PROBE_INTERVAL {
            let (state, endpoint) = (self.state.clone(), self.endpoint.clone());
            tokio::spawn(async move { pool::dial(&state, &endpoint, PROBE_INTERVAL).await.map(drop) });
        }
    }
}
