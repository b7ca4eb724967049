//! The objects that a cluster has without anyone applying them: the user's [`manifests`] folder, the releases
//! of [`helm`] charts, the built-in objects for DNS, storage and runtimes, and the events about
//! [`unsupported_features`].

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod dns_objects;
pub mod helm;
pub mod manifests;
pub mod runtime_classes;
pub mod storage_class;
pub mod unsupported_features;
