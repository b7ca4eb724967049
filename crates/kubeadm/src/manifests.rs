//! The static pods of a control plane: pure functions of the configuration.

use serde_json::{Value, json};

use crate::config::{Argument, Cluster, Component, Node, Volume};
use crate::host::{MANIFESTS_DIR, PKI_DIR, kubeconfig_path};

pub const COMPONENTS: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];
/// The annotation of an etcd pod by which joining control planes find that member.
pub const ETCD_URL_ANNOTATION: &str = "kubeadm.kubernetes.io/etcd.advertise-client-urls";
/// The annotation of an API server's pod with its address and port.
pub const ENDPOINT_ANNOTATION: &str = "kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint";
pub const ETCD_CLIENT_PORT: u16 = 2379;
pub const ETCD_PEER_PORT: u16 = 2380;

/// Where distributions keep the public CAs, which webhooks and OIDC issuers may need.
pub const CA_DIRECTORIES: [&str; 5] = [
    "/etc/ssl/certs",
    "/etc/ca-certificates",
    "/etc/pki",
    "/usr/local/share/ca-certificates",
    "/usr/share/ca-certificates",
];

pub fn path(component: &str) -> String {
    format!("{MANIFESTS_DIR}/{component}.yaml")
}

struct StaticPod<'a> {
    name: &'a str,
    /// `name=value` pairs, separated by white space.
    flags: String,
    extra: &'a Component,
    volumes: Vec<Volume>,
    /// The scheme, host and port of the health endpoints.
    health: (&'a str, String, u16),
    /// The paths of the liveness and the readiness probe.
    probes: [&'a str; 2],
    cpu: &'a str,
}

fn volume(name: &str, path: &str, path_type: &str, read_only: bool) -> Volume {
    let (host_path, mount_path) = (path.to_owned(), path.to_owned());
    Volume { name: name.to_owned(), host_path, mount_path, read_only, path_type: path_type.to_owned() }
}

/// An extra argument replaces the default of the same name.
fn command(name: &str, flags: &str, extra: &[Argument]) -> Vec<String> {
    let is_replaced = |flag: &&str| extra.iter().any(|it| flag.split('=').next() == Some(&it.name));
    let defaults = flags.split_whitespace().filter(|flag| !is_replaced(flag)).map(|flag| format!("--{flag}"));
    let extra = extra.iter().map(|it| format!("--{}={}", it.name, it.value));
    [name.to_owned()].into_iter().chain(defaults).chain(extra).collect()
}

impl StaticPod<'_> {
    fn render(mut self, cluster: &Cluster) -> Value {
        self.volumes.retain(|own| self.extra.extra_volumes.iter().all(|it| it.name != own.name));
        self.volumes.extend(self.extra.extra_volumes.iter().cloned());
        let (scheme, host, port) = &self.health;
        let probe = |path: &str, period: u32, failures: u32| {
            json!({
                "httpGet": {"scheme": scheme, "host": host, "port": port, "path": path},
                "periodSeconds": period, "failureThreshold": failures, "timeoutSeconds": 15,
            })
        };
        let mount =
            |it: &Volume| json!({"name": it.name, "mountPath": it.mount_path, "readOnly": it.read_only});
        let source =
            |it: &Volume| json!({"name": it.name, "hostPath": {"path": it.host_path, "type": it.path_type}});
        let [live, ready] = self.probes;
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": self.name,
                "namespace": "kube-system",
                "labels": {"component": self.name, "tier": "control-plane"},
            },
            "spec": {
                "hostNetwork": true,
                "priority": 2_000_001_000,
                "priorityClassName": "system-node-critical",
                "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}},
                "containers": [{
                    "name": self.name,
                    "image": cluster.image(self.name),
                    "imagePullPolicy": "IfNotPresent",
                    "command": command(self.name, &self.flags, &self.extra.extra_args),
                    "resources": {"requests": {"cpu": self.cpu}},
                    "startupProbe": probe(live, 1, 240),
                    "livenessProbe": probe(live, 10, 8),
                    "readinessProbe": probe(ready, 1, 3),
                    "volumeMounts": self.volumes.iter().map(mount).collect::<Vec<_>>(),
                }],
                "volumes": self.volumes.iter().map(source).collect::<Vec<_>>(),
            },
        })
    }
}

