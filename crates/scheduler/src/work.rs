//! Counts the objects that the scheduler visits, for the tests that no cost grows with the cluster. Outside
//! tests, it compiles to nothing.

#[cfg(test)]
thread_local! {
    static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Records a visit to one node, group of pods or query.
#[inline]
pub(crate) fn visit() {
    #[cfg(test)]
    VISITS.set(VISITS.get() + 1);
}

/// The number of visits that `work` makes.
#[cfg(test)]
pub(crate) fn visits(work: impl FnOnce()) -> u64 {
    let before = VISITS.get();
    work();
    VISITS.get() - before
}
