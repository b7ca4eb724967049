//! Per-kind logic: defaults, validation, strategies and table columns. The counterpart of upstream's
//! `pkg/apis/*` and the strategies in `pkg/registry`.
//!
//! Start at [`strategy()`], which finds the rules of a kind; a kind without an entry gets the generic
//! strategy. [`defaults::apply`] applies defaults, and [`columns()`] gives what `kubectl get` shows.
//!
//! Pure rules that several components share are here too: pod resources and affinity ([`pod`]),
//! [`pod_template`] hashes, Pod Security, quota, cron schedules and JWTs. Nothing here does I/O or reads the
//! clock.

pub mod admissionregistration;
pub mod apiextensions;
mod apiregistration;
pub mod apiserverinternal;
pub mod apps;
mod authorization;
pub mod autoscaling;
mod batch;
pub mod certificates;
pub mod check;
pub mod columns;
pub mod coordination;
pub mod core;
pub mod cron;
mod declarative_validation;
pub mod defaults;
mod discovery;
mod events;
mod flowcontrol;
pub mod gated_fields;
pub mod jwt;
mod meta;
mod networking;
mod node;
pub mod object_meta;
pub mod pod;
pub mod pod_security;
pub mod pod_template;
mod policy;
pub mod private_key;
pub mod quota;
mod rbac;
mod resource;
#[cfg(test)]
mod rows;
mod scheduling;
mod storage;
mod storagemigration;
pub mod strategy;
pub mod volume_binding;
mod webhook;
mod workload;

pub use columns::columns;
pub use flowcontrol::ZERO_SHARES;
pub use resource::selector as device_selector;
pub use strategy::strategy;

#[cfg(test)]
mod table;
#[cfg(test)]
mod tests;
