//! Parses endpoints in the syntax of etcd's clients.

use std::path::PathBuf;

/// `http://host:port`, `https://host:port`, `unix://path`, `unixs://path`, or `host:port` alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub address: Address,
    /// Whether to use TLS. If `None`, that depends on whether any certificates are configured.
    pub tls: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Address {
    Tcp { host: String, port: u16 },
    Unix(PathBuf),
}

impl Endpoint {
    pub(super) fn parse(text: &str) -> Result<Endpoint, &'static str> {
        let (scheme, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (scheme, rest),
            None => match text.split_once(':') {
                Some((scheme @ ("unix" | "unixs"), rest)) => (scheme, rest),
                _ => ("", text),
            },
        };
        let tls = match scheme {
            "http" => Some(false),
            "https" | "unixs" => Some(true),
            "unix" | "" => None,
            _ => return Err("the scheme must be http, https, unix or unixs"),
        };
        if scheme.starts_with("unix") {
            return match rest {
                "" => Err("the socket path is missing"),
                path => Ok(Endpoint { address: Address::Unix(path.into()), tls }),
            };
        }
        // What follows the port is ignored, as upstream does.
        let place = rest.split('/').next().unwrap_or_default();
        let (host, port) = place.rsplit_once(':').ok_or("the port is missing")?;
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(inner) => inner,
            None if host.contains(':') => return Err("an IPv6 address must be in brackets"),
            None => host,
        };
        let host = if host.is_empty() { "localhost" } else { host };
        let port = port.parse().map_err(|_| "the port is not a number")?;
        Ok(Endpoint { address: Address::Tcp { host: host.into(), port }, tls })
    }

    /// The name to verify the server's certificate against.
    pub(super) fn server_name(&self) -> &str {
        match &self.address {
            Address::Tcp { host, .. } => host,
            Address::Unix(path) => {
                let name = path.file_name().and_then(|name| name.to_str()).unwrap_or("localhost");
                name.rsplit_once(':').map_or(name, |(host, _)| host)
            }
        }
    }

    /// HTTP/2's `:authority`.
    pub(super) fn authority(&self) -> String {
        match &self.address {
            Address::Tcp { host, port } if host.contains(':') => format!("[{host}]:{port}"),
            Address::Tcp { host, port } => format!("{host}:{port}"),
            Address::Unix(_) => "localhost".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints() {
        let check = |text: &str, expected: Result<(&str, Option<bool>, &str), &str>| {
            let found = Endpoint::parse(text);
            let found = found.as_ref().map(|e| (e.authority(), e.tls, e.server_name())).map_err(|e| *e);
            assert_eq!(found, expected.map(|(a, tls, name)| (a.to_owned(), tls, name)), "{text}");
        };
        check("127.0.0.1:2379", Ok(("127.0.0.1:2379", None, "127.0.0.1")));
        check("http://etcd:2379", Ok(("etcd:2379", Some(false), "etcd")));
        check("https://etcd:2379/", Ok(("etcd:2379", Some(true), "etcd")));
        check("https://[::1]:2379", Ok(("[::1]:2379", Some(true), "::1")));
        check(":2379", Ok(("localhost:2379", None, "localhost")));
        check("unix:///run/etcd.sock", Ok(("localhost", None, "etcd.sock")));
        check("unixs://localhost:12", Ok(("localhost", Some(true), "localhost")));
        check("unix:a.sock", Ok(("localhost", None, "a.sock")));
        check("etcd", Err("the port is missing"));
        check("http://etcd", Err("the port is missing"));
        check("::1:2379", Err("an IPv6 address must be in brackets"));
        check("a:b", Err("the port is not a number"));
        check("ftp://a:1", Err("the scheme must be http, https, unix or unixs"));
        check("unix://", Err("the socket path is missing"));
    }
}
