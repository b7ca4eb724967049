//! Tells a node's silence from the control plane's. Pure.
//!
//! While the API server or its store is stalled, rejects writes, or is paused, no node can renew its Lease. The
//! controller manager renews its Lease every few seconds, so a time in which no Lease at all changes shows a stall,
//! without a request. No node is marked until the nodes have had time to renew again.

use jiff::{SignedDuration, Timestamp};

/// Kubelets and leaders renew every ten seconds or more often.
const MIN_STALL: SignedDuration = SignedDuration::from_secs(15);

pub(super) struct StallDetector {
    grace: SignedDuration,
    last_renewal: Timestamp,
    /// The controller manager renews its Lease often. Without leader election, silence proves no stall.
    has_pulse: bool,
    /// The last moment of the last stall.
    stalled: Option<Timestamp>,
    /// The end of the last stall, or this controller's start.
    resumed: Timestamp,
    /// When a ready node last sent its first heartbeat since then.
    last_return: Option<Timestamp>,
    /// When the first node returned after all were lost.
    disruption_end: Option<Timestamp>,
}

impl StallDetector {
    pub(super) fn new(grace: SignedDuration, now: Timestamp) -> StallDetector {
        StallDetector {
            grace,
            last_renewal: now,
            has_pulse: false,
            stalled: None,
            resumed: now,
            last_return: None,
            disruption_end: None,
        }
    }

    fn max_silence(&self) -> SignedDuration {
        MIN_STALL.max(self.grace / 3)
    }

    fn is_stalled(&self, now: Timestamp) -> bool {
        self.has_pulse && now.duration_since(self.last_renewal) > self.max_silence()
    }

    pub(super) fn start(&mut self, now: Timestamp) {
        self.resumed = now;
    }

    /// Records the renewal of any Lease. `own_interval` is the time since the one before, if the Lease is the
    /// controller manager's. Returns whether a stall has ended.
    pub(super) fn record_renewal(&mut self, own_interval: Option<SignedDuration>, now: Timestamp) -> bool {
        let was_stalled = self.is_stalled(now);
        if was_stalled {
            self.record_stall(now);
        }
        self.last_renewal = now;
        self.has_pulse |=
            own_interval.is_some_and(|interval| interval.is_positive() && interval < self.max_silence());
        was_stalled
    }

    pub(super) fn record_stall(&mut self, now: Timestamp) {
        (self.stalled, self.resumed) = (Some(now), now);
    }

    /// Records the heartbeat of a ready node, and the time of its last one.
    pub(super) fn record_heartbeat(&mut self, previous: Timestamp, now: Timestamp) {
        if previous <= self.resumed {
            self.last_return = Some(now);
        }
    }

    pub(super) fn record_end_of_disruption(&mut self, now: Timestamp) {
        self.disruption_end = Some(now);
    }

    /// How long a live node may take to try again. A kubelet's timeout and back-off take 17 s.
    fn retry_time(&self) -> SignedDuration {
        self.grace / 2
    }

    /// Whether every node has had time to report since the last stall.
    pub(super) fn may_taint(&self, now: Timestamp) -> bool {
        !self.is_stalled(now) && is_past(self.stalled, self.retry_time(), now)
    }

    /// Whether a node's silence counts against it. A large cluster's nodes may take longer than the grace period to
    /// reconnect, so it does not while they keep returning. Each node can prolong that only once.
    pub(super) fn may_mark(&self, now: Timestamp) -> bool {
        self.may_taint(now)
            && is_past(self.last_return, self.retry_time(), now)
            && is_past(self.disruption_end, self.grace, now)
    }
}

fn is_past(event: Option<Timestamp>, wait: SignedDuration, now: Timestamp) -> bool {
    event.is_none_or(|event| now.duration_since(event) > wait)
}
