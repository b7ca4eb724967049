//! A queue waits by the time that passes, not by the clock. What waits for a date has to hear when the clock is set forward,
//! as on a machine that starts in 1970 or wakes from sleep: nothing else would bring its key back.

use std::time::Duration;

use client::{Key, Kind, Store, WorkQueue};
use tokio::time::Instant;

use crate::context::Context;

/// The clock is asked once in this time.
const PERIOD: Duration = Duration::from_secs(10);
/// A clock that gains no more than this in a period has not jumped.
const SLACK: Duration = Duration::from_secs(1);

/// Queues all objects of a store whenever the clock has jumped forward. After a jump back they come early, and wait again.
pub(crate) fn requeue<K: Kind>(context: &Context, store: &Store<K>, queue: &WorkQueue<Key>) {
    let (clock, store, queue) = (context.clock.clone(), store.clone(), queue.clone());
    context.spawn(async move {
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
