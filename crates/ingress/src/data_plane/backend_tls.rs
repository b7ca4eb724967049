//! Starts TLS on a connection to a backend.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio_rustls::TlsConnector;
use x509_parser::extensions::GeneralName;

use crate::model::{AlternativeName, BackendTls};

/// Without a `policy` the certificate is not verified, as in ingress-nginx: nothing says which CA signs it.
pub fn connector(policy: Option<&Arc<BackendTls>>, http2: bool) -> Result<TlsConnector, Error> {
    let verifier: Arc<dyn ServerCertVerifier> = match policy {
        None => Arc::new(tls::InsecureServerVerifier { algorithms: tls::algorithms() }),
        Some(policy) if policy.alternative_names.is_empty() => policy.verifier(),
        Some(policy) => {
            Arc::new(AlternativeNameVerifier { by_name: policy.verifier(), policy: policy.clone() })
        }
    };
    let builder = ClientConfig::builder_with_provider(Arc::new(tls::provider()));
    let builder = builder.with_safe_default_protocol_versions()?.dangerous();
    let mut config = builder.with_custom_certificate_verifier(verifier).with_no_client_auth();
    config.alpn_protocols = vec![if http2 { "h2" } else { "http/1.1" }.into()];
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Requires one of the policy's alternative names, in place of the server name.
#[derive(Debug)]
struct AlternativeNameVerifier {
    by_name: Arc<dyn ServerCertVerifier>,
    policy: Arc<BackendTls>,
}

fn has_name(der: &CertificateDer<'_>, name: &AlternativeName) -> Option<bool> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    Some(match name {
        AlternativeName::Uri(uri) => names.contains(&GeneralName::URI(uri)),
        // A wildcard is no server name, and matches only itself.
        AlternativeName::Hostname(host) if names.contains(&GeneralName::DNSName(host)) => true,
        AlternativeName::Hostname(host) => {
            let (parsed, host) =
                (ParsedCertificate::try_from(der).ok()?, ServerName::try_from(&**host).ok()?);
            verify_server_name(&parsed, &host).is_ok()
        }
    })
}

impl ServerCertVerifier for AlternativeNameVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        // `by_name` looks at the name only after it has verified the chain.
        match self.by_name.verify_server_cert(end_entity, intermediates, name, ocsp, now) {
            Ok(_) | Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {}
            Err(error) => return Err(error),
        }
        let is_named =
            self.policy.alternative_names.iter().any(|name| has_name(end_entity, name) == Some(true));
        is_named.then(ServerCertVerified::assertion).ok_or(Error::InvalidCertificate(NotValidForName))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.by_name.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.by_name.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.by_name.supported_verify_schemes()
    }
}
