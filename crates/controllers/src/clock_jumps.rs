//! Requeues objects when the wall clock jumps forward.
//!
//! Work queue delays use monotonic time. A controller that waits for a wall-clock time would otherwise miss
//! it when the clock is set forward, as on a machine that boots in 1970 or resumes from sleep.

use std::time::Duration;

use client::{Key, Kind, Store, WorkQueue};
use tokio::time::Instant;

use crate::context::Context;

/// How often the clock is checked.
const PERIOD: Duration = Duration::from_secs(10);
/// A clock that gains at most this much in one period has not jumped.
const SLACK: Duration = Duration::from_secs(1);

/// Queues all objects of a store whenever the clock jumps forward. After a backward jump they are synced
/// early and wait again.
pub(crate) fn requeue<K: Kind>(context: &Context, store: &Store<K>, queue: &WorkQueue<Key>) {
    let (clock, store, queue) = (context.clock.clone(), store.clone(), queue.clone());
    context.tasks.vital("clock", async move {
        let (mut shown, mut since) = (clock.now(), Instant::now());
        loop {
            tokio::time::sleep(PERIOD).await;
            let (now, passed) = (clock.now(), since.elapsed());
            let moved = Duration::try_from(now.duration_since(shown)).unwrap_or_default();
            (shown, since) = (now, since + passed);
            if moved > passed + SLACK {
                store.keys().into_iter().for_each(|key| queue.add(key));
            }
        }
    });
}
