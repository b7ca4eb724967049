//! Passes a request to the API server with the user's credentials, and its response or connection back.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use client::{Access, Body, BoxError, Dial, HttpTransport, Transport as _, Wire, empty_body};
use futures::FutureExt as _;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use nix::sys::socket::{setsockopt, sockopt};

use super::response::with_query;
use crate::cli::Args;
use crate::rest::{Api, causes};
use crate::{Result, error, fail, log};

const FORWARDED_FOR: &str = "x-forwarded-for";
const HOP_BY_HOP_HEADERS: [&str; 9] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

pub struct Backend {
    transport: HttpTransport,
    user_agent: Option<HeaderValue>,
}

impl Backend {
    /// Reads `--append-server-path` and `--keepalive`.
    pub fn new(api: &Api, args: &Args) -> Result<Backend> {
        let mut access = Access::clone(&api.access);
        let server: Uri = access.server.parse().map_err(|why| error!("reading the server's URL: {why}"))?;
        if server.path() != "/" && !args.bool("append-server-path") {
            let path = server.path();
            log::warning(&format!(
                "Your kube context contains a server path {path}, use --append-server-path to automatically append \
                 the path to each request"
            ));
            access.server = access.server.strip_suffix(path).unwrap_or(&access.server).to_owned();
        }
        let dialer =
            (args.nanoseconds("keepalive") != 0).then(|| keepalive_dialer(args.duration("keepalive")));
        if dialer.is_some() && !access.proxy_url.is_empty() {
            fail!("--keepalive is not supported if the server is reached through a proxy");
        }
        let transport = HttpTransport::through(access, dialer).map_err(|why| error!("{}", causes(&why)))?;
        Ok(Backend { transport, user_agent: api.user_agent().cloned() })
    }

    pub async fn forward(
        &self,
        mut request: Request<Incoming>,
        path: &str,
        peer: Option<IpAddr>,
    ) -> Result<Response<Body>, BoxError> {
        let client = is_upgrade(request.headers()).then(|| hyper::upgrade::on(&mut request));
        let (mut head, body) = request.into_parts();
        head.uri = with_query(path, head.uri.query()).parse()?;
        head.version = Version::HTTP_11;
        head.extensions.clear();
        rewrite_request_headers(&mut head.headers, peer);
        if let Some(user_agent) = &self.user_agent {
            head.headers.entry(header::USER_AGENT).or_insert(user_agent.clone());
        }
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let mut response = match client {
            Some(_) => self.transport.send_upgrade(request).await?,
            None => self.transport.send(request).await?,
        };
        *response.version_mut() = Version::HTTP_11;
        let Some(client) = client.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) else {
            remove_hop_by_hop_headers(response.headers_mut());
            return Ok(response);
        };
        let server = hyper::upgrade::on(&mut response);
        let relay = async move {
            if let (Ok(client), Ok(server)) = tokio::join!(client, server) {
                streaming::splice::serve(TokioIo::new(client), TokioIo::new(server)).await;
            }
        };
        tokio::spawn(relay.boxed());
        Ok(response.map(|_| empty_body()))
    }
}

/// Connects with this period of TCP keepalive probes, or without probes if it is zero.
fn keepalive_dialer(period: Duration) -> Dial {
    // Linux counts whole seconds, up to this limit.
    let seconds = period.as_millis().div_ceil(1000).clamp(1, 32_767) as u32;
    Arc::new(move |host, port| {
        Box::pin(async move {
            let stream = linux::tcp::connect(&host, port).await?;
            setsockopt(&stream, sockopt::KeepAlive, &!period.is_zero())?;
            setsockopt(&stream, sockopt::TcpKeepIdle, &seconds)?;
            Ok(Box::new(stream) as Box<dyn Wire>)
        })
    })
}

fn connection_options(headers: &HeaderMap) -> Vec<String> {
    let lists = headers.get_all(header::CONNECTION).iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).map(|option| option.trim().to_ascii_lowercase()).collect()
}

fn is_upgrade(headers: &HeaderMap) -> bool {
    connection_options(headers).iter().any(|option| option == "upgrade")
}

fn remove_hop_by_hop_headers(headers: &mut HeaderMap) {
    for name in connection_options(headers).iter().map(String::as_str).chain(HOP_BY_HOP_HEADERS) {
        headers.remove(name);
    }
}

/// The transport sets the host, and the length of the body, which has been read by then.
fn rewrite_request_headers(headers: &mut HeaderMap, peer: Option<IpAddr>) {
    let upgrade = headers.get(header::UPGRADE).cloned().filter(|_| is_upgrade(headers));
    remove_hop_by_hop_headers(headers);
    for name in [header::HOST, header::CONTENT_LENGTH, header::EXPECT] {
        headers.remove(name);
    }
    if let Some(protocol) = upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, protocol);
    }
    if let Some(peer) = peer {
        let earlier = headers.get_all(FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok());
        let chain: String = earlier.map(|address| format!("{address}, ")).collect();
        if let Ok(chain) = HeaderValue::from_str(&format!("{chain}{}", peer.to_canonical())) {
            headers.insert(FORWARDED_FOR, chain);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_end_to_end_headers_and_upgrades_are_forwarded() {
        for (given, expect) in [
            (
                "host=h;connection=close, X-Own;x-own=1;upgrade=a;accept=b",
                "accept=b;x-forwarded-for=10.0.0.1",
            ),
            (
                "connection=keep-alive, Upgrade;upgrade=websocket;x-forwarded-for=a",
                "connection=Upgrade;upgrade=websocket;x-forwarded-for=a, 10.0.0.1",
            ),
        ] {
            let parse = |text: &str| -> HeaderMap {
                let pairs = text.split(';').filter_map(|pair| pair.split_once('='));
                pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
            };
            let mut headers = parse(given);
            rewrite_request_headers(&mut headers, Some([10, 0, 0, 1].into()));
            assert_eq!(headers, parse(expect));
        }
    }
}
