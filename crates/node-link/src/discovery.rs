//! How a joining machine gets the cluster CA from its hash. The API server sends the CA certificate in every
//! TLS handshake, so this takes no request, and works with `--anonymous-auth=false`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use go_compat::pem;
use machine::certificates::API_SERVER_NAME;
use pki::store::signed_by;
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName};
use settings::SECURE_PORT;
use settings::tokens::names_ca;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const TIMEOUT: Duration = Duration::from_secs(15);

/// Marks a failure to join that may pass without any change on this machine, as when the server is not up yet.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(pub String);

pub struct Connection {
    pub stream: TlsStream<TcpStream>,
    /// The server's certificates.
    pub chain: Vec<CertificateDer<'static>>,
    pub local_address: IpAddr,
}

/// An API server that has proved that it belongs to the cluster.
pub struct VerifiedServer {
    /// `https://HOST:PORT`.
    pub url: String,
    /// The CA certificate, in PEM.
    pub ca: String,
    /// This machine's address on the connection to the server.
    pub local_address: IpAddr,
}

/// Completes a server's URL, from which the scheme and the port may be missing.
pub fn server_url(text: &str) -> Result<String> {
    let (host, port) = host_and_port(text)?;
    Ok(format!("https://{host}:{port}"))
}

/// An IPv6 host keeps its brackets.
fn host_and_port(text: &str) -> Result<(String, u16)> {
    let parse = || {
        let rest = text.strip_prefix("https://").unwrap_or(text).trim_end_matches('/');
        let authority: http::uri::Authority = rest.parse().ok()?;
        let port = match rest.strip_prefix(authority.host())? {
            "" => SECURE_PORT,
            port => port.strip_prefix(':')?.parse().ok()?,
        };
        (!authority.host().is_empty()).then(|| (authority.host().to_owned(), port))
    };
    // Not quoted: it may be a token in the wrong place.
    parse().context("the server's URL must have the form https://HOST:PORT")
}

/// Fetches the CA with this hash (`sha256:HEX`) from the server, and verifies the server with it. Sends
/// nothing but TLS handshakes.
pub async fn verify_server(url: &str, hash: &str) -> Result<VerifiedServer> {
    let url = server_url(url)?;
    let Connection { chain, local_address, .. } = connect_unverified(&url).await?;
    let Some(ca) = pinned(&chain, hash) else {
        bail!(
            "{url} does not have the CA that the token names: the token is another cluster's or older \
             than its CA, or a proxy on the way terminates TLS; the token was not sent"
        );
    };
    let failure = "has no valid API server certificate; check the URL and this machine's clock";
    connect(&url, tls::server_verifier(pki::identity::authorities(&ca)?), failure).await?;
    Ok(VerifiedServer { url, ca, local_address })
}

/// The server has the key of its certificate, but that may be anyone's.
pub async fn connect_unverified(url: &str) -> Result<Connection> {
    connect(
        url,
        Arc::new(tls::InsecureServerVerifier { algorithms: tls::algorithms() }),
        "does not start TLS",
    )
    .await
}

/// `failure` follows the URL in the error of the handshake.
async fn connect(url: &str, verifier: Arc<dyn ServerCertVerifier>, failure: &str) -> Result<Connection> {
    let ((host, port), name) = (host_and_port(url)?, ServerName::try_from(API_SERVER_NAME)?);
    let config = ClientConfig::builder_with_provider(Arc::new(tls::provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    let connect = async {
        let stream = linux::tcp::connect(host.trim_matches(['[', ']']), port).await.with_context(|| {
            Unavailable(format!("connecting to {url}; is the cluster running, and its port open?"))
        })?;
        let local_address = stream.local_addr()?.ip().to_canonical();
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
        let stream = stream.with_context(|| Unavailable(format!("{url} {failure}")))?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        Ok(Connection { stream, chain, local_address })
    };
    tokio::time::timeout(TIMEOUT, connect).await.ok().with_context(|| {
        Unavailable(format!("{url} did not respond within {} s; is its port open?", TIMEOUT.as_secs()))
    })?
}

/// The certificate of the chain that has this hash, in PEM. The hash covers only the key, which is all that the
/// second handshake needs. A self-signed certificate wins, since its other fields are authentic too; a CA that
/// the user has supplied may be an intermediate one.
fn pinned(chain: &[CertificateDer<'_>], hash: &str) -> Option<String> {
    let matching = chain.iter().filter(|der| names_ca(hash, der));
    matching.map(|der| pem::encode("CERTIFICATE", der)).max_by_key(|ca| signed_by(ca, ca))
}

#[cfg(test)]
mod tests {
    use pki::identity::Identity;
    use pki::issue::{CertKeyPair, CertificateAuthority, Subject};
    use process::world::World;
    use settings::join_token::JoinToken;
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[test]
    fn urls() {
        for (text, expect) in [
            ("https://192.0.2.1:1/", Some("https://192.0.2.1:1")),
            ("192.0.2.1:1", Some("https://192.0.2.1:1")),
            ("server", Some("https://server:6443")),
            ("https://[2001:db8::1]", Some("https://[2001:db8::1]:6443")),
            ("http://server", None),
            ("https://server/path", None),
            ("https://user@server", None),
            ("https://server:99999", None),
            ("https://:6443", None),
            ("", None),
        ] {
            assert_eq!(server_url(text).ok().as_deref(), expect, "{text}");
        }
    }

    #[tokio::test]
    async fn only_an_api_server_of_the_cluster_is_trusted() {
        let World { clock, entropy } = World::real();
        let [own, other] =
            [(); 2].map(|()| CertificateAuthority::new("kubernetes", None, clock.now()).unwrap());
        let hash = JoinToken::generate(&own.pair.certificate, &*entropy).unwrap().ca_hash;
        for (signer, name, shown, expect) in [
            (&own, API_SERVER_NAME, &own, ""),
            (&other, API_SERVER_NAME, &other, "another cluster's"),
            // The CA certificate is public, and every node has a serving certificate from it.
            (&other, API_SERVER_NAME, &own, "no valid API server certificate"),
            (&own, "worker", &own, "no valid API server certificate"),
        ] {
            let subject = Subject::server(name, vec![name.to_owned()], vec![[127, 0, 0, 1].into()]);
            let leaf = signer.sign(&subject, clock.now()).unwrap();
            let chain =
                CertKeyPair { certificate: leaf.certificate + &shown.pair.certificate, key: leaf.key };
            let config = tls::HandshakeOptions::default().server().unwrap().with_no_client_auth();
            let config = config.with_cert_resolver(Identity::new(&chain).unwrap());
            let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = listener.local_addr().unwrap().to_string();
            let serve = async {
                loop {
                    if let Ok(mut stream) = acceptor.accept(listener.accept().await.unwrap().0).await {
                        assert!(stream.read_u8().await.is_err(), "the client has sent data");
                    }
                }
            };
            let verified =
                tokio::select! { () = serve => return, verified = verify_server(&url, &hash) => verified };
            match verified {
                Ok(server) => assert_eq!((server.ca.as_str(), expect), (own.pair.certificate.as_str(), "")),
                Err(error) => assert!(!expect.is_empty() && error.to_string().contains(expect), "{error:#}"),
            }
        }
    }
}
