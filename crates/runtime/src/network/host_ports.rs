//! Forwards host ports to pods, with one nftables table for each bridge.

use std::fmt::Write as _;
use std::net::IpAddr;

use cri::v1::{PortMapping, Protocol};
use linux::nftables;
use serde::{Deserialize, Serialize};

use super::Error;

/// In the form of the CNI capability `portMappings`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostPort {
    protocol: Transport,
    host_port: u16,
    container_port: u16,
    #[serde(rename = "hostIP", skip_serializing_if = "Option::is_none")]
    host_ip: Option<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Transport {
    Tcp,
    Udp,
    Sctp,
}

impl HostPort {
    pub fn of(mapping: &PortMapping) -> Result<HostPort, Error> {
        let port = |number: i32| {
            let valid = u16::try_from(number).ok().filter(|port| *port != 0);
            valid.ok_or_else(|| Error::HostPort(format!("{number} is not a port number")))
        };
        let address =
            |text: &str| text.parse().map_err(|_| Error::HostPort(format!("{text:?} is not an IP address")));
        Ok(HostPort {
            protocol: match mapping.protocol() {
                Protocol::Tcp => Transport::Tcp,
                Protocol::Udp => Transport::Udp,
                Protocol::Sctp => Transport::Sctp,
            },
            host_port: port(mapping.host_port)?,
            container_port: port(mapping.container_port)?,
            host_ip: Some(mapping.host_ip.as_str())
                .filter(|text| !text.is_empty())
                .map(address)
                .transpose()?,
        })
    }
}

/// The rules of the two chains that depend on the pods.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
pub struct Rules {
    forward: String,
    masquerade: String,
}

/// Plans the rules for pods with these addresses and ports.
pub fn plan<'a>(pods: impl Iterator<Item = (&'a [IpAddr], &'a [HostPort])>) -> Rules {
    let mut rules = Rules::default();
    for (addresses, ports) in pods {
        for (pod, port) in addresses.iter().flat_map(|pod| ports.iter().map(move |port| (pod, port))) {
            if port.host_ip.is_some_and(|host| host.is_ipv4() != pod.is_ipv4()) {
                continue;
            }
            let HostPort { host_port, container_port, .. } = port;
            let protocol = match port.protocol {
                Transport::Tcp => "tcp",
                Transport::Udp => "udp",
                Transport::Sctp => "sctp",
            };
            // The kernel can route packets from 127.0.0.1 to a pod, but not those from ::1.
            let (ip, any_host, own_sources) = match pod {
                IpAddr::V4(_) => ("ip", any_ipv4_host(*host_port), format!("{{ 127.0.0.0/8, {pod} }}")),
                IpAddr::V6(_) => ("ip6", "ip6 daddr != ::1", pod.to_string()),
            };
            let one_host = port.host_ip.filter(|host| !host.is_unspecified());
            let host = one_host.map_or(any_host.to_owned(), |host| format!("{ip} daddr {host}"));
            let target = std::net::SocketAddr::new(*pod, *container_port);
            let _ = writeln!(rules.forward, "{host} {protocol} dport {host_port} dnat {ip} to {target}");
            // With these sources, the reply would never leave the pod.
            let _ = writeln!(
                rules.masquerade,
                "ct status dnat {ip} saddr {own_sources} {ip} daddr {pod} {protocol} dport {container_port} masquerade"
            );
        }
    }
    rules
}

/// The machine's own resolver listens on a loopback address. Without it, the node could not pull the image of the
/// pod that has taken its port.
fn any_ipv4_host(port: u16) -> &'static str {
    const DNS: u16 = 53;
    if port == DNS { "ip daddr != 127.0.0.0/8" } else { "meta nfproto ipv4" }
}

const TABLE_PREFIX: &str = "corten-ports-";

fn table(bridge: &str) -> String {
    format!("{TABLE_PREFIX}{bridge}")
}

/// Reports the changes of any bridge's table.
pub fn watch() -> nftables::Watch {
    nftables::Watch::open(|change| change.table.starts_with(TABLE_PREFIX))
}

/// Whether the kernel has the table that [`write`] creates. Without rules, none is needed.
pub async fn is_intact(bridge: &str, rules: &Rules) -> Result<bool, Error> {
    let found = match nftables::list_table(nftables::Family::Inet, &table(bridge)).await {
        // A node without host ports does not need nftables.
        Ok(None) | Err(_) if rules.forward.is_empty() => return Ok(true),
        found => found?.unwrap_or_default(),
    };
    let version = nftables::version_chain(rules);
    let [forward, masquerade] = [&rules.forward, &rules.masquerade].map(|text| text.lines().count());
    let chains = [
        ("ports", forward),
        ("prerouting", 1),
        ("output", 1),
        ("postrouting", masquerade),
        ("guard", 1),
        (version.as_str(), 0),
    ];
    Ok(!found.has_flags && chains.iter().all(|(name, count)| found.chains.get(*name) == Some(count)))
}

