//! Shares the EncryptionConfiguration among the servers.
//!
//! A server with `--encryption-provider-config` publishes that file in the store, and the others keep a copy in
//! `D/pki`. The published file is encrypted with a key that is derived from the CA's, so neither a snapshot nor a
//! witness reveals it. It is never deleted: a server that has lost its flag must not take the keys from the others.
//! After the CA has been replaced, any server with the file encrypts it again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, anyhow};
use components::world::World;
use etcd::{Put, Store};
use machine::Directory;
use machine::encryption_file::copy_path;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest as _, Sha256};

use super::Restart;
use crate::rotation_record::{Phase, Rotation};

/// Its value is a nonce, and the file's text under AES-256-GCM.
const KEY: &str = "/corten/v1/encryption-config";
const INTERVAL: Duration = Duration::from_secs(2);

pub struct SharedConfig {
    store: Store,
    ca_key: PathBuf,
    /// The file of the flag.
    own: Option<PathBuf>,
    /// Its text as it was last published.
    published: Option<String>,
    copy: PathBuf,
}

impl SharedConfig {
    /// Publishes or fetches the file once. Call it before the API server starts.
    pub async fn start(
        directory: &Directory,
        own_file: Option<PathBuf>,
        store: &Store,
    ) -> Result<SharedConfig> {
        let (ca_key, copy) = (directory.pki().join("ca.key"), copy_path(directory));
        let mut shared = SharedConfig { store: store.clone(), ca_key, own: own_file, published: None, copy };
        shared.synchronize().await?;
        Ok(shared)
    }

    /// The API server reloads a file that changes. It needs a restart only for the first one.
    pub async fn run(mut self) -> Restart {
        let is_encrypting = self.own.is_some() || self.copy.exists();
        let mut last_error = String::new();
        loop {
            tokio::time::sleep(INTERVAL).await;
            match self.synchronize().await.map_err(|error| format!("{error:#}")) {
                Ok(()) if !is_encrypting && self.copy.exists() => {
                    return Restart("to encrypt at rest");
                }
                Ok(()) => last_error.clear(),
                Err(error) if error == last_error => {}
                Err(error) => {
                    tracing::error!("sharing the encryption configuration: {error}");
                    last_error = error;
                }
            }
        }
    }

    async fn synchronize(&mut self) -> Result<()> {
        let stored = self.store.get(KEY.as_bytes());
        if stored.is_none() && self.own.is_none() {
            return Ok(());
        }
        // Only then do the servers have different keys.
        let is_switching = Rotation::in_progress(&self.store).is_some_and(|it| it.phase == Phase::Switch);
        let cipher = cipher(&components::text::read(&self.ca_key)?)?;
        let (path, is_outdated) = match (&self.own, stored.map(|stored| unseal(&cipher, &stored.value))) {
            (None, Some(opened)) if opened.is_ok() || !self.copy.exists() => {
                return update_copy(&self.copy, &opened?);
            }
            (own, opened) => {
                (own.as_ref().unwrap_or(&self.copy), !is_switching && !matches!(opened, Some(Ok(_))))
            }
        };
        let text = components::text::read(path)?;
        if is_outdated || (self.own.is_some() && self.published.as_ref() != Some(&text)) {
            apiserver::encryption::configuration::read(&text).map_err(anyhow::Error::msg)?;
            let mut nonce = [0; NONCE_LEN];
            World::real().entropy.fill(&mut nonce);
            self.store.put(Put::new(KEY, seal(&cipher, nonce, &text)?)).await?;
            self.published = Some(text);
        }
        Ok(())
    }
}

fn update_copy(path: &Path, text: &[u8]) -> Result<()> {
    if std::fs::read(path).is_ok_and(|current| current == text) {
        Ok(())
    } else {
        pki::file::write_file(path, text, 0o600)
    }
}

fn cipher(ca_key: &str) -> Result<LessSafeKey> {
    let encoded: String = ca_key.split_whitespace().collect();
    let key = Sha256::digest(format!("{KEY}\n{encoded}"));
    UnboundKey::new(&AES_256_GCM, &key).map(LessSafeKey::new).map_err(|_| anyhow!("deriving a key"))
}

fn seal(cipher: &LessSafeKey, nonce: [u8; NONCE_LEN], text: &str) -> Result<Vec<u8>> {
    let mut sealed = text.as_bytes().to_vec();
    let result =
        cipher.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed);
    result.map(|()| [&nonce[..], &sealed].concat()).map_err(|_| anyhow!("encrypting the file"))
}

fn unseal(cipher: &LessSafeKey, stored: &[u8]) -> Result<Vec<u8>> {
    let open = || {
        let (nonce, sealed) = stored.split_first_chunk::<NONCE_LEN>()?;
        Some(
            cipher
                .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut sealed.to_vec())
                .ok()?
                .to_vec(),
        )
    };
    open().ok_or_else(|| {
        anyhow!("the encryption configuration in the store was written with another CA key: give --encryption-provider-config")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cas_key_opens_the_stored_file() {
        // As the first release with this format stores `text` for the CA key `key`.
        let golden = base64::Engine::decode(
            &base64::engine::general_purpose::STANDARD,
            "BwcHBwcHBwcHBwcHmR8gdR13a5H+pqM2x2TS++KuzNQ=",
        )
        .unwrap();
        assert_eq!(seal(&cipher("key\n").unwrap(), [7; NONCE_LEN], "text").unwrap(), golden);
        assert_eq!(unseal(&cipher("key\r\n").unwrap(), &golden).unwrap(), b"text");
        assert!(unseal(&cipher("other").unwrap(), &golden).is_err());
    }
}
