//! JSON Web Tokens, with the algorithms of etcd's `--auth-token=jwt` except ES512.

use std::collections::HashMap;
use std::fs;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::{hmac, signature};
use rustls::SignatureScheme;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::sign::SigningKey;
use serde::Deserialize;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};

use super::rules::Identity;
use super::tokens::TokenConfigError;
use crate::go;

/// etcd's `DefaultTTL`, in seconds.
const TTL: u64 = 300;

pub struct Jwt {
    method: &'static Method,
    key: Key,
    /// In seconds.
    ttl: u64,
}

enum Key {
    Shared(hmac::Key),
    Pair {
        /// If `None`, tokens can only be verified.
        private: Option<Arc<dyn SigningKey>>,
        /// The raw public key, without its SPKI wrapper, as ring expects it.
        public: Vec<u8>,
    },
}

struct Method {
    name: &'static str,
    algorithm: Algorithm,
}

enum Algorithm {
    Shared(hmac::Algorithm),
    /// The signing scheme, the verification algorithm, and, for ECDSA, the size of each of the signature's
    /// two integers.
    Pair(SignatureScheme, &'static dyn signature::VerificationAlgorithm, Option<usize>),
}

static METHODS: &[Method] = &[
    shared("HS256", hmac::HMAC_SHA256),
    shared("HS384", hmac::HMAC_SHA384),
    shared("HS512", hmac::HMAC_SHA512),
    pair("RS256", SignatureScheme::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256, None),
    pair("RS384", SignatureScheme::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384, None),
    pair("RS512", SignatureScheme::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512, None),
    pair("PS256", SignatureScheme::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256, None),
    pair("PS384", SignatureScheme::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384, None),
    pair("PS512", SignatureScheme::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512, None),
    pair("ES256", SignatureScheme::ECDSA_NISTP256_SHA256, &signature::ECDSA_P256_SHA256_FIXED, Some(32)),
    pair("ES384", SignatureScheme::ECDSA_NISTP384_SHA384, &signature::ECDSA_P384_SHA384_FIXED, Some(48)),
    pair("EdDSA", SignatureScheme::ED25519, &signature::ED25519, None),
];

const fn shared(name: &'static str, algorithm: hmac::Algorithm) -> Method {
    Method { name, algorithm: Algorithm::Shared(algorithm) }
}

const fn pair(
    name: &'static str,
    scheme: SignatureScheme,
    check: &'static dyn signature::VerificationAlgorithm,
    number: Option<usize>,
) -> Method {
    Method { name, algorithm: Algorithm::Pair(scheme, check, number) }
}

#[derive(Deserialize)]
struct Header {
    alg: String,
}

#[derive(Deserialize)]
struct Claims {
    username: String,
    revision: f64,
    exp: Option<f64>,
}

impl Jwt {
    /// `options` are `sign-method`, `priv-key`, `pub-key` and `ttl`.
    pub(super) fn new(options: &HashMap<&str, &str>) -> Result<Jwt, TokenConfigError> {
        let known = ["sign-method", "priv-key", "pub-key", "ttl"];
        if let Some(unknown) = options.keys().find(|name| !known.contains(name)) {
            return Err(TokenConfigError::Option((*unknown).into()));
        }
        let given = |name: &str| options.get(name).copied().filter(|value| !value.is_empty());
        let name = given("sign-method").unwrap_or_default();
        let method = METHODS
            .iter()
            .find(|method| method.name == name)
            .ok_or_else(|| TokenConfigError::Method(name.into()))?;
        let read = |name: &str| {
            let file = |path: &str| {
                fs::read(path).map_err(|source| TokenConfigError::File { path: path.into(), source })
            };
            given(name).map(file).transpose()
        };
        let ttl = match given("ttl") {
            Some(text) => {
                go::parse_duration(text).map_err(|_| TokenConfigError::Duration(text.into()))?.as_secs()
            }
            None => TTL,
        };
        Ok(Jwt { method, key: Key::new(&method.algorithm, read("priv-key")?, read("pub-key")?)?, ttl })
    }

    pub(super) fn make(&self, user: &str, revision: u64, now: u64) -> Option<String> {
        let header = serde_json::json!({"alg": self.method.name, "typ": "JWT"});
        let claims =
            serde_json::json!({"username": user, "revision": revision, "exp": now.saturating_add(self.ttl)});
        let text = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
        let signature = self.sign(text.as_bytes())?;
        Some(format!("{text}.{}", BASE64.encode(signature)))
    }

    fn sign(&self, text: &[u8]) -> Option<Vec<u8>> {
        match (&self.key, &self.method.algorithm) {
            (Key::Shared(key), _) => Some(hmac::sign(key, text).as_ref().to_vec()),
            (Key::Pair { private, .. }, Algorithm::Pair(scheme, _, number)) => {
                let signature = private.as_ref()?.choose_scheme(&[*scheme])?.sign(text).ok()?;
                match number {
                    Some(length) => two_numbers(&signature, *length),
                    None => Some(signature),
                }
            }
            (Key::Pair { .. }, Algorithm::Shared(_)) => None,
        }
    }

    pub(super) fn check(&self, token: &str, now: u64) -> Option<Identity> {
        let (text, signature) = token.rsplit_once('.')?;
        let (header, claims) = text.split_once('.')?;
        let header: Header = serde_json::from_slice(&BASE64.decode(header).ok()?).ok()?;
        let signature = BASE64.decode(signature).ok()?;
        if header.alg != self.method.name || !self.is_signed(text.as_bytes(), &signature) {
            return None;
        }
        let claims: Claims = serde_json::from_slice(&BASE64.decode(claims).ok()?).ok()?;
        let lives = claims.exp.is_none_or(|at| at > now as f64);
        lives.then_some(Identity { user: claims.username, revision: claims.revision as u64 })
    }

