//! The aggregation layer: proxies some groups and versions to extension servers, transparently for clients
//! (upstream's kube-aggregator, KEP-263).
//!
//! Every group version has an APIService. [`registration`] creates the local ones. An APIService with a
//! Service is remote: [`controller`] probes its server and updates the status, [`forward`] proxies requests
//! with the user's identity, and [`documents`] caches its discovery and OpenAPI, which [`discovery`] and
//! [`crate::apiservices::openapi`] merge with the local ones. [`peers`] handles the cluster's other API
//! servers in the same way.
//!
//! The APIService cache watches the store, and catches up when a request arrives. Without extension servers
//! nothing runs, and a request costs one comparison.
//!
//! **Invariant.** A request is authenticated and authorized here before any part of it is forwarded, and it
//! is always forwarded with the user's identity. [`stand_in`] is the exception, and has its own.

pub(crate) mod availability;
pub(crate) mod controller;
pub(crate) mod discovery;
mod documents;
mod forward;
mod merge;
pub mod peers;
pub mod registration;
pub(crate) mod resolve;
pub(crate) mod stand_in;

pub(crate) use self::forward::forward;
