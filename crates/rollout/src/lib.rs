//! Changes the settings or the program of a whole cluster, one machine at a time.
//!
//! ```text
//! Prepare   every machine validates the change; nothing restarts
//! Try       each in turn restarts with it, on trial, and must become healthy
//! Commit    each in turn installs the program, and restarts with its new formats
//! GoBack    after a failure: each machine on trial returns to what it had
//! ```
//!
//! The [`model::State`] and each machine's [`model::Report`] are in the store (`records`). Every server moves the state
//! on with `plan::advance` and a conditional write, so none has to lead. Each machine's [`agent`] reports, and does what
//! `action::next` says. Workers and the commands reach the records through the [`endpoint`].
//!
//! **Invariants.**
//! - No API permission starts a rollout or changes a setting: the records are no API objects, and a command must
//!   prove that it can read the CA's key.
//! - A machine runs a program only after it has verified the signature and the version itself ([`release`]).
//! - A machine goes back without the cluster's help (`settings::data_dir::trial`).
//! - Two versions exchange these messages in every upgrade, so fields may only be added.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod action;
pub mod agent;
pub mod endpoint;
mod health;
mod installation;
pub mod kubernetes_version;
pub mod machine_comparison;
pub mod model;
pub mod packages;
mod plan;
pub mod preview;
pub mod progress;
pub mod records;
pub mod release;
#[cfg(test)]
mod simulation;

pub use health::enforce_timeout;
pub use plan::{awaited, differing_settings};

/// As the error of a vital part, makes `up` stop in order, and start what the machine's trial record now names.
#[derive(Debug)]
pub struct Switch;

impl std::fmt::Display for Switch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("restarting for a rollout")
    }
}

impl std::error::Error for Switch {}
