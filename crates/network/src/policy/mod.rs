//! Enforces NetworkPolicy for the pods on this node's bridge, in one nftables table.
//!
//! [`Enforcer`] observes the cluster. `plan` turns this node's pods and their policies into the table, whose sets of
//! peers `members` fills. `tracker` redoes only what a change touches, and `kernel` applies the difference. The kubelet calls [`Handle::admit`] between creating a sandbox and starting its containers.
//!
//! **Invariants.**
//! - Without a policy in the cluster there is no table, and nothing but policies is watched.
//! - The table keeps the previous run's content until every informer has synced, and stays when the process
//!   stops.
//! - While the table exists, an address on the bridge that belongs to no known pod gets no connection.
//! - While the table is missing, no packet passes in a direction in which its pod is isolated (`interlock`).

mod checkpoint;
mod endpoints;
mod enforcer;
mod handle;
mod interlock;
mod kernel;
mod members;
mod objects;
mod plan;
mod rules;
mod table;
mod tracker;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use linux::netlink::IpNet;

pub use enforcer::Enforcer;
pub use handle::Handle;

/// The bits of the packet mark that show which packets were checked.
pub const MARK_BITS: u32 = interlock::EGRESS_CHECKED | interlock::INGRESS_CHECKED;
/// The user and group ID of `corten traffic`. Neither systemd nor a distribution gives it to an account.
pub const TRAFFIC_USER: u32 = 61000;
/// The socket priority of the built-in Ingress's connections to its backends, which tells them from the DNS's. Unlike
/// a mark it needs no privilege, and the kernel's default queues treat it like none.
pub const INGRESS_PRIORITY: i32 = 4;
/// A server's Node has it, with any value.
pub const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// Makes a worker serve the Ingress, with the value `true`. A kubelet may not set labels with this prefix.
pub const INGRESS_LABEL: &str = "node-restriction.kubernetes.io/ingress";

/// Whether a node with these labels serves the Ingress.
pub fn serves_ingress(labels: &std::collections::BTreeMap<String, String>) -> bool {
    labels.contains_key(CONTROL_PLANE_LABEL) || labels.get(INGRESS_LABEL).is_some_and(|value| value == "true")
}

/// The configuration of one node.
#[derive(Clone, Debug)]
pub struct Config {
    pub node_name: String,
    /// See [`table_name`].
    pub table: String,
    pub bridge: String,
    /// The CIDRs of all pods. Without one for IPv6, that family is dropped on the bridge.
    pub cluster_cidrs: Vec<IpNet>,
    /// The cluster IP of the built-in DNS; `None` if it is disabled.
    pub dns_address: Option<IpAddr>,
    /// The port that it listens on; see [`Handle::set_dns_port`].
    pub dns_port: Option<u16>,
    /// How often the table is checked for changes by other programs that leave its hooks alone.
    pub check_interval: Duration,
    /// How long [`Handle::admit`] waits for the rules.
    pub admit_timeout: Duration,
    /// Where the rules are saved, so that a start without the API server can restore them. Each change writes
    /// it, and it is of no use after a reboot, so it belongs in `/run`.
    pub checkpoint: Option<PathBuf>,
}

impl Config {
    pub fn new(node_name: &str, names: &crate::cni::Names) -> Config {
        Config {
            node_name: node_name.to_owned(),
            table: table_name(names),
            bridge: names.bridge.clone(),
            cluster_cidrs: Vec::new(),
            dns_address: None,
            dns_port: None,
            check_interval: Duration::from_secs(30),
            admit_timeout: Duration::from_secs(10),
            checkpoint: None,
        }
    }
}

/// Stops enforcing policies for the pods on a bridge.
pub async fn cleanup(table: &str, bridge: &str) -> linux::Result<()> {
    interlock::Interlock::new(bridge).remove().await?;
    kernel::cleanup(table).await
}

/// The name of a cluster's table, in the family `inet`.
pub fn table_name(names: &crate::cni::Names) -> String {
    format!("{}-policy", names.table)
}
