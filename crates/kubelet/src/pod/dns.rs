//! Computes a pod's DNS configuration (its resolv.conf).

use std::collections::HashMap;

use api::core::v1::Pod;
use cri::v1::DnsConfig;

use super::spec;

const MAX_SERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_CHARS: usize = 2048;
const MAX_SEARCH_CHARS_EACH: usize = 253;

/// The cluster's DNS settings.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    /// Addresses of the cluster's DNS servers.
    pub servers: Vec<String>,
    /// The cluster domain, such as `cluster.local`; empty for none.
    pub domain: String,
}

/// Parses a resolv.conf. The last `search` line wins.
pub fn parse(text: &str) -> DnsConfig {
    let mut out = DnsConfig::default();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => out.servers.extend(words.next().map(str::to_owned)),
            Some("search") => {
                let trimmed = words.filter(|w| *w != ".").map(|w| w.trim_end_matches('.').to_owned());
                out.searches = trimmed.collect();
            }
            Some("options") => set_options(&mut out.options, words.map(str::to_owned)),
            _ => {}
        }
    }
    out
}

/// Merges options. An existing option keeps its position and takes the new value.
fn set_options(options: &mut Vec<String>, more: impl Iterator<Item = String>) {
    let mut places = HashMap::new();
    for option in std::mem::take(options).into_iter().chain(more) {
        let name = option.split(':').next().unwrap_or_default().to_owned();
        let place = *places.entry(name).or_insert(options.len());
        match options.get_mut(place) {
            Some(old) => *old = option,
            None => options.push(option),
        }
    }
}

fn wants_cluster_dns(pod: &Pod) -> bool {
    match spec::spec(pod).dns_policy.as_deref().unwrap_or("ClusterFirst") {
        "ClusterFirst" => !spec::host_network(pod),
        "ClusterFirstWithHostNet" => true,
        _ => false,
    }
}

/// Whether the pod, unlike its host, appends the search domains to a name such as `example.com` first.
pub fn searches_before_outside_names(pod: &Pod) -> bool {
    let options = spec::spec(pod).dns_config.iter().flat_map(|own| own.options.iter().flatten());
    let ndots = options.rev().find(|option| option.name.as_deref() == Some("ndots"));
    wants_cluster_dns(pod) && !ndots.is_some_and(|option| matches!(option.value.as_deref(), Some("0" | "1")))
}

/// Returns a pod's DNS configuration, and warnings for its events. `host` is the node's resolv.conf, or
/// `None` if the kubelet is configured to use none.
pub fn pod_dns(pod: &Pod, host: Option<&DnsConfig>, cluster: &Cluster) -> (DnsConfig, Vec<String>) {
    let mut warnings = Vec::new();
    let wants_cluster = wants_cluster_dns(pod);
    let mut out = host.cloned().unwrap_or_default();
    // A zone names an interface of the host. A pod would wait for that server in vain before it asks the others.
    if !spec::host_network(pod) && out.servers.iter().any(|server| !server.contains('%')) {
        out.servers.retain(|server| !server.contains('%'));
    }
    if spec::spec(pod).dns_policy.as_deref() == Some("None") {
        out = DnsConfig::default();
    } else if wants_cluster && !cluster.servers.is_empty() {
        out.servers = cluster.servers.clone();
        if !cluster.domain.is_empty() {
            let domain = &cluster.domain;
            let mut searches = vec![
                format!("{}.svc.{domain}", spec::namespace(pod)),
                format!("svc.{domain}"),
                domain.clone(),
            ];
            searches.append(&mut out.searches);
            out.searches = unique(searches);
        }
        out.options = vec!["ndots:5".into()];
    } else {
        if wants_cluster {
            warnings.push(format!(
                "pod: {:?}. kubelet does not have ClusterDNS IP configured and cannot create Pod using \"ClusterFirst\" policy. Falling back to \"Default\" policy.",
                spec::full_name(pod)
            ));
        }
        if host.is_none() {
            out.servers = vec!["127.0.0.1".into()];
            out.searches = vec![".".into()];
        }
    }
    if let Some(own) = &spec::spec(pod).dns_config {
        out.servers.extend(own.nameservers.iter().flatten().cloned());
        out.servers = unique(std::mem::take(&mut out.servers));
        out.searches.extend(own.searches.iter().flatten().cloned());
        out.searches = unique(std::mem::take(&mut out.searches));
        let options = own.options.iter().flatten().map(|option| {
            let name = option.name.clone().unwrap_or_default();
            match option.value.as_deref().filter(|v| !v.is_empty()) {
                Some(value) => format!("{name}:{value}"),
                None => name,
            }
        });
        set_options(&mut out.options, options);
    }
    limit(&mut out, &mut warnings);
    (out, warnings)
}

