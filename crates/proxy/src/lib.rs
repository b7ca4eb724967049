//! kube-proxy: one model of Services, and a folder for each [`Mode`] that implements it.
//!
//! ```text
//! observe   model::observe(Service, EndpointSlices)   each Service port's endpoints
//! route     model::routes(ports) -> Route             which address leads to which endpoints
//! plan      MODE::plan(routes)                        that mode's rules
//! act       diff(plan(old), plan(new))                only what changed
//! ```
//!
//! All but the last step are pure. [`Proxy`] watches the API, and `dataplane` drives the mode. An update plans
//! only the Services that changed, and those that share a frontend or a local endpoint with them (`model::Cache`).
//!
//! All rules have names that derive from [`Config::table`], so other programs' rules are never touched. Two
//! proxies in one network namespace need different tables and disjoint service and node port ranges;
//! [`Config::foreign_interfaces`] relaxes that for traffic from pods.
//!
//! HTTP is served elsewhere. [`Handle::health_checks`] gives the ports that load balancers probe, and their
//! responses.

mod config;
mod conntrack;
mod dataplane;
mod health;
mod health_checks;
mod iptables;
mod ipvs;
mod latencies;
mod machine_addresses;
mod model;
mod nftables;
mod run;
mod stale_flows;
mod userspace;

pub use config::{Config, IpvsConfig, Mode, NodePortAddresses};
pub use conntrack::Conntrack;
pub use dataplane::{Check, cleanup};
pub use health::Health;
pub use health_checks::{HealthCheck, HealthChecks};
pub use model::{Endpoint, Node, Policy, Protocol, ServicePort, observe};
pub use nftables::{Tables, plan, ruleset};
pub use run::{Handle, Proxy};

#[cfg(test)]
mod behaviours;
#[cfg(test)]
mod testing;
