//! A minimal JSON Web Token implementation for service accounts: compact form, ES256, ES384, ES512 and RS256,
//! with keys from PEM.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use go_compat::pem;
use p521::ecdsa::signature::Verifier as _;
use ring::signature::{self, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tree::{Value, json};
use x509_parser::der_parser;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::PublicKey;

use crate::private_key::{self, PrivateKey};

/// Why a key or a token cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A key that cannot be parsed, or whose type cannot sign tokens.
    #[error("reading a key: {0}")]
    Key(String),
    /// The signing operation failed.
    #[error("signing a token failed")]
    Sign,
    /// The token is not a well-formed JWT.
    #[error("token is malformed: {0}")]
    Malformed(&'static str),
    /// None of the keys has the token's key id.
    #[error("invalid signature, no keys found")]
    NoKey,
    /// No key verifies the signature.
    #[error("invalid signature")]
    Signature,
}

/// How a token is signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Algorithm {
    /// ECDSA over P-256 with SHA-256.
    #[serde(rename = "ES256")]
    Es256,
    /// ECDSA over P-384 with SHA-384.
    #[serde(rename = "ES384")]
    Es384,
    /// ECDSA over P-521 with SHA-512.
    #[serde(rename = "ES512")]
    Es512,
    /// RSA with SHA-256.
    #[serde(rename = "RS256")]
    Rs256,
}

/// A key that verifies tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyingKey {
    /// The algorithm that it verifies.
    pub algorithm: Algorithm,
    /// Upstream's `kid`: the SHA-256 of the key's SubjectPublicKeyInfo, base64url. An external signer names its keys itself.
    pub id: String,
    /// The key as ring takes it: an uncompressed point, or an `RSAPublicKey` in DER.
    raw: Vec<u8>,
}

/// `SubjectPublicKeyInfo` up to the point, for a P-256 key.
const P256_SPKI: &[u8] = &[
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86,
    0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];
/// The same for a P-384 key.
const P384_SPKI: &[u8] = &[
    0x30, 0x76, 0x30, 0x10, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x05, 0x2b, 0x81,
    0x04, 0x00, 0x22, 0x03, 0x62, 0x00,
];
/// And for a P-521 key.
const P521_SPKI: &[u8] = &[
    0x30, 0x81, 0x9b, 0x30, 0x10, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x05, 0x2b,
    0x81, 0x04, 0x00, 0x23, 0x03, 0x81, 0x86, 0x00,
];
const UNSUPPORTED: &str = "only RSA, P-256, P-384 and P-521 keys are supported";
/// The algorithm identifier of an RSA key, NULL parameters included.
const RSA_ALGORITHM: &[u8] =
    &[0x30, 0x0d, 0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01, 0x05, 0x00];

impl VerifyingKey {
    fn new(algorithm: Algorithm, raw: Vec<u8>) -> Self {
        let spki = match algorithm {
            Algorithm::Es256 => [P256_SPKI, &raw].concat(),
            Algorithm::Es384 => [P384_SPKI, &raw].concat(),
            Algorithm::Es512 => [P521_SPKI, &raw].concat(),
            Algorithm::Rs256 => yasna::construct_der(|der| {
                der.write_sequence(|spki| {
                    spki.next().write_der(RSA_ALGORITHM);
                    spki.next().write_bitvec_bytes(&raw, raw.len() * 8);
                });
            }),
        };
        Self { algorithm, id: URL_SAFE_NO_PAD.encode(Sha256::digest(spki)), raw }
    }

    fn from_spki(spki: &SubjectPublicKeyInfo<'_>) -> Result<Self, Error> {
        let raw = spki.subject_public_key.data.to_vec();
        match spki.parsed() {
            Ok(PublicKey::RSA(_)) => Ok(Self::new(Algorithm::Rs256, raw)),
            Ok(PublicKey::EC(_)) if raw.len() == 65 => Ok(Self::new(Algorithm::Es256, raw)),
            Ok(PublicKey::EC(_)) if raw.len() == 97 => Ok(Self::new(Algorithm::Es384, raw)),
            Ok(PublicKey::EC(_)) if raw.len() == 133 => Ok(Self::new(Algorithm::Es512, raw)),
            _ => Err(Error::Key(UNSUPPORTED.into())),
        }
    }

