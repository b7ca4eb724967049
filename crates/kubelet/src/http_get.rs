//! The HTTP GET client for probes and lifecycle hooks. It uses HTTP/1.1, accepts any certificate, and opens a
//! new connection for each request.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use api::core::v1::{Container, HTTPGetAction};
use api::intstr::IntOrString;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use tls::InsecureServerVerifier;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use url::{Position, Url};

/// The maximum number of response body bytes that are read.
const MAX_BODY: usize = 10 << 10;
const MAX_REDIRECTS: usize = 10;

/// The URL and headers of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub https: bool,
    pub host: String,
    pub port: u16,
    /// The path, including the query.
    pub path: String,
    pub headers: Vec<(String, String)>,
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpResponse {
    pub status: u16,
    pub location: Option<String>,
    pub body: String,
}

/// Resolves a port number, or the name of a container port.
pub fn port(port: &IntOrString, container: &Container) -> Result<u16, String> {
    let number = match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => {
            let named = container.ports.iter().flatten().find(|p| p.name.as_deref() == Some(name));
            match named {
                Some(p) => Some(p.container_port),
                None => name.parse().ok(),
            }
        }
    };
    match number.and_then(|n| u16::try_from(n).ok()).filter(|n| *n > 0) {
        Some(number) => Ok(number),
        None => Err(format!(
            "invalid port number: {}",
            match port {
                IntOrString::Int(n) => n.to_string(),
                IntOrString::String(s) => s.clone(),
            }
        )),
    }
}

/// Builds the request for an `httpGet` action. `agent` is `probe` or `lifecycle`.
pub fn target(
    action: &HTTPGetAction,
    container: &Container,
    pod_ip: &str,
    agent: &str,
) -> Result<Target, String> {
    let host = action.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(pod_ip);
    let mut headers: Vec<(String, String)> =
        action.http_headers.iter().flatten().map(|h| (h.name.clone(), h.value.clone())).collect();
    let has =
        |headers: &[(String, String)], name: &str| headers.iter().any(|(n, _)| n.eq_ignore_ascii_case(name));
    if !has(&headers, "user-agent") {
        headers.push(("User-Agent".into(), format!("kube-{agent}/{}", apimachinery::version::RELEASE)));
    }
    if !has(&headers, "accept") {
        headers.push(("Accept".into(), "*/*".into()));
    }
    headers.retain(|(name, value)| !(name.eq_ignore_ascii_case("accept") && value.is_empty()));
    let path = escaped(action.path.as_deref().unwrap_or("/"));
    Ok(Target {
        https: action.scheme.as_deref() == Some("HTTPS"),
        host: host.to_owned(),
        port: port(&action.port, container)?,
        path: if path.starts_with('/') { path } else { format!("/{path}") },
        headers,
    })
}

impl Target {
    pub fn url(&self) -> String {
        let scheme = if self.https { "https" } else { "http" };
        format!("{scheme}://{}{}", self.authority(), self.path)
    }

    fn authority(&self) -> String {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        format!("{host}:{}", self.port)
    }

    /// The target of a redirect, if it stays at the same host.
    fn redirected(&self, location: &str) -> Option<Target> {
        let from = Url::parse(&self.url()).ok()?;
        let to = from.join(location).ok().filter(|to| to.host() == from.host())?;
        let path = escaped(&to[Position::BeforePath..Position::AfterQuery]);
        Some(Target {
            https: to.scheme() == "https",
            port: to.port_or_known_default()?,
            path,
            ..self.clone()
        })
    }
}

/// Percent-encodes the characters that are not allowed in a request line.
fn escaped(path: &str) -> String {
    apimachinery::percent::encode(
        path.as_bytes(),
        const { &apimachinery::percent::all_except(br"!#$%&'()*+,-./:;=?@[\]^_{|}~") },
    )
}

/// A failed request. Its text appears in the probe's event.
#[derive(Debug, thiserror::Error)]
#[error("Get {url:?}: {cause}")]
pub struct Error {
    url: String,
    cause: Cause,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Cause {
    #[error("the server does not speak TLS")]
    NoTls,
    #[error("stopped after {MAX_REDIRECTS} redirects")]
    Redirects,
    #[error("{0}")]
    Other(String),
}

/// Like [`get`], but retries over plain HTTP without credentials if the server does not speak TLS.
/// `fell_back` is called if the retry succeeds. Kubelets before 1.26 called every hook over plain HTTP.
pub async fn get_or_plain(mut target: Target, fell_back: impl FnOnce()) -> Result<HttpResponse, Error> {
    match get(target.clone()).await {
        Err(error) if error.cause == Cause::NoTls => {
            target.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("authorization"));
            get(Target { https: false, ..target }).await.inspect(|_| fell_back()).or(Err(error))
        }
        result => result,
    }
}

/// Sends the request, and follows redirects within the host. There is no timeout.
pub async fn get(mut target: Target) -> Result<HttpResponse, Error> {
    for _ in 0..=MAX_REDIRECTS {
        let response = exchange(&target).await.map_err(|cause| Error { url: target.url(), cause })?;
        let location = response.location.as_deref().filter(|_| (300..400).contains(&response.status));
        match location.and_then(|location| target.redirected(location)) {
            Some(next) => target = next,
            None => return Ok(response),
        }
    }
    Err(Error { url: target.url(), cause: Cause::Redirects })
}

