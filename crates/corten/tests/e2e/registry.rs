//! A mock OCI registry with just enough for pulls: manifests and blobs, over HTTP or HTTPS on loopback.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use sha2::{Digest, Sha256};
use tree::json;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
/// The first byte that a client of TLS sends.
const TLS_HANDSHAKE: u8 = 0x16;

#[derive(Default)]
struct Content {
    /// By path, such as `/v2/team/app/manifests/1`: content type, digest and bytes.
    files: BTreeMap<String, (&'static str, String, Vec<u8>)>,
    /// The `Authorization` header that requests must have, if they must have one.
    authorization: Option<String>,
    /// The method and path of each request, in order.
    requests: Vec<String>,
}

/// Serves until the test process exits.
pub struct Registry {
    pub address: SocketAddr,
    content: Arc<Mutex<Content>>,
}

impl Registry {
    /// Starts an empty registry. With a user and password, it rejects all other clients.
    pub fn start(user: Option<(&str, &str)>) -> Registry {
        Registry::listen(user, None)
    }

    /// The same over TLS, for clients with a certificate. Writes `ca.pem`, `client.pem` and `client.key` into
    /// `folder`.
    pub fn start_with_tls(user: Option<(&str, &str)>, folder: &Path) -> Registry {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, "registry CA");
        let ca = rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap()).unwrap();
        let [(server, server_key), (client, client_key)] = ["127.0.0.1", "client"].map(|name| {
            let key = rcgen::KeyPair::generate().unwrap();
            (rcgen::CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &ca).unwrap(), key)
        });
        for (name, pem) in
            [("ca.pem", ca.pem()), ("client.pem", client.pem()), ("client.key", client_key.serialize_pem())]
        {
            std::fs::write(folder.join(name), pem).unwrap();
        }
        let mut roots = rustls::RootCertStore::empty();
        roots.add(ca.der().clone()).unwrap();
        let provider = Arc::new(tls::provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build().unwrap();
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(
                vec![server.der().clone()],
                PrivateKeyDer::Pkcs8(server_key.serialize_der().into()),
            )
            .unwrap();
        Registry::listen(user, Some(Arc::new(config)))
    }

    fn listen(user: Option<(&str, &str)>, tls: Option<Arc<rustls::ServerConfig>>) -> Registry {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let authorization =
            user.map(|(name, password)| format!("Basic {}", STANDARD.encode(format!("{name}:{password}"))));
        let content = Arc::new(Mutex::new(Content { authorization, ..Content::default() }));
        let registry = Registry { address: listener.local_addr().unwrap(), content: content.clone() };
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (content, tls) = (content.clone(), tls.clone());
                // Errors from a client that disconnects early are ignored.
                std::thread::spawn(move || match tls {
                    Some(tls) => serve(
                        rustls::StreamOwned::new(rustls::ServerConnection::new(tls).ok()?, stream),
                        &content,
                    ),
                    None => serve(stream, &content),
                });
            }
        });
        registry
    }

    /// Puts an image under a repository and a tag.
    pub fn push(&self, repository: &str, tag: &str, image: &oci::Image) {
        let (config, layer) = image.blobs();
        self.push_artifact(repository, tag, (CONFIG, config), (LAYER, layer));
    }

    /// Serves a plain file.
    pub fn put(&self, path: &str, bytes: Vec<u8>) {
        let mut content = self.content.lock().unwrap_or_else(PoisonError::into_inner);
        content.files.insert(path.to_owned(), ("application/octet-stream", digest(&bytes), bytes));
    }

    /// The configuration and the layer come with their media types.
    pub fn push_artifact(
        &self,
        repository: &str,
        tag: &str,
        (config_type, config): (&str, Vec<u8>),
        (layer_type, layer): (&str, Vec<u8>),
    ) {
        let part = |media: &str, bytes: &[u8]| json!({"mediaType": media, "size": bytes.len(), "digest": digest(bytes)});
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": part(config_type, &config),
            "layers": [part(layer_type, &layer)],
        });
        let manifest = manifest.to_string().into_bytes();
        let mut content = self.content.lock().unwrap_or_else(PoisonError::into_inner);
        for bytes in [config, layer] {
            let path = format!("/v2/{repository}/blobs/{}", digest(&bytes));
            content.files.insert(path, ("application/octet-stream", digest(&bytes), bytes));
        }
        for reference in [tag.to_owned(), digest(&manifest)] {
            let path = format!("/v2/{repository}/manifests/{reference}");
            content.files.insert(path, (MANIFEST, digest(&manifest), manifest.clone()));
        }
    }

    /// The requests so far.
    pub fn requests(&self) -> Vec<String> {
        self.content.lock().unwrap_or_else(PoisonError::into_inner).requests.clone()
    }
}

fn digest(bytes: &[u8]) -> String {
    let hex: String = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}

fn serve(stream: impl Read + Write, content: &Mutex<Content>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    // Newer containerd versions try TLS first on loopback, and fall back only if they get an HTTP response,
    // as from real registries. Closing the connection would fail the pull.
    if reader.fill_buf().ok()?.first() == Some(&TLS_HANDSHAKE) {
        return reader.get_mut().write_all(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n").ok();
    }
    loop {
        let mut lines = reader.by_ref().lines();
        let request = lines.next()?.ok()?;
        let mut authorization = None;
        loop {
            let line = lines.next()?.ok()?;
            match line.split_once(':') {
                Some((name, value)) if name.eq_ignore_ascii_case("authorization") => {
                    authorization = Some(value.trim().to_owned());
                }
                Some(_) => {}
                None => break,
            }
        }
        let (method, path) = request.strip_suffix(" HTTP/1.1")?.split_once(' ')?;
        // containerd names the registry that it means: `?ns=docker.io`.
        let bare = path.split('?').next()?;
        let response = {
            let mut content = content.lock().unwrap_or_else(PoisonError::into_inner);
            content.requests.push(format!("{method} {path}"));
            if content.authorization.is_some() && content.authorization != authorization {
                Err(("401 Unauthorized", "UNAUTHORIZED"))
            } else {
                content.files.get(bare).cloned().ok_or(("404 Not Found", "MANIFEST_UNKNOWN"))
            }
        };
        let (head, body) = match response {
            Ok((media, digest, bytes)) => {
                (format!("200 OK\r\nContent-Type: {media}\r\nDocker-Content-Digest: {digest}"), bytes)
            }
            Err((status, code)) => {
                let body = json!({"errors": [{"code": code, "message": code.to_lowercase()}]});
                let head = format!(
                    "{status}\r\nContent-Type: application/json\r\nWWW-Authenticate: Basic realm=\"registry\""
                );
                (head, body.to_string().into_bytes())
            }
        };
        let stream = reader.get_mut();
        write!(stream, "HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n", body.len()).ok()?;
        if method != "HEAD" {
            stream.write_all(&body).ok()?;
        }
        stream.flush().ok()?;
    }
}
