//! The names and addresses in a server's certificates.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Result, bail};
use apimachinery::names;
use ordered::StableSort;
use settings::Settings;
use settings::ip::dual_stack::NodeIps;

use crate::certificates::rotate::CertificateSpec;

pub fn spec(settings: &Settings) -> Result<CertificateSpec> {
    let (more_names, more_addresses) = subject_alternative_names(&settings.control_plane.tls_san)?;
    let mut addresses = vec![
        IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(std::net::Ipv6Addr::LOCALHOST),
        settings.ranges.api_server_address(),
    ];
    addresses.extend(settings.node_ips().iter());
    addresses.extend(more_addresses);
    addresses.extend(settings.node.node_external_ip.into_iter().flat_map(NodeIps::iter));
    addresses.extend(settings.own_server.api_server_address);
    addresses.extend(settings.control_plane.vip.map(IpAddr::V4));
    addresses.stable_sort();
    addresses.dedup();
    let mut names = vec!["localhost".to_owned(), settings.node_name.clone()];
    names
        .extend(["cluster.local", &settings.cluster_domain].into_iter().flat_map(pki::layout::service_names));
    names.extend(more_names);
    names.sort();
    names.dedup();
    Ok(CertificateSpec {
        api_server_names: names,
        api_server_addresses: addresses,
        node_name: settings.node_name.clone(),
        node_addresses: settings.node_ips().iter().chain([IpAddr::V4(Ipv4Addr::LOCALHOST)]).collect(),
    })
}

/// The DNS names and the IP addresses among the values of `--tls-san`.
pub fn subject_alternative_names(values: &[String]) -> Result<(Vec<String>, Vec<IpAddr>)> {
    let (mut dns_names, mut addresses) = (Vec::new(), Vec::new());
    for value in values.iter().map(|value| value.trim()).filter(|value| !value.is_empty()) {
        let bare = value.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(value);
        if let Ok(address) = bare.parse() {
            addresses.push(address);
            continue;
        }
        let name = value.strip_suffix('.').unwrap_or(value).to_ascii_lowercase();
        let domain = name.strip_prefix("*.").unwrap_or(&name);
        let is_numeric = domain.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        if is_numeric || !names::is_dns1123_subdomain_with_underscore(domain).is_empty() {
            bail!(
                "--tls-san {value:?}: give a host name, a wildcard such as *.example.com, or an IP address, without a \
                 scheme or port"
            );
        }
        dns_names.push(name);
    }
    Ok((dns_names, addresses))
}
