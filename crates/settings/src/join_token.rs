//! Join tokens. One is a Kubernetes bootstrap token, followed by the hash of the cluster CA's public key as
//! kubeadm's `--discovery-token-ca-cert-hash` has it: `ID.SECRET@sha256:HEX`.

use std::str::FromStr;

use anyhow::{Context, Result, bail};
use api::core::v1::Secret;
use api::meta::v1::ObjectMeta;
use apimachinery::clock::Entropy;
use jiff::Timestamp;
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The namespace and the type of the tokens' Secrets.
pub const NAMESPACE: &str = "kube-system";
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
/// The group of tokens from `corten token create`.
pub const NODE_GROUP: &str = "system:bootstrappers:corten:nodes";
/// The group of tokens from `kubeadm token create`.
pub const KUBEADM_GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";
/// The group of tokens from `k3s token create`, which an imported cluster has.
pub const K3S_GROUP: &str = "system:bootstrappers:k3s:default-node-token";

const ALPHABET: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
const ID_LENGTH: usize = 6;
const SECRET_LENGTH: usize = 16;

/// Has neither `Debug` nor `Display`, so that the secret cannot get into a log by accident.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub id: String,
    pub secret: String,
    /// `sha256:HEX`.
    pub ca_hash: String,
}

impl JoinToken {
    /// A new token for the cluster with this CA certificate, in PEM.
    pub fn generate(ca: &str, entropy: &dyn Entropy) -> Result<JoinToken> {
        JoinToken::random(entropy).for_ca(ca)
    }

    /// A new token without a hash: kubeadm keeps the two apart.
    pub fn random(entropy: &dyn Entropy) -> JoinToken {
        let (id, secret) = (random_word(ID_LENGTH, entropy), random_word(SECRET_LENGTH, entropy));
        JoinToken { id, secret, ca_hash: String::new() }
    }

    /// Parses `ID.SECRET`, without a hash.
    pub fn from_bearer(text: &str) -> Result<JoinToken> {
        let parts = text
            .split_once('.')
            .filter(|(id, secret)| is_word(id, ID_LENGTH) && is_word(secret, SECRET_LENGTH));
        let (id, secret) = parts.context("the token is not of the form [a-z0-9]{6}.[a-z0-9]{16}")?;
        Ok(JoinToken { id: id.to_owned(), secret: secret.to_owned(), ca_hash: String::new() })
    }

    /// Sets the hash to that of this CA certificate, in PEM.
    pub fn for_ca(self, ca: &str) -> Result<JoinToken> {
        let der = pki::identity::authorities(ca)?;
        let ca_hash = der.first().and_then(|der| ca_hash(der)).context("reading the CA certificate")?;
        Ok(JoinToken { ca_hash, ..self })
    }

    /// `ID.SECRET`, which the API server accepts as a bearer token.
    pub fn bearer(&self) -> String {
        format!("{}.{}", self.id, self.secret)
    }

    /// The value of `corten join --token`.
    pub fn reveal(&self) -> String {
        format!("{}@{}", self.bearer(), self.ca_hash)
    }

    /// The Secret that makes the token valid, for a member of `group`.
    pub fn to_secret(&self, group: &str, expires: Option<Timestamp>, description: &str) -> Secret {
        let expiration = expires.map(|at| at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()).unwrap_or_default();
        let data = [
            ("token-id", self.id.as_str()),
            ("token-secret", &self.secret),
            ("usage-bootstrap-authentication", "true"),
            ("usage-bootstrap-signing", "true"),
            ("auth-extra-groups", group),
            ("expiration", &expiration),
            ("description", description),
        ];
        let data = data.into_iter().filter(|(_, value)| !value.is_empty());
        let data = data.map(|(key, value)| (key.to_owned(), api::ByteString(value.into())));
        let (name, namespace) = (Some(secret_name(&self.id)), Some(NAMESPACE.to_owned()));
        Secret {
            metadata: ObjectMeta { name, namespace, ..ObjectMeta::default() },
            type_: Some(SECRET_TYPE.to_owned()),
            data: Some(ordered::btree_map(data)),
            ..Secret::default()
        }
    }
}

