//! Finds out whether a member's disk keeps it from taking part.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::store::Store;

/// Well below the timeout of a probe, and far above the time of a sync.
const STALL_TIMEOUT: Duration = Duration::from_millis(600);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why a member that responds to its peers neither votes nor serves. The numbers are sent to peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub enum DiskFault {
    /// Or the process has no file descriptor left.
    Full = 1,
    Stalled = 2,
}

impl DiskFault {
    pub(super) fn from_number(number: u64) -> Option<DiskFault> {
        [DiskFault::Full, DiskFault::Stalled].into_iter().find(|fault| *fault as u64 == number)
    }

    /// Wakes the member's thread, which blocks on nothing but its disk, and waits for its next step.
    pub(super) async fn of(store: &Store) -> Option<DiskFault> {
        let shared = store.shared();
        let before = shared.steps.load(Ordering::Acquire);
        shared.queue.wake();
        let stepped = async {
            while shared.steps.load(Ordering::Acquire) == before && !shared.hub.stopped() {
                sleep(POLL_INTERVAL).await;
            }
        };
        match timeout(STALL_TIMEOUT, stepped).await {
            Ok(()) => shared.is_full.load(Ordering::Acquire).then_some(DiskFault::Full),
            Err(_) => Some(DiskFault::Stalled),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::{Faults, SimDisk};
    use crate::raft::{Config, Replica, Start};
    use crate::{Member, Put};

    #[tokio::test(start_paused = true)]
    async fn a_full_disk_and_a_stalled_one_are_told_apart() {
        let (disk, member) = (SimDisk::new(), Member { id: 1, ..Member::default() });
        let raft = Config { start: Start::Bootstrap(vec![member.clone()]), ..Config::default() };
        let config = crate::Config { member, segment_bytes: 4096, ..crate::Config::default() };
        let (store, mut replica) = Replica::open(config, raft, Arc::new(disk.clone()), drop).unwrap();
        assert_eq!(DiskFault::of(&store).await, Some(DiskFault::Stalled));

        let mut now = Duration::ZERO;
        let running = async {
            loop {
                now += Duration::from_millis(100);
                replica.step(now);
                sleep(Duration::from_millis(100)).await;
            }
        };
        let checks = async {
            assert_eq!(DiskFault::of(&store).await, None);
            disk.set_faults(Faults { capacity: Some(0), ..Faults::default() });
            assert!(store.put(Put::new("key", vec![7; 100_000])).await.is_err());
            assert_eq!(DiskFault::of(&store).await, Some(DiskFault::Full));
            disk.set_faults(Faults::default());
            while store.put(Put::new("key", "value")).await.is_err() {}
            assert_eq!(DiskFault::of(&store).await, None);
        };
        tokio::select! {
            () = running => {}
            () = checks => {}
        }
    }
}
