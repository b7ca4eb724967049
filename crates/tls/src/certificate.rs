//! Verification of certificates that Go accepts and webpki rejects.
//!
//! `openssl x509 -req` created version 1 certificates until OpenSSL 3.2, and `openssl req -x509` marks its
//! certificates as CAs, so many users have one or the other. They are accepted if a trusted CA has signed
//! them directly, with the same algorithms as for all other certificates.

use std::ops::RangeInclusive;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::SignatureVerificationAlgorithm;
use rustls::{CertificateError, DigitallySignedStruct, Error};
use x509_parser::der_parser::asn1_rs::Any;
use x509_parser::prelude::{FromDer, ParsedExtension, SubjectPublicKeyInfo, X509Certificate, X509Version};

/// Whether a certificate is presented by a client or a server.
#[derive(Clone, Copy, Debug)]
pub enum Side {
    Client,
    Server,
}

pub struct Certificate<'a> {
    parsed: X509Certificate<'a>,
    /// The signature algorithm, in DER.
    algorithm: &'a [u8],
}

impl<'a> Certificate<'a> {
    pub fn read(der: &'a [u8]) -> Option<Self> {
        let (rest, parsed) = X509Certificate::from_der(der).ok()?;
        rest.is_empty().then_some(Self { parsed, algorithm: element(der, 1)? })
    }

    /// Version 1 certificates have no extensions, and webpki does not even parse them.
    pub fn is_version_1(&self) -> bool {
        self.parsed.version() == X509Version::V1 && self.parsed.extensions().is_empty()
    }

    /// Whether only Go, and not webpki, accepts it as a leaf certificate.
    pub fn is_go_only_leaf(&self) -> bool {
        self.is_version_1()
            || self.parsed.is_ca()
            || matches!(self.parsed.extended_key_usage(), Ok(Some(usage)) if usage.value.any)
    }

    /// Whether its extended key usage allows this side to use it, or certificates that it has signed.
    pub fn is_for(&self, side: Side) -> bool {
        match (self.parsed.extended_key_usage(), side) {
            (Ok(None), _) => true,
            (Ok(Some(usage)), Side::Client) => usage.value.any || usage.value.client_auth,
            (Ok(Some(usage)), Side::Server) => usage.value.any || usage.value.server_auth,
            (Err(_), _) => false,
        }
    }

    /// Whether all its extensions parse, and none is both critical and unsupported.
    pub fn has_supported_extensions(&self) -> bool {
        self.parsed.extensions().iter().all(|extension| match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::BasicConstraints(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::SubjectAlternativeName(_) => true,
            ParsedExtension::ParseError { .. } => false,
            _ => !extension.critical,
        })
    }

    /// Whether it may sign certificates. Version 1 cannot express that, and is allowed to.
    pub fn may_sign(&self) -> bool {
        (self.is_version_1() || self.parsed.is_ca())
            && self.parsed.key_usage().is_ok_and(|usage| usage.is_none_or(|it| it.value.key_cert_sign()))
    }

    /// The path length constraint: the maximum number of intermediates between it and a leaf.
    pub fn path_len_limit(&self) -> usize {
        let most = self.parsed.basic_constraints().ok().flatten().and_then(|it| it.value.path_len_constraint);
        most.and_then(|most| usize::try_from(most).ok()).unwrap_or(usize::MAX)
    }

    pub fn subject(&self) -> &[u8] {
        self.parsed.subject().as_raw()
    }

    pub fn issuer(&self) -> &[u8] {
        self.parsed.issuer().as_raw()
    }

    /// Without leading zeros.
    pub fn serial(&self) -> Vec<u8> {
        self.parsed.tbs_certificate.serial.to_bytes_be()
    }

    /// The validity period, in Unix seconds.
    pub fn seconds(&self) -> RangeInclusive<i64> {
        let validity = self.parsed.validity();
        validity.not_before.timestamp()..=validity.not_after.timestamp()
    }

    /// Whether `root` has signed it and has no name constraints, which this module cannot enforce.
    pub fn is_issued_directly_by(
        &self,
        root: &Certificate<'_>,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> bool {
        matches!(root.parsed.name_constraints(), Ok(None)) && self.is_signed_by(root, algorithms)
    }

    pub fn is_signed_by(&self, issuer: &Certificate<'_>, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let (signed, signature) = (self.parsed.tbs_certificate.as_ref(), &self.parsed.signature_value.data);
        let mut named = algorithms.all.iter().filter(|one| *one.signature_alg_id() == *self.algorithm);
        issuer.subject() == self.issuer()
            && named.any(|one| has_signed(issuer.parsed.public_key(), *one, signed, signature))
    }

    /// Verifies the peer's signature in a TLS 1.2 handshake.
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

    /// Verifies the peer's signature in a TLS 1.3 handshake.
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
