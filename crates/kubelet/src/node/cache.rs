//! A watch-based cache of the kubelet's own Node.
//!
//! The cache only saves requests, because a watch can lag or die silently. The kubelet reads the Node again
//! before it writes the status or rejects a pod, and at every status check until its lease has been renewed
//! for a full lease duration.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::core::v1::Node;
use apimachinery::clock::Entropy;
use client::{Client, Event, Informer, ListParams};
use jiff::Timestamp;
use tasks::Tasks;

use super::lease;
use crate::config::Config;

/// The first and the last renewal in an unbroken series of timely lease renewals. These are wall-clock times,
/// which advance while the machine is suspended.
#[derive(Debug, Clone, Copy)]
struct RenewalSeries {
    since: Timestamp,
    last: Timestamp,
}

impl RenewalSeries {
    /// The series after one more renewal of a lease with this `duration`.
    fn renewed(before: Option<RenewalSeries>, duration: Duration, now: Timestamp) -> RenewalSeries {
        let unbroken = before.filter(|before| before.lasts(duration, now));
        RenewalSeries { since: unbroken.map_or(now, |before| before.since), last: now }
    }

    /// Whether the next renewal is not overdue. A renewal that hangs reports no error, so the time must be
    /// checked.
    fn lasts(self, duration: Duration, now: Timestamp) -> bool {
        now.duration_since(self.last).unsigned_abs() <= lease::period(duration) * 3 / 2
    }

    /// Whether the series has lasted a full lease duration. Until then, the node controller may still react
    /// to the previous outage.
    fn is_steady(self, duration: Duration, now: Timestamp) -> bool {
        self.lasts(duration, now) && self.last.duration_since(self.since).unsigned_abs() >= duration
    }
}

pub struct NodeCache {
    name: String,
    lease_duration: Duration,
    informer: Informer<Node>,
    contact: Mutex<Option<RenewalSeries>>,
}

impl NodeCache {
    pub fn new(config: &Config, client: Client, entropy: Arc<dyn Entropy>) -> NodeCache {
        let name = config.node_name.clone();
        let informer =
            Informer::new(client, "", ListParams::fields(format!("metadata.name={name}")), entropy);
        NodeCache { name, lease_duration: config.node_lease_duration, informer, contact: Mutex::default() }
    }

    /// Watches until `shutdown`.
    pub fn start(&self, tasks: &Tasks) {
        self.informer.start(tasks);
    }

    /// See [`Informer::add_handler`].
    pub fn add_handler(&self, handler: impl FnMut(&Event<Node>) + Send + 'static) {
        self.informer.add_handler(handler);
    }

    /// The Node as last seen by the watch.
    pub fn cached(&self) -> Option<Arc<Node>> {
        self.informer.store().get("", &self.name)
    }

    /// The cached Node, unless the node may have been disconnected recently. In that case it may have been
    /// marked `Unknown`, and the watch may be dead.
    pub fn trusted(&self, now: Timestamp) -> Option<Arc<Node>> {
        let contact = *self.contact();
        contact.filter(|contact| contact.is_steady(self.lease_duration, now)).and_then(|_| self.cached())
    }

    /// Records a successful lease renewal.
    pub fn renewed(&self, now: Timestamp) {
        let mut contact = self.contact();
        *contact = Some(RenewalSeries::renewed(*contact, self.lease_duration, now));
    }

    /// Records that a lease or status request failed.
    pub fn record_failure(&self) {
        *self.contact() = None;
    }

    fn contact(&self) -> MutexGuard<'_, Option<RenewalSeries>> {
        self.contact.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watch_is_trusted_after_a_whole_lease_without_a_gap() {
        let at = |s: i64| Timestamp::from_second(s).expect("in range");
        let duration = Duration::from_secs(40);
        let steady = |renewals: &[i64], now: i64| {
            let mut contact = None;
            for second in renewals {
                contact = Some(RenewalSeries::renewed(contact, duration, at(*second)));
            }
            contact.is_some_and(|contact| contact.is_steady(duration, at(now)))
        };
        assert!(!steady(&[0, 10, 20, 30], 35));
        assert!(steady(&[0, 10, 20, 30, 40], 55));
        assert!(!steady(&[0, 10, 20, 30, 40], 56), "a renewal hangs");
        assert!(!steady(&[0, 10, 20, 30, 40, 100, 110], 111), "and has come through");
        assert!(steady(&[0, 10, 100, 110, 120, 130, 140], 141));
        assert!(!steady(&[100, 110, 120, 130, 140, 0], 1), "the clock was put back");
    }
}
