//! A node's link to the servers: their [`discovery`], the [`failover`] between them, the [`ca_refresh`], and the
//! [`saved_state`] on which the node runs without them.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod address_conflicts;
pub mod ca_refresh;
pub mod discovery;
pub mod failover;
pub mod saved_state;
