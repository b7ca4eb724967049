//! A small HTTP client. It opens one connection per request, and tries the endpoints in order.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd::boxed_stream::BoxedStream;
use etcd::v2::error;
use http::{Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{BAD_CONNECTION, Failure, SERVER_ERROR};

pub(super) struct Client {
    pub endpoints: Vec<Uri>,
    tls: Option<TlsConnector>,
    /// The timeout for the response headers.
    pub timeout: Duration,
}

pub(super) struct HttpResponse {
    pub status: StatusCode,
    pub body: Bytes,
    /// `X-Etcd-Index`.
    pub index: u64,
}

/// No endpoint responded. Holds each endpoint's error.
pub(super) struct EndpointErrors(pub Vec<String>);

impl From<EndpointErrors> for Failure {
    fn from(unavailable: EndpointErrors) -> Self {
        let reasons =
            || unavailable.0.iter().enumerate().map(|(at, reason)| format!("error #{at}: {reason}\n"));
        let short: String = reasons().map(|reason| format!("; {reason}")).collect();
        let long: String = reasons().collect();
        let text = format!("client: etcd cluster is unavailable or misconfigured{short}\n{long}");
        Failure { text, code: SERVER_ERROR }
    }
}

impl Client {
    pub(super) fn new(endpoints: &str, files: [&str; 3], timeout: Duration) -> Result<Client, Failure> {
        let parse = |text: &str| {
            let parsed =
                text.parse::<Uri>().ok().filter(|uri| uri.scheme().is_some() && uri.host().is_some());
            parsed.ok_or_else(|| Failure { text: format!("{text:?} is not a URL"), code: 1 })
        };
        let endpoints = endpoints.split(',').map(parse).collect::<Result<Vec<_>, _>>()?;
        let secure = endpoints.iter().any(|uri| uri.scheme_str() == Some("https"));
        let tls = if secure { Some(connector(files)?) } else { None };
        Ok(Client { endpoints, tls, timeout })
    }

    /// Sends a request to each endpoint in turn, until one responds.
    pub(super) async fn ask(
        &self,
        method: Method,
        path: &str,
        kind: &'static str,
        body: String,
    ) -> Result<HttpResponse, EndpointErrors> {
        let mut reasons = Vec::new();
        for endpoint in &self.endpoints {
            let request = (method.clone(), path, kind, body.clone());
            match tokio::time::timeout(self.timeout, self.ask_one(endpoint, request)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(reason)) => reasons.push(reason),
                Err(_) => reasons.push("context deadline exceeded".into()),
            }
        }
        Err(EndpointErrors(reasons))
    }

    /// Reads from one endpoint.
    pub(super) async fn ask_at(&self, endpoint: &Uri, path: &str) -> Result<HttpResponse, String> {
        let request = (Method::GET, path, "", String::new());
        let late = |_| Err("context deadline exceeded".into());
        tokio::time::timeout(self.timeout, self.ask_one(endpoint, request)).await.unwrap_or_else(late)
    }

    async fn ask_one(
        &self,
        endpoint: &Uri,
        (method, path, kind, body): (Method, &str, &'static str, String),
    ) -> Result<HttpResponse, String> {
        let secure = endpoint.scheme_str() == Some("https");
        let host = endpoint.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = endpoint.port_u16().unwrap_or(if secure { 443 } else { 80 });
        let connected = TcpStream::connect((host, port)).await;
        let stream =
            connected.map_err(|error| format!("dial tcp {host}:{port}: connect: {}", reason(&error)))?;
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, format!("{}:{port}", endpoint.host().unwrap_or_default()))
            .header(header::CONTENT_TYPE, kind)
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| error.to_string())?;
        match &self.tls {
            Some(tls) if secure => {
                let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
                let stream = tls.connect(name, stream).await.map_err(|error| error.to_string())?;
                send(Box::new(stream), request).await
            }
            _ => send(Box::new(stream), request).await,
        }
        .map_err(|error| error.to_string())
    }
}

async fn send(stream: BoxedStream, request: Request<Full<Bytes>>) -> Result<HttpResponse, hyper::Error> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let talk = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        let index =
            response.headers().get("x-etcd-index").and_then(|index| index.to_str().ok()?.parse().ok());
        let body = response.into_body().collect().await?.to_bytes();
        Ok(HttpResponse { status, body, index: index.unwrap_or(0) })
    };
    // The connection makes progress only while it is polled.
    let mut connection = std::pin::pin!(connection);
    let mut talk = std::pin::pin!(talk);
    tokio::select! {
        biased;
        result = &mut talk => result,
        ended = &mut connection => match ended {
            // The connection has read everything, so the buffered response can be consumed.
            Ok(()) => talk.await,
            Err(error) => Err(error),
        },
    }
}

/// Formats an OS error as Go does.
fn reason(error: &std::io::Error) -> String {
    error.to_string().split(" (os error").next().unwrap_or_default().to_lowercase()
}

fn connector([ca, cert, key]: [&str; 3]) -> Result<TlsConnector, Failure> {
    let fail = |text: String| Failure { text, code: BAD_CONNECTION };
    let certificates = |path: &str| {
        let found: Result<Vec<_>, _> =
            CertificateDer::pem_file_iter(Path::new(path)).and_then(Iterator::collect);
        found.map_err(|error| fail(format!("reading {path}: {error}")))
    };
    if ca.is_empty() {
        return Err(fail("--ca-file is required for https endpoints".into()));
    }
    let verifier = tls::server_verifier(certificates(ca)?);
    let provider = Arc::new(tls::provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder
        .map_err(|error| fail(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let config = if cert.is_empty() && key.is_empty() {
        builder.with_no_client_auth()
    } else {
        let key =
            PrivateKeyDer::from_pem_file(key).map_err(|error| fail(format!("reading {key}: {error}")))?;
        let shown = tls::cert_resolver(certificates(cert)?, &key);
        builder.with_client_cert_resolver(shown.map_err(|error| fail(format!("using {cert}: {error}")))?)
    };
    Ok(Arc::new(config).into())
}

impl HttpResponse {
    /// The server's error, formatted as upstream's client prints it.
    pub(super) fn failure(&self) -> Failure {
        let text = match serde_json::from_slice::<error::Error>(&self.body) {
            Ok(error) => {
                format!("{}: {} ({}) [{}]", error.error_code, error.message, error.cause, error.index)
            }
            Err(_) => match serde_json::from_slice::<serde_json::Value>(&self.body) {
                Ok(message) => message["message"].as_str().unwrap_or_default().to_owned(),
                // The v2 API's own 404 is JSON.
                Err(_) if self.status == StatusCode::NOT_FOUND => {
                    "the server does not serve the v2 API: start it with --enable-v2, or unset ETCDCTL_API to use v3".into()
                }
                Err(_) => "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint.".into(),
            },
        };
        Failure { text, code: SERVER_ERROR }
    }
}
