//! Work that has no price, or much too low a one, is counted beside the cost, in steps: a node is one, and so is an item that is
//! looked at. Upstream ends such evaluations by the clock.
//!
//! Steps are counted where values are gone through, whichever function does it. An evaluation never leaves its thread, so the
//! count is the thread's, and need not be handed to each of them. Outside of an evaluation there is no limit.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::Error;
use crate::re2::Patterns;
use crate::value::Result;

/// So many are allowed for each unit of the limit.
const STEPS_PER_COST: u64 = 20;
/// So many more never show in the cost.
const FREE_STEPS: u64 = 1_000_000;

/// Bytes of text for a step, where it is made or decoded.
pub(crate) const MADE: usize = 16;
/// Where it is compared, searched or copied.
pub(crate) const READ: usize = 64;
/// Where its characters are only counted.
pub(crate) const MEASURED: usize = 256;

/// What expressions that share a budget get for nothing. Were it each one's own, millions of cheap ones would have it.
#[derive(Default)]
pub struct Allowance {
    /// Of the free steps.
    used: AtomicU64,
    /// Each is paid for once.
    pub(crate) patterns: Patterns,
}

#[derive(Clone, Copy)]
struct Count {
    steps: u64,
    most: u64,
}

thread_local! {
    static COUNT: Cell<Count> = const { Cell::new(Count { steps: 0, most: u64::MAX }) };
}

/// Counts steps, and fails from the first one too many on.
pub(crate) fn spend(steps: usize) -> Result<()> {
    let mut count = COUNT.get();
    count.steps = count.steps.saturating_add(steps as u64);
    COUNT.set(count);
    if count.steps > count.most { Err(Error::CostExceeded) } else { Ok(()) }
}

/// Counts steps where nothing can fail: whoever spends next does.
pub(crate) fn count(steps: usize) {
    let _ = spend(steps);
}

/// The count of one evaluation, for as long as it lives. That of a variable begins within another, which goes on afterwards.
pub(crate) struct Meter<'a> {
    outer: Count,
    allowance: &'a Allowance,
    free: u64,
    limit: u64,
}

impl<'a> Meter<'a> {
    pub fn start(limit: u64, allowance: &'a Allowance) -> Meter<'a> {
        let free = FREE_STEPS.saturating_sub(allowance.used.load(Ordering::Relaxed));
        let most = limit.saturating_mul(STEPS_PER_COST).saturating_add(free);
        Meter { outer: COUNT.replace(Count { steps: 0, most }), allowance, free, limit }
    }

    /// What is charged for an evaluation of this cost: more only if its steps are out of proportion, and none are free any more.
    pub fn settle(self, cost: u64) -> u64 {
        let steps = COUNT.get().steps;
        let free = steps.saturating_sub(cost.saturating_mul(STEPS_PER_COST)).min(self.free);
        if free > 0 {
            self.allowance.used.fetch_add(free, Ordering::Relaxed);
        }
        cost.max((steps - free).div_ceil(STEPS_PER_COST).min(self.limit))
    }
}

impl Drop for Meter<'_> {
    fn drop(&mut self) {
        COUNT.set(self.outer);
    }
}
