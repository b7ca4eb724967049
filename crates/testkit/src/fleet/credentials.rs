//! The identities of the fleet's nodes and users.

use std::sync::Arc;

use anyhow::{Context, Result};
use jiff::Timestamp;
use pki::issue::{CertKeyPair, CertificateAuthority, Subject};
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

pub const NODES_GROUP: &str = "system:nodes";

pub fn node_name(index: usize) -> String {
    format!("fleet-{index}")
}

pub fn node_user(index: usize) -> String {
    format!("system:node:{}", node_name(index))
}

pub fn node_token(index: usize) -> String {
    format!("token-of-{}", node_name(index))
}

/// The API server's `--token-auth-file` for nodes that share connections. Its tokens are no secret, so it is only
/// for a cluster that nothing else can reach.
pub fn token_file(nodes: usize) -> String {
    (0..nodes)
        .map(|index| format!("{},{},{index},{NODES_GROUP}\n", node_token(index), node_user(index)))
        .collect()
}

pub struct Credentials {
    ca: CertificateAuthority,
    pub without_certificate: Arc<ClientConfig>,
}

impl Credentials {
    pub fn new(ca: &CertKeyPair) -> Result<Credentials> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(ca.certificate.as_bytes()) {
            roots
                .add(certificate.context("reading the cluster's CA")?)
                .context("loading the cluster's CA")?;
        }
        let mut config = ClientConfig::builder_with_provider(Arc::new(tls::provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        // As client-go. A resumed session would also have the identity of another client.
        config.resumption = Resumption::disabled();
        Ok(Credentials {
            ca: CertificateAuthority { pair: ca.clone() },
            without_certificate: Arc::new(config),
        })
    }

    /// Issues a certificate.
    pub fn of_user(&self, name: &str, groups: &[&str]) -> Result<Arc<ClientConfig>> {
        let pair = self.ca.sign(&Subject::client(name, groups), Timestamp::now())?;
        let chain = CertificateDer::pem_slice_iter(pair.certificate.as_bytes()).collect::<Result<_, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes())?;
        let mut config = ClientConfig::clone(&self.without_certificate);
        config.client_auth_cert_resolver = tls::cert_resolver(chain, &key).map_err(anyhow::Error::msg)?;
        Ok(Arc::new(config))
    }
}
