//! Checks the name servers that the cluster DNS forwards to, and that pods with `dnsPolicy: Default` query
//! directly.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use settings::Settings;

use super::Finding;
use crate::configs::network::HOST_RESOLV_CONF;

const SUBJECT: &str = "name servers";
/// The stub resolver of systemd-resolved, and the file with its upstream servers, which pods get instead.
const RESOLVED_STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));
const RESOLVED: &str = "/run/systemd/resolve/resolv.conf";

pub fn examine(settings: Option<&Settings>) -> Finding {
    let given = settings.and_then(|settings| settings.node.resolv_conf.as_deref());
    let own = Vec::from_iter(settings.map(|settings| settings.ranges.dns_address()));
    let read = |path: &Path| {
        let servers = network::dns::parse_resolv_conf(&std::fs::read_to_string(path)?, &own);
        io::Result::Ok(Vec::from_iter(servers.iter().map(|server| server.ip())))
    };
    let path = given.unwrap_or(Path::new(HOST_RESOLV_CONF));
    match read(path) {
        Ok(servers)
            if given.is_none() && servers.contains(&RESOLVED_STUB) && Path::new(RESOLVED).exists() =>
        {
            finding(Path::new(RESOLVED), false, read(Path::new(RESOLVED)))
        }
        servers => finding(path, given.is_some(), servers),
    }
}

fn finding(path: &Path, is_given: bool, servers: io::Result<Vec<IpAddr>>) -> Finding {
    let path = path.display();
    let servers = match servers {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Finding::skipped(SUBJECT, format!("{path} cannot be read: {error}"));
        }
        Err(error) if is_given => {
            let remedy = "give --resolv-conf a UTF-8 text file with lines such as `nameserver 192.168.1.1`";
            return Finding::error(SUBJECT, format!("{path} cannot be read: {error}"), remedy);
        }
        servers => servers.unwrap_or_default(),
    };
    let list = Vec::from_iter(servers.iter().map(IpAddr::to_string)).join(", ");
    if servers.is_empty() {
        Finding::warning(
            SUBJECT,
            format!("{path} lists none, so pods resolve no names outside the cluster"),
            "configure a name server for the host, or give --resolv-conf a file with a line `nameserver ADDRESS`",
        )
    } else if servers.iter().all(is_only_for_host) {
        Finding::warning(
            SUBJECT,
            format!(
                "{path} lists only loopback or link-local addresses ({list}): the built-in DNS reaches those, pods with dnsPolicy Default do not"
            ),
            "if you run such pods, give --resolv-conf a file that lists a server on the network",
        )
    } else {
        Finding::ok(SUBJECT, format!("{list} in {path}"))
    }
}

fn is_only_for_host(server: &IpAddr) -> bool {
    server.is_loopback() || matches!(server, IpAddr::V6(address) if address.is_unicast_link_local())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::assert_findings;

    #[test]
    fn none_only_loopback_and_a_missing_file() {
        let servers = |list: &[&str]| Ok(list.iter().map(|server| server.parse().unwrap()).collect());
        let missing = || Err(io::ErrorKind::NotFound.into());
        for (is_given, servers, expect) in [
            (false, servers(&["127.0.0.1", "192.0.2.1"]), "ok: name servers: 127.0.0.1, 192.0.2.1 in /f"),
            (
                false,
                servers(&["127.0.1.1", "::1", "fe80::1"]),
                "warning: name servers: /f lists only loopback",
            ),
            (true, servers(&[]), "warning: name servers: /f lists none"),
            (false, missing(), "warning: name servers: /f lists none"),
            (true, missing(), "error: name servers: /f cannot be read"),
        ] {
            assert_findings(&[finding(Path::new("/f"), is_given, servers)], &[expect]);
        }
    }
}
