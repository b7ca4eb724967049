//! kube-proxy: Services as nftables rules.
//!
//! ```text
//! observe   services::observe(Services, EndpointSlices)   each Service port's endpoints
//! plan      plan(config, node, ports) -> Ruleset          every chain and element, by name
//! diff      ruleset::diff(applied, wanted) -> Transaction only what changed
//! act       linux::nftables::apply(text)                  one atomic transaction
//! ```
//!
//! Start with [`plan()`], a pure function. [`Proxy`] watches the API, and applies the difference.
//!
//! All rules live in our own tables (one per IP family, [`Config::table`]), so other programs' rules are
//! never touched. Two proxies in one network namespace need different tables and disjoint service and node
//! port ranges; [`Config::foreign_interfaces`] relaxes that for traffic from pods.
//!
//! HTTP is served elsewhere. [`Handle::health_checks`] gives the ports that load balancers probe, and their
//! responses.

mod config;
mod conntrack;
mod health;
mod health_checks;
mod plan;
pub mod ruleset;
mod run;
mod services;
mod stale_flows;
mod tables;

pub use config::{Config, NodePortAddresses};
pub use conntrack::Conntrack;
pub use health::Health;
pub use health_checks::{HealthCheck, HealthChecks};
pub use plan::{Node, plan};
pub use run::{Handle, Proxy, cleanup};
pub use services::{Endpoint, Policy, Protocol, ServicePort, observe};
pub use tables::{Check, Tables};

#[cfg(test)]
mod testing;
