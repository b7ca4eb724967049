//! The certificates of a control plane, under kubeadm's names. `corten up` has those that are not etcd's.

use std::net::IpAddr;

use crate::issue::Subject;

/// A CA. `name` is that of its files, without `.crt` or `.key`.
#[derive(Clone, Copy, Debug)]
pub struct Authority {
    pub name: &'static str,
    pub common_name: &'static str,
}

pub const CA: Authority = Authority { name: "ca", common_name: "kubernetes" };
pub const ETCD_CA: Authority = Authority { name: "etcd/ca", common_name: "etcd-ca" };
pub const FRONT_PROXY_CA: Authority = Authority { name: "front-proxy-ca", common_name: "front-proxy-ca" };

/// A certificate whose common name is the same in every cluster.
#[derive(Clone, Copy, Debug)]
pub struct Leaf {
    pub name: &'static str,
    pub issuer: Authority,
    pub common_name: &'static str,
}

pub const API_SERVER: Leaf = Leaf::new("apiserver", CA, "kube-apiserver");
pub const ETCD_CLIENT: Leaf = Leaf::new("apiserver-etcd-client", ETCD_CA, "kube-apiserver-etcd-client");
pub const KUBELET_CLIENT: Leaf = Leaf::new("apiserver-kubelet-client", CA, "kube-apiserver-kubelet-client");
pub const ETCD_HEALTH_CLIENT: Leaf =
    Leaf::new("etcd/healthcheck-client", ETCD_CA, "kube-etcd-healthcheck-client");
pub const FRONT_PROXY_CLIENT: Leaf = Leaf::new("front-proxy-client", FRONT_PROXY_CA, "front-proxy-client");

impl Leaf {
    const fn new(name: &'static str, issuer: Authority, common_name: &'static str) -> Leaf {
        Leaf { name, issuer, common_name }
    }

    pub fn client(&self, groups: &[&str]) -> Subject {
        Subject::client(self.common_name, groups)
    }

    pub fn server(&self, names: Vec<String>, addresses: Vec<IpAddr>) -> Subject {
        Subject::server(self.common_name, names, addresses)
    }
}

/// The names at which pods reach the API server.
pub fn service_names(cluster_domain: &str) -> [String; 4] {
    let qualified = format!("kubernetes.default.svc.{cluster_domain}");
    ["kubernetes", "kubernetes.default", "kubernetes.default.svc", &qualified].map(str::to_owned)
}