/// `others` has the existing members as `name=URL`; it is empty for a new cluster.
pub fn etcd(cluster: &Cluster, node: &Node, others: &[String]) -> Value {
    let (client, peer, name) = (node.url(ETCD_CLIENT_PORT), node.url(ETCD_PEER_PORT), &node.name);
    let members = [others, &[format!("{name}={peer}")]].concat().join(",");
    let state = if others.is_empty() { "new" } else { "existing" };
    let (local, pki) = (&cluster.etcd.local, format!("{PKI_DIR}/etcd"));
    let data_dir = Argument { name: "data-dir".to_owned(), value: local.data_dir.clone() };
    let extra_args = [&[data_dir][..], &local.extra_args].concat();
    let pod = StaticPod {
        name: "etcd",
        flags: format!(
            "name={name} initial-cluster={members} initial-cluster-state={state}
             advertise-client-urls={client} listen-client-urls=https://127.0.0.1:{ETCD_CLIENT_PORT},{client}
             initial-advertise-peer-urls={peer} listen-peer-urls={peer} listen-metrics-urls=http://127.0.0.1:2381
             client-cert-auth=true trusted-ca-file={pki}/ca.crt cert-file={pki}/server.crt key-file={pki}/server.key
             peer-client-cert-auth=true peer-trusted-ca-file={pki}/ca.crt
             peer-cert-file={pki}/peer.crt peer-key-file={pki}/peer.key watch-progress-notify-interval=5s"
        ),
        extra: &Component { extra_args, ..Component::default() },
        volumes: vec![
            volume("etcd-data", &local.data_dir, "DirectoryOrCreate", false),
            volume("etcd-certs", &pki, "Directory", true),
        ],
        health: ("HTTP", "127.0.0.1".to_owned(), 2381),
        probes: ["/livez", "/readyz"],
        cpu: "100m",
    };
    let mut pod = pod.render(cluster);
    pod["metadata"]["annotations"] = json!({ETCD_URL_ANNOTATION: client});
    pod
}

