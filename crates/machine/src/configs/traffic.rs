//! The configuration of the load balancer, the virtual IP and the Ingress.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, Result, anyhow, ensure};
use apimachinery::names::{is_dns1123_label, is_dns1123_subdomain};
use ingress::data_plane::FrontProxies;
use ingress::model::TransportPort::{self, Tcp, Udp};
use ingress::{acme, translate};
use ipnet::IpNet;
use network::load_balancer::Pool;
use network::routes::Mode;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use settings::Settings;
use settings::error_list::ErrorList;
use settings::ip::dual_stack::family_name;

/// Finds the errors in the settings that [`start`] reads.
pub(crate) fn validate(settings: &Settings) -> Result<()> {
    let mut errors = ErrorList::default();
    errors.keep(check_vip(settings));
    errors.keep(check_pool(settings));
    errors.keep(ports(settings));
    errors.keep(front_proxies(settings));
    errors.keep(translation(settings));
    errors.keep(acme_config(settings));
    for host in
        settings.control_plane.ingress_shared_hosts.iter().filter(|host| !["", "*"].contains(&host.as_str()))
    {
        if !is_dns1123_subdomain(host.strip_prefix("*.").unwrap_or(host)).is_empty() {
            errors.push(anyhow!(
                "--ingress-shared-hosts {host:?}: give a host as Ingresses spell it, or * for all"
            ));
        }
    }
    errors.finish()
}

fn check_vip(settings: &Settings) -> Result<()> {
    let Some(vip) = settings.control_plane.vip else { return Ok(()) };
    let in_cluster = settings.ranges.networks().iter().any(|range| range.contains(&IpAddr::V4(vip)));
    ensure!(
        settings.ranges.is_primarily_ipv4(),
        "--vip is not supported if the cluster's first CIDR is IPv6"
    );
    let is_special = vip.is_loopback() || vip.is_unspecified() || vip.is_multicast() || vip.is_broadcast();
    ensure!(
        !in_cluster && !is_special && settings.advertise_address != vip,
        "--vip {vip}: give a free address on the servers' network, which no node, pod or Service has"
    );
    Ok(())
}

fn check_pool(settings: &Settings) -> Result<()> {
    let pool = pool(settings)?;
    for is_ipv4 in [true, false] {
        let family = family_name(is_ipv4);
        ensure!(
            !pool.has_family(is_ipv4) || settings.ranges.services.of_family(is_ipv4).is_some(),
            "--load-balancer-pool has {family} addresses, and the cluster has no {family} CIDR"
        );
    }
    Ok(())
}

pub fn pool(settings: &Settings) -> Result<Pool> {
    let ranges = settings.ranges.networks().into_iter();
    let reserved = Vec::from_iter(ranges.chain(settings.control_plane.vip.map(|vip| IpAddr::V4(vip).into())));
    Pool::parse(&settings.control_plane.load_balancer_pool, &reserved)
        .map_err(|error| anyhow!("--load-balancer-pool {error}"))
}

/// For HTTP and for HTTPS.
pub fn ports(settings: &Settings) -> Result<[u16; 2]> {
    let options = &settings.control_plane;
    let [http, https] = [options.ingress_http_port.unwrap_or(80), options.ingress_https_port.unwrap_or(443)];
    ensure!(
        http != https && http != 0 && https != 0,
        "--ingress-http-port and --ingress-https-port must be two ports from 1 to 65535"
    );
    Ok([http, https])
}

/// The ports that no Gateway may take, not even while their owner restarts or has not started.
pub fn reserved_ports(settings: &Settings) -> BTreeMap<TransportPort, &'static str> {
    let resolv_conf = std::fs::read_to_string(super::network::HOST_RESOLV_CONF).unwrap_or_default();
    let mut ports = BTreeMap::from([
        (Tcp(22), "the machine's SSH server"),
        (Udp(68), "the machine's DHCP client"),
        (Udp(546), "the machine's DHCP client"),
        (Tcp(settings.secure_port), "the API server"),
        (Tcp(settings.kubelet_port), "the kubelet"),
        (Tcp(settings::peers::peer_address(settings).port()), "the store"),
    ]);
    let tunnels = [Mode::Vxlan, Mode::WireGuard].into_iter().filter_map(Mode::port);
    ports.extend(tunnels.map(|port| (Udp(port), "the pod network's tunnel")));
    if network::dns::parse_resolv_conf(&resolv_conf, &[]).iter().any(|server| server.ip().is_loopback()) {
        ports.extend([Tcp(53), Udp(53)].map(|port| (port, "the machine's resolver")));
    }
    ports
}

