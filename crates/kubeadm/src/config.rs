//! What `init` and `join` are asked for: the supported part of kubeadm's v1beta4 API, merged with the flags.

mod node;

use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};
use apimachinery::names::{is_dns1123_subdomain, is_wildcard_dns1123_subdomain};
use apimachinery::version::UPSTREAM;
use ipnet::IpNet;
use oci::components::{ETCD_TAG, LOCAL_REPOSITORY, add_on};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use self::node::{InitConfiguration, Node, socket_url};
use crate::flags::Init;
use crate::host::PKI_DIR;

const API_VERSION: &str = "kubeadm.k8s.io/v1beta4";
pub const KUBELET_VERSION: &str = "kubelet.config.k8s.io/v1beta1";
pub const PROXY_VERSION: &str = "kubeproxy.config.k8s.io/v1alpha1";
/// Precedes the build in an image's tag.
pub const BUILD_MARK: &str = "_corten";
pub const DEFAULT_CRI_SOCKET: &str = "unix:///run/containerd/containerd.sock";

/// Fields that upstream always writes, with the values that are supported.
const FIXED_FIELDS: [(&str, &str); 3] = [
    ("certificatesDir", PKI_DIR),
    ("caCertificateValidityPeriod", "87600h0m0s"),
    ("certificateValidityPeriod", "8760h0m0s"),
];

/// A `ClusterConfiguration`: the settings that all control planes share.
#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Cluster {
    pub api_server: Component,
    /// This machine's [`Host::build`](crate::Host::build).
    #[serde(skip)]
    pub build: String,
    pub cluster_name: String,
    pub control_plane_endpoint: String,
    pub controller_manager: Component,
    pub dns: Addon,
    /// Keys are always ECDSA P-256 here; the value is kept for upstream's kubeadm.
    pub encryption_algorithm: String,
    pub etcd: Etcd,
    pub image_repository: String,
    pub kubernetes_version: String,
    pub networking: Networking,
    pub proxy: Addon,
    pub scheduler: Component,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Component {
    #[serde(rename = "certSANs", skip_serializing_if = "Vec::is_empty")]
    pub cert_sans: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub extra_args: Vec<Argument>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub extra_volumes: Vec<Volume>,
}

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct Argument {
    pub name: String,
    pub value: String,
}

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Volume {
    pub name: String,
    pub host_path: String,
    pub mount_path: String,
    #[serde(default)]
    pub read_only: bool,
    #[serde(default)]
    pub path_type: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields, default)]
pub struct Addon {
    pub disabled: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields, default)]
