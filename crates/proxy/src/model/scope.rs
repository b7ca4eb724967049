//! The configuration and our Node, as they apply to one IP family.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use linux::netlink::IpNet;

use super::Node;
use crate::{Config, Mode, NodePortAddresses};

#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub config: &'a Config,
    pub node: &'a Node,
    pub ipv4: bool,
}

/// The addresses of the machine that have node ports.
pub struct NodePortScope {
    /// `None` stands for all addresses. Never empty.
    pub within: Option<Vec<IpNet>>,
    pub except: Option<IpNet>,
}

impl NodePortScope {
    pub fn contains(&self, address: &IpAddr) -> bool {
        self.within.as_ref().is_none_or(|cidrs| cidrs.iter().any(|cidr| cidr.contains(address)))
            && !self.except.is_some_and(|cidr| cidr.contains(address))
    }
}

impl<'a> Scope<'a> {
    /// One for each family that is served.
    pub fn all(config: &'a Config, node: &'a Node) -> Vec<Scope<'a>> {
        let families = [(config.ipv4, true), (config.ipv6, false)].into_iter().filter(|(is_on, _)| *is_on);
        families.map(|(_, ipv4)| Scope { config, node, ipv4 }).collect()
    }

    pub fn has(&self, address: &IpAddr) -> bool {
        address.is_ipv4() == self.ipv4
    }

    /// The CIDRs of this family, without host bits.
    pub fn select(&self, cidrs: &[IpNet]) -> Vec<IpNet> {
        cidrs.iter().filter(|cidr| self.has(&cidr.addr())).map(IpNet::trunc).collect()
    }

    pub fn cluster_cidrs(&self) -> Vec<IpNet> {
        self.select(&self.config.cluster_cidrs)
    }

    pub fn service_cidrs(&self) -> Vec<IpNet> {
        self.select(&self.config.service_cidrs)
    }

    pub fn masquerade_mark(&self) -> u32 {
        1 << self.config.masquerade_bit.min(31)
    }

    /// True for any address if no pod CIDR of this family is known.
    pub fn is_pod(&self, address: &IpAddr) -> bool {
        let all = self.config.cluster_cidrs.iter().chain(&self.node.pod_cidrs);
        let mut cidrs = all.filter(|cidr| self.has(&cidr.addr())).peekable();
        cidrs.peek().is_none() || cidrs.any(|cidr| cidr.contains(address))
    }

    /// The sources whose outbound traffic is masqueraded, and the destinations that are exempt.
    pub fn outbound_masquerade(&self) -> Option<(Vec<IpNet>, Vec<IpNet>)> {
        let sources = self.select(&self.node.pod_cidrs);
        if !self.config.masquerade_pods || sources.is_empty() {
            return None;
        }
        // The node's pod CIDR may be outside the configured cluster CIDRs.
        let pods = ordered::btree_set(self.cluster_cidrs().into_iter().chain(sources.iter().copied()));
        let is_outermost = |cidr: &&IpNet| !pods.iter().any(|other| other != *cidr && other.contains(*cidr));
        let mut exempt = ordered::btree_set(pods.iter().filter(is_outermost).copied());
        exempt.extend(if self.ipv4 { "224.0.0.0/4" } else { "ff00::/8" }.parse::<IpNet>());
        Some((sources, exempt.into_iter().collect()))
    }

    /// The pattern of all clusters' bridges, and our own bridge.
    pub fn foreign_interfaces(&self) -> Option<(&'a str, &'a str)> {
        self.config.foreign_interfaces.as_deref().zip(self.config.bridge.as_deref())
    }

    /// The kernel routes no packet from `::1` to another host, and IPVS none from 127.0.0.1.
    pub fn has_loopback_node_ports(&self) -> bool {
        let is_possible = match self.config.mode {
            Mode::Nftables => self.config.bridge.is_some(),
            Mode::Iptables | Mode::Userspace => true,
            Mode::Ipvs => false,
        };
        self.ipv4 && self.config.loopback_node_ports && is_possible
    }

    /// `None` if no address has node ports.
    pub fn node_ports(&self) -> Option<NodePortScope> {
        let loopback = match self.ipv4 {
            true => IpNet::new_assert(Ipv4Addr::new(127, 0, 0, 0).into(), 8),
            false => IpNet::new_assert(Ipv6Addr::LOCALHOST.into(), 128),
        };
        let except = (!self.has_loopback_node_ports()).then_some(loopback);
        let primary = self.node.addresses.iter().copied().map(IpNet::from);
        let mut cidrs: Vec<IpNet> = match &self.config.node_ports {
            NodePortAddresses::All => return Some(NodePortScope { within: None, except }),
            NodePortAddresses::Primary => primary.collect(),
            NodePortAddresses::Within(cidrs) => cidrs.clone(),
            NodePortAddresses::PrimaryAnd(cidrs) => {
                let outside = primary.filter(|address| !cidrs.iter().any(|cidr| cidr.contains(address)));
                outside.chain(cidrs.iter().copied()).collect()
            }
        };
        // The keyword `localhost` names it, also where it cannot be served.
        cidrs.retain(|cidr| *cidr != loopback);
        cidrs.extend(except.is_none().then_some(loopback));
        let cidrs = self.select(&cidrs);
        (!cidrs.is_empty()).then_some(NodePortScope { within: Some(cidrs), except })
    }
}
