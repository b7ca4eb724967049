use linux::netlink::IpNet;
use std::time::Duration;

/// The proxy's configuration. Parsing flags into it has no side effects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Our Node's name: decides which endpoints are local.
    pub node_name: String,
    /// The name of our nftables tables. Each cluster on a machine needs a different one.
    pub table: String,
    /// If false, another proxy handles all Services except the one of
    /// [`Handle::override_slice`](super::Handle::override_slice), whose endpoint only this node knows.
    pub all_services: bool,
    pub ipv4: bool,
    pub ipv6: bool,
    /// The cluster's pod CIDRs. Traffic to a cluster IP from other sources is masqueraded, because it may
    /// leave this node and must return through it. If empty, that is disabled.
    pub cluster_cidrs: Vec<IpNet>,
    /// The Service CIDRs. Packets to unallocated addresses in them are dropped instead of leaving by the
    /// default route. If empty, that is disabled.
    pub service_cidrs: Vec<IpNet>,
    /// Masquerade traffic from this node's pods to addresses outside `cluster_cidrs`, which have no route
    /// back to pods. The source CIDRs are our Node's `podCIDRs`.
    pub masquerade_pods: bool,
    /// Masquerade all traffic to cluster IPs.
    pub masquerade_all: bool,
    /// The bit of the packet mark that requests masquerading: 0 to 31. Upstream's default is 14.
    pub masquerade_bit: u8,
    pub node_ports: NodePortAddresses,
    /// Serve node ports on 127.0.0.1 too. Needs [`Config::bridge`], and reaches endpoints on this node.
    pub loopback_node_ports: bool,
    /// The bridge of our pods, when there is one.
    pub bridge: Option<String>,
    /// A pattern such as `crt*` that matches the bridges of all clusters on this machine. Traffic from
    /// another cluster's bridge is left to that cluster's proxy. Clusters may therefore share a Service CIDR
    /// for traffic from pods; from the host itself only disjoint CIDRs work.
    pub foreign_interfaces: Option<String>,
    /// How often to check whether another program has changed our tables, and to repair them.
    pub sync_period: Duration,
    /// The pause after a transaction, during which changes are batched.
    pub min_sync_period: Duration,
}

/// The addresses of this machine on which node ports are served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodePortAddresses {
    /// All addresses; loopback only with [`Config::loopback_node_ports`].
    All,
    /// The node IPs, upstream's default in nftables mode.
    Primary,
    /// The addresses within these CIDRs.
    Within(Vec<IpNet>),
}

impl Config {
    /// Upstream's defaults where there are any, except that node ports are served on all addresses and on
    /// loopback, as users of a one-node cluster expect.
    pub fn new(node_name: &str) -> Self {
        Config {
            node_name: node_name.to_owned(),
            table: "corten".to_owned(),
            all_services: true,
            ipv4: true,
            ipv6: false,
            cluster_cidrs: Vec::new(),
            service_cidrs: Vec::new(),
            masquerade_pods: true,
            masquerade_all: false,
            masquerade_bit: 14,
            node_ports: NodePortAddresses::All,
            loopback_node_ports: true,
            bridge: None,
            foreign_interfaces: None,
            sync_period: Duration::from_secs(30),
            min_sync_period: Duration::from_millis(50),
        }
    }
}
