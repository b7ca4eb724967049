//! Handshakes of TLS that prove only that the other side has the key of its certificate, a bound for those that prove more,
//! which servers are believed, and what a server agrees on.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, CipherSuite, ConfigBuilder, DigitallySignedStruct, DistinguishedName, Error,
    RootCertStore, ServerConfig, SignatureScheme, WantsVerifier,
};

/// What a handshake may agree on. The default: TLS 1.2 and 1.3, with every cipher suite of the library.
#[derive(Clone, Debug, Default)]
pub struct Agreement {
    /// TLS 1.3 and nothing older.
    pub only_tls13: bool,
    /// Of TLS 1.2; empty: all. Those of TLS 1.3 are not chosen, as in Go.
    pub suites: Vec<CipherSuite>,
}

impl Agreement {
    /// The beginning of a server that agrees on nothing else.
    ///
    /// # Errors
    /// When nothing is left to agree on.
    pub fn server(&self) -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, Error> {
        let mut provider = rustls::crypto::ring::default_provider();
        if !self.suites.is_empty() {
            provider
                .cipher_suites
                .retain(|suite| suite.tls13().is_some() || self.suites.contains(&suite.suite()));
        }
        let only = [&rustls::version::TLS13];
        let versions = if self.only_tls13 { &only } else { rustls::DEFAULT_VERSIONS };
        ServerConfig::builder_with_provider(Arc::new(provider)).with_protocol_versions(versions)
    }
}

/// How a client shows that it has the key.
pub struct Proof<'a> {
    /// Else the handshake is one of TLS 1.2.
    pub is_tls13: bool,
    /// What was signed.
    pub message: &'a [u8],
    /// The client's own.
    pub certificate: &'a CertificateDer<'a>,
    /// By the certificate's key, if all is well.
    pub signature: &'a DigitallySignedStruct,
    /// Those that count.
    pub algorithms: &'a WebPkiSupportedAlgorithms,
}

/// The usual check, for certificates that webpki reads.
pub fn verify(proof: &Proof<'_>) -> Result<HandshakeSignatureValid, Error> {
    match proof.is_tls13 {
        true => verify_tls13_signature(proof.message, proof.certificate, proof.signature, proof.algorithms),
        false => verify_tls12_signature(proof.message, proof.certificate, proof.signature, proof.algorithms),
    }
}

/// As Go's `RequestClientCert`: a client may show any certificate. What that is worth is to be asked at every request.
#[derive(Debug)]
pub struct AnyClient {
    /// The authorities that clients are told of.
    pub named: Vec<DistinguishedName>,
    /// The provider's.
    pub algorithms: WebPkiSupportedAlgorithms,
    /// [`verify`], or one that reads more certificates.
    pub verify: fn(&Proof<'_>) -> Result<HandshakeSignatureValid, Error>,
}

impl ClientCertVerifier for AnyClient {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.named
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        (self.verify)(&Proof {
            is_tls13: false,
            message,
            certificate,
            signature,
            algorithms: &self.algorithms,
        })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        (self.verify)(&Proof {
            is_tls13: true,
            message,
            certificate,
            signature,
            algorithms: &self.algorithms,
        })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Of the certificates that a client sends after its own, so many are looked at. webpki tries them in every order before it
/// checks a signature, which takes seconds if a stranger sends many with one name.
const MOST_INTERMEDIATES: usize = 5;

/// The same verifier, but a long chain takes no longer than a short one.
pub fn bounded(verifier: Arc<dyn ClientCertVerifier>) -> Arc<dyn ClientCertVerifier> {
    Arc::new(Bounded(verifier))
}

#[derive(Debug)]
struct Bounded(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for Bounded {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let first = intermediates.get(..MOST_INTERMEDIATES).unwrap_or(intermediates);
        self.0.verify_client_cert(end_entity, first, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// Believes whom `roots` vouch for; and as Go has it, who presents one of the very certificates in `own`, whatever that says
/// of itself but for its names and its time. Many webhooks run with one that `openssl req -x509` has made. `None` without roots.
pub fn believing(
    roots: RootCertStore,
    own: Vec<CertificateDer<'static>>,
) -> Option<Arc<dyn ServerCertVerifier>> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let inner = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build().ok()?;
    Some(Arc::new(Believing { inner, own }))
}

#[derive(Debug)]
struct Believing {
    inner: Arc<WebPkiServerVerifier>,
    own: Vec<CertificateDer<'static>>,
}

/// Whether a certificate is, or may be, out of its time. webpki looks at that before all else that it says, which a test holds.
fn is_untimely(fault: &CertificateError) -> bool {
    matches!(
        fault,
        CertificateError::BadEncoding
            | CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. }
    )
}

impl ServerCertVerifier for Believing {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_own = || self.own.iter().any(|own| own.as_ref() == end_entity.as_ref());
        match self.inner.verify_server_cert(end_entity, intermediates, name, ocsp, now) {
            Err(Error::InvalidCertificate(fault)) if !is_untimely(&fault) && is_own() => {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Takes any server for who it says it is.
#[derive(Debug)]
pub struct AnyServer {
    /// The provider's.
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
