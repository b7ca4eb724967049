//! The Secret `kubeadm-certs`, which carries the CA and service account keys to joining control planes. Any
//! bootstrap token may read it, so each file is sealed with AES-256-GCM under a key that is never stored.

use anyhow::{Context, Result, anyhow, ensure};
use api::core::v1::Secret;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::Client;
use jiff::SignedDuration;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde_json::{Map, json};
use settings::join_token::{self, JoinToken};

use crate::host::{Host, PKI_DIR};
use crate::objects;

const NAME: &str = "kubeadm-certs";
pub const FILES: [&str; 8] = [
    "ca.crt",
    "ca.key",
    "etcd/ca.crt",
    "etcd/ca.key",
    "front-proxy-ca.crt",
    "front-proxy-ca.key",
    "sa.key",
    "sa.pub",
];
const LIFETIME: SignedDuration = SignedDuration::from_hours(2);
const UPLOAD_AGAIN: &str =
    "run `kubeadm init phase upload-certs --upload-certs` on a control plane for a new key";

pub struct CertificateKey([u8; 32]);

impl CertificateKey {
    pub fn parse(text: &str) -> Result<CertificateKey> {
        hex::FromHex::from_hex(text)
            .ok()
            .map(CertificateKey)
            .context("--certificate-key must be 64 hex digits")
    }

    pub fn given_or_random(given: Option<&str>, host: &Host) -> Result<CertificateKey> {
        let mut random = [0; 32];
        host.entropy.fill(&mut random);
        given.map_or(Ok(CertificateKey(random)), CertificateKey::parse)
    }

    pub fn expose(&self) -> String {
        hex::encode(self.0)
    }

    fn cipher(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&AES_256_GCM, &self.0).ok().map(LessSafeKey::new)
    }

    /// The nonce, then the ciphertext with its tag.
    fn seal(&self, nonce: [u8; NONCE_LEN], mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        self.cipher()?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes)
            .ok()?;
        Some([&nonce[..], &bytes].concat())
    }

    fn open(&self, sealed: &[u8]) -> Option<String> {
        let (nonce, rest) = sealed.split_first_chunk()?;
        let mut bytes = rest.to_vec();
        let plain = self
            .cipher()?
            .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut bytes)
            .ok()?;
        String::from_utf8(plain.to_vec()).ok()
    }
}

pub async fn upload(host: &Host, admin: &Client, key: &CertificateKey) -> Result<()> {
    let mut data = Map::new();
    for file in FILES {
        let mut nonce = [0; NONCE_LEN];
        host.entropy.fill(&mut nonce);
        let sealed = key.seal(nonce, host.read(&format!("{PKI_DIR}/{file}"))?.into_bytes());
        data.insert(file.replace('/', "-"), STANDARD.encode(sealed.context("encrypting a key")?).into());
    }
    // A token without usages owns the Secret: when it expires, the garbage collector deletes both.
    let timer = JoinToken::random(&*host.entropy);
    let mut owner = timer.to_secret(
        "",
        Some(host.clock.now() + LIFETIME),
        "Deletes the Secret kubeadm-certs when it expires",
    );
    owner.data.iter_mut().for_each(|data| data.retain(|key, _| !key.starts_with("usage-")));
    let owner = admin.create(&owner).await.context("creating the owner of kubeadm-certs")?.metadata;
    let owner = json!({"apiVersion": "v1", "kind": "Secret", "name": owner.name, "uid": owner.uid, "controller": true});
    let metadata = json!({"name": NAME, "namespace": "kube-system", "ownerReferences": [owner]});
    objects::apply(admin, &json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}))
        .await?;
    objects::allow_reading(admin, "kubeadm:kubeadm-certs", "secrets", NAME, &[join_token::KUBEADM_GROUP])
        .await
}

/// The path and content of each shared file.
pub async fn download(client: &Client, key: &CertificateKey) -> Result<Vec<(String, String)>> {
    let secret = client.get::<Secret>("kube-system", NAME).await.map_err(|error| match error.code() {
        403 | 404 => anyhow!("the cluster has no uploaded keys, or they have expired: {UPLOAD_AGAIN}"),
        _ => anyhow!(error).context("reading the Secret kubeadm-certs"),
    })?;
    let open = |file: &str| {
        let sealed = secret.data.as_ref().and_then(|data| data.get(&file.replace('/', "-")));
        let text = sealed.and_then(|sealed| key.open(&sealed.0));
        let text =
            text.with_context(|| format!("--certificate-key does not decrypt {file}: {UPLOAD_AGAIN}"))?;
        Ok((format!("{PKI_DIR}/{file}"), text))
    };
    FILES.into_iter().map(open).collect()
}

/// Refuses to replace a different file, which may be another cluster's only copy of a key.
pub fn check_unused(host: &Host, files: &[(String, String)]) -> Result<()> {
    for (path, text) in files {
        let is_same = host.read(path).ok().is_none_or(|present| present.trim() == text.trim());
        ensure!(is_same, "{path} is not this cluster's: move it away");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_key_opens() {
        let [key, other] = ["01", "02"].map(|byte| CertificateKey::parse(&byte.repeat(32)).unwrap());
        let sealed = key.seal([7; NONCE_LEN], b"text".to_vec()).unwrap();
        assert_eq!(key.open(&sealed).as_deref(), Some("text"));
        assert_eq!((other.open(&sealed), key.open(&sealed[..5])), (None, None));
        assert!(CertificateKey::parse(&"0g".repeat(32)).is_err() && CertificateKey::parse("01").is_err());
    }
}
