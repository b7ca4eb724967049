//! The controllers inside `up`: `--kube-controller-manager-arg`.

use anyhow::Result;
use apimachinery::version::Release;
use apiserver::request::UserInfo;

use super::Flags;
use crate::component_args::{Component, Preset, SERVING};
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

/// What the settings of `up` decide for this component.
#[derive(Clone, Debug)]
pub struct Options {
    /// The emulated version, unless an argument names another.
    pub release: Release,
    /// `--kube-controller-manager-arg`.
    pub arguments: Vec<String>,
    /// One for each IP family, with a comma between them.
    pub pod_cidrs: String,
    pub has_ipv6: bool,
    /// In seconds, if it is not the default.
    pub certificate_validity: Option<i64>,
}

/// The user of the controllers that have this service account in kube-system.
pub fn service_account(name: &str) -> UserInfo {
    let groups = ["system:serviceaccounts", "system:serviceaccounts:kube-system", "system:authenticated"];
    UserInfo::new(format!("system:serviceaccount:kube-system:{name}"), &groups)
}

/// The controllers' configuration, without keys and CAs.
pub fn config(options: &Options) -> Result<controllers::Config> {
    let mut presets = vec![
        Preset::new("allocate-node-cidrs", true),
        Preset::new("cluster-cidr", &options.pod_cidrs),
        // As with kubeadm: bootstrap tokens work, and are deleted when they expire.
        Preset::new("controllers", "*,bootstrap-signer-controller,token-cleaner-controller"),
        Preset::new("emulated-version", options.release),
        // Required, but not read.
        Preset::new("kubeconfig", "none"),
        Preset::new("leader-elect", false),
        // Upstream's default is 50s.
        Preset::new("node-monitor-grace-period", "40s"),
        Preset::new("use-service-account-credentials", true),
    ];
    if let Some(seconds) = options.certificate_validity {
        presets.push(Preset::new("cluster-signing-duration", format!("{seconds}s")));
    }
    let flags = COMPONENT.parse::<Flags>(&presets, &options.arguments)?.0;
    flags.common.absent.warn_of_ignored();
    flags.absent.warn_of_ignored();
    if flags.node_cidr_mask_size_ipv6.is_some() && !options.has_ipv6 {
        warn("--node-cidr-mask-size-ipv6 has no effect: the cluster has no IPv6 CIDR");
    }
    if !flags.controllers.iter().any(|name| name == "*") {
        warn("--controllers has no *, so only the controllers that it names run");
    }
    let mut config = flags.config("")?;
    // Every API server is Corten's, so none stores an object behind the deletion of its namespace.
    config.namespace_deletion_delay = std::time::Duration::ZERO;
    Ok(config)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::component_args::tests::assert_no_flag_is_ignored;

    fn options() -> Options {
        Options {
            release: Release::BINARY,
            arguments: Vec::new(),
            pod_cidrs: "10.244.0.0/16".into(),
            has_ipv6: false,
            certificate_validity: None,
        }
    }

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
            remove_host_path: config(&options()).unwrap().remove_host_path,
            ..controllers::Config::default()
        };
        assert_eq!(format!("{:?}", config(&options()).unwrap()), format!("{expect:?}"));
    }

    #[test]
    fn no_flag_is_ignored() {
        assert_no_flag_is_ignored::<Flags>(
            &COMPONENT,
            &["feature-gates=HPAScaleToZero=false", "emulated-version=1.36", "bind-address=0.0.0.0"],
            |arguments| {
                let mut options = options();
                options.arguments = arguments;
                // The machine's metrics ports read it.
                let address = crate::component_args::last_value(&options.arguments, "bind-address");
                Ok(format!("{:?} {address:?}", config(&options)?))
            },
        );
    }
}
