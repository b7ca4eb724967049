//! The parts of a drain that `kubectl drain` and the dashboard share.
//!
//! [`PodFilter`] selects the pods, and [`PodRemover`] removes them. The caller sends the requests and shows the
//! progress, as a [`Driver`].

mod filter;
mod removal;

pub use filter::{DrainPlan, LookupFailure, PodFilter, has_local_data, is_unmanaged};
pub use removal::{Driver, DriverError, PodRemover, Step};

use tree::Value;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn name(pod: &Value) -> &str {
    text(&pod["metadata"]["name"])
}

fn namespace(pod: &Value) -> &str {
    text(&pod["metadata"]["namespace"])
}
