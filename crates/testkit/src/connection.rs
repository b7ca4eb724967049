//! An HTTP/2 connection over TLS to an API server, with the administrator's certificate of its data
//! directory.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tree::Value;

/// Large enough that a LIST of thousands of objects never waits for flow control.
const WINDOW: u32 = 8 << 20;

/// An API server on loopback, and the client's credentials.
#[derive(Clone)]
pub struct Target {
    address: SocketAddr,
    tls: Arc<rustls::ClientConfig>,
}

impl Target {
    /// Reads `ca.crt`, `admin.crt` and `admin.key` of the directory `pki`.
    pub fn new(address: SocketAddr, pki: &Path) -> Result<Target> {
        if !address.ip().is_loopback() {
            bail!("{address} is not on this machine");
        }
        let mut roots = rustls::RootCertStore::empty();
        for certificate in certificates(&pki.join("ca.crt"))? {
            roots.add(certificate).context("loading the cluster's CA")?;
        }
        let key_path = pki.join("admin.key");
        let key = PrivateKeyDer::from_pem_file(&key_path)
            .with_context(|| format!("reading {}", key_path.display()))?;
        let provider = Arc::new(tls::provider());
        let mut tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(certificates(&pki.join("admin.crt"))?, key)
            .context("loading the administrator's certificate")?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Target { address, tls: Arc::new(tls) })
    }

    /// Opens a connection. Its task runs until the last handle is dropped.
    pub async fn connect(&self) -> Result<Connection> {
        let stream = TcpStream::connect(self.address).await.context("connecting to the API server")?;
        stream.set_nodelay(true)?;
        let name = ServerName::from(self.address.ip());
        let stream = TlsConnector::from(self.tls.clone()).connect(name, stream).await.context("TLS")?;
        let (sender, carrier) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(WINDOW)
            .handshake(TokioIo::new(stream))
            .await
            .context("HTTP/2")?;
        // Connection errors surface in its requests.
        let sender = http_plumbing::client::Sender::spawn(sender, carrier);
        Ok(Connection { sender, authority: self.address.to_string() })
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect)
        .with_context(|| format!("reading {}", path.display()))
}

/// A response format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Form {
    Json,
    Protobuf,
    /// `PartialObjectMetadata` in JSON, for a list or a single object.
    Metadata,
    /// `Table` in JSON, as kubectl asks for it.
    Table,
}

impl Form {
    /// The value of the `Accept` header.
    pub fn accept(self) -> &'static str {
        match self {
            Form::Json => JSON,
            Form::Protobuf => "application/vnd.kubernetes.protobuf",
            Form::Metadata => "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
            Form::Table => "application/json;as=Table;g=meta.k8s.io;v=v1",
        }
    }
}

const JSON: &str = "application/json";

/// A request, without its server.
#[derive(Clone, Debug)]
pub struct ApiRequest {
    pub method: Method,
    pub path: String,
    pub accept: &'static str,
    pub content_type: &'static str,
    pub body: Bytes,
}

impl ApiRequest {
    /// A request that sends and accepts JSON.
    pub fn new(method: Method, path: impl Into<String>, body: impl Into<Bytes>) -> ApiRequest {
        ApiRequest { method, path: path.into(), accept: JSON, content_type: JSON, body: body.into() }
    }

    pub fn get(path: impl Into<String>) -> ApiRequest {
        ApiRequest::new(Method::GET, path, Bytes::new())
    }
}

/// A cheap handle on one connection.
#[derive(Clone)]
pub struct Connection {
    sender: http_plumbing::client::Http2<Full<Bytes>>,
    authority: String,
}

impl Connection {
    /// Sends a request and returns before the response body is read. A status other than 2xx is an error with
    /// the body's text.
    pub async fn send(&mut self, ask: ApiRequest) -> Result<Response<Incoming>> {
        let ApiRequest { method, path, accept, content_type, body } = ask;
        let mut request = Request::builder()
            .method(&method)
            .uri(format!("https://{}{path}", self.authority))
            .header(header::USER_AGENT, "load/1")
            .header(header::ACCEPT, accept);
        if !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, content_type);
        }
        let result = self.sender.send(request.body(Full::new(body))?).await;
        let result = result.map_err(|failure| anyhow::Error::from_boxed(failure.error))?;
        if !result.status().is_success() {
            let status = result.status();
            let text = result.into_body().collect().await?.to_bytes();
            bail!("{method} {path}: {status}: {}", String::from_utf8_lossy(&text));
        }
        Ok(result)
    }

    /// [`Connection::send`] in JSON.
    pub async fn open(&mut self, method: Method, path: &str, body: Bytes) -> Result<Response<Incoming>> {
        self.send(ApiRequest::new(method, path, body)).await
    }

    /// Sends a request, and reads and discards the response body.
    ///
    /// # Returns
    /// The length of the body in bytes.
    pub async fn exchange(&mut self, ask: ApiRequest) -> Result<usize> {
        let mut response = self.send(ask).await?.into_body();
        let mut length = 0;
        while let Some(frame) = response.frame().await {
            length += frame?.data_ref().map_or(0, Bytes::len);
        }
        Ok(length)
    }

    /// [`Connection::exchange`] in JSON.
    pub async fn drain(&mut self, method: Method, path: &str, body: Bytes) -> Result<usize> {
        self.exchange(ApiRequest::new(method, path, body)).await
    }

    /// Sends a request and reads the response as text.
    pub async fn text(&mut self, ask: ApiRequest) -> Result<String> {
        let response = self.send(ask).await?.into_body().collect().await?.to_bytes();
        Ok(String::from_utf8_lossy(&response).into_owned())
    }

    /// Sends a request and reads the response as JSON.
    pub async fn json(&mut self, method: Method, path: &str, body: Bytes) -> Result<Value> {
        let response = self.open(method, path, body).await?.into_body().collect().await?.to_bytes();
        serde_json::from_slice(&response).with_context(|| format!("decoding the response to {path}"))
    }

    /// Whether `/readyz` returns 200.
    pub async fn is_ready(&mut self) -> bool {
        let response = self.open(Method::GET, "/readyz", Bytes::new()).await;
        response.is_ok_and(|response| response.status() == StatusCode::OK)
    }

    /// Creates a namespace unless it exists.
    pub async fn namespace(&mut self, name: &str) -> Result<()> {
        if self.json(Method::GET, &format!("/api/v1/namespaces/{name}"), Bytes::new()).await.is_ok() {
            return Ok(());
        }
        let body = tree::json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        self.drain(Method::POST, "/api/v1/namespaces", Bytes::from(body.to_string())).await?;
        Ok(())
    }
}