/// The API server, the controller manager and the scheduler. `public_cas` are the [`CA_DIRECTORIES`] that exist.
pub fn control_plane(cluster: &Cluster, node: &Node, public_cas: &[&str]) -> [Value; 3] {
    let (pki, network) = (PKI_DIR, &cluster.networking);
    let (address, port, services, domain) =
        (node.address, node.port, &network.service_subnet, &network.dns_domain);
    let keys = volume("k8s-certs", pki, "Directory", true);
    let public = public_cas.iter().map(|path| volume(&path[1..].replace('/', "-"), path, "Directory", true));
    let api_server = StaticPod {
        name: "kube-apiserver",
        flags: format!(
            "advertise-address={address} secure-port={port} allow-privileged=true authorization-mode=Node,RBAC
             enable-admission-plugins=NodeRestriction enable-bootstrap-token-auth=true client-ca-file={pki}/ca.crt
             etcd-servers=https://127.0.0.1:{ETCD_CLIENT_PORT} etcd-cafile={pki}/etcd/ca.crt
             etcd-certfile={pki}/apiserver-etcd-client.crt etcd-keyfile={pki}/apiserver-etcd-client.key
             kubelet-client-certificate={pki}/apiserver-kubelet-client.crt
             kubelet-client-key={pki}/apiserver-kubelet-client.key
             kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname
             proxy-client-cert-file={pki}/front-proxy-client.crt proxy-client-key-file={pki}/front-proxy-client.key
             requestheader-allowed-names=front-proxy-client requestheader-client-ca-file={pki}/front-proxy-ca.crt
             requestheader-extra-headers-prefix=X-Remote-Extra- requestheader-group-headers=X-Remote-Group
             requestheader-username-headers=X-Remote-User
             service-account-issuer=https://kubernetes.default.svc.{domain}
             service-account-key-file={pki}/sa.pub service-account-signing-key-file={pki}/sa.key
             service-cluster-ip-range={services}
             tls-cert-file={pki}/apiserver.crt tls-private-key-file={pki}/apiserver.key"
        ),
        extra: &cluster.api_server,
        volumes: [keys.clone()].into_iter().chain(public).collect(),
        health: ("HTTPS", address.to_string(), port),
        probes: ["/livez", "/readyz"],
        cpu: "250m",
    };
    let common = |file: &str| {
        format!(
            "kubeconfig={file} authentication-kubeconfig={file} authorization-kubeconfig={file}
             bind-address=127.0.0.1 leader-elect=true"
        )
    };
    let pod_ranges = match network.pod_subnet.as_str() {
        "" => String::new(),
        pods => format!("allocate-node-cidrs=true cluster-cidr={pods} service-cluster-ip-range={services}"),
    };
    let file = kubeconfig_path("controller-manager.conf");
    let controller_manager = StaticPod {
        name: "kube-controller-manager",
        flags: format!(
            "{} {pod_ranges} controllers=*,bootstrapsigner,tokencleaner use-service-account-credentials=true
             client-ca-file={pki}/ca.crt root-ca-file={pki}/ca.crt requestheader-client-ca-file={pki}/front-proxy-ca.crt
             cluster-signing-cert-file={pki}/ca.crt cluster-signing-key-file={pki}/ca.key
             service-account-private-key-file={pki}/sa.key",
            common(&file)
        ),
        extra: &cluster.controller_manager,
        volumes: vec![keys, volume("kubeconfig", &file, "File", true)],
        health: ("HTTPS", "127.0.0.1".to_owned(), 10257),
        probes: ["/healthz", "/healthz"],
        cpu: "200m",
    };
    let file = kubeconfig_path("scheduler.conf");
    let scheduler = StaticPod {
        name: "kube-scheduler",
        flags: common(&file),
        extra: &cluster.scheduler,
        volumes: vec![volume("kubeconfig", &file, "File", true)],
        health: ("HTTPS", "127.0.0.1".to_owned(), 10259),
        probes: ["/livez", "/readyz"],
        cpu: "100m",
    };
    let mut pods = [api_server, controller_manager, scheduler].map(|pod| pod.render(cluster));
    let endpoint = std::net::SocketAddr::new(address, port).to_string();
    pods[0]["metadata"]["annotations"] = json!({ENDPOINT_ANNOTATION: endpoint});
    pods
}

/// The value of a flag in a manifest's command.
pub fn flag<'a>(pod: &'a Value, name: &str) -> Option<&'a str> {
    let command = pod.pointer("/spec/containers/0/command")?.as_array()?;
    command
        .iter()
        .rev()
        .find_map(|word| word.as_str()?.strip_prefix("--")?.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::sample;

    #[test]
    fn an_extra_argument_replaces_the_default() {
        let extra = [("a", "x y"), ("c", "3")]
            .map(|(name, value)| Argument { name: name.into(), value: value.into() });
        assert_eq!(command("p", "a=1 ab=2", &extra), ["p", "--ab=2", "--a=x y", "--c=3"]);
    }

    #[test]
    fn a_later_member_lists_the_others() {
        let (cluster, node) = sample();
        for (others, members, state) in [
            (vec![], "one=https://192.0.2.1:2380", "new"),
            (vec!["a=https://a:2380".to_owned()], "a=https://a:2380,one=https://192.0.2.1:2380", "existing"),
        ] {
            let pod = etcd(&cluster, &node, &others);
            assert_eq!(flag(&pod, "initial-cluster"), Some(members));
            assert_eq!(flag(&pod, "initial-cluster-state"), Some(state));
        }
    }
}
