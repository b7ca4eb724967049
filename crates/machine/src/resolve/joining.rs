//! The settings that a machine takes from the cluster that it joins. Its own flags apply on top of them.

use crate::settings::options::{ControlPlaneOptions, NodeOptions, PodNetworkMode};
use crate::settings::{Replication, Settings};

#[derive(Clone, Debug)]
pub enum Joining {
    Worker {
        server: String,
        pod_network: PodNetworkMode,
    },
    /// A server or a witness.
    Member {
        /// Those of the server that has admitted it.
        cluster: Box<Settings>,
        /// Its peers may include this machine.
        replication: Replication,
    },
}

impl Joining {
    pub(super) fn apply(&self, mut own: Settings, is_first_start: bool) -> Settings {
        match self {
            Joining::Worker { server, pod_network } => {
                own.server = Some(server.clone());
                // A worker that has run follows the servers' mode, which may have changed since its invitation.
                if is_first_start {
                    own.control_plane.pod_network = Some(*pod_network);
                }
                own
            }
            Joining::Member { cluster, replication } => adopt(own, cluster, replication),
        }
    }
}

/// Takes over the settings that concern the whole cluster. Paths and file owners stay each machine's own.
fn adopt(own: Settings, cluster: &Settings, replication: &Replication) -> Settings {
    let shared = ControlPlaneOptions {
        write_kubeconfig_mode: own.control_plane.write_kubeconfig_mode.clone(),
        write_kubeconfig_group: own.control_plane.write_kubeconfig_group.clone(),
        ..cluster.control_plane.clone()
    };
    let for_witness = ControlPlaneOptions {
        peer_port: shared.peer_port,
        pod_network: shared.pod_network,
        ..ControlPlaneOptions::default()
    };
    Settings {
        cluster_id: cluster.cluster_id.clone(),
        secure_port: cluster.secure_port,
        anonymous_auth: cluster.anonymous_auth,
        certificate_validity: cluster.certificate_validity,
        snapshot_schedule: cluster.snapshot_schedule.clone(),
        snapshot_retention: cluster.snapshot_retention,
        disabled_until_enabled: cluster.disabled_until_enabled.clone(),
        control_plane: if replication.witness { for_witness } else { shared },
        node: NodeOptions {
            disable: cluster.node.disable.clone(),
            enable: cluster.node.enable.clone(),
            ..own.node.clone()
        },
        replication: Some(replication.clone()),
        ..own
    }
}
