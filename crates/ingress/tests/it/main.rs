//! Tests the proxy on loopback, with routes from the real translation.

mod canaries;
mod capacity;
mod client_certificates;
mod external_auth;
mod failover;
mod filters;
mod front_proxies;
mod golden;
mod harness;
mod protocols;
mod rate_limits;
mod robustness;
mod streams;
mod udp;