impl FromStr for JoinToken {
    type Err = anyhow::Error;

    /// The errors never quote the text.
    fn from_str(text: &str) -> Result<JoinToken> {
        const ADVICE: &str = "copy the whole line that corten token create prints";
        let (bearer, hash) = text.trim().split_once('@').unwrap_or((text.trim(), ""));
        let Ok(token) = JoinToken::from_bearer(bearer) else {
            bail!("the token is not of the form ID.SECRET@sha256:HASH; {ADVICE}");
        };
        let hex = hash.strip_prefix("sha256:").unwrap_or_default();
        if hex.len() != 64 || !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            bail!("the token does not end in @sha256: and the 64 digits of the CA's hash; {ADVICE}");
        }
        Ok(JoinToken { ca_hash: hash.to_ascii_lowercase(), ..token })
    }
}

pub fn secret_name(id: &str) -> String {
    format!("bootstrap-token-{id}")
}

/// The ID, from itself or from a whole token.
pub fn id_of(text: &str) -> Option<&str> {
    text.split('.').next().filter(|id| is_word(id, ID_LENGTH))
}

/// The hash of a DER certificate's public key. A renewal of the CA keeps it.
pub fn ca_hash(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some(key_hash(certificate.public_key().raw))
}

/// `sha256:HEX` of a DER `SubjectPublicKeyInfo`.
pub fn key_hash(public_key: &[u8]) -> String {
    let hex = hex::encode(Sha256::digest(public_key));
    format!("sha256:{hex}")
}

fn is_word(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| ALPHABET.contains(&byte))
}

fn random_word(length: usize, entropy: &dyn Entropy) -> String {
    let bytes = std::iter::repeat_with(|| {
        let mut byte = [0];
        entropy.fill(&mut byte);
        usize::from(byte[0])
    });
    // The bytes above the last multiple of 36 would favor some characters.
    let uniform = bytes.filter(|byte| *byte < 256 / ALPHABET.len() * ALPHABET.len());
    uniform.take(length).map(|byte| char::from(ALPHABET[byte % ALPHABET.len()])).collect()
}

#[cfg(test)]
mod tests {
    use pki::issue::CertificateAuthority;

    use super::*;

    #[test]
    fn a_token_is_read_back_and_outlives_a_renewal_of_the_ca() {
        let process::world::World { clock, entropy } = process::world::World::real();
        let ca = CertificateAuthority::new("kubernetes", None, clock.now()).unwrap().pair;
        let renewed = CertificateAuthority::new("kubernetes", Some(&ca.key), clock.now()).unwrap().pair;
        let [one, other] = [ca, renewed].map(|ca| JoinToken::generate(&ca.certificate, &*entropy).unwrap());
        assert!(format!("{}\r\n", one.reveal()).parse::<JoinToken>().unwrap() == one);
        assert_eq!(one.ca_hash, other.ca_hash);
        assert_ne!(one.secret, other.secret);
        assert_eq!(id_of(&one.reveal()), Some(one.id.as_str()));
    }

    #[test]
    fn a_bad_token_is_not_quoted() {
        let hash = "0".repeat(64);
        for (text, expect) in [
            (String::new(), "not of the form"),
            (format!("abcde.0123456789secret@sha256:{hash}"), "not of the form"),
            (format!("ABCDEF.0123456789secret@sha256:{hash}"), "not of the form"),
            ("abcdef.0123456789secret".to_owned(), "the CA's hash"),
            ("abcdef.0123456789secret@sha256:00".to_owned(), "the CA's hash"),
            (format!("abcdef.0123456789secret@{hash}"), "the CA's hash"),
        ] {
            let error = text.parse::<JoinToken>().err().unwrap().to_string();
            assert!(error.contains(expect) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
