//! The Service proxy inside `up` and `join`: `--kube-proxy-arg`.

use std::net::SocketAddr;

use anyhow::{Result, bail};
use proxy::{Config, Conntrack};

use super::Flags;
use crate::cluster::directory::Settings;
use crate::cluster::options::Feature;
use crate::components::component_args::{Component, Preset};
use crate::flags::warnings::warn;

pub const COMPONENT: Component = Component {
    name: "kube-proxy",
    managed: &[
        (&["hostname-override"], "use --node-name"),
        (&["cluster-cidr"], "use --cluster-cidr"),
        (&["cleanup"], "`corten down` removes the rules"),
        (&["oom-score-adj"], "all components share one process; set OOMScoreAdjust in its systemd unit"),
    ],
};

/// The proxy's settings after the arguments are applied.
#[derive(Debug)]
pub struct ProxySetup {
    pub config: Config,
    pub conntrack: Conntrack,
    /// The address of the health endpoints, if the user has set one. Port 0 disables them.
    pub health: Option<SocketAddr>,
    /// The same for the metrics endpoint.
    pub metrics: Option<SocketAddr>,
}

/// Applies the arguments to the `config` that `up` would use.
pub fn setup(settings: &Settings, mut config: Config) -> Result<ProxySetup> {
    let (arguments, pods) = (&settings.node.kube_proxy_arg, settings.ranges.pods.to_string());
    let presets = [
        Preset::new("cluster-cidr", &pods),
        Preset::new("hostname-override", &settings.node_name),
        // Required, but not read.
        Preset::new("kubeconfig", "none"),
    ];
    let flags = COMPONENT.parse::<Flags>(&presets, arguments)?.0;
    flags.common.absent.warn_of_ignored();
    let file = flags.file()?;
    if file.hostname_override.as_ref().is_some_and(|name| *name != settings.node_name) {
        bail!("hostnameOverride cannot be set for kube-proxy: use --node-name");
    }
    if file.cluster_cidrs.as_ref().is_some_and(|cidrs| cidrs.join(",") != pods) {
        bail!("clusterCIDR cannot be set for kube-proxy: use --cluster-cidr");
    }
    if file.kubeconfig.is_some() {
        warn("clientConnection.kubeconfig has no effect: Corten gives the proxy its credentials");
    }
    if file.oom_score_adj.is_some() {
        warn("oomScoreAdj has no effect: all components share one process");
    }
    if !settings.is_enabled(Feature::KubeProxy) && arguments.iter().any(|argument| !argument.is_empty()) {
        warn("the arguments have no effect: --disable kube-proxy switches the proxy off");
    }
    let merged = flags.over(file)?;
    super::apply(&merged, &mut config)?;
    Ok(ProxySetup { config, conntrack: merged.conntrack, health: merged.healthz, metrics: merged.metrics })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::component_args::last_value;
    use crate::components::component_args::tests::{assert_no_flag_is_ignored, settings, words};

    fn setup_with(arguments: Vec<String>) -> Result<ProxySetup> {
        let mut settings = settings();
        settings.node.kube_proxy_arg = arguments;
        setup(&settings, Config::new("a"))
    }

    #[test]
    fn only_what_is_given_changes() {
        let plain = setup_with(Vec::new()).unwrap();
        assert_eq!((plain.config, plain.conntrack), (Config::new("a"), Conntrack::default()));
        assert_eq!((plain.health, plain.metrics), (None, None));
        let given = setup_with(words("metrics-bind-address=0.0.0.0 masquerade-all")).unwrap();
        assert_eq!(given.metrics, Some(([0, 0, 0, 0], 10249).into()));
        assert_eq!(given.config, Config { masquerade_all: true, ..Config::new("a") });
        assert!(setup_with(words("proxy-mode=ipvs")).is_err());
    }

    #[test]
    fn no_flag_is_ignored() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\n\
                    nftables: {syncPeriod: 7s}\n";
        std::fs::write(&file, text).unwrap();
        let samples = [
            &format!("config={}", file.path().display()),
            "nodeport-addresses=primary",
            "healthz-bind-address=127.0.0.1:7",
            "metrics-bind-address=127.0.0.1:7",
            "feature-gates=HPAScaleToZero=true",
            "proxy-mode=nftables",
        ];
        assert_no_flag_is_ignored::<Flags>(&COMPONENT, &samples, |arguments| {
            // It takes one value only, which is the default.
            let mode = last_value(&arguments, "proxy-mode").map(str::to_owned);
            Ok(format!("{:?} {mode:?}", setup_with(arguments)?))
        });
    }
}
