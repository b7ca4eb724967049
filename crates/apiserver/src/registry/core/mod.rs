//! Registry hooks and subresources of the core group.

pub mod eviction;
pub mod namespace;
pub mod pod;
pub mod proxy;
pub mod service;
pub mod service_hooks;
