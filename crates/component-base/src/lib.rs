//! What the components' own HTTPS endpoints share, as upstream's `k8s.io/component-base` and delegated authentication.
//!
//! [`reviews`] asks the API server to authenticate and authorize a caller, and caches the results.

pub mod reviews;
