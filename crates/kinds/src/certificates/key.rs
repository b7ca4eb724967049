//! Public keys and signature verification. `ring` is used where possible; it lacks P-521, and supports
//! RSA-PSS only with a salt as long as the hash.

use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::digest;
use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry as oid;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::RSAPublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

/// A public key. Two are equal if they are the same key.
#[derive(Debug, PartialEq, Eq)]
pub enum Key {
    Ed25519(Vec<u8>),
    /// The size of the NIST curve in bits, and the point (SEC 1).
    Ecdsa(usize, Vec<u8>),
    /// Big-endian, without leading zeros.
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
    /// A key of another algorithm or curve.
    Other,
}

impl Key {
    /// Parses a DER `SubjectPublicKeyInfo`; `None` if it is invalid or has trailing data.
    pub fn from_der(der: &[u8]) -> Option<Key> {
        let Ok(([], info)) = SubjectPublicKeyInfo::from_der(der) else { return None };
        Some(Key::of(&info))
    }

    pub fn of(info: &SubjectPublicKeyInfo<'_>) -> Key {
        let (algorithm, data) = (&info.algorithm.algorithm, &*info.subject_public_key.data);
        let curve = info.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
        let number = |bytes: &[u8]| bytes.iter().copied().skip_while(|byte| *byte == 0).collect();
        if *algorithm == oid::OID_SIG_ED25519 {
            Key::Ed25519(data.to_vec())
        } else if *algorithm == oid::OID_KEY_TYPE_EC_PUBLIC_KEY {
            let curves =
                [(oid::OID_EC_P256, 256), (oid::OID_NIST_EC_P384, 384), (oid::OID_NIST_EC_P521, 521)];
            let known = curves.into_iter().find(|(name, _)| Some(name) == curve.as_ref());
            known.map_or(Key::Other, |(_, bits)| Key::Ecdsa(bits, data.to_vec()))
        } else if *algorithm == oid::OID_PKCS1_RSAENCRYPTION
            && let Ok(([], key)) = RSAPublicKey::from_der(data)
        {
            Key::Rsa { modulus: number(key.modulus), exponent: number(key.exponent) }
        } else {
            Key::Other
        }
    }

    /// Verifies the key's signature over the SHA-256 of a message. RSA uses PSS with any salt length.
    pub fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        let by = |algorithm: &'static dyn VerificationAlgorithm, key: &[u8]| {
            UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok()
        };
        match self {
            Key::Ed25519(key) => by(&signature::ED25519, key),
            Key::Ecdsa(256, point) => by(&signature::ECDSA_P256_SHA256_ASN1, point),
            Key::Ecdsa(384, point) => by(&signature::ECDSA_P384_SHA256_ASN1, point),
            Key::Ecdsa(_, point) => by_p521(point, &digest::SHA256, message, signature).is_some(),
            Key::Rsa { modulus, exponent } => by_pss(modulus, exponent, message, signature).is_some(),
            Key::Other => false,
        }
    }
}

/// Whether a CSR is signed by its own key.
///
/// SHA-1 is accepted, as in Go. ECDSA is rejected with SHA-1, and with SHA-512 on the smaller curves.
pub fn is_self_signed(request: &X509CertificationRequest<'_>) -> bool {
    let info = &request.certification_request_info;
    let Key::Ecdsa(521, point) = Key::of(&info.subject_pki) else {
        return request.verify_signature().is_ok();
    };
    let hashes = [
        (oid::OID_SIG_ECDSA_WITH_SHA256, &digest::SHA256),
        (oid::OID_SIG_ECDSA_WITH_SHA384, &digest::SHA384),
        (oid::OID_SIG_ECDSA_WITH_SHA512, &digest::SHA512),
    ];
    let hash = hashes.into_iter().find(|(name, _)| *name == request.signature_algorithm.algorithm);
    hash.and_then(|(_, hash)| by_p521(&point, hash, info.raw, &request.signature_value.data)).is_some()
}

fn by_p521(point: &[u8], hash: &'static digest::Algorithm, message: &[u8], signature: &[u8]) -> Option<()> {
    let key = p521::ecdsa::VerifyingKey::from_sec1_bytes(point).ok()?;
    key.verify_prehash(
        digest::digest(hash, message).as_ref(),
        &p521::ecdsa::Signature::from_der(signature).ok()?,
    )
    .ok()
}

fn by_pss(modulus: &[u8], exponent: &[u8], message: &[u8], signature: &[u8]) -> Option<()> {
    use rsa::signature::Verifier as _;
    let number = rsa::BoxedUint::from_be_slice_vartime;
    let key = rsa::PublicKey::new(number(modulus), number(exponent)).ok()?;
    let key = rsa::pss::VerifyingKey::<rsa::sha2::Sha256>::new_with_auto_salt_len(key);
    key.verify(message, &signature.try_into().ok()?).ok()
}