fn unique(list: Vec<String>) -> Vec<String> {
    let mut out: Vec<String> = Vec::with_capacity(list.len());
    for item in list {
        if !out.contains(&item) {
            out.push(item);
        }
    }
    out
}

fn limit(dns: &mut DnsConfig, warnings: &mut Vec<String>) {
    if dns.servers.len() > MAX_SERVERS {
        dns.servers.truncate(MAX_SERVERS);
        warnings.push(format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {}",
            dns.servers.join(" ")
        ));
    }
    let before = dns.searches.len();
    dns.searches.truncate(MAX_SEARCHES);
    dns.searches.retain(|s| s.len() <= MAX_SEARCH_CHARS_EACH);
    while dns.searches.join(" ").len() > MAX_SEARCH_CHARS {
        dns.searches.pop();
    }
    if dns.searches.len() != before {
        warnings.push(format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {}",
            dns.searches.join(" ")
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(dns: &DnsConfig) -> String {
        format!("{} | {} | {}", dns.servers.join(" "), dns.searches.join(" "), dns.options.join(" "))
    }

    #[test]
    fn policies() {
        let host = parse("# c\nnameserver 192.0.2.53\nsearch a.example. b.example\noptions ndots:1 rotate\n");
        let cluster = Cluster { servers: vec!["10.96.0.10".into()], domain: "cluster.local".into() };
        let own = tree::json!({"nameservers": ["1.1.1.1"], "searches": ["x"], "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]});
        let kube =
            "10.96.0.10 | n.svc.cluster.local svc.cluster.local cluster.local a.example b.example | ndots:5";
        let node = "192.0.2.53 | a.example b.example | ndots:1 rotate";
        for (policy, host_network, with_own, expect) in [
            ("ClusterFirst", false, false, kube),
            ("ClusterFirst", true, false, node),
            ("ClusterFirstWithHostNet", true, false, kube),
            ("Default", false, false, node),
            ("None", false, true, "1.1.1.1 | x | ndots:2 edns0"),
            (
                "ClusterFirst",
                false,
                true,
                "10.96.0.10 1.1.1.1 | n.svc.cluster.local svc.cluster.local cluster.local a.example b.example x | ndots:2 edns0",
            ),
        ] {
            let mut pod = Pod::default();
            pod.metadata.namespace = Some("n".into());
            let pod_spec = pod.spec.get_or_insert_default();
            pod_spec.dns_policy = Some(policy.into());
            pod_spec.host_network = Some(host_network);
            pod_spec.dns_config = with_own.then(|| tree::from_value(own.clone()).expect("a config"));
            let (got, warnings) = pod_dns(&pod, Some(&host), &cluster);
            assert_eq!(
                (text(&got).as_str(), warnings.len()),
                (expect, 0),
                "{policy} {host_network} {with_own}"
            );
        }
    }

    #[test]
    fn only_the_clusters_ndots_lets_a_search_domain_capture_outside_names() {
        let ndots =
            |value: &str| tree::json!({"dnsConfig": {"options": [{"name": "ndots", "value": value}]}});
        for (mut spec, expect) in [
            (tree::json!({}), true),
            (ndots("2"), true),
            (ndots("1"), false),
            (tree::json!({"dnsPolicy": "Default"}), false),
            (tree::json!({"hostNetwork": true}), false),
        ] {
            spec["containers"] = tree::json!([]);
            let pod = tree::from_value(tree::json!({"spec": spec.clone()})).expect("a pod");
            assert_eq!(searches_before_outside_names(&pod), expect, "{spec}");
        }
    }

    #[test]
    fn without_a_cluster_server_the_nodes_is_used_and_reported() {
        let (got, warnings) = pod_dns(&Pod::default(), None, &Cluster::default());
        assert_eq!(text(&got), "127.0.0.1 | . | ");
        assert_eq!(warnings.len(), 1);
    }

    /// A quadratic merge would make this test time out.
    #[test]
    fn many_options() {
        let option = |name: String| api::core::v1::PodDNSConfigOption { name: Some(name), value: None };
        let names = (0..150_000).map(|n| format!("o{n}")).chain(["o1:again".to_owned()]);
        let mut pod = Pod::default();
        pod.spec.get_or_insert_default().dns_config.get_or_insert_default().options =
            Some(names.map(option).collect());
        let (got, _) = pod_dns(&pod, None, &Cluster::default());
        assert_eq!(got.options.len(), 150_000);
        assert_eq!(got.options[..3].join(" "), "o0 o1:again o2");
    }
}
