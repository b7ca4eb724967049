//! What each role runs.

use settings::Role::{self, Server, Witness, Worker};
use settings::Settings;

/// The parts in start order, with the roles that run them. `--disable` turns off features within a part.
#[rustfmt::skip]
const PARTS: [(Part, &[Role]); 12] = [
    // containerd takes longest, so it begins first.
    (Part::ContainerRuntime, &[Server, Worker         ]),
    (Part::Traffic,          &[Server, Worker         ]),
    (Part::Certificates,     &[Server                 ]),
    (Part::NodeLink,         &[Server                 ]),
    (Part::Store,            &[Server,         Witness]),
    (Part::ApiServer,        &[Server                 ]),
    (Part::StoreSocket,      &[Server,         Witness]),
    (Part::WitnessMetrics,   &[                Witness]),
    (Part::Snapshots,        &[Server                 ]),
    (Part::Controllers,      &[Server                 ]),
    (Part::ServerConnection, &[        Worker         ]),
    (Part::Node,             &[Server, Worker         ]),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The built-in runtime, a containerd of our own, or the connection to the user's runtime.
    ContainerRuntime,
    /// The process that serves the DNS and the Ingress, at first from their saved configuration.
    Traffic,
    /// The cluster's CAs and certificates, and the administrator's kubeconfigs.
    Certificates,
    /// What a server's node uses of its control plane.
    NodeLink,
    /// The built-in store, alone or as a Raft member, or the mirror of an external etcd. If a boot has to wait for
    /// it, the node starts first, from its saved state.
    Store,
    /// With the history, the renewal of certificates, and the admission of further servers.
    ApiServer,
    /// The etcd API for `corten etcdctl` and `corten snapshot`.
    StoreSocket,
    /// The port at which Prometheus sees whether a witness is up.
    WitnessMetrics,
    /// The scheduled snapshots and backups.
    Snapshots,
    /// The controller manager, the scheduler, the add-ons and the approval of nodes.
    Controllers,
    /// Failover between the API servers, and the renewal of the node's certificates.
    ServerConnection,
    /// The kubelet, local volumes, the pod network, NetworkPolicy, the proxy and the DNS. On a server also the load
    /// balancer and the Ingress; on a worker also its tunnels.
    Node,
    /// Under `--disable-agent`, in place of the node: what a server's node does for the whole cluster.
    ClusterNetwork,
}

/// The parts of a machine, in start order.
pub fn parts(settings: &Settings) -> impl Iterator<Item = Part> + use<> {
    let (role, is_agentless) = (settings.role(), settings.is_agentless());
    PARTS.into_iter().filter(move |(_, roles)| roles.contains(&role)).filter_map(
        move |(part, _)| match part {
            Part::ContainerRuntime if is_agentless => None,
            Part::Node if is_agentless => Some(Part::ClusterNetwork),
            _ => Some(part),
        },
    )
}