    fn is_signed(&self, text: &[u8], signature: &[u8]) -> bool {
        match (&self.key, &self.method.algorithm) {
            (Key::Shared(key), _) => hmac::verify(key, text, signature).is_ok(),
            (Key::Pair { public, .. }, Algorithm::Pair(_, check, _)) => {
                signature::UnparsedPublicKey::new(*check, public).verify(text, signature).is_ok()
            }
            (Key::Pair { .. }, Algorithm::Shared(_)) => false,
        }
    }
}

impl Key {
    fn new(
        algorithm: &Algorithm,
        private: Option<Vec<u8>>,
        public: Option<Vec<u8>>,
    ) -> Result<Key, TokenConfigError> {
        let scheme = match algorithm {
            Algorithm::Shared(algorithm) => {
                let secret = private.ok_or(TokenConfigError::Key("priv-key is missing"))?;
                return Ok(Key::Shared(hmac::Key::new(*algorithm, &secret)));
            }
            Algorithm::Pair(scheme, ..) => *scheme,
        };
        let private = private.map(|pem| signing_key(&pem, scheme)).transpose()?;
        let own = private.as_ref().and_then(|key| key.public_key());
        let own = own.as_ref().map(|key| bits(key)).transpose()?;
        let given = match public {
            Some(pem) => {
                let key = SubjectPublicKeyInfoDer::from_pem_slice(&pem)
                    .map_err(|_| TokenConfigError::Key("pub-key contains no PEM public key"))?;
                Some(bits(&key)?)
            }
            None => None,
        };
        match (own, given) {
            (Some(own), Some(given)) if own != given => {
                Err(TokenConfigError::Key("pub-key does not match priv-key"))
            }
            (Some(public), _) | (None, Some(public)) => Ok(Key::Pair { private, public }),
            (None, None) => Err(TokenConfigError::Key("priv-key and pub-key are missing")),
        }
    }
}

fn signing_key(pem: &[u8], scheme: SignatureScheme) -> Result<Arc<dyn SigningKey>, TokenConfigError> {
    let key = PrivateKeyDer::from_pem_slice(pem)
        .map_err(|_| TokenConfigError::Key("priv-key contains no PEM private key"))?;
    let key = rustls::crypto::ring::sign::any_supported_type(&key)
        .map_err(|_| TokenConfigError::Key("priv-key has an unsupported key type"))?;
    match key.choose_scheme(&[scheme]) {
        Some(_) => Ok(key),
        None => Err(TokenConfigError::Key("priv-key does not match the signing method")),
    }
}

/// Extracts the raw public key from a SubjectPublicKeyInfo.
fn bits(key: &SubjectPublicKeyInfoDer<'_>) -> Result<Vec<u8>, TokenConfigError> {
    let (_, info) = SubjectPublicKeyInfo::from_der(key.as_ref())
        .map_err(|_| TokenConfigError::Key("the public key is malformed"))?;
    Ok(info.subject_public_key.data.to_vec())
}

/// Converts a DER signature, a sequence of two integers, to their concatenation at `length` bytes each.
fn two_numbers(der: &[u8], length: usize) -> Option<Vec<u8>> {
    // Shorter than 128 bytes, so lengths are one byte.
    let mut rest = der.strip_prefix(&[0x30]).and_then(|der| der.get(1..))?;
    let mut numbers = Vec::with_capacity(2 * length);
    for _ in 0..2 {
        let (size, after) = rest.strip_prefix(&[2])?.split_first()?;
        let (number, after) = after.split_at_checked(usize::from(*size))?;
        rest = after;
        let zeros = number.iter().take_while(|byte| **byte == 0).count();
        let number = number.get(zeros..)?;
        numbers.resize(numbers.len() + length.checked_sub(number.len())?, 0);
        numbers.extend_from_slice(number);
    }
    Some(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signer(method: &str, key: &str) -> Jwt {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, key).unwrap();
        let options = [("sign-method", method), ("priv-key", file.path().to_str().unwrap()), ("ttl", "1m")];
        Jwt::new(&options.into()).unwrap()
    }

    #[test]
    fn tokens_end_and_cannot_be_forged() {
        for (method, algorithm) in [
            ("HS256", &rcgen::PKCS_ED25519),
            ("ES256", &rcgen::PKCS_ECDSA_P256_SHA256),
            ("ES384", &rcgen::PKCS_ECDSA_P384_SHA384),
            ("EdDSA", &rcgen::PKCS_ED25519),
        ] {
            let [key, other] =
                [(); 2].map(|()| rcgen::KeyPair::generate_for(algorithm).unwrap().serialize_pem());
            let jwt = signer(method, &key);
            let make = |jwt: &Jwt| jwt.make("ann", 7, 1000).unwrap();
            let check = |token: &str, now| jwt.check(token, now).map(|who| (who.user, who.revision));
            let token = make(&jwt);
            assert_eq!(check(&token, 1059), Some(("ann".to_owned(), 7)), "{method}");
            assert_eq!(check(&token, 1060), None, "{method}");
            let unsigned =
                format!("{}.{}.", BASE64.encode(r#"{"alg":"none"}"#), token.split('.').nth(1).unwrap());
            for wrong in [make(&signer(method, &other)), make(&signer("HS384", &key)), unsigned] {
                assert_eq!(check(&wrong, 1000), None, "{method}: {wrong}");
            }
        }
    }
}
