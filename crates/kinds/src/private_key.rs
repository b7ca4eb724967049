//! Private keys that sign certificates and tokens: RSA, ECDSA over P-256, P-384 and P-521, and Ed25519, from PEM as
//! OpenSSL and Go write it.

use go_compat::pem::{self, Block};
use p521::ecdsa::signature::Signer as _;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair,
    RSA_PKCS1_SHA256, RsaKeyPair,
};
use x509_parser::der_parser;

/// Why a key cannot be used. It never contains key material.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

/// The key type, which determines the signature algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// PKCS #1 v1.5 with SHA-256.
    Rsa,
    /// ECDSA over P-256 with SHA-256.
    P256,
    /// ECDSA over P-384 with SHA-384.
    P384,
    /// ECDSA over P-521 with SHA-512.
    P521,
    /// Ed25519.
    Ed25519,
}

enum Pair {
    Rsa(Box<RsaKeyPair>),
    Ec(Box<EcdsaKeyPair>),
    /// P-521, which `ring` lacks, with its public point.
    P521(Box<p521::ecdsa::SigningKey>, Vec<u8>),
    Ed(Box<Ed25519KeyPair>),
}

/// A key that signs.
pub struct PrivateKey {
    pair: Pair,
    algorithm: Algorithm,
    random: SystemRandom,
}

impl PrivateKey {
    /// The first private key of a PEM file: PKCS #8, SEC 1 or PKCS #1.
    pub fn from_pem(text: &[u8]) -> Result<PrivateKey, Error> {
        let blocks = pem::blocks(text);
        let first = blocks.iter().find_map(PrivateKey::of_block);
        first.unwrap_or_else(|| Err(Error("no private key found".into())))
    }

    /// The key in a PEM block; `None` if the block holds something else.
    pub fn of_block(block: &Block) -> Option<Result<PrivateKey, Error>> {
        let der = &block.content;
        Some(match &*block.label {
            "PRIVATE KEY" => PrivateKey::pkcs8(der),
            "EC PRIVATE KEY" => PrivateKey::sec1(der),
            "RSA PRIVATE KEY" => RsaKeyPair::from_der(der)
                .map(|pair| PrivateKey::new(Algorithm::Rsa, Pair::Rsa(Box::new(pair))))
                .map_err(|rejected| Error(rejected.to_string())),
            _ => return None,
        })
    }

    fn new(algorithm: Algorithm, pair: Pair) -> PrivateKey {
        PrivateKey { pair, algorithm, random: SystemRandom::new() }
    }

    fn pkcs8(der: &[u8]) -> Result<PrivateKey, Error> {
        let random = SystemRandom::new();
        for (algorithm, curve) in [
            (Algorithm::P256, &ECDSA_P256_SHA256_FIXED_SIGNING),
            (Algorithm::P384, &ECDSA_P384_SHA384_FIXED_SIGNING),
        ] {
            if let Ok(pair) = EcdsaKeyPair::from_pkcs8(curve, der, &random) {
                return Ok(PrivateKey::new(algorithm, Pair::Ec(Box::new(pair))));
            }
        }
        if let Ok(key) = PrivateKey::on_p521(der) {
            return Ok(key);
        }
        if let Ok(pair) = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der) {
            return Ok(PrivateKey::new(Algorithm::Ed25519, Pair::Ed(Box::new(pair))));
        }
        match RsaKeyPair::from_pkcs8(der) {
            Ok(pair) => Ok(PrivateKey::new(Algorithm::Rsa, Pair::Rsa(Box::new(pair)))),
            Err(rejected) => Err(Error(rejected.to_string())),
        }
    }

    fn sec1(der: &[u8]) -> Result<PrivateKey, Error> {
        let (private, public) =
            sec1_parts(der).ok_or_else(|| Error("EC key is malformed or lacks its public key".into()))?;
        let (algorithm, curve) = match public.len() {
            133 => return PrivateKey::on_p521(der),
            97 => (Algorithm::P384, &ECDSA_P384_SHA384_FIXED_SIGNING),
            _ => (Algorithm::P256, &ECDSA_P256_SHA256_FIXED_SIGNING),
        };
        EcdsaKeyPair::from_private_key_and_public_key(curve, &private, &public, &SystemRandom::new())
            .map(|pair| PrivateKey::new(algorithm, Pair::Ec(Box::new(pair))))
            .map_err(|rejected| Error(rejected.to_string()))
    }

    /// Parses a P-521 key in PKCS #8 or SEC 1.
    fn on_p521(der: &[u8]) -> Result<PrivateKey, Error> {
        let secret = p521::SecretKey::from_der(der).map_err(|_| Error("EC key is malformed".into()))?;
        let key = p521::ecdsa::SigningKey::from(secret);
        let point = key.verifying_key().to_sec1_point(false).as_bytes().to_vec();
        Ok(PrivateKey::new(Algorithm::P521, Pair::P521(Box::new(key), point)))
    }

    /// The key type.
    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// The content of `subjectPublicKey`: a point, an `RSAPublicKey` in DER, or the 32 bytes of an Ed25519
    /// key.
    pub fn public(&self) -> &[u8] {
        match &self.pair {
            Pair::Rsa(pair) => pair.public_key().as_ref(),
            Pair::Ec(pair) => pair.public_key().as_ref(),
            Pair::P521(_, point) => point.as_slice(),
            Pair::Ed(pair) => pair.public_key().as_ref(),
        }
    }

    /// Signs a message. An ECDSA signature is its two numbers concatenated.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let failed = |_| Error("signing failed".into());
        match &self.pair {
            Pair::Ec(pair) => Ok(pair.sign(&self.random, message).map_err(failed)?.as_ref().to_vec()),
            Pair::P521(key, _) => {
                let signature: p521::ecdsa::Signature =
                    key.try_sign(message).map_err(|_| Error("signing failed".into()))?;
                Ok(signature.to_vec())
            }
            Pair::Ed(pair) => Ok(pair.sign(message).as_ref().to_vec()),
            Pair::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(&RSA_PKCS1_SHA256, &self.random, message, &mut signature).map_err(failed)?;
                Ok(signature)
            }
        }
    }
}

/// Private scalar and public point of an `ECPrivateKey` (RFC 5915).
fn sec1_parts(der: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (_, sequence) = der_parser::der::parse_der_sequence(der).ok()?;
    let items = sequence.as_sequence().ok()?;
    let private = items.get(1)?.as_slice().ok()?.to_vec();
    // [1] EXPLICIT BIT STRING: two headers of two bytes each, one byte of unused bits, the point.
    let tagged = items.iter().find(|i| i.header.tag().0 == 1 && i.header.is_contextspecific())?;
    let (_, bits) = der_parser::der::parse_der_bitstring(tagged.as_slice().ok()?).ok()?;
    Some((private, bits.as_bitstring().ok()?.data.to_vec()))
}
