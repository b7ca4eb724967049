//! The Kubernetes API server (upstream's kube-apiserver, with apiextensions and the aggregator): one resource
//! engine for all kinds, built-in and custom.
//!
//! Start at [`server::ApiServer::handle`]. A request passes through plain function calls:
//!
//! ```text
//! listener (server::serve) ─┐
//! in-process transport ─────┴─ authentication ─ flowcontrol ─ authorization ─ handlers ─┬─ storage (reads)
//!                                                                                       └─ registry (writes)
//! ```
//!
//! `handlers` has one file per verb. [`registry::generic`] is the write path of every kind: it runs admission
//! and the kind's strategy, and writes through [`storage`]. Rules that need no storage are in crate `kinds`,
//! and the store itself is crate `etcd`.
//!
//! # Layers
//!
//! ARCHITECTURE.md lists the modules from top to bottom, and a test enforces that imports point down.
//! Some method calls go upward without an import. The server's own requests re-enter the pipeline through
//! `ApiServer::call`, and admission calls methods that `registry` implements on `Scope`.
//!
//! # Invariants
//!
//! - No code matches on a kind outside [`registry`], [`conversion`], [`store_format`], [`history`], [`mod@usage`],
//!   admission plugins and authorizers. The engine knows only the protocol's kinds: Status, Scale, the options, and the
//!   Namespace in a path.
//! - No response comes from a revision that is not durable, because the store exposes no other.
//! - GET, LIST and watches in plain JSON are assembled from cached bytes. A `Value` is built only to write, to
//!   convert, or to print a table.
//! - What is checked is what is executed: each input has one parser (`kinds::certificates::request_der`,
//!   `proxy_subresource::path`), and a request is forwarded as it was parsed.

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
pub mod flowcontrol;
mod handlers;
pub mod health;
pub mod history;
pub mod meta;
pub mod metrics;
pub mod metrics_api;
pub mod negotiation;
pub mod network_peer;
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
mod single_flight;
pub mod state;
pub mod storage;
pub mod store_format;
pub mod strategy;
mod streaming;
mod synced_revision;
mod upgrade;
pub mod usage;
pub mod webhook;
mod zpages;

/// Builds a future in a separate stack frame, and boxes it.
///
/// An awaited future enlarges its caller's future on every request, and boxing it inline still needs that
/// much stack. Some futures are 10 KiB, for paths that few requests take.
#[inline(never)]
fn boxed_future<F: Future>(make: impl FnOnce() -> F) -> std::pin::Pin<Box<F>> {
    Box::pin(make())
}
