//! The API server: one resource engine for all kinds, over the store.
//!
//! Start at [`crate::state::ApiServer::handle`]: a request goes through plain calls in a visible order, authenticate →
//! authorize → dispatch → handler. `handlers` has one file per verb, [`registry::generic`] is the write path of
//! every kind, [`registry`] the rules that need storage, [`storage`] the keys, bytes and encodings, [`proxy`] the
//! way to the nodes.
//!
//! ```text
//! connections (server::serve) ─┐
//! in-process transport ────────┴─ ApiServer::handle ─ authentication ─ authorization ─ handlers ─┬─ storage (reads)
//!                                                                                               └─ registry ─ admission,
//!                                                                                                  kinds, storage (writes)
//! ```
//!
//! **Invariants.** No `match` on a kind outside [`registry`], but in admission plugins and authorizers.
//! Nothing answers from a revision that is not durable:
//! the store shows no other. GET, LIST and watches of plain JSON are put together from bytes; a `Value` is made
//! only to write, to convert, or to print a table.
//!
//! Not here: rules of a kind that need no storage (crate `kinds`), the store itself (crate `etcd`).

#![allow(
    clippy::result_large_err,
    reason = "a Status is the response to a failed request: it is rare, and boxing it would clutter every \
     error path"
)]

pub mod admission;
pub mod admission_attributes;
pub mod aggregator;
pub mod allocator;
pub mod apiservices;
pub mod audit;
pub mod authentication;
pub mod authorization;
pub mod body;
pub mod bootstrap;
pub mod browser_headers;
mod config_file;
pub mod connection;
pub mod continue_token;
pub mod conversion;
pub mod crd;
pub mod discovery;
pub mod encryption;
pub mod feature_gates;
mod flights;
pub mod flowcontrol;
mod handlers;
pub mod health;
pub mod meta;
pub mod metrics;
pub mod metrics_api;
pub mod negotiation;
pub mod openapi;
pub mod options;
pub mod proxy;
pub mod registry;
pub mod remote;
pub mod request;
pub mod response;
pub mod runtime_config;
pub mod scale;
pub mod server;
pub mod state;
pub mod storage;
pub mod store_format;
pub mod strategy;
mod streaming;
mod synced_revision;
mod upgrade;
pub mod webhook;
mod zpages;

/// Builds a future in a separate stack frame, and boxes it.
///
/// An awaited future enlarges its caller's future on every request, and boxing it inline still needs that
/// much stack. Some futures are 10 KiB, for paths that few requests take.
#[inline(never)]
fn apart<F: Future>(make: impl FnOnce() -> F) -> std::pin::Pin<Box<F>> {
    Box::pin(make())
}
