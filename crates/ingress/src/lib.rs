//! The built-in controller and reverse proxy for Ingress and Gateway API, in layers that import only those
//! listed after them:
//!
//! - [`controller`] observes the API, opens ports, and writes statuses, events and the classes.
//! - [`acme`] gets and renews certificates.
//! - [`translate`] is the pure plan: Ingresses, ingress-nginx's annotations and Gateway API's objects become
//!   updates of the routing table.
//! - [`data_plane`] serves the table on threads of its own.
//! - [`model`] is that table: hosts, routes, filters and backends. It knows no API object.
//!
//! Start reading at [`model::Route`], then [`translate::Planner::plan`].

pub mod acme;
pub mod controller;
pub mod data_plane;
pub mod model;
pub mod translate;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Not the library's default, P-384: handshakes with that are slower, and the ACME client signs only with this.
fn new_key() -> Result<rcgen::KeyPair, rcgen::Error> {
    rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// Our user agent, and so our name among an object's field managers.
const AGENT: &str = "corten-ingress";

/// A panic in one request must not fail all later ones.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
