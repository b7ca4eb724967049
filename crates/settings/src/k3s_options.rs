//! The settings that exist under k3s's names because its users have them in their files. Each field is a flag, a key
//! of the configuration file and a key of `D/cluster.json`.

use std::net::IpAddr;

use clap::Args;
use serde::{Deserialize, Serialize};

use super::config_file::boolean;
use super::options::Feature;

/// Those of every node.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct K3sNodeOptions {
    /// The only address, besides loopback, on which the API server and the kubelet listen. It becomes the node IP
    /// [default: all addresses]
    #[arg(long, value_name = "ADDRESS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bind_address: Option<IpAddr>,
    /// The interface over which nodes reach each other. Its address becomes the node IP
    #[arg(long, value_name = "NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flannel_iface: Option<String>,
    /// Refuse to start unless the kernel's settings are those that upstream's kubelet expects
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = boolean)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protect_kernel_defaults: Option<bool>,
    /// Give the containers of new pods SELinux labels [default: true where SELinux is enabled]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = boolean)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selinux: Option<bool>,
}

impl K3sNodeOptions {
    /// `None` for all addresses.
    pub fn single_bind_address(&self) -> Option<IpAddr> {
        self.bind_address.filter(|address| !address.is_unspecified())
    }

    pub fn interface(&self) -> Option<&str> {
        self.flannel_iface.as_deref().filter(|name| !name.is_empty())
    }
}

/// Those that the servers share.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct K3sClusterOptions {
    /// Encrypt Secrets at rest, with a key that Corten creates in D/pki/encryption.yaml
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = boolean)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets_encryption: Option<bool>,
    /// Run no built-in scheduler
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = boolean)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disable_scheduler: Option<bool>,
    /// As --disable kube-proxy, on the workers too
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = boolean)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disable_kube_proxy: Option<bool>,
    /// As --disable network-policy, on the workers too
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = boolean)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disable_network_policy: Option<bool>,
    /// Take no scheduled snapshots, whatever --snapshot-schedule is
    #[arg(long, alias = "etcd-disable-snapshots", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = boolean)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disable_snapshots: Option<bool>,
    /// Compress the snapshots in --snapshot-dir and in S3 with gzip
    #[arg(long, alias = "etcd-snapshot-compress", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = boolean)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_compress: Option<bool>,
}

impl K3sClusterOptions {
    /// The features that are off on every node.
    pub fn disabled_features(&self) -> Vec<Feature> {
        [(self.disable_kube_proxy, Feature::KubeProxy), (self.disable_network_policy, Feature::NetworkPolicy)]
            .into_iter()
            .filter_map(|(switch, feature)| (switch == Some(true)).then_some(feature))
            .collect()
    }

    /// For a worker, which learns them from the servers.
    pub fn set_disabled_features(&mut self, features: &[Feature]) {
        self.disable_kube_proxy = features.contains(&Feature::KubeProxy).then_some(true);
        self.disable_network_policy = features.contains(&Feature::NetworkPolicy).then_some(true);
    }
}

/// Those that each server has for itself.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct K3sServerOptions {
    /// The address at which pods and workers reach this API server [default: --node-external-ip, or else the node IP]
    #[arg(long = "advertise-address", value_name = "ADDRESS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_server_address: Option<IpAddr>,
    /// Run only the control plane: this server has no Node and no pods
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = boolean)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disable_agent: Option<bool>,
}
