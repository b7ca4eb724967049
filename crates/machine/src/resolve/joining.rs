//! The settings that a machine takes from the cluster that it joins. Its own flags apply on top of them.

use std::fmt::Display;

use anyhow::{Result, bail};
use settings::ip::ranges::Ranges;
use settings::options::{ControlPlaneOptions, NodeOptions, PodNetworkMode};
use settings::{Replication, Settings};

use super::arguments::Source;
use super::up_flags::Flags;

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
                // A worker that has run follows the servers' mode, which may have changed since its join.
                if is_first_start {
                    own.control_plane.pod_network = Some(*pod_network);
                }
                own
            }
            Joining::Member { cluster, replication } => adopt(own, cluster, replication),
        }
    }
}

/// Refuses an external etcd for a server that joins.
pub fn check_store(flags: &Flags) -> Result<()> {
    if flags.etcd.is_external() {
        let key = with_place(flags, "etcd-servers");
        bail!("{key}: a server that joins replicates the built-in store; remove this setting");
    }
    Ok(())
}

/// Refuses a server whose own settings differ from the cluster's where all servers must agree.
pub fn check_agreement(flags: &Flags, cluster: &Settings) -> Result<()> {
    check_key(flags, "cluster-cidr", flags.cluster_cidr, cluster.ranges.pods)?;
    check_key(flags, "service-cluster-ip-range", flags.service_cluster_ip_range, cluster.ranges.services)?;
    let dns = super::k3s_rules::requested_dns(flags, cluster.ranges);
    check_key(flags, "cluster-dns", dns, cluster.ranges.dns_address())?;
    check_key(flags, "cluster-domain", flags.cluster_domain.as_ref(), &cluster.cluster_domain)?;
    check_key(flags, "secure-port", flags.secure_port, cluster.secure_port)?;
    check_key(flags, "pod-network", flags.control_plane.pod_network, cluster.pod_network())
}

fn check_key<T: PartialEq + Display>(
    flags: &Flags,
    key: &str,
    given: Option<T>,
    of_cluster: T,
) -> Result<()> {
    if let Some(given) = given.filter(|given| *given != of_cluster) {
        bail!(
            "{} is {of_cluster} in this cluster, and not {given}: correct or remove this setting, and run the same \
             command again",
            with_place(flags, key)
        );
    }
    Ok(())
}

/// The key after its file and line, or the flag.
pub(super) fn with_place(flags: &Flags, key: &str) -> String {
    match flags.sources.settings.get(key).map(|setting| &setting.source) {
        Some(Source::File(place)) => format!("{place}: {key}"),
        _ => format!("--{key}"),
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
        ranges: Ranges { dns: cluster.ranges.dns, ..own.ranges },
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