    /// The key of a `SubjectPublicKeyInfo`.
    pub fn from_der(der: &[u8]) -> Result<Self, Error> {
        let (_, spki) = SubjectPublicKeyInfo::from_der(der).map_err(|e| Error::Key(e.to_string()))?;
        Self::from_spki(&spki)
    }

    /// Every key in a PEM file: public keys, the public halves of private keys, the keys of certificates.
    pub fn from_pem(pem: &[u8]) -> Result<Vec<Self>, Error> {
        let mut keys = Vec::new();
        let fault = |what: &dyn std::fmt::Display| Error::Key(what.to_string());
        for block in pem::blocks(pem) {
            match &*block.label {
                "PUBLIC KEY" => keys.push(Self::from_der(&block.content)?),
                "CERTIFICATE" => {
                    let (_, cert) = X509Certificate::from_der(&block.content).map_err(|e| fault(&e))?;
                    keys.push(Self::from_spki(cert.public_key())?);
                }
                _ => {
                    if let Some(key) = PrivateKey::of_block(&block) {
                        keys.push(SigningKey::new(key.map_err(|e| fault(&e))?)?.public);
                    }
                }
            }
        }
        if keys.is_empty() {
            return Err(Error::Key("data does not contain any valid RSA or ECDSA public keys".into()));
        }
        Ok(keys)
    }

    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        let algorithm: &dyn signature::VerificationAlgorithm = match self.algorithm {
            Algorithm::Es256 => &signature::ECDSA_P256_SHA256_FIXED,
            Algorithm::Es384 => &signature::ECDSA_P384_SHA384_FIXED,
            Algorithm::Es512 => return is_es512(&self.raw, message, signature),
            Algorithm::Rs256 => &signature::RSA_PKCS1_2048_8192_SHA256,
        };
        UnparsedPublicKey::new(algorithm, &self.raw).verify(message, signature).is_ok()
    }

    /// The key as a JSON web key, for `/openid/v1/jwks`.
    pub fn to_jwk(&self) -> Value {
        let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let on_curve = |curve: &str, algorithm: &str| {
            let point = self.raw.get(1..).unwrap_or_default();
            let (x, y) = point.split_at(point.len() / 2);
            json!({"use": "sig", "kty": "EC", "kid": self.id, "crv": curve, "alg": algorithm,
                "x": encode(x), "y": encode(y)})
        };
        match self.algorithm {
            Algorithm::Es256 => on_curve("P-256", "ES256"),
            Algorithm::Es384 => on_curve("P-384", "ES384"),
            Algorithm::Es512 => on_curve("P-521", "ES512"),
            Algorithm::Rs256 => {
                let (n, e) = rsa_parts(&self.raw).unwrap_or_default();
                json!({"use": "sig", "kty": "RSA", "kid": self.id, "alg": "RS256",
                    "n": encode(&n), "e": encode(&e)})
            }
        }
    }
}

/// Verifies an ES512 signature with this P-521 point. `ring` lacks the curve.
pub fn is_es512(point: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let Ok(key) = p521::ecdsa::VerifyingKey::from_sec1_bytes(point) else { return false };
    let Ok(signature) = p521::ecdsa::Signature::from_slice(signature) else { return false };
    key.verify(message, &signature).is_ok()
}

/// Modulus and exponent of an `RSAPublicKey`, without the sign byte.
fn rsa_parts(raw: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (_, sequence) = der_parser::der::parse_der_sequence(raw).ok()?;
    let items = sequence.as_sequence().ok()?;
    let unsigned = |i: usize| {
        let bytes = items.get(i)?.as_slice().ok()?;
        Some(bytes.iter().copied().skip_while(|b| *b == 0).collect::<Vec<u8>>())
    };
    Some((unsigned(0)?, unsigned(1)?))
}