pub fn translation(settings: &Settings) -> Result<translate::Config> {
    let options = &settings.control_plane;
    let secret = |text: &str| {
        let is_valid = |(namespace, name): &(&str, &str)| {
            is_dns1123_label(namespace).is_empty() && is_dns1123_subdomain(name).is_empty()
        };
        let key =
            text.split_once('/').filter(is_valid).map(|(namespace, name)| client::Key::new(namespace, name));
        key.with_context(|| {
            format!("--ingress-default-certificate {text:?}: give a Secret as NAMESPACE/NAME")
        })
    };
    let mut cluster_cidrs = settings.ranges.networks();
    cluster_cidrs.extend(settings.node_ips().iter().chain(options.vip.map(IpAddr::V4)).map(IpNet::from));
    let is_enabled = options.ingress_external_names == Some(true);
    Ok(translate::Config {
        external_names: translate::ExternalNamePolicy { is_enabled, cluster_cidrs },
        cluster_domain: settings.cluster_domain.clone(),
        shared_hosts: options.ingress_shared_hosts.clone(),
        default_certificate: options.ingress_default_certificate.as_deref().map(secret).transpose()?,
    })
}

pub fn front_proxies(settings: &Settings) -> Result<FrontProxies> {
    let mut errors = ErrorList::default();
    let mut cidrs = |flag: &str, values: &[String]| -> Vec<IpNet> {
        let cidr = |text: &String| {
            let cidr = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
            errors.keep(cidr.map_err(|_| anyhow!("{flag} {text:?}: give a CIDR or an IP address")))
        };
        values.iter().filter(|text| !text.is_empty()).filter_map(cidr).collect()
    };
    let options = &settings.control_plane;
    let proxies = FrontProxies {
        forwarded_headers: cidrs("--ingress-trusted-proxies", &options.ingress_trusted_proxies),
        proxy_protocol: cidrs("--ingress-proxy-protocol", &options.ingress_proxy_protocol),
    };
    errors.finish().map(|()| proxies)
}

pub fn acme_config(settings: &Settings) -> Result<Option<acme::Config>> {
    let options = &settings.control_plane;
    let Some(email) = options.acme_email.clone() else {
        ensure!(
            options.acme_server.is_none() && options.acme_ca_file.is_none(),
            "--acme-server and --acme-ca-file need --acme-email"
        );
        return Ok(None);
    };
    let mut errors = ErrorList::default();
    let is_plain = |part: &str| {
        !part.is_empty() && part.bytes().all(|it| it.is_ascii_graphic() && !b"@,?<>".contains(&it))
    };
    if !email.split_once('@').is_some_and(|(user, domain)| is_plain(user) && is_plain(domain)) {
        errors.push(anyhow!("--acme-email {email:?}: give one address, such as admin@example.org"));
    }
    let server = options.acme_server.clone().unwrap_or_else(|| acme::LETS_ENCRYPT.to_owned());
    if !server.parse::<http::Uri>().is_ok_and(|url| url.scheme_str() == Some("https")) {
        errors.push(anyhow!("--acme-server {server:?}: give the https:// URL of an ACME directory"));
    }
    if let Some(file) = &options.acme_ca_file {
        let reading = || format!("--acme-ca-file: reading a certificate from {}", file.display());
        errors.keep(CertificateDer::from_pem_file(file).with_context(reading));
    }
    errors.finish()?;
    Ok(Some(acme::Config { email, server, ca_file: options.acme_ca_file.clone() }))
}
