//! Test tools for a cluster: load generators, hollow nodes, and a simulation of the control plane.
//!
//! Start with `testkit load` (`src/bin/testkit/load.rs`), the generator behind `cargo xtask bench`, which has one
//! command per measurement. [`connection`] speaks HTTP/2 over TLS to one API server with minimal overhead,
//! because it shares the machine with the server. [`requests`], [`collections`], [`watchers`], [`pod_objects`],
//! [`pods`], [`rollout`] and [`start`] are the workloads, and [`nodes`] creates Node objects for some of
//! them. [`usage`] reads a server's CPU time from `/proc`.
//!
//! `testkit bare` is a baseline for the same load: a server that only moves bytes, at a cost that no API
//! server on these libraries can avoid.
//!
//! [`pod_starts`] and [`csi_driver`] serve the benchmarks of a node.
//!
//! [`keys`] is load on an etcd, Corten's or upstream's (`testkit keys`).
//!
//! [`fleet`] is the life of a large cluster, on hollow nodes with their own identities (`testkit fleet`).
//!
//! [`binding`] measures the scheduler and the API server in one process (`testkit binding`).
//!
//! [`hollow`] has hollow nodes, and a proxy that cuts connections (`cargo xtask swap`). [`simulation`] runs
//! the whole control plane with such nodes in one thread, on virtual time (`cargo xtask simulate`).
//!
//! The generators start no cluster (`xtask` does) and apply no thresholds. Every run is bounded in operations
//! and time.

pub mod binding;
pub mod collections;
pub mod connection;
pub mod csi_driver;
pub mod custom_resources;
pub mod fleet;
pub mod hollow;
pub mod keys;
pub mod nodes;
pub mod pod_objects;
pub mod pod_starts;
pub mod pods;
pub mod requests;
pub mod rollout;
pub mod simulation;
pub mod start;
pub mod usage;
pub mod watchers;
