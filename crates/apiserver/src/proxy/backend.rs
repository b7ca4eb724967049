//! Forwards a request to a node or a pod, and relays the response.

use std::{net::IpAddr, sync::Arc, time::Duration};

use apimachinery::{field::quote, status::Status};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, Request, Response, StatusCode, Uri, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use streaming::{SpdyConnection, splice, websocket};

use super::node_tunnel::{PING_TIMEOUT, Tunnel};
use crate::body::Body;
use crate::connection::wire::{self, Stream};
use crate::connection::{self, Address, EgressRoute, trust::Trust};
use crate::response;
use crate::upgrade::Upgrade;

/// Size limit for a kubelet's error response.
const MAX_ERROR_BYTES: usize = 64 << 10;
/// How long a tunnel is tried alone. It may be dead, and not yet known to be.
const TUNNEL_HEAD_START: Duration = Duration::from_secs(2);

/// A request's destination: the backend's address, and the path and query there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub to: Address,
    pub path_and_query: String,
}

/// A transport to kubelets or to proxy targets.
#[derive(Clone)]
pub struct Backend {
    way: EgressRoute,
    /// `None` means plain text.
    tls: Option<Arc<rustls::ClientConfig>>,
    /// The backend is a kubelet, rather than an arbitrary proxy target.
    kubelet: bool,
    /// If not empty, these addresses are dialed, and the host name is not resolved.
    checked: Vec<IpAddr>,
    /// Preferred to dialing.
    tunnel: Option<Tunnel>,
    /// If set, a kubelet with the certificate of another node is refused.
    node: Option<String>,
}

impl Backend {
    /// `tls` trusts the CA of the kubelets' serving certificates and presents the API server's client
    /// certificate (through a resolver, if that is rotated).
    pub fn new(way: EgressRoute, tls: Arc<rustls::ClientConfig>) -> Self {
        let mut tls = Arc::unwrap_or_clone(tls);
        // A resumed session keeps its original certificates, which may have been rotated or never verified.
        tls.resumption = rustls::client::Resumption::disabled();
        Self { way, tls: Some(Arc::new(tls)), kubelet: true, checked: Vec::new(), tunnel: None, node: None }
    }

    /// A copy for one node, with its tunnel if it has one. Without `node`, only the address is verified.
    pub(crate) fn for_node(&self, node: Option<&str>, tunnel: Option<Tunnel>) -> Self {
        Self { tunnel, node: node.map(str::to_owned), ..self.clone() }
    }

    /// A copy that skips certificate verification, so that logs can be read from a node whose certificate has
    /// expired (KEP-1295).
    pub fn unverified(&self) -> Self {
        let tls = self.tls.as_deref().cloned().map(|mut tls| {
            tls.dangerous().set_certificate_verifier(crate::connection::trust::insecure_verifier());
            Arc::new(tls)
        });
        Self { tls, node: None, ..self.clone() }
    }

    /// A transport for pods and other proxy targets, whose certificates are not verified.
    ///
    /// # Errors
    /// 500 if TLS cannot be set up.
    pub fn proxy(way: EgressRoute, tls: bool) -> Result<Self, Status> {
        let config = || Trust { skip_verification: true, ..Trust::default() }.config(&[]).map(Arc::new);
        let tls = tls.then(config).transpose().map_err(Status::internal)?;
        Ok(Self { way, tls, kubelet: false, checked: Vec::new(), tunnel: None, node: None })
    }

    /// Pins the addresses that were checked, since a second lookup may return others (CVE-2020-8562).
    pub(crate) fn pinned_to(self, checked: Vec<IpAddr>) -> Self {
        Self { checked, ..self }
    }

