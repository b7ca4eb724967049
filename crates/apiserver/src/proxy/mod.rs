//! Proxying to kubelets (logs, exec, attach, port-forward, `nodes/proxy`) and to pods (`pods/proxy`,
//! `services/proxy`).
//!
//! [`location`] computes the URL on a kubelet, [`target`] the address for a `proxy` subresource, and
//! [`rewrite`] the links in a proxied page; all three are pure. [`backend`] forwards each request on its own
//! connection. Kubelets are reached over TLS, with the API server's client certificate. A 101 response turns
//! both connections into a byte tunnel, whatever the protocol (SPDY/3.1 or WebSocket). A node of `corten join` is
//! reached through its [`node_tunnel`].

pub mod backend;
pub mod location;
pub mod log_options;
pub mod node_feed;
pub mod node_tunnel;
pub mod rewrite;
pub mod scraper_check;
pub mod service;
pub mod target;

pub use backend::{Backend, Route};