/// A key that signs tokens. New clusters use P-256; adopted clusters keep their existing keys.
pub struct SigningKey {
    key: PrivateKey,
    /// The key that verifies its tokens.
    pub public: VerifyingKey,
}

/// Identifies the key without revealing it.
impl std::fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("SigningKey").field(&self.public.id).finish()
    }
}

impl SigningKey {
    /// The first private key of a PEM file: PKCS #8, SEC 1 or PKCS #1.
    pub fn from_pem(pem: &[u8]) -> Result<Self, Error> {
        Self::new(PrivateKey::from_pem(pem).map_err(|e| Error::Key(e.to_string()))?)
    }

    fn new(key: PrivateKey) -> Result<Self, Error> {
        let algorithm = match key.algorithm() {
            private_key::Algorithm::Rsa => Algorithm::Rs256,
            private_key::Algorithm::P256 => Algorithm::Es256,
            private_key::Algorithm::P384 => Algorithm::Es384,
            private_key::Algorithm::P521 => Algorithm::Es512,
            private_key::Algorithm::Ed25519 => return Err(Error::Key(UNSUPPORTED.into())),
        };
        let public = VerifyingKey::new(algorithm, key.public().to_vec());
        Ok(Self { key, public })
    }

    /// Signs claims into the compact form.
    pub fn sign(&self, claims: &impl Serialize) -> Result<String, Error> {
        let header = Header { alg: self.public.algorithm, kid: self.public.id.clone(), crit: None };
        let part = |v: Result<Vec<u8>, serde_json::Error>| {
            v.map(|bytes| URL_SAFE_NO_PAD.encode(bytes)).map_err(|_| Error::Sign)
        };
        let header = part(serde_json::to_vec(&header))?;
        let mut token = format!("{header}.{}", part(serde_json::to_vec(claims))?);
        let signature = self.key.sign(token.as_bytes()).map_err(|_| Error::Sign)?;
        token.push('.');
        token.push_str(&URL_SAFE_NO_PAD.encode(signature));
        Ok(token)
    }
}

#[derive(Serialize, Deserialize)]
struct Header {
    alg: Algorithm,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    kid: String,
    /// Extensions that a verifier must understand; we understand none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    crit: Option<Value>,
}

/// The claims of a compact token, without verification, to see whom it claims to identify. `None` if it is
/// malformed.
pub fn unverified_claims<T: for<'a> Deserialize<'a>>(token: &str) -> Option<T> {
    let mut parts = token.split('.');
    let (_, payload, _) = (parts.next()?, parts.next()?, parts.next()?);
    if parts.next().is_some() {
        return None;
    }
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()
}

/// Verifies the signature with the keys that match the token's key id (all keys if it has none), and returns
/// the claims. The caller must check times, issuer and audience.
pub fn verify<T: for<'a> Deserialize<'a>>(token: &str, keys: &[Arc<VerifyingKey>]) -> Result<T, Error> {
    let (signed, signature) = token.rsplit_once('.').ok_or(Error::Malformed("expected three parts"))?;
    let (header, payload) = signed.split_once('.').ok_or(Error::Malformed("expected three parts"))?;
    let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| Error::Malformed("not base64url"));
    let header: Header =
        serde_json::from_slice(&decode(header)?).map_err(|_| Error::Malformed("invalid header"))?;
    if header.crit.is_some() {
        return Err(Error::Malformed("unsupported critical header"));
    }
    let signature = decode(signature)?;
    let mut any = false;
    for key in keys.iter().filter(|k| header.kid.is_empty() || k.id == header.kid) {
        any = true;
        if key.algorithm == header.alg && key.verify(signed.as_bytes(), &signature) {
            return serde_json::from_slice(&decode(payload)?).map_err(|_| Error::Malformed("invalid claims"));
        }
    }
    Err(if any { Error::Signature } else { Error::NoKey })
}
