//! Hollow nodes, as in upstream's kubemark: they act like kubelets towards the API server, but run nothing.
//! They are used to test upstream's components against an API server when no container is needed.
//!
//! [`node`] registers a node, maintains its Lease and status, and takes its pods through the steps that
//! [`lifecycle`] decides. [`gate`] is a proxy in front of an API server that periodically cuts connections, as a
//! load balancer or a bad network does. The binary is `src/bin/hollow.rs`, and `cargo xtask swap` drives it.

pub mod gate;
pub mod lifecycle;
pub mod node;
