//! Removes the objects of what is built in: the control plane's mirror pods, kube-proxy and CoreDNS. Pure.

use super::static_pod::NAMES;
use crate::config::Config;
use crate::objects::{Objects, annotation, label, text};
use crate::report::Report;

/// The first words of the lines in kubeadm's Corefile, of any release.
const PLAIN_COREFILE: &str = ".:53 } cache disable errors fallthrough health kubernetes lameduck loadbalance loop \
    max_concurrent pods prometheus ready reload ttl upstream";

fn is_plain(corefile: &str) -> bool {
    corefile.lines().map(str::trim).all(|line| {
        let first = line.split(' ').next().unwrap_or_default();
        line.is_empty()
            || line.starts_with('#')
            || line.starts_with("forward . /etc/resolv.conf")
            || PLAIN_COREFILE.split(' ').any(|word| word == first)
    })
}

/// The keys of an add-on's objects.
fn keys_of(name: &str, workload: &str) -> Vec<String> {
    Vec::from_iter(
        ["configmaps", "serviceaccounts", "roles", "rolebindings", workload]
            .map(|kind| format!("{kind}/kube-system/{name}")),
    )
}

pub fn replace(objects: &mut Objects, config: &mut Config, report: &mut Report) {
    objects.remove(|key, pod| {
        let is_mirror = key.starts_with("pods/kube-system/")
            && !annotation(pod, "kubernetes.io/config.mirror").is_empty();
        is_mirror && NAMES.contains(&label(pod, "component"))
    });

    if objects.get("daemonsets/kube-system/kube-proxy").is_null() {
        config.set("disable-kube-proxy", "true");
    } else {
        let has_ipvs = text(&objects.get("configmaps/kube-system/kube-proxy")["data"]["config.conf"])
            .contains("mode: ipvs");
        report.differs_for(
            "Services use nftables; proxy-mode chooses another mode. It was",
            has_ipvs.then_some("ipvs"),
        );
        let keys = keys_of("kube-proxy", "daemonsets");
        objects.remove(|key, _| {
            keys.iter().any(|own| own == key) || key == "clusterrolebindings/kubeadm:node-proxier"
        });
        report.step("remove kube-proxy and its rules; the proxy is built in");
    }

    let corefile = objects.get("configmaps/kube-system/coredns")["data"]["Corefile"].as_str();
    if corefile.is_some_and(is_plain) {
        let mut keys = keys_of("coredns", "deployments");
        keys.extend(
            [
                "services/specs/kube-system/kube-dns",
                "clusterroles/system:coredns",
                "clusterrolebindings/system:coredns",
            ]
            .map(String::from),
        );
        objects.remove(|key, _| keys.iter().any(|own| own == key));
        report.step("remove CoreDNS, which is built in");
    } else if !objects.get("services/specs/kube-system/kube-dns").is_null() {
        config.add("disable", "dns");
        report.differs(
            "the cluster's DNS stays as it is, and is yours to upgrade: it is not kubeadm's plain CoreDNS",
        );
    }

    // They would begin to serve Ingresses, Services and claims that nothing has served.
    for feature in ["ingress", "load-balancer", "local-storage"] {
        config.add("disable", feature);
    }
    if !objects.get("apiregistration.k8s.io/apiservices/v1beta1.metrics.k8s.io").is_null() {
        config.add("disable", "metrics");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_corefile_keeps_coredns() {
        for (line, stays) in [
            ("forward . /etc/resolv.conf {", false),
            ("forward . 192.0.2.1", true),
            ("rewrite name a b", true),
        ] {
            let mut objects = Objects::of_yaml(&format!(
                "configmaps/kube-system/coredns: {{data: {{Corefile: \".:53 {{\\n  errors\\n  {line}\\n}}\"}}}}\n\
                 services/specs/kube-system/kube-dns: {{}}\ndeployments/kube-system/coredns: {{}}"
            ));
            let mut config = Config::default();
            replace(&mut objects, &mut config, &mut Report::default());
            assert_eq!(
                (objects.count(), config.has("disable", "dns")),
                (if stays { 3 } else { 0 }, stays),
                "{line}"
            );
            assert!(config.is_true("disable-kube-proxy"));
        }
    }
}
