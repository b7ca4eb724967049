//! Certificates that Go takes and webpki does not. `openssl x509 -req` made those of version 1 until 3.2, and
//! `openssl req -x509` marks what it makes as an authority, so many users have one or the other. Here they count if a trusted
//! authority has signed them itself, with the algorithms that count for all others.

use std::ops::RangeInclusive;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::SignatureVerificationAlgorithm;
use rustls::{CertificateError, DigitallySignedStruct, Error};
use x509_parser::der_parser::asn1_rs::Any;
use x509_parser::prelude::{FromDer, ParsedExtension, SubjectPublicKeyInfo, X509Certificate, X509Version};

/// What a certificate is shown as.
#[derive(Clone, Copy, Debug)]
pub enum Side {
    Client,
    Server,
}

pub struct Certificate<'a> {
    parsed: X509Certificate<'a>,
    /// How it was signed, in DER.
    algorithm: &'a [u8],
}

impl<'a> Certificate<'a> {
    pub fn read(der: &'a [u8]) -> Option<Self> {
        let (rest, parsed) = X509Certificate::from_der(der).ok()?;
        rest.is_empty().then_some(Self { parsed, algorithm: element(der, 1)? })
    }

    /// These have no extensions, and webpki does not even read them.
    pub fn is_of_version_1(&self) -> bool {
        self.parsed.version() == X509Version::V1 && self.parsed.extensions().is_empty()
    }

    /// Whether it is of a sort that only Go takes for somebody's own.
    pub fn is_unusual(&self) -> bool {
        self.is_of_version_1()
            || self.parsed.is_ca()
            || matches!(self.parsed.extended_key_usage(), Ok(Some(usage)) if usage.value.any)
    }

    /// Whether this side may show it, or one that it has signed.
    pub fn is_for(&self, side: Side) -> bool {
        match (self.parsed.extended_key_usage(), side) {
            (Ok(None), _) => true,
            (Ok(Some(usage)), Side::Client) => usage.value.any || usage.value.client_auth,
            (Ok(Some(usage)), Side::Server) => usage.value.any || usage.value.server_auth,
            (Err(_), _) => false,
        }
    }

    /// Whether it demands nothing else to be understood.
    pub fn is_understood(&self) -> bool {
        self.parsed.extensions().iter().all(|extension| match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::BasicConstraints(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::SubjectAlternativeName(_) => true,
            ParsedExtension::ParseError { .. } => false,
            _ => !extension.critical,
        })
    }

    /// Whether what it signs counts. Version 1 has no way to say so.
    pub fn may_sign(&self) -> bool {
        (self.is_of_version_1() || self.parsed.is_ca())
            && self.parsed.key_usage().is_ok_and(|usage| usage.is_none_or(|it| it.value.key_cert_sign()))
    }

    /// How many authorities may stand between it and somebody's own certificate.
    pub fn most_below(&self) -> usize {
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

    /// When it holds, in seconds since 1970.
    pub fn seconds(&self) -> RangeInclusive<i64> {
        let validity = self.parsed.validity();
        validity.not_before.timestamp()..=validity.not_after.timestamp()
    }

    /// Whether that one has signed it, and has no constraints on names: nothing here would hold it to them.
    pub fn is_from(&self, root: &Certificate<'_>, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        matches!(root.parsed.name_constraints(), Ok(None)) && self.is_signed_by(root, algorithms)
    }

    pub fn is_signed_by(&self, issuer: &Certificate<'_>, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let (signed, signature) = (self.parsed.tbs_certificate.as_ref(), &self.parsed.signature_value.data);
        let mut named = algorithms.all.iter().filter(|one| *one.signature_alg_id() == *self.algorithm);
        issuer.subject() == self.issuer()
            && named.any(|one| has_signed(issuer.parsed.public_key(), *one, signed, signature))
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
