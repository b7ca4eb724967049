//! What the components' own HTTP endpoints share, as in upstream's `k8s.io/component-base`.
//!
//! [`endpoints`] serves health checks and metrics. On an HTTPS port, a [`guard`] delegates authentication and
//! authorization to the API server, through the cached [`reviews`]. Command-line flags stay in the binary.

pub mod endpoints;
pub mod guard;
pub mod reviews;
