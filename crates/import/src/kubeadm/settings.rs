//! Turns what the user has added to kubeadm's flags and to its kubelet's configuration into settings. Pure.

use tree::Value;

use super::static_pod::StaticPod;
use crate::config::Config;
use crate::objects::{fields, text};

/// The flags with which kubeadm connects its components, as Corten does in its own way. `*` ends a prefix.
const WIRING: &str = "advertise-address allocate-node-cidrs authentication-kubeconfig authorization-kubeconfig \
    bind-address client-ca-file cluster-cidr cluster-name cluster-signing-cert-file cluster-signing-key-file \
    encryption-provider-config* etcd-* kubeconfig kubelet-certificate-authority kubelet-client-* \
    kubelet-preferred-address-types leader-elect* proxy-client-* requestheader-* root-ca-file secure-port \
    service-account-key-file service-account-private-key-file service-account-signing-key-file \
    service-cluster-ip-range tls-cert-file tls-private-key-file use-service-account-credentials v";

/// These are Corten's defaults too.
const DEFAULTS: [&str; 5] = [
    "allow-privileged=true",
    "authorization-mode=Node,RBAC",
    "controllers=*,bootstrapsigner,tokencleaner",
    "enable-admission-plugins=NodeRestriction",
    "enable-bootstrap-token-auth=true",
];

/// The same as [`WIRING`] for the kubelet: its flags, and the fields of its file.
const KUBELET_WIRING: &str = "cgroup-driver container-runtime container-runtime-endpoint hostname-override \
    pod-infra-container-image v authentication authorization cgroupDriver clusterDomain containerRuntimeEndpoint \
    healthzBindAddress healthzPort logging rotateCertificates serverTLSBootstrap staticPodPath";

fn is_among(patterns: &str, name: &str) -> bool {
    patterns
        .split(' ')
        .any(|pattern| pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start)))
}

pub fn add_control_plane(config: &mut Config, [api_server, controllers, scheduler]: [&StaticPod; 3]) {
    for (key, pod, flag) in [
        ("cluster-cidr", controllers, "cluster-cidr"),
        ("encryption-provider-config", api_server, "encryption-provider-config"),
        ("https-listen-port", api_server, "secure-port"),
        ("node-ip", api_server, "advertise-address"),
        ("service-cidr", api_server, "service-cluster-ip-range"),
    ] {
        pod.flag(flag).into_iter().for_each(|value| config.set_default(key, value));
    }
    let domain = config.get("cluster-domain").unwrap_or("cluster.local");
    let issuer = format!("service-account-issuer=https://kubernetes.default.svc.{domain}");
    for (key, pod) in [
        ("kube-apiserver-arg", api_server),
        ("kube-controller-manager-arg", controllers),
        ("kube-scheduler-arg", scheduler),
    ] {
        let flags = pod.flags();
        // Of several issuers, the first one signs.
        let is_only_issuer = flags.iter().filter(|(name, _)| name == "service-account-issuer").count() == 1;
        for (name, value) in flags.iter().filter(|(name, _)| !is_among(WIRING, name)) {
            let argument = format!("{name}={value}");
            if !DEFAULTS.contains(&argument.as_str()) && !(argument == issuer && is_only_issuer) {
                config.add(key, argument);
            }
        }
    }
}

pub fn add_kubelet_flags(config: &mut Config, flags: &[(&str, &str)]) {
    for (name, value) in flags.iter().filter(|(name, _)| !is_among(KUBELET_WIRING, name)) {
        match *name {
            "node-ip" => config.set(name, *value),
            _ => config.add("kubelet-arg", format!("{name}={value}")),
        }
    }
}

/// The kubelet's configuration without what kubeadm has put there; `None` if nothing else is left.
pub fn own_kubelet_config(file: &Value) -> Option<Value> {
    let is_own = |(name, value): &(&str, &Value)| match *name {
        // kubeadm takes the tenth address of the Service CIDR, as Corten does. Another is that of a node's cache.
        "clusterDNS" => {
            text(&value[0]).starts_with("169.254.")
                || !(text(&value[0]).ends_with(".10") || text(&value[0]).ends_with(":a"))
        }
        "resolvConf" => **value != "/run/systemd/resolve/resolv.conf",
        _ => {
            !is_among(KUBELET_WIRING, name) && **value != "0s" && **value != "" && **value != tree::json!({})
        }
    };
    let own: tree::Map = fields(file).filter(is_own).map(|(name, value)| (name, value.clone())).collect();
    own.keys().any(|name| !["apiVersion", "kind"].contains(&name.as_str())).then(|| Value::Object(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn yaml(text: &str) -> Value {
        apimachinery::codec::yaml::parse(text.as_bytes()).unwrap().0
    }

    #[test]
    fn only_the_users_flags_and_fields_are_kept_with_the_machines_paths() {
        let api_server = StaticPod(yaml(
            "spec:
               volumes: [{name: a, hostPath: {path: /srv/policy.yaml}}]
               containers:
               - volumeMounts: [{name: a, mountPath: /audit}]
                 command: [kube-apiserver, --audit-policy-file, /audit, --etcd-servers=a, --allow-privileged, --secure-port=443,
                   '--service-account-issuer=https://kubernetes.default.svc.cluster.local', --profiling=false]",
        ));
        let mut config = Config::default();
        add_control_plane(&mut config, [&api_server, &StaticPod(Value::Null), &StaticPod(Value::Null)]);
        add_kubelet_flags(
            &mut config,
            &[("node-ip", "192.0.2.1"), ("cgroup-driver", "systemd"), ("max-pods", "5")],
        );
        let expected = "443 audit-policy-file=/srv/policy.yaml profiling=false 192.0.2.1 max-pods=5";
        assert_eq!(Vec::from_iter(config.items.iter().map(|item| item.value.as_str())).join(" "), expected);

        let plain = "kind: K\nclusterDNS: [10.96.0.10]\nsyncFrequency: 0s\nmemorySwap: {}\nrotateCertificates: true\n";
        assert_eq!(own_kubelet_config(&yaml(plain)), None);
        assert_eq!(
            own_kubelet_config(&yaml(&format!("{plain}maxPods: 5"))),
            Some(yaml("{kind: K, maxPods: 5}"))
        );
    }
}
