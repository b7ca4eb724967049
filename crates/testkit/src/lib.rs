//! Load on a running cluster, and what it costs: the generator behind `cargo xtask bench`.
//!
//! Start with the program `load` (`src/bin/load.rs`), which has one command per measure. [`connection`] speaks
//! HTTP/2 over TLS to one API server, with as little work of its own as possible, since it shares the machine
//! with the server; [`requests`], [`collections`], [`watchers`], [`crowd`], [`pods`], [`rollout`] and [`start`]
//! are the workloads, [`nodes`] what some of them need; [`usage`] reads off `/proc` what a server has used.
//!
//! `bin/bare.rs` is a server that only moves bytes, for the same load: what no API server on these libraries can spare.
//!
//! [`keys`] is load on an etcd instead, Corten's or upstream's (`bin/keys.rs`).
//!
//! [`binding`] is a measure that needs the scheduler and the API server in one process, which is its own (`bin/binding.rs`).
//!
//! [`hollow`] is something else: nodes without machines, and a gate that cuts connections (`cargo xtask swap`).
//! [`simulation`] is the whole control plane in one thread, with such nodes, on virtual time (`cargo xtask simulate`).
//!
//! The generator starts no cluster (`xtask` does), judges no number, and is bounded in count and time.

pub mod binding;
pub mod collections;
pub mod connection;
pub mod crowd;
pub mod custom;
pub mod hollow;
pub mod keys;
pub mod nodes;
pub mod pods;
pub mod requests;
pub mod rollout;
pub mod simulation;
pub mod start;
pub mod usage;
pub mod watchers;
