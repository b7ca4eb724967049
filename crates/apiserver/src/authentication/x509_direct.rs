//! Client certificates that Go takes and webpki does not. `openssl x509 -req` made those of version 1 until 3.2, and
//! `openssl req -x509` marks what it makes as an authority, so many users have one or the other. Here they count if a trusted
//! authority has signed them itself, with the algorithms that count for all others.

use jiff::Timestamp;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm};
use rustls::{CertificateError, DigitallySignedStruct, Error};
use x509_parser::der_parser::asn1_rs::Any;
use x509_parser::prelude::{FromDer, ParsedExtension, SubjectPublicKeyInfo, X509Certificate, X509Version};

pub struct Certificate<'a> {
    parsed: X509Certificate<'a>,
    /// How it was signed, in DER.
    algorithm: &'a [u8],
}

impl<'a> Certificate<'a> {
    fn read(der: &'a [u8]) -> Option<Self> {
        let (rest, parsed) = X509Certificate::from_der(der).ok()?;
        rest.is_empty().then_some(Self { parsed, algorithm: element(der, 1)? })
    }

    /// `None` for any other version. These have no extensions, and webpki does not even read them.
    pub fn of_version_1(der: &'a [u8]) -> Option<Self> {
        Self::read(der)
            .filter(|it| it.parsed.version() == X509Version::V1 && it.parsed.extensions().is_empty())
    }

    /// `None` unless it is marked as an authority, may be a client's, and demands nothing else to be understood.
    pub fn of_an_authority(der: &'a [u8]) -> Option<Self> {
        let it = Self::read(der).filter(|it| it.parsed.is_ca())?;
        let allows = it.parsed.extensions().iter().all(|extension| match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(usage) => usage.client_auth || usage.any,
            ParsedExtension::BasicConstraints(_) | ParsedExtension::KeyUsage(_) => true,
            ParsedExtension::ParseError { .. } => false,
            _ => !extension.critical,
        });
        allows.then_some(it)
    }

    /// That it is valid now, and that one of `roots` has signed it.
    pub fn verify(
        &self,
        roots: &[CertificateDer<'_>],
        algorithms: &WebPkiSupportedAlgorithms,
        now: Timestamp,
    ) -> Result<(), Error> {
        let validity = self.parsed.validity();
        if now.as_second() < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now.as_second() > validity.not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        let mut roots = roots.iter().filter_map(|root| X509Certificate::from_der(root).ok());
        match roots.any(|(_, root)| self.is_from(&root, algorithms)) {
            true => Ok(()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    fn is_from(&self, root: &X509Certificate<'_>, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let (signed, signature) = (self.parsed.tbs_certificate.as_ref(), &self.parsed.signature_value.data);
        let mut named = algorithms.all.iter().filter(|one| *one.signature_alg_id() == *self.algorithm);
        root.subject().as_raw() == self.parsed.issuer().as_raw()
            // Nothing here would hold an authority to its constraints.
            && matches!(root.name_constraints(), Ok(None))
            && named.any(|one| has_signed(root.public_key(), *one, signed, signature))
    }

    /// That the other side of a TLS 1.2 handshake has the key.
    pub fn verify_tls12(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        let mut named = algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme)
            .flat_map(|(_, all)| *all);
        match named.any(|one| has_signed(self.parsed.public_key(), *one, message, signed.signature())) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    /// The same of TLS 1.3.
    pub fn verify_tls13(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &self.parsed.public_key().raw.into(), signed, algorithms)
    }
}

fn has_signed(
    key: &SubjectPublicKeyInfo<'_>,
    algorithm: &dyn SignatureVerificationAlgorithm,
    message: &[u8],
    signature: &[u8],
) -> bool {
    element(key.raw, 0) == Some(&*algorithm.public_key_alg_id())
        && algorithm.verify_signature(&key.subject_public_key.data, message, signature).is_ok()
}

/// The contents of one element of a sequence: algorithms are compared by their bytes.
fn element(sequence: &[u8], index: usize) -> Option<&[u8]> {
    let mut rest = Any::from_der(sequence).ok()?.1.data;
    for _ in 0..index {
        rest = Any::from_der(rest).ok()?.0;
    }
    Some(Any::from_der(rest).ok()?.1.data)
}
