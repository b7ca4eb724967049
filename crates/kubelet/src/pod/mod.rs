//! The logic for one pod: its spec, its state in the runtime, the actions that reconcile the two, and its
//! status.
//!
//! Read [`plan`] and [`status`] first: both are pure. [`runtime_state`] is their input, and `worker` executes
//! the actions.

pub mod admission;
pub mod backoff;
pub mod budget;
pub mod conditions;
pub mod container;
pub mod dns;
pub mod env;
pub mod env_file;
pub mod fields;
pub mod hosts;
pub mod labels;
pub mod manifest;
pub mod plan;
pub mod preemption;
pub mod refusal;
pub mod resize;
pub mod resources;
pub mod restart_all;
pub mod runtime_state;
pub mod sandbox;
pub mod security;
pub mod spec;
pub mod start_error;
pub mod status;
pub mod updates;
