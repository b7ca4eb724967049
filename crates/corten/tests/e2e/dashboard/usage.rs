//! The charts of the last 24 hours.
