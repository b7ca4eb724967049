//! The checks that keep other web pages from using the dashboard.

use apimachinery::percent;
use http::uri::Authority;
use http::{HeaderMap, header};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

use crate::public_url::PublicUrl;
use crate::request;
use crate::response::{Error, Result};

/// Checks `Host`, against DNS rebinding, and `Origin`. `certificate` is the server's, if it serves TLS. A proxy may
/// pass the public host on, or send the dashboard's own. No `X-Forwarded-*` header counts.
pub fn check_host_and_origin(
    headers: &HeaderMap,
    certificate: Option<&CertificateDer<'_>>,
    public_url: Option<&PublicUrl>,
) -> Result<()> {
    let host = request::header(headers, header::HOST);
    let authority = host.parse::<Authority>().ok().filter(|_| !host.contains('@'));
    let name = authority.as_ref().map_or("", Authority::host).trim_matches(['[', ']']);
    // Any port is allowed, because `ssh -L` may forward another one.
    let is_own = match certificate {
        None => ["127.0.0.1", "localhost", "::1"].contains(&name),
        Some(certificate) => is_served(certificate, name),
    };
    if !is_own && !public_url.is_some_and(|url| url.host().eq_ignore_ascii_case(name)) {
        return Err(Error::forbidden(match (public_url, certificate) {
            (Some(_), _) => {
                "this host name is not that of --public-url; a proxy must pass the Host header on"
            }
            (None, Some(_)) => {
                "this host name is not in the dashboard's certificate; see --tls-san and --public-url"
            }
            (None, None) => "the dashboard responds only under 127.0.0.1 or localhost",
        }));
    }
    let scheme = if certificate.is_some() { "https" } else { "http" };
    let own_origin = public_url.map_or_else(|| format!("{scheme}://{host}"), PublicUrl::origin);
    match (headers.get(header::ORIGIN), public_url) {
        (Some(origin), _) if *origin == own_origin => Ok(()),
        // Browsers always send an origin with a WebSocket.
        (None, _) if !headers.contains_key(header::UPGRADE) => Ok(()),
        (_, Some(url)) => Err(Error::forbidden(format!("this dashboard works only at {url}"))),
        (_, None) => Err(Error::forbidden("requests from other origins are not allowed")),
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
            assert_eq!(check(headers, None), passes, "{headers}");
        }
    }

    #[test]
    fn behind_a_proxy_only_the_public_origin_passes() {
        let url = "https://example.com/corten".parse().unwrap();
        for (headers, passes) in [
            ("host=Example.com;origin=https://example.com;upgrade=websocket", true),
            ("host=127.0.0.1:8765;origin=https://example.com", true),
            ("host=example.com;origin=http://example.com", false),
            ("host=example.com:8443;origin=https://example.com:8443", false),
            ("host=127.0.0.1:8765;origin=http://127.0.0.1:8765", false),
            ("host=rebound.example;x-forwarded-host=example.com", false),
        ] {
            assert_eq!(check(headers, Some(&url)), passes, "{headers}");
        }
    }

    fn check(headers: &str, public_url: Option<&PublicUrl>) -> bool {
        let pairs = headers.split(';').filter_map(|pair| pair.split_once('='));
        let map = pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        check_host_and_origin(&map, None, public_url).is_ok()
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
