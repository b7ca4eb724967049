//! The queue's moves for the members of pod groups. Each member has an entry of its own, and the first one
//! that is popped takes the rest of its gang along.

use std::sync::Arc;
use std::time::Duration;

use super::{Cause, Place, Queue, QueueingStrategy};
use crate::pod::{PodInfo, Uid};

impl Queue {
    /// Puts a popped pod back without an attempt. It counts as gated until [`Queue::activate`] or
    /// [`Queue::take`].
    pub(crate) fn park(&mut self, uid: Uid) {
        self.cause = Cause::Queue("ScheduleAttemptFailure");
        let Some(entry) = self.entries.get_mut(&uid) else { return };
        entry.attempts = entry.attempts.saturating_sub(1);
        entry.plugins.clear();
        entry.pending.clear();
        entry.gated = Some("GangScheduling");
        self.put(uid, Place::Unschedulable);
    }

    /// Retries a parked or unschedulable pod without a back-off. A held pod is retried when it is released.
    pub(crate) fn activate(&mut self, uid: Uid, now: Duration) {
        self.cause = Cause::Queue("ForceActivate");
        if self.entries.get(&uid).is_some_and(|entry| entry.place == Place::Unschedulable) {
            self.requeue(uid, QueueingStrategy::Now, now);
        }
    }

    /// See [`Queue::hold`].
    pub(crate) fn is_held(&self, uid: Uid) -> bool {
        self.entries.get(&uid).is_some_and(|entry| entry.held.is_some())
    }

    /// Pops this pod, wherever it waits. A pod that was popped already starts its attempt anew.
    pub(crate) fn take(&mut self, uid: Uid, now: Duration) -> Option<Arc<PodInfo>> {
        let entry = self.entries.get_mut(&uid)?;
        entry.attempts += u32::from(!matches!(entry.place, Place::InFlight(_)));
        entry.first_ready.get_or_insert(now);
        entry.gated = None;
        let pod = entry.pod.clone();
        let position = self.events.begin();
        self.put(uid, Place::InFlight(position));
        Some(pod)
    }
}