/// Replaces the table. It stays when it has no ports, because `route_localnet` does.
pub async fn write(bridge: &str, rules: &Rules) -> Result<(), Error> {
    let Rules { forward, masquerade } = rules;
    let (table, version) = (table(bridge), nftables::version_chain(rules));
    let script = format!(
        "add table inet {table}
delete table inet {table}
table inet {table} {{
chain {version} {{}}
chain ports {{
{forward}}}
chain prerouting {{ type nat hook prerouting priority -100; fib daddr type local jump ports; }}
chain output {{ type nat hook output priority -100; fib daddr type local jump ports; }}
chain postrouting {{ type nat hook postrouting priority 100;
{masquerade}}}
chain guard {{ type filter hook prerouting priority -300; iifname \"{bridge}\" ip daddr 127.0.0.0/8 drop; }}
}}
"
    );
    nftables::apply(&script).await?;
    // Makes host ports work on 127.0.0.1. Without the chain `guard`, pods could then reach the node's loopback.
    let setting = format!("net/ipv4/conf/{bridge}/route_localnet");
    if linux::sysctl::exists(&setting) {
        linux::sysctl::ensure(&setting, "1")?;
    }
    Ok(())
}

pub async fn remove(bridge: &str) -> Result<(), Error> {
    Ok(nftables::delete_table(nftables::Family::Inet, &table(bridge)).await?)
}

/// A UDP client that keeps sending would stay with the port's previous owner.
pub async fn forget_flows(ports: &[HostPort]) {
    let udp = ports.iter().filter(|port| port.protocol == Transport::Udp);
    let numbers: Vec<u16> = udp.map(|port| port.host_port).collect();
    if numbers.is_empty() {
        return;
    }
    let forgotten = async {
        let local = linux::netlink::Netlink::connect()?.addresses().await?;
        linux::conntrack::forget_udp(move |flow| {
            numbers.contains(&flow.destination.port())
                && local.iter().any(|own| own.prefix.addr() == flow.destination.ip())
        })
        .await
    };
    if let Err(error) = forgotten.await {
        tracing::warn!("UDP clients of a host port may not reach its new pod: {}", error.chain());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(host_ip: &str, host_port: i32) -> Result<HostPort, Error> {
        HostPort::of(&PortMapping { host_ip: host_ip.into(), host_port, container_port: 80, protocol: 0 })
    }

    #[test]
    fn a_host_ip_selects_the_family() {
        let addresses = ["10.0.0.2".parse().unwrap(), "fd00::2".parse().unwrap()];
        let (v4, v6) = ("tcp dport 8 dnat ip to 10.0.0.2:80\n", "tcp dport 8 dnat ip6 to [fd00::2]:80\n");
        for (host_ip, expect) in [
            ("", format!("meta nfproto ipv4 {v4}ip6 daddr != ::1 {v6}")),
            ("0.0.0.0", format!("meta nfproto ipv4 {v4}")),
            ("127.0.0.1", format!("ip daddr 127.0.0.1 {v4}")),
            ("fd01::1", format!("ip6 daddr fd01::1 {v6}")),
        ] {
            let ports = [port(host_ip, 8).unwrap()];
            assert_eq!(plan([(&addresses[..], &ports[..])].into_iter()).forward, expect, "{host_ip}");
        }
    }

    #[test]
    fn port_53_takes_a_loopback_address_only_on_request() {
        let addresses = ["10.0.0.2".parse().unwrap()];
        for (host_ip, expect) in
            [("", "!= 127.0.0.0/8"), ("0.0.0.0", "!= 127.0.0.0/8"), ("127.0.0.1", "127.0.0.1")]
        {
            let ports = [port(host_ip, 53).unwrap()];
            let rule = format!("ip daddr {expect} tcp dport 53 dnat ip to 10.0.0.2:80\n");
            assert_eq!(plan([(&addresses[..], &ports[..])].into_iter()).forward, rule);
        }
    }

    #[test]
    fn text_never_reaches_a_rule() {
        assert!(matches!(port("1.1.1.1 accept", 8), Err(Error::HostPort(_))));
        assert!(matches!(port("", 65536), Err(Error::HostPort(_))));
    }
}