    /// Forwards the request, and returns the backend's response. If the backend switches protocols, so does
    /// the response, and a task copies bytes in both directions until either side closes.
    pub async fn forward(&self, route: &Route, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        let client_upgrade = is_upgrade(request.headers()).then(|| Upgrade::of(request.extensions_mut()));
        let uri: Uri = route
            .path_and_query
            .parse()
            .map_err(|e| Status::internal(format_args!("invalid URL for the node: {e}")))?;
        let (mut parts, body) = request.into_parts();
        parts.uri = uri;
        parts.version = http::Version::HTTP_11;
        parts.extensions.clear();
        clean_request(&mut parts.headers, client_upgrade.is_some());
        if self.kubelet
            && let Ok(host) = route.authority().parse()
        {
            parts.headers.insert(header::HOST, host);
        }
        let request = Request::from_parts(parts, body);
        let sent = self.send(route, request).await;
        let mut response = sent.map_err(|what| self.unreachable(route, client_upgrade.is_some(), &what))?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            if client_upgrade.is_some() && response.status().as_u16() < 400 {
                let code = response.status().as_u16();
                return Err(Status::failure(
                    500,
                    "",
                    format!("invalid upgrade response: status code {code}"),
                ));
            }
            clean_response(response.headers_mut());
            return Ok(response.map(|b| b.map_err(Into::into).boxed_unsync()));
        }
        let Some(client_upgrade) = client_upgrade else {
            return Err(Status::internal("the node switched protocols without an upgrade request"));
        };
        let node_upgrade = hyper::upgrade::on(&mut response);
        tasks::spawn(async move {
            let node = async { node_upgrade.await.map_err(std::io::Error::other) };
            let (client, node) = match tokio::try_join!(client_upgrade.connection(), node) {
                Ok(both) => both,
                Err(error) => return tracing::debug!(%error, "switching protocols"),
            };
            splice::serve(client, TokioIo::new(node)).await;
        });
        Ok(response.map(|_| crate::body::body(Bytes::new())))
    }

    /// Like upstream's proxies, returns the transport's error unchanged.
    fn unreachable(&self, route: &Route, upgrade: bool, what: &str) -> Status {
        match (upgrade, self.kubelet) {
            (true, _) => Status::failure(500, "", format!("error dialing backend: {what}")),
            (false, true) => Status::failure(500, "", format!("Get {}: {what}", quote(&route.url()))),
            (false, false) => Status::service_unavailable(format!("error trying to reach service: {what}")),
        }
    }

    /// Asks a kubelet to upgrade to SPDY/3.1, offering `protocols` in order of preference.
    ///
    /// # Errors
    /// The transport's error.
    pub(crate) async fn ask_for_spdy(
        &self,
        route: &Route,
        protocols: &[&str],
    ) -> Result<Response<Incoming>, String> {
        let mut request = Request::post(&route.path_and_query)
            .header(header::HOST, route.authority())
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, streaming::SPDY)
            .header(header::CONTENT_LENGTH, 0);
        for protocol in protocols {
            request = request.header(streaming::PROTOCOL_VERSION, *protocol);
        }
        let request = request.body(crate::body::body(Bytes::new())).map_err(|e| e.to_string())?;
        self.send(route, request).await
    }

    /// Opens a SPDY connection to a kubelet.
    ///
    /// # Errors
    /// 500, in upstream's wording.
    pub(crate) async fn dial_spdy(
        &self,
        route: &Route,
        protocols: &[&str],
    ) -> Result<SpdyConnection<TokioIo<hyper::upgrade::Upgraded>>, Status> {
        let response = self.ask_for_spdy(route, protocols).await.map_err(|what| {
            let url = quote(&route.url());
            Status::internal(format_args!("error sending request: Post {url}: {what}"))
        })?;
        if !has_switched(&response) {
            let body = response.into_body().map_err(Into::into).boxed_unsync();
            let body = response::read(body, MAX_ERROR_BYTES).await.unwrap_or_default();
            let why = streaming::upgrade_error(&body);
            return Err(Status::internal(format_args!("unable to upgrade connection: {why}")));
        }
        let protocol = response.headers().get(streaming::PROTOCOL_VERSION).and_then(|v| v.to_str().ok());
        let protocol = protocol.map(str::to_owned);
        let io = hyper::upgrade::on(response).await;
        let io = io.map_err(|e| Status::internal(format_args!("unable to upgrade connection: {e}")))?;
        Ok(SpdyConnection { io: TokioIo::new(io), protocol })
    }

    /// Sends one request on a dedicated connection.
    async fn send(&self, route: &Route, request: Request<Body>) -> Result<Response<Incoming>, String> {
        let mut stream = self.connect(&route.to).await?;
        if let Some(tls) = &self.tls {
            let secured = wire::secure(stream, tls.clone(), &route.to.host).await?;
            if let Some(node) = &self.node
                && let Some([certificate, ..]) = secured.get_ref().1.peer_certificates()
            {
                check_node_name(certificate, node)?;
            }
            stream = Box::new(secured);
        }
        connection::send_once_on(stream, None, request).await
    }

    async fn connect(&self, to: &Address) -> Result<Stream, String> {
        let Some(tunnel) = &self.tunnel else { return self.dial(to).await };
        let late_dial = async {
            tokio::time::sleep(TUNNEL_HEAD_START).await;
            // A refusal says nothing about the tunnel, which may only be slow.
            let refused = match self.dial(to).await {
                Ok(stream) => return Ok(stream),
                Err(refused) => refused,
            };
            tokio::time::sleep(PING_TIMEOUT).await;
            Err(refused)
        };
        let error = tokio::select! {
            biased;
            opened = tunnel.connect() => match opened {
                Ok(stream) => return Ok(stream),
                Err(error) => error,
            },
            dialed = late_dial => return dialed.map_err(|why| format!("{why}; the node's tunnel is silent")),
        };
        self.dial(to).await.map_err(|why| format!("{why}; through the node's tunnel: {error}"))
    }

    async fn dial(&self, to: &Address) -> Result<Stream, String> {
        let Some((last, others)) = self.checked.split_last() else { return self.way.connect(to).await };
        let at = |ip: &IpAddr| Address { host: ip.to_string(), port: to.port };
        for ip in others {
            if let Ok(stream) = self.way.connect(&at(ip)).await {
                return Ok(stream);
            }
        }
        self.way.connect(&at(last)).await
    }
}

