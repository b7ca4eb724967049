//! The parts of a drain that `kubectl drain` and the dashboard share.
//!
//! [`PodFilter`] selects the pods, and [`PodRemover`] removes them. The caller sends the requests and shows the
//! progress, as a [`Driver`].

mod filter;
mod removal;

pub use filter::{DrainPlan, LookupFailure, PodFilter, has_local_data, is_unmanaged};
pub use removal::{Driver, PodRemover, Step};

pub use crate::error::Error;
