//! `corten certificate rotate`: replaces keys and certificates on all machines, without a restart or a failed request
//! (docs/decisions/0036-key-rotation.md).
//!
//! The command only writes a [record](replication::rotation_record) into the store, and watches it ([`control`]). The
//! leading server's [`coordinator`] moves it from phase to phase, as `plan` decides, and changes the API `objects` that
//! depend on a key. Each [`server`] and each [`peer`] is a `participant`, which gets the keys in an `envelope`, changes
//! its own files, and reports that in the store's [`ledger`]. Each [`node`] follows a ConfigMap, and reports on its Node.
//!
//! **Invariants.**
//! - No new key is in the store or on the network in a form that an old key opens.
//! - A machine's part of a phase includes all earlier ones, and can be repeated.
//! - The cluster works in every phase, so a rotation can wait for any time, or begin again with other keys.
//! - Write access to the API gives no key, and makes no node trust another CA.

pub mod control;
pub mod coordinator;
mod envelope;
pub mod ledger;
mod new_keys;
pub mod node;
mod objects;
mod participant;
pub mod peer;
mod plan;
pub mod server;
