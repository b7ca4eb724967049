//! Limits work that the cost model charges too little or nothing for. It is counted in steps, separately from
//! the cost: one per evaluated node, and one per visited item. Upstream stops such evaluations with a
//! timeout.
//!
//! Any code that walks a value must count steps, with `List::at`, `Map::find` or [`spend`]. An evaluation
//! never leaves its thread, so the counter is thread-local and need not be passed around. Expressions that
//! share a budget share an [`Allowance`]. Outside an evaluation there is no limit.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::Error;
use crate::re2::Patterns;
use crate::value::Result;

/// The steps allowed per unit of the cost limit.
const STEPS_PER_COST: u64 = 20;
/// Additional steps that never appear in the cost.
const FREE_STEPS: u64 = 1_000_000;

/// Bytes per step for strings that are created or decoded.
pub(crate) const CREATED_BYTES_PER_STEP: usize = 16;
/// Bytes per step for strings that are compared, searched or copied.
pub(crate) const READ_BYTES_PER_STEP: usize = 64;
/// Bytes per step for strings whose characters are only counted.
pub(crate) const MEASURED_BYTES_PER_STEP: usize = 256;

/// The free work of the expressions that share a budget. If each had its own, millions of cheap expressions
/// could each use it.
#[derive(Default)]
pub struct Allowance {
    /// The free steps used so far.
    used: AtomicU64,
    /// Each pattern is charged once.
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

/// Counts steps. Fails once the limit is exceeded, and on every later call.
pub(crate) fn spend(steps: usize) -> Result<()> {
    let mut count = COUNT.get();
    count.steps = count.steps.saturating_add(steps as u64);
    COUNT.set(count);
    if count.steps > count.most { Err(Error::CostExceeded) } else { Ok(()) }
}

/// Counts steps where failing is not possible. The next [`spend`] fails instead.
pub(crate) fn count(steps: usize) {
    let _ = spend(steps);
}

/// A guard that counts the steps of one evaluation. A variable's evaluation starts inside another, whose
/// count resumes afterwards.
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

    /// The final charge for an evaluation of this cost. It is higher only if the steps are disproportionate
    /// and no free ones remain.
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
