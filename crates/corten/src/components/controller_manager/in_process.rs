//! The controllers inside `up`: `--kube-controller-manager-arg`.

use anyhow::Result;

use super::Flags;
use crate::cluster::directory::Settings;
use crate::components::component_args::{Component, Preset, SERVING};
use crate::flags::warnings::warn;

pub const COMPONENT: Component = Component {
    name: super::NAME,
    managed: &[
        SERVING,
        (&["cluster-cidr", "allocate-node-cidrs"], "use --cluster-cidr, of which each node gets a part"),
        (&["service-cluster-ip-range"], "use --service-cluster-ip-range"),
        (&["use-service-account-credentials"], "each controller always has its own service account"),
        (
            &["cluster-signing-*-file", "root-ca-file", "service-account-private-key-file"],
            "Corten manages the CAs, certificates and keys in the data directory's pki folder",
        ),
    ],
};

/// The controllers' configuration, without keys and CAs.
pub fn config(settings: &Settings) -> Result<controllers::Config> {
    let mut presets = vec![
        Preset::new("allocate-node-cidrs", true),
        Preset::new("cluster-cidr", settings.ranges.pods),
        // As with kubeadm: bootstrap tokens work, and are deleted when they expire.
        Preset::new("controllers", "*,bootstrap-signer-controller,token-cleaner-controller"),
        // Required, but not read.
        Preset::new("kubeconfig", "none"),
        Preset::new("leader-elect", false),
        // Upstream's default is 50s.
        Preset::new("node-monitor-grace-period", "40s"),
        Preset::new("use-service-account-credentials", true),
    ];
    if let Some(seconds) = settings.certificate_validity {
        presets.push(Preset::new("cluster-signing-duration", format!("{seconds}s")));
    }
    let flags = COMPONENT.parse::<Flags>(&presets, &settings.control_plane.kube_controller_manager_arg)?.0;
    flags.common.absent.warn_of_ignored();
    flags.absent.warn_of_ignored();
    if flags.node_cidr_mask_size_ipv6.is_some() && !settings.ranges.has_ipv6() {
        warn("--node-cidr-mask-size-ipv6 has no effect: the cluster has no IPv6 CIDR");
    }
    if !flags.controllers.iter().any(|name| name == "*") {
        warn("--controllers has no *, so only the controllers that it names run");
    }
    let mut config = flags.config("")?;
    if settings.replication.is_none() {
        // With one API server, no other one still admits objects into a namespace that is being deleted.
        config.namespace_deletion_delay = std::time::Duration::ZERO;
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::components::component_args::tests::{assert_no_flag_is_ignored, settings};

    #[test]
    fn without_arguments_little_differs_from_upstream() {
        let expect = controllers::Config {
            controllers: ["*", "bootstrap-signer-controller", "token-cleaner-controller"]
                .map(Into::into)
                .into(),
            cluster_cidr: "10.244.0.0/16".into(),
            node_monitor_grace_period: Duration::from_secs(40),
            namespace_deletion_delay: Duration::ZERO,
            time_zone: linux::time::time_zone(),
            remove_host_path: config(&settings()).unwrap().remove_host_path,
            ..controllers::Config::default()
        };
        assert_eq!(format!("{:?}", config(&settings()).unwrap()), format!("{expect:?}"));
    }

    #[test]
    fn no_flag_is_ignored() {
        assert_no_flag_is_ignored::<Flags>(&COMPONENT, &["feature-gates=HPAScaleToZero=true"], |arguments| {
            let mut settings = settings();
            settings.control_plane.kube_controller_manager_arg = arguments;
            Ok(format!("{:?}", config(&settings)?))
        });
    }
}
