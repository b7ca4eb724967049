//! The size limit on the errors in one response.

/// Limits the errors, conflicts or missing permissions in a response to one mebibyte, which is a few thousand
/// of them. A request body may have a million elements, each invalid in several ways, and upstream reports
/// them all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ErrorBudget {
    taken: usize,
}

impl ErrorBudget {
    /// The message that replaces the omitted errors.
    pub const OMITTED_MESSAGE: &str = "further errors are omitted";

    pub const fn new() -> ErrorBudget {
        ErrorBudget { taken: 0 }
    }

    /// Whether one more message of this length is reported. The first always is, and so is the one that
    /// reaches the limit.
    pub fn admits(&mut self, bytes: impl FnOnce() -> usize) -> bool {
        let is_free = self.taken < 1 << 20;
        if is_free {
            self.taken += bytes();
        }
        is_free
    }
}
