//! HTTP and SOCKS proxies: selects one from the environment by Go's rules, and connects through it.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use apimachinery::percent;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderValue, Uri};
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;
use tower::Service as _;

use super::{BoxError, Wire, tls};
use crate::Access;

/// The maximum size of a proxy's response to CONNECT.
const MAX_HEADER_BYTES: usize = 16 << 10;

/// The stream beneath the server's TLS: plain TCP, or a wrapped connection.
pub(super) type Link = Either<TcpStream, Box<dyn Wire>>;

pub(super) struct Proxy {
    protocol: Protocol,
    host: String,
    port: u16,
    /// From the user and password of its URL.
    pub authorization: Option<HeaderValue>,
}

enum Protocol {
    Http,
    Https,
    /// With an optional user name and password.
    Socks(Option<(String, String)>),
}

impl Proxy {
    /// Errors never include the URL, which may contain a password.
    pub fn parse(url: &str) -> Result<Proxy, BoxError> {
        let url: Uri = if url.contains("://") { url.parse()? } else { format!("http://{url}").parse()? };
        let authority = url.authority().ok_or("it has no host")?;
        let user =
            authority.as_str().rsplit_once('@').map(|(user, _)| user.split_once(':').unwrap_or((user, "")));
        let login =
            user.map(|(name, password)| (percent::decode(name, false), percent::decode(password, false)));
        let authorization = match user {
            Some((name, password)) => {
                let pair = STANDARD.encode(percent::decode_bytes(&format!("{name}:{password}"), false));
                let mut value = HeaderValue::from_str(&format!("Basic {pair}"))?;
                value.set_sensitive(true);
                Some(value)
            }
            None => None,
        };
        let (protocol, port) = match url.scheme_str() {
            Some("http") => (Protocol::Http, 80),
            Some("https") => (Protocol::Https, 443),
            Some("socks5" | "socks5h") => (Protocol::Socks(login), 1080),
            _ => return Err("its scheme is not http, https or socks5".into()),
        };
        Ok(Proxy {
            protocol,
            host: bare(authority.host()).to_owned(),
            port: url.port_u16().unwrap_or(port),
            authorization,
        })
    }

    /// Whether it forwards plain HTTP requests, which then need no tunnel.
    pub fn speaks_http(&self) -> bool {
        !matches!(self.protocol, Protocol::Socks(_))
    }

    /// Connects to the proxy itself. Go uses one TLS configuration for proxy and server: the same CAs (or no
    /// verification), the same client certificate, and `tls-server-name`, if set, instead of either host
    /// name.
    pub async fn connect(&self, access: &Access) -> Result<Link, BoxError> {
        let stream = self.dial().await?;
        if !matches!(self.protocol, Protocol::Https) {
            return Ok(Either::Left(stream));
        }
        let mut config = tls::client_config(access)?;
        // Go also offers HTTP/2, but then sends CONNECT in HTTP/1 whatever was negotiated.
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let name = tls::server_name(access, &self.host)?;
        let connector = TlsConnector::from(Arc::new(config));
        let stream = connector.connect(name, stream).await.map_err(|error| self.failed(&error))?;
        Ok(Either::Right(Box::new(stream)))
    }

    async fn dial(&self) -> Result<TcpStream, BoxError> {
        linux::tcp::connect(&self.host, self.port).await.map_err(|error| self.failed(&error))
    }

    /// A connection through the proxy.
    pub async fn tunnel(&self, access: &Access, host: &str, port: u16) -> Result<Link, BoxError> {
        let to = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        if let Protocol::Socks(login) = &self.protocol {
            return self.by_socks(login.clone(), to.parse()?).await.map(Either::Left);
        }
        let credentials = match &self.authorization {
            Some(value) => format!("Proxy-Authorization: {}\r\n", value.to_str()?),
            None => String::new(),
        };
        let request = format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n{credentials}\r\n");
        let mut stream = self.connect(access).await?;
        stream.write_all(request.as_bytes()).await.map_err(|error| self.failed(&error))?;
        stream.flush().await.map_err(|error| self.failed(&error))?;
        // Read byte by byte, because the data after the headers comes from the server.
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if head.len() == MAX_HEADER_BYTES {
                return Err(self.failed(&"its response is too long"));
            }
            let byte = stream.read_u8().await.map_err(|error| self.failed(&error))?;
            head.push(byte);
        }
        let head = String::from_utf8_lossy(&head);
        let line = head.lines().next().unwrap_or_default();
        if !line.starts_with("HTTP/1.") || line.split(' ').nth(1) != Some("200") {
            return Err(self.failed(&format!("it responded with {line:?}")));
        }
        Ok(stream)
    }

    /// The proxy resolves host names, as with Go.
    async fn by_socks(&self, login: Option<(String, String)>, to: Uri) -> Result<TcpStream, BoxError> {
        // Dial here, because the library hides the cause of a connection error.
        let mut stream = Some(TokioIo::new(self.dial().await?));
        let dialled = tower::service_fn(move |_: Uri| {
            std::future::ready(stream.take().ok_or(io::ErrorKind::NotConnected))
        });
        let mut socks = SocksV5::new(Uri::default(), dialled);
        if let Some((name, password)) = login {
            socks = socks.with_auth(name, password);
        }
        socks.call(to).await.map(TokioIo::into_inner).map_err(|error| self.failed(&error))
    }

    fn failed(&self, why: &dyn std::fmt::Display) -> BoxError {
        format!("through the proxy {}:{}: {why}", self.host, self.port).into()
    }
}