async fn exchange(target: &Target) -> Result<HttpResponse, Cause> {
    let address = target.authority();
    let stream = TcpStream::connect((target.host.as_str(), target.port))
        .await
        .map_err(|e| Cause::Other(format!("dial tcp {address}: connect: {}", go_error(&e))))?;
    if target.https {
        let name = rustls::pki_types::ServerName::try_from(target.host.clone())
            .map_err(|e| Cause::Other(e.to_string()))?;
        let stream = TlsConnector::from(any_certificate()).connect(name, stream).await.map_err(tls_error)?;
        send(target, stream).await.map_err(Cause::Other)
    } else {
        send(target, stream).await.map_err(Cause::Other)
    }
}

fn tls_error(error: std::io::Error) -> Cause {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => Cause::NoTls,
        _ => Cause::Other(error.to_string()),
    }
}

/// Formats the error as Go does.
pub fn go_error(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => "connection refused".into(),
        std::io::ErrorKind::HostUnreachable => "no route to host".into(),
        std::io::ErrorKind::NetworkUnreachable => "network is unreachable".into(),
        _ => error.to_string(),
    }
}

/// A reader that is pending at its first poll, so that hyper writes the request first. hyper rejects a
/// response that arrives before the request, as that of `nc -l` does.
struct DeferredReader<R> {
    reader: R,
    was_polled: bool,
}

impl<R: AsyncRead + Unpin> AsyncRead for DeferredReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        if std::mem::replace(&mut self.was_polled, true) {
            return Pin::new(&mut self.reader).poll_read(cx, into);
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

async fn send(target: &Target, io: impl AsyncRead + AsyncWrite) -> Result<HttpResponse, String> {
    let (reader, writer) = tokio::io::split(io);
    let (mut sender, connection) = hyper::client::conn::http1::Builder::new()
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .handshake(TokioIo::new(tokio::io::join(DeferredReader { reader, was_polled: false }, writer)))
        .await
        .map_err(|e| e.to_string())?;
    // The connection is driven here, and closed with the response.
    let request = async {
        let mut builder = http::Request::get(&target.path);
        let own_host = target.headers.iter().find(|(n, _)| n.eq_ignore_ascii_case("host"));
        builder = builder.header("Host", own_host.map_or_else(|| target.authority(), |(_, v)| v.clone()));
        for (name, value) in target.headers.iter().filter(|(n, _)| !n.eq_ignore_ascii_case("host")) {
            builder = builder.header(name, value.as_bytes());
        }
        let request =
            builder.header("Connection", "close").body(Empty::<Bytes>::new()).map_err(|e| e.to_string())?;
        let response = sender.send_request(request).await.map_err(|e| e.to_string())?;
        let status = response.status().as_u16();
        let location =
            response.headers().get(http::header::LOCATION).and_then(|l| l.to_str().ok()).map(str::to_owned);
        let body = Limited::new(response.into_body(), MAX_BODY).collect().await;
        let body = body.map(|b| String::from_utf8_lossy(&b.to_bytes()).into_owned()).unwrap_or_default();
        Ok(HttpResponse { status, location, body })
    };
    tokio::pin!(connection);
    tokio::pin!(request);
    let mut open = true;
    loop {
        tokio::select! {
            biased;
            result = &mut request => return result,
            _ = &mut connection, if open => open = false,
        }
    }
}

/// Probes check that a server responds, not its identity. Upstream does not verify certificates either.
fn any_certificate() -> Arc<rustls::ClientConfig> {
    static CONFIG: OnceLock<Arc<rustls::ClientConfig>> = OnceLock::new();
    CONFIG
        .get_or_init(|| {
            let provider = Arc::new(tls::provider());
            let verifier =
                Arc::new(InsecureServerVerifier { algorithms: provider.signature_verification_algorithms });
            let config = rustls::ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .expect("the provider has cipher suites for TLS 1.2 and 1.3")
                .dangerous()
                .with_custom_certificate_verifier(verifier)
                .with_no_client_auth();
            Arc::new(config)
        })
        .clone()
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn a_response_may_come_before_its_request() {
        let (ours, mut theirs) = tokio::io::duplex(1000);
        theirs.write_all(b"HTTP/1.1 200 OK\r\n\r\nok").await.expect("write");
        theirs.shutdown().await.expect("shutdown");
        let target =
            Target { https: false, host: "h".into(), port: 1, path: "/".into(), headers: Vec::new() };
        assert_eq!(send(&target, ours).await.expect("a response").body, "ok");
    }

    #[tokio::test]
    async fn a_hook_does_without_tls_and_then_without_credentials() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut echo = b"HTTP/1.0 200 OK\r\n\r\n".to_vec();
                echo.reserve(8192);
                stream.read_buf(&mut echo).await.unwrap();
                stream.write_all(&echo).await.unwrap();
            }
        });
        let headers = vec![("Authorization".into(), "secret".into()), ("X".into(), "kept".into())];
        let target = Target { https: true, host: "127.0.0.1".into(), port, path: "/".into(), headers };
        assert_eq!(get(target.clone()).await.unwrap_err().cause, Cause::NoTls);
        let mut is_reported = false;
        let body = get_or_plain(target, || is_reported = true).await.unwrap().body;
        assert!(is_reported && body.contains("kept") && !body.contains("secret"), "{body}");
    }
}
