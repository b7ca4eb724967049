//! Finds out who has sent a request and how, also behind another proxy: from the PROXY protocol, and from
//! `X-Forwarded-*`. Each is accepted only from the addresses that are configured for it.

use std::net::{IpAddr, SocketAddr};

use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;
use proxy_header::{ParseConfig, ProxyHeader};
use serde::{Deserialize, Serialize};
use serde_with::As;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use super::headers::items;
use crate::model::Text;

/// The proxies that stand in front of this one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FrontProxies {
    /// Their `X-Forwarded-*` headers are trusted.
    #[serde(with = "As::<Vec<Text>>")]
    pub forwarded_headers: Vec<IpNet>,
    /// Their connections must begin with a header of the PROXY protocol. If it were optional, a client could
    /// send its own through a balancer that adds none.
    #[serde(with = "As::<Vec<Text>>")]
    pub proxy_protocol: Vec<IpNet>,
}

pub fn contains(cidrs: &[IpNet], address: IpAddr) -> bool {
    cidrs.iter().any(|cidr| cidr.contains(&address))
}

/// The client, and what it has connected to.
#[derive(Clone)]
pub struct Origin {
    pub client: IpAddr,
    pub client_header: HeaderValue,
    pub is_https: bool,
    pub port: u16,
    pub port_header: HeaderValue,
    /// If a proxy has named one.
    pub host: Option<HeaderValue>,
}

impl Origin {
    pub fn new(client: IpAddr, is_https: bool, port: u16) -> Origin {
        let client_header =
            HeaderValue::try_from(client.to_string()).unwrap_or(HeaderValue::from_static("unknown"));
        Origin { client, client_header, is_https, port, port_header: port.into(), host: None }
    }

    /// Reads a header of the PROXY protocol, and not a byte more. `None` if there is no valid one.
    pub async fn behind_balancer(self, stream: &mut TcpStream) -> Option<Origin> {
        let config = ParseConfig { include_tlvs: false, ..ParseConfig::default() };
        let mut bytes = Vec::new();
        loop {
            let consumed = bytes.len();
            bytes.resize(consumed + 512, 0);
            let length = stream.peek(&mut bytes[consumed..]).await.ok().filter(|length| *length > 0)?;
            bytes.truncate(consumed + length);
            let (addresses, end) = match ProxyHeader::parse(&bytes, config) {
                Ok((header, end)) => (Some(header.proxied_address().cloned()), end),
                Err(proxy_header::Error::BufferTooShort) => (None, bytes.len()),
                Err(_) => return None,
            };
            stream.read_exact(bytes.get_mut(consumed..end)?).await.ok()?;
            match addresses {
                None => {}
                // The balancer's own health check.
                Some(None) => return Some(self),
                Some(Some(addresses)) => {
                    // As in ingress-nginx: a balancer that passes port 443 on without TLS has ended it.
                    let (client, port) = (addresses.source.ip().to_canonical(), addresses.destination.port());
                    return Some(Origin::new(client, self.is_https || port == 443, port));
                }
            }
        }
    }

    /// The origin of a request on a connection that has this one.
    pub fn of_request(&self, headers: &HeaderMap, trusted: &[IpNet]) -> Origin {
        if !contains(trusted, self.client) {
            return self.clone();
        }
        let list = |name| {
            items(headers, HeaderName::from_static(name)).map(|item| str::from_utf8(item).unwrap_or_default())
        };
        // Each proxy appends its peer. What precedes the last untrusted one, the client may have written.
        let mut client = self.client;
        for address in Vec::from_iter(list("x-forwarded-for")).into_iter().rev().map_while(parse_address) {
            client = address;
            if !contains(trusted, client) {
                break;
            }
        }
        let (is_https, port) = match list("x-forwarded-proto").next().map(str::to_ascii_lowercase).as_deref()
        {
            Some("https" | "wss") => (true, 443),
            Some("http" | "ws") => (false, 80),
            _ => (self.is_https, self.port),
        };
        let port = list("x-forwarded-port").next().and_then(|port| port.parse().ok()).unwrap_or(port);
        let host = list("x-forwarded-host").next().filter(|host| host.parse::<Authority>().is_ok());
        let host = host.and_then(|host| HeaderValue::from_str(host).ok());
        Origin { host, ..Origin::new(client, is_https, port) }
    }
}

/// Some balancers add the port.
fn parse_address(text: &str) -> Option<IpAddr> {
    let address = text.parse().or_else(|_| text.parse().map(|address: SocketAddr| address.ip()));
    address.ok().map(|address| address.to_canonical())
}
