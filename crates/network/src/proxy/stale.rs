//! UDP flows that are yet to be forgotten. Each takes a run of `conntrack`, and one Service can ask for a hundred
//! thousand: the rules of the others must not wait for that.

use linux::conntrack::{self, Flows};
use std::collections::{BTreeSet, VecDeque};

/// Beyond so many the oldest are given up.
const MOST: usize = 100_000;

/// The newest come first, so that a small change does not wait behind a large one.
#[derive(Default)]
pub(super) struct Stale(VecDeque<Flows>);

impl Stale {
    pub(super) fn add(&mut self, flows: BTreeSet<Flows>) {
        for one in flows.into_iter().rev() {
            self.0.push_front(one);
        }
        self.0.truncate(MOST);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets up to `count`. After a failure all are given up: the program may be missing.
    pub(super) async fn forget(&mut self, count: usize) {
        for _ in 0..count {
            let Some(flows) = self.0.pop_front() else { return };
            if let Err(error) = conntrack::forget_udp(&flows).await {
                tracing::warn!(error = %error.chain(), "old UDP flows could not be forgotten");
                self.0.clear();
            }
        }
    }
}
