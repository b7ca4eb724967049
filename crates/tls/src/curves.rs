//! The ECDSA variants that Go supports and `ring` lacks: P-521 keys, and SHA-512 signatures on the smaller
//! curves.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

#[expect(
    deprecated,
    reason = "it lacks only post-quantum key exchange; aws-lc would be a second, large C library"
)]
fn default_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The crypto provider for every handshake: `ring`, plus this module's algorithms.
pub fn provider() -> CryptoProvider {
    CryptoProvider {
        cipher_suites: crate::suites::preferred(),
        kx_groups: crate::key_exchange::groups(),
        signature_verification_algorithms: algorithms(),
        ..default_provider()
    }
}

/// The signature algorithms that [`provider`] verifies.
pub fn algorithms() -> WebPkiSupportedAlgorithms {
    type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];
    // TLS 1.3 uses only the first. In TLS 1.2 a scheme specifies only the hash.
    static OF_SHA512: Algorithms = &[
        &Ecdsa(Curve::P521, Hash::Sha512),
        &Ecdsa(Curve::P384, Hash::Sha512),
        &Ecdsa(Curve::P256, Hash::Sha512),
    ];
    static SHORTER: Algorithms = &[&Ecdsa(Curve::P521, Hash::Sha384), &Ecdsa(Curve::P521, Hash::Sha256)];
    static ALL: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
        let ring = default_provider().signature_verification_algorithms;
        WebPkiSupportedAlgorithms {
            all: [ring.all, OF_SHA512, SHORTER].concat().leak(),
            mapping: [ring.mapping, &[(SCHEME, OF_SHA512)]].concat().leak(),
        }
    });
    *ALL
}

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Debug)]
enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Debug)]
struct Ecdsa(Curve, Hash);

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        point: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let hash = match self.1 {
            Hash::Sha256 => &SHA256,
            Hash::Sha384 => &SHA384,
            Hash::Sha512 => &SHA512,
        };
        let hash = digest::digest(hash, message);
        macro_rules! on {
            ($curve:ident) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(point).and_then(|key| {
                    key.verify_prehash(hash.as_ref(), &$curve::ecdsa::Signature::from_der(signature)?)
                })
            };
        }
        let verified = match self.0 {
            Curve::P256 => on!(p256),
            Curve::P384 => on!(p384),
            Curve::P521 => on!(p521),
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self.1 {
            Hash::Sha256 => alg_id::ECDSA_SHA256,
            Hash::Sha384 => alg_id::ECDSA_SHA384,
            Hash::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}

/// Loads a private key of any supported type, for signing in handshakes.
pub fn signing_key(der: &PrivateKeyDer<'_>) -> Result<Arc<dyn SigningKey>, Error> {
    rustls::crypto::ring::sign::any_supported_type(der).or_else(|fault| {
        let secret = p521::SecretKey::from_der(der.secret_der()).map_err(|_| fault)?;
        Ok(Arc::new(P521(secret.into())) as Arc<dyn SigningKey>)
    })
}

#[derive(Clone, Debug)]
struct P521(p521::ecdsa::SigningKey);

impl SigningKey for P521 {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521 {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: p521::ecdsa::Signature =
            self.0.try_sign(message).map_err(|_| Error::General("signing failed".to_owned()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}
