//! Tests the proxy on loopback, with routes from the real translation.

mod capacity;
mod failover;
mod filters;
mod front_proxies;
mod harness;
mod protocols;
mod robustness;
mod streams;
mod udp;
