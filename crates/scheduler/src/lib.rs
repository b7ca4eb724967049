//! The scheduler: finds a node for every pod that has none, and says why when there is none.
//!
//! Start at [`cycle::Decider::schedule`], the decision for one pod: filter, then score. [`cluster`] is what is known of
//! nodes and pods, [`framework::Plugin`] what a plugin may take part in, and [`plugins`] has one file for each.
//! [`ranking`] is why a pod like the one before costs little. [`queue`] and [`cluster`] are synchronous; [`Scheduler`]
//! is the thin shell that feeds them from informers and binds.

pub mod advice;
pub mod census;
pub mod cluster;
pub mod config;
pub mod cycle;
pub mod device_classes;
pub mod extender;
pub mod framework;
mod grades;
pub mod node;
pub mod nominated;
pub mod owners;
pub mod plugins;
pub mod pod;
pub mod queue;
pub mod resources;
pub mod topology;
pub mod trial;

mod metrics;
mod ranking;
mod scheduler;

pub use config::Config;
pub use scheduler::{Error, Scheduler, View};
