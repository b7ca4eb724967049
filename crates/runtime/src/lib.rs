//! The built-in container runtime.

pub mod network;
