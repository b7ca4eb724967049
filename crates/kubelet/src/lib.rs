//! The kubelet: runs the pods that are bound to its node, and reports their status and the node's.
//!
//! Start reading at [`Kubelet`], which wires the parts, and then at the pure core: [`pod::plan`] computes the
//! actions for a pod, and [`pod::status`] its status. All container state is stored in the runtime's labels
//! and annotations under upstream's names ([`pod::labels`]). So restarting the kubelet, or switching between
//! this one and upstream's, restarts no container.
//!
//! [`local_path`] provisions PersistentVolumes from directories of the node.

mod cm;
pub mod config;
mod context;
mod csi;
mod devices;
mod events;
pub mod eviction;
mod housekeeping;
mod http_get;
mod images;
mod kubelet;
mod lifecycle;
pub mod local_path;
mod log_rotation;
pub mod logs;
mod metrics;
mod network_hooks;
mod node;
mod objects;
mod pleg;
mod plugins;
pub mod pod;
mod pods;
mod pods_api;
mod probe;
mod rate_limit;
mod restoration;
mod runtime;
mod runtime_health;
#[cfg(test)]
mod runtime_tests;
mod search_domains;
mod server;
mod shutdown;
#[cfg(test)]
mod slow_server;
mod static_pods;
mod stats;
mod terminations;
pub mod volumes;
mod worker;

pub use cm::cgroups::CgroupTree;
pub use cm::runtime_cgroup_driver;
pub use config::Config;
pub use images::credentials::of_node as node_credentials;
pub use images::origins::{note_earlier_pull, note_import};
pub use kubelet::{Error, Kubelet, Sandboxes, TokenRenewal};
pub use network_hooks::{MetricsSources, NetworkGate};
pub use probe::pause_file as probe_pause_file;
pub use restoration::AddressRequest;
pub use search_domains::DnsLookup;
pub use server::volume_stream::{PATH as VOLUME_STREAM_PATH, VolumeStreamProgram};
pub use server::{TlsError, log_options, query};
pub use shutdown::offline_stop::stop_pods;
pub use volumes::selinux::SHARED_VOLUME_TYPE;
