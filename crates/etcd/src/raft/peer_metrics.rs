//! The traffic between this member and each other one, under etcd's names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use exposition::{Histogram, Samples, doubling};

use crate::member::Member;
use crate::sync::Mutex;

const ROUND_TRIP_BOUNDS: [f64; 16] = doubling(0.0001);
/// A peer names its own ID. Those beyond this number are not shown.
const MAX_PEERS: usize = 64;

pub(crate) struct PeerTraffic {
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
    /// Messages that were dropped, because the peer was unreachable or too slow.
    pub failures: AtomicU64,
    pub round_trips: Histogram,
}

#[derive(Default)]
pub(crate) struct PeerMetrics(Mutex<BTreeMap<u64, Arc<PeerTraffic>>>);

impl PeerMetrics {
    pub fn of(&self, id: u64) -> Arc<PeerTraffic> {
        let mut all = self.0.lock();
        if let Some(known) = all.get(&id) {
            return Arc::clone(known);
        }
        let (sent_bytes, received_bytes, failures) = Default::default();
        let round_trips = Histogram::new(&ROUND_TRIP_BOUNDS);
        let new = Arc::new(PeerTraffic { sent_bytes, received_bytes, failures, round_trips });
        if all.len() < MAX_PEERS {
            all.insert(id, Arc::clone(&new));
        }
        new
    }

    /// Leaves out the peers that are no longer `members`.
    pub fn write(&self, page: &mut String, members: &[Member]) {
        let all = self.0.lock().clone();
        let peers =
            members.iter().filter_map(|member| Some((format!("{:x}", member.id), all.get(&member.id)?)));
        let peers = Vec::from_iter(peers);
        let mut counter = |name, help, label, count: fn(&PeerTraffic) -> &AtomicU64| {
            let mut family = Samples::counter(page, name, help);
            peers.iter().for_each(|(id, peer)| family.sample(&[(label, id)], count(peer).load(Relaxed)));
        };
        counter("etcd_network_peer_sent_bytes_total", "Bytes sent to peers.", "To", |it| &it.sent_bytes);
        counter("etcd_network_peer_received_bytes_total", "Bytes received from peers.", "From", |it| {
            &it.received_bytes
        });
        counter("etcd_network_peer_sent_failures_total", "Messages that peers have missed.", "To", |it| {
            &it.failures
        });
        let name = "etcd_network_peer_round_trip_time_seconds";
        let mut family = Samples::histogram(page, name, "Round-trip time to peers.");
        peers.iter().for_each(|(id, peer)| peer.round_trips.write(&mut family, &[("To", id)]));
    }
}
