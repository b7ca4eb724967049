//! Evaluation errors.

use std::sync::Arc;

use crate::library::authz::Check;
use crate::work::{self, CREATED_BYTES_PER_STEP};

/// An evaluation error. It is cheap to clone, because `||`, `&&` and the quantifiers carry errors as values
/// until another operand decides the result.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Error {
    /// The expression failed. The message is for its author.
    #[error("{0}")]
    Evaluation(Arc<str>),
    /// The cost limit was exceeded.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostExceeded,
    /// An authorization decision is not known yet. The caller obtains it and evaluates again.
    #[error("waiting for an authorization decision")]
    Undecided(Arc<Check>),
}

impl Error {
    pub fn new(text: impl AsRef<str>) -> Error {
        // The message can quote data, and `||` continues after an error, so it counts as work.
        work::count(text.as_ref().len() / CREATED_BYTES_PER_STEP);
        Error::Evaluation(text.as_ref().into())
    }

    pub fn no_such_overload() -> Error {
        Error::new("no such overload")
    }

    /// Whether the error ends the evaluation, even inside `||` and `&&`.
    pub(crate) fn is_final(&self) -> bool {
        !matches!(self, Error::Evaluation(_))
    }
}