/// An address passes from node to node, while the certificates for it stay valid (KEP-4872). A certificate that names
/// no node is not from the kubelets' signer.
fn check_node_name(certificate: &[u8], node: &str) -> Result<(), String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|error| error.to_string())?;
    let names = parsed.subject().iter_common_name().filter_map(|name| name.as_str().ok());
    let other = names.filter_map(|name| name.strip_prefix("system:node:")).find(|name| *name != node);
    other.map_or(Ok(()), |other| {
        Err(format!("the kubelet at this address is that of node {other}, not {node}"))
    })
}

/// Whether a response has switched to SPDY.
pub(crate) fn has_switched<B>(response: &Response<B>) -> bool {
    let header = |name: HeaderName| {
        let value = response.headers().get(name).and_then(|v| v.to_str().ok());
        value.unwrap_or_default().to_ascii_lowercase()
    };
    response.status() == StatusCode::SWITCHING_PROTOCOLS
        && header(header::CONNECTION).contains("upgrade")
        && header(header::UPGRADE).contains("spdy/3.1")
}

impl Route {
    /// `host:port` as in a URL.
    pub fn authority(&self) -> String {
        self.to.authority()
    }

    /// The URL for error messages.
    fn url(&self) -> String {
        format!("https://{}{}", self.authority(), self.path_and_query)
    }
}

/// Whether the headers have `Connection: Upgrade`, in any spelling.
pub fn is_upgrade(headers: &HeaderMap) -> bool {
    headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|v| v.to_str().ok())
        .flat_map(|v| v.split(','))
        .any(|token| token.trim().eq_ignore_ascii_case("upgrade"))
}

/// Removes the client's identity and the hop-by-hop headers.
pub(crate) fn clean_request(headers: &mut HeaderMap, upgrade: bool) {
    let private: Vec<HeaderName> = headers
        .keys()
        .filter(|name| name.as_str().starts_with("impersonate-") || name.as_str().starts_with("x-remote-"))
        .cloned()
        .collect();
    for name in private {
        headers.remove(name);
    }
    headers.remove(header::AUTHORIZATION);
    headers.remove(header::PROXY_AUTHORIZATION);
    // A browser sends its token as a WebSocket subprotocol.
    if headers.contains_key(header::SEC_WEBSOCKET_PROTOCOL) {
        let protocols = websocket::protocols(headers).join(", ");
        headers.remove(header::SEC_WEBSOCKET_PROTOCOL);
        if let (false, Ok(protocols)) = (protocols.is_empty(), protocols.parse()) {
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, protocols);
        }
    }
    if !upgrade {
        hop_by_hop(headers);
        headers.remove(header::UPGRADE);
    }
}

