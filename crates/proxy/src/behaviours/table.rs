//! What every mode must do. The cases are applied one after another, so each is also an incremental update.

use super::world::Host::{self, A, B, Client, Node, Outside, Remote};
use crate::{Policy, ServicePort};
use Destination::*;
use Outcome::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    ClusterIp,
    /// A port of the cluster IP that the Service lacks, and on which the node has a server.
    OtherPort,
    NodePort,
    LoopbackNodePort,
    ExternalIp,
    LoadBalancerIp,
    /// An address of the node that the Service's status does not list.
    UnlistedIp,
    /// The server of this host itself.
    Direct(Host),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Each of these answers, and no other.
    Reaches(&'static [Host]),
    /// The same, and they see the client's address.
    KeepsSource(&'static [Host]),
    /// The same, and they see an address of the node.
    Masqueraded(&'static [Host]),
    /// Always the same endpoint answers.
    Sticks,
    Refused,
    Dropped,
    /// Either of those two.
    Fails,
}

pub struct Case {
    pub name: &'static str,
    /// All ready, unless `change` says otherwise.
    pub endpoints: &'static [Host],
    pub change: fn(&mut ServicePort),
    pub probes: &'static [(Host, Destination, Outcome)],
}

fn terminate(port: &mut ServicePort, count: usize) {
    port.endpoints.iter_mut().take(count).for_each(|it| (it.ready, it.draining) = (false, true));
}

pub const CASES: &[Case] = &[
    Case {
        name: "every kind of address",
        endpoints: &[A, Remote],
        change: |_| {},
        probes: &[
            (Client, ClusterIp, KeepsSource(&[A, Remote])),
            (Node, ClusterIp, Masqueraded(&[A, Remote])),
            (Outside, ClusterIp, Masqueraded(&[A, Remote])),
            (Outside, NodePort, Masqueraded(&[A, Remote])),
            (Client, NodePort, Reaches(&[A, Remote])),
            (Node, NodePort, Reaches(&[A, Remote])),
            (Outside, ExternalIp, Masqueraded(&[A, Remote])),
            (Node, ExternalIp, Reaches(&[A, Remote])),
            (Outside, LoadBalancerIp, Masqueraded(&[A, Remote])),
            (Client, LoadBalancerIp, Reaches(&[A, Remote])),
            (Outside, UnlistedIp, Masqueraded(&[A, Remote])),
            (Client, OtherPort, Fails),
            (Client, Direct(Outside), Masqueraded(&[Outside])),
            (Client, Direct(Remote), KeepsSource(&[Remote])),
        ],
    },
    Case {
        name: "hairpin and loopback",
        endpoints: &[B],
        change: |_| {},
        probes: &[(B, ClusterIp, Masqueraded(&[B])), (Node, LoopbackNodePort, Masqueraded(&[B]))],
    },
    Case {
        name: "an endpoint in the node's network",
        endpoints: &[Node],
        change: |_| {},
        probes: &[
            (Client, ClusterIp, KeepsSource(&[Node])),
            (Node, ClusterIp, Reaches(&[Node])),
            (Outside, NodePort, Reaches(&[Node])),
        ],
    },
    Case {
        name: "no endpoints",
        endpoints: &[],
        change: |_| {},
        probes: &[
            (Client, ClusterIp, Refused),
            (Node, ClusterIp, Refused),
            (Outside, NodePort, Refused),
            (Outside, ExternalIp, Refused),
            (Outside, LoadBalancerIp, Refused),
        ],
    },
    Case {
        name: "a terminating endpoint beside a ready one",
        endpoints: &[A, B],
        change: |port| terminate(port, 1),
        probes: &[(Client, ClusterIp, Reaches(&[B]))],
    },
    Case {
        name: "only terminating endpoints",
        endpoints: &[A, B],
        change: |port| terminate(port, 2),
        probes: &[(Client, ClusterIp, Reaches(&[A, B]))],
    },
    Case {
        name: "internalTrafficPolicy",
        endpoints: &[A, Remote],
        change: |port| port.internal = Policy::Local,
        probes: &[(Client, ClusterIp, KeepsSource(&[A])), (Outside, NodePort, Masqueraded(&[A, Remote]))],
    },
    Case {
        name: "externalTrafficPolicy",
        endpoints: &[A, Remote],
        change: |port| port.external = Policy::Local,
        probes: &[
            (Outside, NodePort, KeepsSource(&[A])),
            (Outside, LoadBalancerIp, KeepsSource(&[A])),
            (Outside, UnlistedIp, KeepsSource(&[A])),
            (Client, LoadBalancerIp, Reaches(&[A, Remote])),
            (Node, NodePort, Reaches(&[A, Remote])),
            (Client, ClusterIp, KeepsSource(&[A, Remote])),
        ],
    },
    Case {
        name: "a local policy with a terminating local endpoint",
        endpoints: &[A, Remote],
        change: |port| {
            port.external = Policy::Local;
            terminate(port, 1);
        },
        probes: &[(Outside, NodePort, KeepsSource(&[A])), (Client, ClusterIp, Reaches(&[Remote]))],
    },
    Case {
        name: "local policies without a local endpoint",
        endpoints: &[Remote],
        change: |port| (port.internal, port.external) = (Policy::Local, Policy::Local),
        probes: &[
            (Client, ClusterIp, Dropped),
            (Outside, NodePort, Dropped),
            (Client, LoadBalancerIp, Reaches(&[Remote])),
        ],
    },
    Case {
        name: "loadBalancerSourceRanges",
        endpoints: &[A],
        change: |port| port.load_balancer_sources = vec![Outside.address(port.cluster_ip.is_ipv4()).into()],
        probes: &[
            (Outside, LoadBalancerIp, Reaches(&[A])),
            (Remote, LoadBalancerIp, Dropped),
            (Remote, UnlistedIp, Dropped),
            (Remote, ExternalIp, Reaches(&[A])),
        ],
    },
    Case {
        name: "session affinity",
        endpoints: &[A, B, Remote],
        change: |port| port.affinity = Some(600),
        probes: &[(Client, ClusterIp, Sticks), (Outside, NodePort, Sticks)],
    },
    Case {
        name: "affinity ends with the endpoint",
        endpoints: &[Node],
        change: |port| port.affinity = Some(600),
        probes: &[(Client, ClusterIp, Reaches(&[Node]))],
    },
    Case {
        name: "affinity is switched off",
        endpoints: &[A, B, Remote],
        change: |_| {},
        probes: &[(Client, ClusterIp, Reaches(&[A, B, Remote]))],
    },
];
