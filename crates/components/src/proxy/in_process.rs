//! The Service proxy inside `up` and `join`: `--kube-proxy-arg`.

use std::net::SocketAddr;

use anyhow::{Result, bail};
use proxy::{Config, Conntrack};

use super::Flags;
use crate::component_args::{Component, Preset};
use crate::flags::logging_config::LoggingConfig;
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

/// What the settings of `up` decide for this component.
#[derive(Clone, Debug)]
pub struct Options {
    /// `--kube-proxy-arg`.
    pub arguments: Vec<String>,
    pub node_name: String,
    /// One for each IP family, with a comma between them.
    pub pod_cidrs: String,
    /// `--proxy-mode`.
    pub mode: Option<String>,
    /// False under `--disable kube-proxy`.
    pub is_enabled: bool,
}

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
pub fn setup(options: &Options, mut config: Config) -> Result<ProxySetup> {
    let (arguments, pods) = (&options.arguments, options.pod_cidrs.as_str());
    let mut presets = vec![
        Preset::new("cluster-cidr", pods),
        Preset::new("hostname-override", &options.node_name),
        // Required, but not read.
        Preset::new("kubeconfig", "none"),
    ];
    let mode = options.mode.as_ref();
    presets.extend(mode.map(|mode| Preset::from_setting("--proxy-mode", "proxy-mode", mode)));
    let flags = COMPONENT.parse::<Flags>(&presets, arguments)?.0;
    flags.common.absent.warn_of_ignored();
    let file = flags.file()?;
    flags.config.iter().for_each(|file| LoggingConfig::of_file(file).warn_of_shared_log());
    if file.hostname_override.as_ref().is_some_and(|name| *name != options.node_name) {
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
    if !options.is_enabled && arguments.iter().any(|argument| !argument.is_empty()) {
        warn("the arguments have no effect: --disable kube-proxy switches the proxy off");
    }
    let merged = flags.over(file)?;
    super::apply(&merged, &mut config)?;
    Ok(ProxySetup { config, conntrack: merged.conntrack, health: merged.healthz, metrics: merged.metrics })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::component_args::tests::{assert_no_flag_is_ignored, words};

    fn options() -> Options {
        Options {
            arguments: Vec::new(),
            node_name: "a".into(),
            pod_cidrs: "10.244.0.0/16".into(),
            mode: None,
            is_enabled: true,
        }
    }

    fn setup_with(arguments: Vec<String>) -> Result<ProxySetup> {
        let mut options = options();
        options.arguments = arguments;
        setup(&options, Config::new("a"))
    }

    #[test]
    fn only_what_is_given_changes() {
        let default = Config { falls_back_to_iptables: true, ..Config::new("a") };
        let plain = setup_with(Vec::new()).unwrap();
        assert_eq!((plain.config, plain.conntrack), (default.clone(), Conntrack::default()));
        assert_eq!((plain.health, plain.metrics), (None, None));
        let given = setup_with(words("metrics-bind-address=0.0.0.0 masquerade-all")).unwrap();
        assert_eq!(given.metrics, Some(([0, 0, 0, 0], 10249).into()));
        assert_eq!(given.config, Config { masquerade_all: true, ..default });
        assert_eq!(setup_with(words("proxy-mode=ipvs")).unwrap().config.mode, proxy::Mode::Ipvs);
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
            "feature-gates=ListFromCacheSnapshot=false",
            "proxy-mode=nftables",
            "ipvs-scheduler=lc",
            "ipvs-exclude-cidrs=10.0.0.0/8",
        ];
        assert_no_flag_is_ignored::<Flags>(&COMPONENT, &samples, |arguments| {
            Ok(format!("{:?}", setup_with(arguments)?))
        });
    }
}
