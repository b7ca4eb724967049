use linux::netlink::IpNet;
use std::net::IpAddr;
use std::time::Duration;

/// The proxy's configuration. Parsing flags into it has no side effects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Our Node's name: decides which endpoints are local.
    pub node_name: String,
    pub mode: Mode,
    /// Use [`Mode::Iptables`] if the mode is [`Mode::Nftables`] and the kernel lacks it.
    pub falls_back_to_iptables: bool,
    pub ipvs: IpvsConfig,
    /// The name of our nftables tables, from which the other modes' names derive. Each cluster on a machine
    /// needs a different one. With `kube-proxy`, the names are upstream's.
    pub table: String,
    /// If false, another proxy handles all Services except the one of
    /// [`Handle::override_slice`](super::Handle::override_slice), whose endpoint only this node knows.
    pub all_services: bool,
    pub ipv4: bool,
    /// IPv6 is also served if one of the CIDRs is IPv6, or from the first IPv6 Service on.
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
    /// Serve node ports on 127.0.0.1 too. With [`Config::bridge`], they reach only endpoints on this node. The
    /// nftables mode needs the bridge, and the IPVS mode cannot do it.
    pub loopback_node_ports: bool,
    /// Addresses that the machine may have, and that lead only to the Services that list them: the virtual IP.
    pub reserved_addresses: Vec<IpAddr>,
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

/// How Services are implemented.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Nftables,
    Iptables,
    Ipvs,
    Userspace,
}

impl Mode {
    pub const ALL: [Mode; 4] = [Mode::Nftables, Mode::Iptables, Mode::Ipvs, Mode::Userspace];

    pub fn name(self) -> &'static str {
        match self {
            Mode::Nftables => "nftables",
            Mode::Iptables => "iptables",
            Mode::Ipvs => "ipvs",
            Mode::Userspace => "userspace",
        }
    }
}

/// The settings of [`Mode::Ipvs`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IpvsConfig {
    /// One of [`IpvsConfig::SCHEDULERS`].
    pub scheduler: String,
    /// Bind external and load balancer IPs to this machine, as upstream does. That cuts it off from another node
    /// whose IP a Service lists. If false, iptables rules balance the addresses that the machine does not have.
    pub binds_external_addresses: bool,
    /// If set, every virtual server outside these CIDRs counts as ours, as upstream. Otherwise only those that
    /// we created do.
    pub exclude_cidrs: Option<Vec<IpNet>>,
    /// Do not answer ARP requests for the bound addresses.
    pub strict_arp: bool,
    /// For idle TCP connections, TCP connections after a FIN, and UDP flows. Zero leaves one unchanged.
    pub timeouts: [Duration; 3],
}

impl IpvsConfig {
    /// The kernel's schedulers.
    pub const SCHEDULERS: [&str; 14] =
        ["rr", "wrr", "lc", "wlc", "lblc", "lblcr", "sh", "dh", "sed", "nq", "mh", "fo", "ovf", "twos"];
}

impl Default for IpvsConfig {
    fn default() -> Self {
        IpvsConfig {
            scheduler: "rr".to_owned(),
            binds_external_addresses: false,
            exclude_cidrs: None,
            strict_arp: false,
            timeouts: [Duration::ZERO; 3],
        }
    }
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
    /// The node IPs, and the addresses within these CIDRs.
    PrimaryAnd(Vec<IpNet>),
}

impl Config {
    /// Upstream's defaults where there are any, except that node ports are served on all addresses and on
    /// loopback, as users of a one-node cluster expect.
    pub fn new(node_name: &str) -> Self {
        Config {
            node_name: node_name.to_owned(),
            mode: Mode::Nftables,
            falls_back_to_iptables: false,
            ipvs: IpvsConfig::default(),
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
            reserved_addresses: Vec::new(),
            bridge: None,
            foreign_interfaces: None,
            sync_period: Duration::from_secs(30),
            min_sync_period: Duration::from_millis(50),
        }
    }
}