pub struct Etcd {
    pub local: LocalEtcd,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct LocalEtcd {
    pub data_dir: String,
    pub extra_args: Vec<Argument>,
    pub image_tag: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Networking {
    pub dns_domain: String,
    pub pod_subnet: String,
    pub service_subnet: String,
}

/// The documents of `--config`, each without `apiVersion` and `kind`.
#[derive(Debug, Default)]
pub struct File {
    pub cluster: Cluster,
    pub init: InitConfiguration,
    pub kubelet: Map<String, Value>,
    pub proxy: Map<String, Value>,
}

impl File {
    pub fn parse(text: &str) -> Result<File> {
        let (mut file, mut kinds) = (File::default(), Vec::new());
        for document in crate::yaml::documents(text)? {
            let Value::Object(mut fields) = document else { bail!("a document is not a YAML object") };
            fields.retain(|_, value| !value.is_null());
            let mut take = |name| fields.remove(name).and_then(|it| it.as_str().map(str::to_owned));
            let (version, kind) =
                take("apiVersion").zip(take("kind")).context("a document lacks apiVersion or kind")?;
            ensure!(!kinds.contains(&kind), "there are two documents of kind {kind}");
            let unsupported = || format!("{kind} has a field that is invalid or not supported");
            match (version.as_str(), kind.as_str()) {
                (API_VERSION, "ClusterConfiguration") => {
                    for (name, only) in FIXED_FIELDS {
                        ensure!(fields.remove(name).is_none_or(|it| it == only), "{name} can only be {only}");
                    }
                    file.cluster = serde_json::from_value(fields.into()).with_context(unsupported)?;
                }
                (API_VERSION, "InitConfiguration") => {
                    file.init = serde_json::from_value(fields.into()).with_context(unsupported)?;
                }
                (KUBELET_VERSION, "KubeletConfiguration") => file.kubelet = fields,
                (PROXY_VERSION, "KubeProxyConfiguration") => file.proxy = fields,
                ("kubeadm.k8s.io/v1beta3", _) => bail!(
                    "{kind} of {version} is not supported: convert the file with `kubeadm config migrate` of \
                     upstream's v1.36"
                ),
                _ => bail!(
                    "{kind} of {version} is not supported: give InitConfiguration and ClusterConfiguration of \
                     {API_VERSION}, KubeletConfiguration or KubeProxyConfiguration"
                ),
            }
            kinds.push(kind);
        }
        ensure!(!kinds.is_empty(), "it is empty");
        Ok(file)
    }
}

impl Cluster {
    /// Applies the flags of `init`, and completes the result.
    pub fn with_flags(mut self, flags: &Init) -> Result<Cluster> {
        for (field, given) in [
            (&mut self.control_plane_endpoint, &flags.control_plane_endpoint),
            (&mut self.image_repository, &flags.image_repository),
            (&mut self.kubernetes_version, &flags.kubernetes_version),
            (&mut self.networking.dns_domain, &flags.service_dns_domain),
            (&mut self.networking.pod_subnet, &flags.pod_network_cidr),
            (&mut self.networking.service_subnet, &flags.service_cidr),
        ] {
            given.iter().for_each(|given| field.clone_from(given));
        }
        self.api_server.cert_sans.extend(flags.apiserver_cert_extra_sans.iter().cloned());
        let skips = |name: &str| flags.skip_phases.iter().any(|phase| phase == "addon" || phase == name);
        self.dns.disabled |= skips("addon/coredns");
        self.proxy.disabled |= skips("addon/kube-proxy");
        if self.encryption_algorithm == "RSA-2048" {
            eprintln!("warning: encryptionAlgorithm RSA-2048 has no effect: keys are ECDSA P-256");
        }
        ensure!(
            ["", "RSA-2048", "ECDSA-P256"].contains(&self.encryption_algorithm.as_str()),
            "encryptionAlgorithm can only be ECDSA-P256"
        );
        let cluster = self.complete()?;
        ensure!(
            cluster.image_repository != LOCAL_REPOSITORY || cluster.kubernetes_version == UPSTREAM,
            "this program is Kubernetes {UPSTREAM}; for {}, give an --image-repository that has it",
            cluster.kubernetes_version
        );
        Ok(cluster)
    }

    /// Fills in the defaults, and validates.
    pub fn complete(mut self) -> Result<Cluster> {
        for (field, default) in [
            (&mut self.cluster_name, "kubernetes"),
            (&mut self.encryption_algorithm, "ECDSA-P256"),
            (&mut self.etcd.local.data_dir, "/var/lib/etcd"),
            (&mut self.etcd.local.image_tag, ETCD_TAG),
            (&mut self.image_repository, LOCAL_REPOSITORY),
            (&mut self.kubernetes_version, UPSTREAM),
            (&mut self.networking.dns_domain, "cluster.local"),
            (&mut self.networking.service_subnet, "10.96.0.0/12"),
        ] {
            if field.is_empty() {
                default.clone_into(field);
            }
        }
        if self.kubernetes_version.starts_with(|first: char| first.is_ascii_digit()) {
            self.kubernetes_version.insert(0, 'v');
        }
        let Networking { dns_domain, pod_subnet, .. } = &self.networking;
        for (what, name) in [("the DNS domain", dns_domain), ("clusterName", &self.cluster_name)] {
            ensure!(is_dns1123_subdomain(name).is_empty(), "{what} {name:?} is not a DNS name");
        }
        self.service_address(10)?;
        let services = cidrs(&self.networking.service_subnet)?;
        for pods in cidrs(pod_subnet)? {
            let overlaps = |other: &IpNet| other.contains(&pods) || pods.contains(other);
            ensure!(!services.iter().any(overlaps), "the pod CIDR {pods} overlaps the Service CIDR");
            let per_node = if pods.addr().is_ipv4() { 24 } else { 64 };
            ensure!(
                pods.prefix_len() <= per_node,
                "the pod CIDR {pods} is smaller than one node's /{per_node}"
            );
        }
        for name in &self.api_server.cert_sans {
            ensure!(
                is_host(name) || is_wildcard_dns1123_subdomain(name).is_empty(),
                "the certificate name {name:?} is neither an IP address nor a DNS name"
            );
        }
        ensure!(
            self.controller_manager.cert_sans.is_empty() && self.scheduler.cert_sans.is_empty(),
            "only apiServer has certSANs"
        );
        ensure!(self.etcd.local.data_dir.starts_with('/'), "etcd.local.dataDir must be an absolute path");
        ensure!(
            self.etcd.local.extra_args.iter().all(|it| it.name != "data-dir"),
            "set etcd's data-dir as etcd.local.dataDir"
        );
        if !self.control_plane_endpoint.is_empty() {
            split_endpoint(&self.control_plane_endpoint)?;
        }
        Ok(self)
    }

    /// An address of the first Service CIDR: 1 is the API server's, 10 the DNS's.
    pub fn service_address(&self, index: u8) -> Result<IpAddr> {
        let range = *cidrs(&self.networking.service_subnet)?.first().context("there is no Service CIDR")?;
        let address = match range.network() {
            IpAddr::V4(base) => IpAddr::V4(u32::from(base).saturating_add(index.into()).into()),
            IpAddr::V6(base) => IpAddr::V6(u128::from(base).saturating_add(index.into()).into()),
        };
        ensure!(range.contains(&address), "the Service CIDR {range} is too small: it needs 16 addresses");
        Ok(address)
    }

    /// The URL at which clients and other nodes reach the API.
    pub fn server(&self, node: &Node) -> Result<String> {
        if self.control_plane_endpoint.is_empty() {
            return Ok(node.server());
        }
        let (host, port) = split_endpoint(&self.control_plane_endpoint)?;
        Ok(url(host, port.unwrap_or(node.port)))
    }

    /// Whether the components' image is made from this program.
    pub fn has_local_images(&self) -> bool {
        self.image_repository == LOCAL_REPOSITORY
    }

    /// The image of a static pod. A local one names its build, so that it can be replaced and put back. The
    /// underscore is Kubernetes' spelling of a version's `+`.
    pub fn image(&self, component: &str) -> String {
        let tag = if component == "etcd" { &self.etcd.local.image_tag } else { &self.kubernetes_version };
        let build =
            if self.has_local_images() { format!("{BUILD_MARK}{}", self.build) } else { String::new() };
        format!("{}/{component}:{tag}{build}", self.image_repository)
    }

    pub fn proxy_image(&self) -> String {
        if self.has_local_images() { add_on("kube-proxy") } else { self.image("kube-proxy") }
    }

    /// The document for the ConfigMap `kubeadm-config`.
    pub fn to_yaml(&self) -> Result<String> {
        let mut value = serde_json::to_value(self)?;
        value["apiVersion"] = API_VERSION.into();
        value["kind"] = "ClusterConfiguration".into();
        crate::yaml::to_string(&value)
    }
}

fn cidrs(list: &str) -> Result<Vec<IpNet>> {
    let parse =
        |text: &str| text.parse().with_context(|| format!("{text:?} is not a CIDR such as 10.244.0.0/16"));
    list.split(',').filter(|text| !text.is_empty()).map(parse).collect()
}

fn is_host(text: &str) -> bool {
    text.parse::<IpAddr>().is_ok() || is_dns1123_subdomain(text).is_empty()
}

/// Splits `HOST[:PORT]`.
pub fn split_endpoint(text: &str) -> Result<(&str, Option<u16>)> {
    let parts = match text.rsplit_once(':') {
        _ if is_host(text) => Some((text, None)),
        Some((host, port)) => port.parse().ok().map(|port| (host.trim_matches(['[', ']']), Some(port))),
        None => None,
    };
    let parts = parts.filter(|(host, port)| is_host(host) && *port != Some(0));
    parts.with_context(|| format!("{text:?} is not an endpoint: give HOST or HOST:PORT, without https://"))
}

pub fn url(host: &str, port: u16) -> String {
    if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") }
}

#[cfg(test)]
pub mod tests;
