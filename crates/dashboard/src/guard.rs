//! The checks that keep other web pages from using the dashboard.

use apimachinery::percent;
use http::uri::Authority;
use http::{HeaderMap, header};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

use crate::request;
use crate::response::{Error, Result};

/// Checks `Host`, against DNS rebinding, and `Origin`. `certificate` is the server's, if it serves TLS.
pub fn check_host_and_origin(headers: &HeaderMap, certificate: Option<&CertificateDer<'_>>) -> Result<()> {
    let host = request::header(headers, header::HOST);
    let authority = host.parse::<Authority>().ok().filter(|_| !host.contains('@'));
    let name = authority.as_ref().map_or("", Authority::host).trim_matches(['[', ']']);
    match certificate {
        // Any port is allowed, because `ssh -L` may forward another one.
        None if !["127.0.0.1", "localhost", "::1"].contains(&name) => {
            return Err(Error::forbidden("the dashboard responds only under 127.0.0.1 or localhost"));
        }
        Some(certificate) if !is_served(certificate, name) => {
            return Err(Error::forbidden(
                "this host name is not in the dashboard's certificate; see --tls-san",
            ));
        }
        _ => {}
    }
    let own_origin = format!("{}://{host}", if certificate.is_some() { "https" } else { "http" });
    match headers.get(header::ORIGIN) {
        Some(origin) if *origin == own_origin => Ok(()),
        // Browsers always send an origin with a WebSocket.
        None if !headers.contains_key(header::UPGRADE) => Ok(()),
        _ => Err(Error::forbidden("requests from other origins are not allowed")),
    }
}

fn is_served(certificate: &CertificateDer<'_>, name: &str) -> bool {
    match (ServerName::try_from(name), ParsedCertificate::try_from(certificate)) {
        (Ok(ServerName::IpAddress(_)), _) => true,
        (Ok(name), Ok(certificate)) => rustls::client::verify_server_name(&certificate, &name).is_ok(),
        _ => false,
    }
}

/// Checks a path of the API server, with or without a query. The `proxy` subresource is refused: it would put a pod's
/// own pages on the dashboard's origin.
pub fn check_api_path(path_and_query: &str) -> Result<()> {
    // API servers decode the path before they split it.
    let path = percent::decode(path_and_query.split('?').next().unwrap_or_default(), false);
    let segments: Vec<&str> = path.split('/').collect();
    let refused = || Err(Error::forbidden(format!("the dashboard does not forward requests for {path:?}")));
    if path.contains(['%', '\\']) || segments.iter().skip(1).any(|segment| ["", ".", ".."].contains(segment))
    {
        return refused();
    }
    let resource_path = match &segments[..] {
        ["", "version"] | ["", "openapi", "v3", ..] => return Ok(()),
        ["", "corten", "v1", "usage"] | ["", "corten", "v1", "cluster", ..] => return Ok(()),
        ["", "api", _, rest @ ..] | ["", "apis", _, _, rest @ ..] => rest,
        _ => return refused(),
    };
    let unscoped = match resource_path {
        ["namespaces", _, rest @ ..] => rest,
        all => all,
    };
    // Only an object may have this name.
    match unscoped.iter().enumerate().any(|(position, segment)| position != 1 && *segment == "proxy") {
        true => Err(Error::forbidden("the proxy subresource is not available through the dashboard")),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_host_and_origin_pass() {
        for (headers, passes) in [
            ("host=127.0.0.1:8001", true),
            ("host=localhost:9000;origin=http://localhost:9000;upgrade=websocket", true),
            ("host=[::1]:8001", true),
            ("", false),
            ("host=rebound.example:8001", false),
            ("host=localhost.example", false),
            ("host=example@localhost", false),
            ("host=127.0.0.1:8001;origin=http://127.0.0.1:8080", false),
            ("host=127.0.0.1:8001;origin=https://127.0.0.1:8001", false),
            ("host=127.0.0.1:8001;origin=null", false),
            ("host=127.0.0.1:8001;upgrade=websocket", false),
        ] {
            let pairs = headers.split(';').filter_map(|pair| pair.split_once('='));
            let map = pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
            assert_eq!(check_host_and_origin(&map, None).is_ok(), passes, "{headers}");
        }
    }

    #[test]
    fn the_proxy_subresource_is_refused_however_it_is_spelled() {
        for (path, passes) in [
            ("/version", true),
            ("/openapi/v3/apis/apps/v1", true),
            ("/api/v1/namespaces/proxy/pods/proxy/log?container=proxy", true),
            ("/api/v1/nodes/proxy", true),
            ("/apis/rbac.authorization.k8s.io/v1/clusterroles/system%3Anode", true),
            ("/api/v1/namespaces/a/pods/b/proxy", false),
            ("/api/v1/namespaces/a/services/b:80/proxy/index.html", false),
            ("/api/v1/nodes/a/proxy/logs", false),
            ("/api/v1/nodes/a%2Fproxy", false),
            ("/api/v1/nodes/a/%70roxy", false),
            ("/api/v1/nodes/a%252Fproxy", false),
            ("/api/v1/proxy/nodes/a", false),
            ("/api/v1/watch/namespaces/a/pods/b/proxy", false),
            ("/api/v1/nodes//proxy", false),
            ("/openapi/v3/../../api/v1/nodes/a/proxy", false),
            ("/corten/v1/cluster/backups", true),
            ("/corten/v1/tunnel", false),
            ("/logs/syslog", false),
            ("https://example.com/api/v1/pods", false),
            ("", false),
        ] {
            assert_eq!(check_api_path(path).is_ok(), passes, "{path}");
        }
    }
}
