//! Reads the supported fields of a `KubeProxyConfiguration`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use api::feature_gates::Gates;
use process::text::read;
use proxy::{Conntrack, Mode};
use serde::Deserialize;
use settings::flag_values::duration;
use tree::Value;

use super::modes::{IpvsSection, ModeFlags, RulesSection, parse_mode};
use crate::flags::component_config::{ClientConnection, decode, is_set};
use crate::flags::feature_gates;
use crate::flags::logging_config::LoggingConfig;
use crate::flags::warnings::warn;

/// Upstream's fields that are not supported.
const UNSUPPORTED: &[&str] = &[
    "bindAddressHardFail",
    "detectLocal",
    "portRange",
    "showHiddenMetricsForVersion",
    "windowsRunAsService",
    "winkernel",
];

/// The proxy's settings from a file or from flags. Unset ones are `None`.
#[derive(Debug, Default)]
pub struct ProxySettings {
    pub kubeconfig: Option<PathBuf>,
    pub hostname_override: Option<String>,
    pub cluster_cidrs: Option<Vec<String>>,
    pub node_port_addresses: Option<Vec<String>>,
    pub mode: Option<Mode>,
    pub masquerade_all: Option<bool>,
    pub healthz: Option<SocketAddr>,
    pub metrics: Option<SocketAddr>,
    pub of_mode: ModeFlags,
    pub conntrack: Conntrack,
    pub oom_score_adj: Option<i32>,
    pub gates: Gates,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct File {
    feature_gates: Option<Value>,
    client_connection: ClientConnection,
    hostname_override: String,
    bind_address: String,
    healthz_bind_address: String,
    metrics_bind_address: String,
    enable_profiling: bool,
    logging: Option<LoggingConfig>,
    mode: String,
    nftables: Option<RulesSection>,
    iptables: Option<RulesSection>,
    ipvs: Option<Value>,
    detect_local_mode: String,
    #[serde(rename = "clusterCIDR")]
    cluster_cidr: String,
    node_port_addresses: Option<Vec<String>>,
    config_sync_period: String,
    conntrack: Option<ConntrackFile>,
    oom_score_adj: Option<i32>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ConntrackFile {
    max_per_core: Option<u32>,
    min: Option<u32>,
    tcp_established_timeout: Option<String>,
    tcp_close_wait_timeout: Option<String>,
    tcp_be_liberal: bool,
    udp_timeout: Option<String>,
    udp_stream_timeout: Option<String>,
}

/// `mode` is that of the flag, which decides which sections apply.
pub fn load(path: &Path, mode: Option<Mode>) -> Result<ProxySettings> {
    parse(&read(path)?, path.parent().unwrap_or(Path::new("")), mode)
        .with_context(|| format!("reading the proxy's configuration {}", path.display()))
}

fn given(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Parses an address with an optional port, which defaults to `port`.
pub fn bind_address(text: &str, port: u16) -> Result<SocketAddr> {
    let at = text.parse::<SocketAddr>();
    let at = at.or_else(|_| text.parse().map(|ip: std::net::IpAddr| SocketAddr::new(ip, port)));
    at.with_context(|| format!("{text:?} is not an IP address with an optional port"))
}

fn address(text: String, port: u16) -> Result<Option<SocketAddr>> {
    given(text).map(|text| bind_address(&text, port)).transpose()
}

pub fn period(text: String) -> Result<Option<std::time::Duration>> {
    let Some(text) = given(text) else { return Ok(None) };
    let time = duration(&text).map_err(|error| anyhow::anyhow!("{text:?}: {error}"))?;
    Ok((!time.is_zero()).then_some(time))
}

fn conntrack(file: ConntrackFile) -> Result<Conntrack> {
    let time = |text: Option<String>| period(text.unwrap_or_default()).map(Option::unwrap_or_default);
    Ok(Conntrack {
        max_per_core: file.max_per_core,
        min: file.min,
        tcp_established_timeout: time(file.tcp_established_timeout)?,
        tcp_close_wait_timeout: time(file.tcp_close_wait_timeout)?,
        tcp_be_liberal: file.tcp_be_liberal,
        udp_timeout: time(file.udp_timeout)?,
        udp_stream_timeout: time(file.udp_stream_timeout)?,
    })
}

fn parse(text: &str, directory: &Path, mode: Option<Mode>) -> Result<ProxySettings> {
    let file: File = decode(text, "kubeproxy.config.k8s.io/v1alpha1", "KubeProxyConfiguration", UNSUPPORTED)?;
    let gates = file.feature_gates.map(tree::from_value).transpose();
    let gates = gates.context("featureGates: give true or false for each name")?.unwrap_or_default();
    let gates = feature_gates::from_file(&gates).context("featureGates")?;
    let (iptables, nftables) = (file.iptables.unwrap_or_default(), file.nftables.unwrap_or_default());
    if nftables.localhost_node_ports.is_some() {
        bail!("nftables has no field localhostNodePorts");
    }
    let of_file = given(file.mode).as_deref().map(parse_mode).transpose().context("mode")?;
    // Upstream's default mode is iptables, so a file that customizes that section expects it.
    let mode = mode.or(of_file).or(iptables.is_customized().then_some(Mode::Iptables));
    if mode.is_none() && iptables.localhost_node_ports == Some(true) {
        warn("iptables.localhostNodePorts has no effect: the default mode is nftables; set mode: iptables");
    }
    if mode.is_none() && file.ipvs.as_ref().is_some_and(is_set) {
        warn("the section ipvs has no effect: the default mode is nftables; set mode: ipvs");
    }
    // As upstream, the sections of other modes are ignored.
    let in_use = mode.unwrap_or_default();
    let rules = if in_use == Mode::Nftables { nftables } else { iptables };
    let ipvs = file.ipvs.filter(|_| in_use == Mode::Ipvs).map(tree::from_value::<IpvsSection>);
    let ipvs = ipvs.transpose().context("ipvs")?.unwrap_or_default();
    file.client_connection.check()?;
    file.logging.unwrap_or_default().check()?;
    if file.enable_profiling {
        bail!("enableProfiling is not supported");
    }
    if !matches!(file.detect_local_mode.as_str(), "" | "ClusterCIDR") {
        bail!("detectLocalMode {:?}: only ClusterCIDR is supported", file.detect_local_mode);
    }
    // Upstream uses it to choose the primary IP family. Here the Services' own addresses decide that.
    if !matches!(file.bind_address.as_str(), "" | "0.0.0.0" | "::") {
        bail!("bindAddress {:?}: only the unspecified address is supported", file.bind_address);
    }
    // The informers' resync period. It is only validated, since no resync is needed.
    period(file.config_sync_period).context("configSyncPeriod")?;
    Ok(ProxySettings {
        kubeconfig: given(file.client_connection.kubeconfig).map(|path| directory.join(path)),
        hostname_override: given(file.hostname_override),
        cluster_cidrs: given(file.cluster_cidr).map(|text| text.split(',').map(str::to_owned).collect()),
        node_port_addresses: file.node_port_addresses,
        mode,
        masquerade_all: Some(rules.masquerade_all),
        healthz: address(file.healthz_bind_address, 10256).context("healthzBindAddress")?,
        metrics: address(file.metrics_bind_address, 10249).context("metricsBindAddress")?,
        of_mode: ModeFlags::of_file(in_use, rules, ipvs)?,
        conntrack: conntrack(file.conntrack.unwrap_or_default()).context("conntrack")?,
        oom_score_adj: file.oom_score_adj,
        gates,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(body: &str, expect: Result<fn(&ProxySettings) -> bool, &str>) {
        let text =
            format!("apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\n{body}");
        match (parse(&text, Path::new("/d"), None), expect) {
            (Ok(settings), Ok(is)) => assert!(is(&settings), "{body}: {settings:?}"),
            (Err(error), Err(words)) => assert!(format!("{error:#}").contains(words), "{body}: {error:#}"),
            (got, _) => panic!("{body}: {got:?}"),
        }
    }

    #[test]
    fn every_field_at_its_default() {
        let settings =
            parse(include_str!("../../tests/golden/upstream-defaults/proxy.yaml"), Path::new(""), None)
                .unwrap();
        assert_eq!((settings.mode, settings.conntrack.max_per_core), (None, Some(32768)));
        check("bindAddressHardFail: true", Err("bindAddressHardFail is not supported"));
    }

    #[test]
    fn fields() {
        // As kubeadm writes it, with the mode changed.
        check(
            "bindAddress: 0.0.0.0\nclientConnection: {acceptContentTypes: '', burst: 0, contentType: '', \
             kubeconfig: /var/lib/kube-proxy/kubeconfig.conf, qps: 0}\nclusterCIDR: 10.244.0.0/16\n\
             configSyncPeriod: 0s\nconntrack: {maxPerCore: null, min: null, tcpCloseWaitTimeout: null}\n\
             detectLocal: {bridgeInterface: '', interfaceNamePrefix: ''}\ndetectLocalMode: ''\n\
             enableProfiling: false\nhealthzBindAddress: ''\nhostnameOverride: ''\n\
             iptables: {masqueradeAll: false, masqueradeBit: null, minSyncPeriod: 0s}\n\
             ipvs: {excludeCIDRs: null, scheduler: '', strictARP: false}\nlogging: {verbosity: 0}\n\
             metricsBindAddress: ''\nmode: nftables\nnftables: {masqueradeAll: false, masqueradeBit: null, \
             minSyncPeriod: 0s, syncPeriod: 0s}\nnodePortAddresses: null\noomScoreAdj: null\nportRange: ''\n\
             showHiddenMetricsForVersion: ''\nwinkernel: {enableDSR: false, networkName: ''}\n",
            Ok(|settings| {
                settings.mode == Some(Mode::Nftables)
                    && settings.cluster_cidrs.as_deref() == Some(&["10.244.0.0/16".to_owned()])
                    && settings.healthz.is_none()
                    && settings.kubeconfig.as_deref()
                        == Some(Path::new("/var/lib/kube-proxy/kubeconfig.conf"))
            }),
        );
        check("clientConnection: {kubeconfig: k}", Ok(|s| s.kubeconfig == Some("/d/k".into())));
        check("metricsBindAddress: 0.0.0.0:1", Ok(|s| s.metrics == Some(([0, 0, 0, 0], 1).into())));
        check("healthzBindAddress: 127.0.0.1", Ok(|s| s.healthz == Some(([127, 0, 0, 1], 10256).into())));
        check(
            "nodePortAddresses: [primary]",
            Ok(|s| s.node_port_addresses == Some(vec!["primary".to_owned()])),
        );
        check("conntrack: {maxPerCore: 7}", Ok(|s| s.conntrack.max_per_core == Some(7)));
        check("conntrack: {min: null, udpTimeout: 0s}", Ok(|s| s.conntrack == Conntrack::default()));
        check("conntrack: {udpTimeout: 1m0s}", Ok(|s| s.conntrack.udp_timeout.as_secs() == 60));
        check("conntrack: {udpTimeout: soon}", Err("conntrack: \"soon\""));
        check("oomScoreAdj: -999", Ok(|s| s.oom_score_adj == Some(-999)));
        check("detectLocalMode: NodeCIDR", Err("only ClusterCIDR"));
        check("metricsBindAdress: ''", Err("metricsBindAdress"));
    }
}