/// The proxy URL that the environment variables select for a server. Loopback servers use no proxy.
pub(crate) fn of_environment(server: &str, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let given = |names: [&str; 2]| names.into_iter().filter_map(&variable).find(|value| !value.is_empty());
    let server: Uri = server.parse().ok()?;
    let (url, port) = match server.scheme_str()? {
        "https" => (given(["HTTPS_PROXY", "https_proxy"])?, 443),
        _ => (given(["HTTP_PROXY", "http_proxy"])?, 80),
    };
    let (host, port) = (bare(server.host()?).to_lowercase(), server.port_u16().unwrap_or(port));
    let local = host == "localhost" || address(&host).is_some_and(|address| address.is_loopback());
    let exceptions = given(["NO_PROXY", "no_proxy"]).unwrap_or_default().to_lowercase();
    let direct = local || exceptions.split(',').any(|entry| excepts(entry.trim(), &host, port));
    (!direct).then_some(url)
}

/// Whether a `NO_PROXY` entry matches this server: `*`, a CIDR, or an IP address or domain with an optional
/// port.
fn excepts(entry: &str, host: &str, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    if let Some((network, length)) = entry.split_once('/') {
        return within(host, network, length) == Some(true);
    }
    // The colons of a bare IPv6 address do not introduce a port.
    let name = match entry.rsplit_once(':').filter(|_| address(entry).is_none()) {
        Some((name, only)) if only.parse::<u16>() == Ok(port) => bare(name),
        Some(_) => return false,
        None => entry,
    };
    if let Some(own) = address(host) {
        return address(name) == Some(own);
    }
    // With a leading dot, the entry matches only subdomains.
    match name.strip_prefix("*.").or(name.strip_prefix('.')) {
        Some(domain) => host.ends_with(&format!(".{domain}")),
        None => !name.is_empty() && (host == name || host.ends_with(&format!(".{name}"))),
    }
}

fn within(host: &str, network: &str, length: &str) -> Option<bool> {
    let same = match (address(host)?, address(network)?) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(same >= length.parse::<u32>().ok()?)
}

fn address(text: &str) -> Option<IpAddr> {
    text.parse::<IpAddr>().ok().map(|address| address.to_canonical())
}

/// Without the brackets of an IPv6 address.
fn bare(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn which_servers_the_environment_has_a_proxy_for() {
        for (server, exceptions, expect) in [
            ("https://a.example:6443", "", Some("secure")),
            ("http://a.example", "", Some("plain")),
            ("https://localhost:6443", "", None),
            ("https://127.0.0.2", "", None),
            ("https://[::1]:6443", "", None),
            ("https://a.example", "*", None),
            ("https://a.example", "other, EXAMPLE", None),
            ("https://a.example", "ample,", Some("secure")),
            ("https://a.example", "*.example", None),
            ("https://example", ".example", Some("secure")),
            ("https://a.example", "a.example:443", None),
            ("https://a.example", "a.example:6443", Some("secure")),
            ("https://10.1.2.3", "10.0.0.0/8", None),
            ("https://10.1.2.3", "10.0.0.0/16,2.3,::/0", Some("secure")),
            ("https://10.1.2.3:6443", "10.1.2.3:6443", None),
            ("https://[fd00::1]", "fd00::/8", None),
            ("https://[fd00::1]", "fd00:0::1", None),
            ("https://[fd00::1]", "[fd00::1]:443", None),
        ] {
            let variable = |name: &str| match name {
                "HTTPS_PROXY" => Some(String::new()),
                "https_proxy" => Some("secure".to_owned()),
                "HTTP_PROXY" => Some("plain".to_owned()),
                "NO_PROXY" => Some(exceptions.to_owned()),
                _ => None,
            };
            assert_eq!(of_environment(server, variable).as_deref(), expect, "{server} {exceptions}");
        }
    }

    #[test]
    fn urls_of_proxies() {
        let proxy = Proxy::parse("proxy.example:3128").unwrap();
        assert_eq!((proxy.host.as_str(), proxy.port), ("proxy.example", 3128));
        let signed = Proxy::parse("http://u:%+5@proxy.example/").unwrap().authorization.unwrap();
        assert_eq!(signed, format!("Basic {}", STANDARD.encode("u:%+5")));
        let proxy = Proxy::parse("http://u:p%40@proxy.example/").unwrap();
        assert_eq!((proxy.host.as_str(), proxy.port), ("proxy.example", 80));
        assert_eq!(proxy.authorization.unwrap(), "Basic dTpwQA==");
        for (scheme, port) in [("https", 443), ("socks5", 1080), ("socks5h", 1080)] {
            assert_eq!(Proxy::parse(&format!("{scheme}://proxy.example")).unwrap().port, port);
        }
        assert!(Proxy::parse("socks4://proxy.example").is_err());
    }
}
