//! Turns k3s's settings into Corten's, which has the same keys. What is left to do are k3s's other defaults, and the
//! keys that an import itself uses up.

use std::net::IpAddr;

use machine::resolve::{arguments, up_flags};
use settings::{K3sKey, k3s_key, k3s_value};

use super::add_ons::PACKAGED;
use crate::config::Config;
use crate::host::Variables;
use crate::report::Report;

const IPV4_CIDRS: (&str, &str) = ("10.42.0.0/16", "10.43.0.0/16");

/// They say where k3s's data is, or were meant for one start.
const USED_UP: [&str; 10] = [
    "cluster-init",
    "cluster-reset",
    "cluster-reset-restore-path",
    "data-dir",
    "datastore-cafile",
    "datastore-certfile",
    "datastore-endpoint",
    "datastore-keyfile",
    "server",
    "with-node-id",
];

/// Corten refuses these, but no workload and no protection depends on them.
const HARMLESS: [&str; 7] = [
    "enable-pprof",
    "etcd-arg",
    "etcd-snapshot-name",
    "helm-controller-arg",
    "log",
    "vmodule",
    "write-kubeconfig-name",
];

/// `k3s agent` skips all other keys of its file.
const OF_AGENTS: &str = "airgap-extra-registry alsologtostderr apiserver-lb-policy bind-address container-runtime-endpoint \
    debug default-runtime disable-apiserver-lb disable-default-registry-endpoint docker enable-pprof flannel-cni-conf \
    flannel-conf flannel-iface image-credential-provider-bin-dir image-credential-provider-config \
    image-service-endpoint kube-proxy-arg kubelet-arg lb-server-port log node-external-dns node-external-ip \
    node-internal-dns node-ip node-label node-name node-taint nonroot-devices pause-image prefer-bundled-bin \
    private-registry protect-kernel-defaults resolv-conf rootless selinux snapshotter token token-file v vmodule \
    vpn-auth vpn-auth-file";

/// Drops the keys that k3s has ignored, and refuses those that Corten lacks unless they are in `without`.
pub fn sort_out(config: &mut Config, is_server: bool, without: &[String], report: &mut Report) {
    for key in USED_UP {
        config.take(key);
    }
    let up = arguments::command::<up_flags::Flags>("up");
    let is_ignored = |key: &str| match is_server {
        true => {
            k3s_key(key) == K3sKey::Unknown && up.get_arguments().all(|flag| flag.get_long() != Some(key))
        }
        false => !OF_AGENTS.split(' ').any(|own| own == key),
    };
    let ignored =
        Vec::from_iter(config.items.extract_if(.., |item| is_ignored(&item.key)).map(|item| item.key));
    report.differs_for("k3s has ignored these keys, and they are dropped", ignored);
    // Any other name is that of a user's manifest, which k3s has deleted.
    let is_feature = |name: &str| {
        name == "servicelb" || PACKAGED.iter().any(|(own, _)| *own == name && name != "rolebindings")
    };
    config.items.retain(|item| item.key != "disable" || is_feature(&item.value));

    let mut reported = std::collections::BTreeSet::new();
    for item in &mut config.items {
        let K3sKey::Refused(advice) = k3s_value(&item.key, &item.value) else { continue };
        let key = &item.key;
        item.is_left_out = true;
        if without.contains(key) || !reported.insert(key.clone()) {
            continue;
        }
        match HARMLESS.contains(&key.as_str()) {
            true => report.differs(format!("the setting {key} is left out: {advice}")),
            false => report.refuse(format!(
                "{key} is not supported: {advice}. To import without it, give --without {key}"
            )),
        }
    }
}

/// What a server of k3s does without being told, and Corten's does not.
pub fn add_server_defaults(config: &mut Config) {
    const API_SERVER: &str = "kube-apiserver-arg";
    if ["anonymous-auth", "authentication-config"]
        .iter()
        .all(|flag| config.argument(API_SERVER, flag).is_none())
    {
        config.set("anonymous-auth", "false");
    }
    if config.argument(API_SERVER, "api-audiences").is_none() {
        let domain = config.get("cluster-domain").unwrap_or("cluster.local");
        config.add(API_SERVER, format!("api-audiences=https://kubernetes.default.svc.{domain},k3s"));
    }
}

/// k3s's defaults for the network. It takes its CIDRs from the family of the node IP.
pub fn add_network_defaults(config: &mut Config, api_server_ip: &str) {
    // Corten's default routes directly within a link, and most clouds drop such packets.
    config.set_default("flannel-backend", "vxlan");
    let (pods, services) = match api_server_ip.contains(':') {
        true => ("fd00:42::/56", "fd00:43::/112"),
        false => IPV4_CIDRS,
    };
    config.set_default("cluster-cidr", pods);
    config.set_default("service-cidr", services);
}

/// Gives the server the tokens that k3s has admitted, from the passwords of its users `server` and `node`. k3s creates
/// a token if none is set, and `k3s token rotate` changes no setting. `has_all_settings` is false without its service.
pub fn add_tokens(config: &mut Config, [of_servers, of_agents]: [Option<String>; 2], has_all_settings: bool) {
    // At each start, k3s replaces the agents' password by its setting, or else by the servers'.
    let is_unknown = !has_all_settings && config.get("agent-token-file").is_none();
    if let Some(password) = of_agents.filter(|it| is_unknown && Some(it) != of_servers.as_ref()) {
        config.set_default("agent-token", password);
    }
    let Some(password) = of_servers else { return };
    let in_file = config.get("token-file").and_then(|file| process::text::read(file.as_ref()).ok());
    if in_file.is_none_or(|token| super::bootstrap::password(&token) != password) {
        config.take("token-file");
        config.set("token", password);
    }
}

/// The service's HTTP proxy. k3s adds the cluster's own addresses to `NO_PROXY`. Those of the machines are added too,
/// since a proxy that was only containerd's now applies to all requests.
pub fn proxies(variables: &Variables, config: &Config, nodes: &[IpAddr]) -> Variables {
    let get = |name: &str| {
        let spellings = [name.to_owned(), name.to_lowercase(), format!("CONTAINERD_{name}")];
        spellings.iter().filter_map(|it| variables.get(it)).find(|value| !value.is_empty()).cloned()
    };
    let mut all = ordered::btree_map(
        ["HTTP_PROXY", "HTTPS_PROXY"].into_iter().filter_map(|name| Some((name.to_owned(), get(name)?))),
    );
    if all.is_empty() {
        return all;
    }
    let server = config.get("server").and_then(|url| url.trim_start_matches("https://").rsplit_once(':'));
    let given =
        ["NO_PROXY", "no_proxy", "CONTAINERD_NO_PROXY"].into_iter().filter_map(|it| variables.get(it));
    let mut direct = Vec::from_iter(given.filter(|value| !value.is_empty()).cloned());
    direct.extend([
        ".svc".to_owned(),
        format!(".{}", config.get("cluster-domain").unwrap_or("cluster.local")),
        config.get("cluster-cidr").unwrap_or(IPV4_CIDRS.0).to_owned(),
        config.get("service-cidr").unwrap_or(IPV4_CIDRS.1).to_owned(),
    ]);
    direct.extend(server.map(|(host, _)| host.trim_matches(['[', ']']).to_owned()));
    direct.extend(nodes.iter().map(IpAddr::to_string));
    all.insert("NO_PROXY".to_owned(), direct.join(","));
    all
}
