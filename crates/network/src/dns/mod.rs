//! The cluster DNS server, in place of CoreDNS. It follows the Kubernetes DNS specification 1.1.0: A, AAAA,
//! SRV and PTR for Services and the endpoints of headless ones, and CNAME for ExternalName. Other names are
//! forwarded to the node's resolvers.
//!
//! It has two halves, which may run in different processes. The server needs no API client, and reads no file.
//!
//! ```text
//! Feed           informers and resolv.conf -> entries    publishes only what has changed
//! Server         entries -> responses                    UDP and TCP, truncation, forwarding
//!   Zone           Services and their endpoints            with indexes
//!   resolve        resolve(zone, question) -> Resolution   pure; has all the rules
//!   ExternalNames  Nodes, and `coredns-custom`             names outside the cluster domain
//!   Cache          encoded responses                       a hit is copied and patched, not decoded
//! ```
//!
//! It listens on an address that pods can reach (the bridge's gateway).
//! Pods query the cluster IP of `kube-system/kube-dns`, which the proxy's rules forward here.
//! [`service_objects`] builds that Service and its EndpointSlice.
//!
//! DNSSEC validation and zone transfers are not supported.

mod address_index;
mod cache;
mod cached_response;
mod corefile;
mod custom;
mod entry;
mod external_names;
mod feed;
mod forward;
mod forward_rule;
mod listener;
mod metrics;
mod names;
mod objects;
mod over_tls;
mod probe;
mod resolv_conf;
mod server;
mod wire_query;
mod zone;

pub use custom::{CUSTOM_NAME, CUSTOM_NAMESPACE, CustomConfig, Upstream, custom_files};
pub use entry::{Batch, Changes, Entry};
pub use feed::{Config, Feed};
pub use forward_rule::NameServer;
pub use listener::bind;
pub use objects::service_objects;
pub use over_tls::TlsSettings;
pub use probe::look_up;
pub use resolv_conf::{ResolvConf, parse_name_server, parse_resolv_conf};
pub use server::Server;
pub use zone::{Question, Resolution, Zone, resolve};
