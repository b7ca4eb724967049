//! The text of an error that wraps others.

use std::error::Error;

/// An error and its causes on one line, as Go prints a wrapped error: `reading a: permission denied`.
pub fn with_causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}