/// Removes the hop-by-hop headers that `Connection` names. This runs before the server adds its own headers,
/// so that a client cannot have those removed.
pub(crate) fn remove_named(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = headers
        .get_all(header::CONNECTION)
        .iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','))
        .filter_map(|name| HeaderName::from_bytes(name.trim_ascii()).ok())
        // Go does not treat `Host` as a header, and HTTP/1.1 requires it.
        .filter(|name| *name != header::HOST)
        .collect();
    for name in named {
        headers.remove(name);
    }
}

pub(crate) fn clean_response(headers: &mut HeaderMap) {
    remove_named(headers);
    hop_by_hop(headers);
    // A proxied backend must not set CORS policy for the API server.
    for name in ["origin", "credentials", "headers", "methods"] {
        headers.remove(format!("access-control-allow-{name}"));
    }
}

fn hop_by_hop(headers: &mut HeaderMap) {
    for name in [header::CONNECTION, header::TRANSFER_ENCODING, header::TE, header::TRAILER] {
        headers.remove(name);
    }
    headers.remove(HeaderName::from_static("keep-alive"));
    headers.remove(HeaderName::from_static("proxy-connection"));
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_name_that_was_checked_is_not_looked_up_again() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = Address { host: "node.invalid".into(), port: listener.local_addr().unwrap().port() };
        // Nothing listens on the first address.
        let checked = vec!["::1".parse().unwrap(), "127.0.0.1".parse().unwrap()];
        let backend = Backend::proxy(EgressRoute::Direct, false).unwrap().pinned_to(checked);
        assert_eq!(backend.connect(&to).await.err(), None);
    }

    #[tokio::test]
    async fn a_node_that_has_the_address_of_another_does_not_get_its_requests() {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, "system:node:a");
        let certificate = params.self_signed(&key).unwrap();
        let server = rustls::ServerConfig::builder_with_provider(connection::trust::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key.serialize_der().try_into().unwrap());
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(server.unwrap()));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = Address { host: "127.0.0.1".into(), port: listener.local_addr().unwrap().port() };
        let (route, ca) = (Route { to, path_and_query: "/pods".into() }, certificate.pem());
        let trust = Trust { authorities: ca.as_bytes(), ..Trust::default() };
        let kubelets = Backend::new(EgressRoute::Direct, Arc::new(trust.config(&[]).unwrap()));
        for (backend, is_served) in [
            (kubelets.for_node(Some("a"), None), true),
            (kubelets.for_node(Some("b"), None), false),
            (kubelets.for_node(Some("b"), None).unverified(), true),
            (kubelets.for_node(None, None), true),
        ] {
            let kubelet = async {
                let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await.ok()?;
                stream.read_u8().await.ok()?;
                stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
                stream.flush().await.unwrap();
                Some(stream)
            };
            let request = Request::new(crate::body::body(Bytes::new()));
            let (received, sent) = tokio::join!(kubelet, backend.send(&route, request));
            let refusal = (!is_served).then_some("the kubelet at this address is that of node a, not b");
            assert_eq!((received.is_some(), sent.err().as_deref()), (is_served, refusal));
        }
    }

    #[test]
    fn a_response_loses_the_headers_that_connection_names() {
        let mut headers = HeaderMap::new();
        for (name, value) in
            [("connection", "close, X-A ,"), ("connection", "x-b"), ("x-a", "1"), ("x-b", "2"), ("x-c", "3")]
        {
            headers.append(name, http::HeaderValue::from_static(value));
        }
        clean_response(&mut headers);
        assert_eq!(headers.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["x-c"]);
    }
}
