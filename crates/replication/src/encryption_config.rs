//! Shares the EncryptionConfiguration among the servers.
//!
//! A server with `--encryption-provider-config` publishes that file in the store, and the others keep a copy in
//! `D/pki`. The key of `--secrets-encryption` is such a copy from the start.
//! The published file is encrypted with a key that is derived from the CA's, so neither a snapshot nor a
//! witness reveals it. It is never deleted: a server that has lost its flag must not take the keys from the others.
//! After the CA has been replaced, any server with the file encrypts it again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use etcd::{Compare, Op, Put, Store, Txn};
use machine::encryption_file::{self, copy_path};
use process::world::World;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use settings::{Directory, Settings};
use sha2::{Digest as _, Sha256};

use super::Restart;
use crate::rotation_record::{Phase, Rotation};

/// Its value is a nonce, and the file's text under AES-256-GCM.
const KEY: &str = "/corten/v1/encryption-config";
const INTERVAL: Duration = Duration::from_secs(2);

/// Creates the key of `--secrets-encryption`, unless the cluster has one. Call it before [`SharedConfig::start`].
pub async fn create_key(directory: &Directory, settings: &Settings, store: &Store) -> Result<()> {
    let is_published = settings.is_replicated() && store.get(KEY.as_bytes()).is_some();
    if is_published || !encryption_file::needs_key(directory, settings) {
        return Ok(());
    }
    let copy = copy_path(directory);
    ensure!(
        !apiserver::encryption::is_used(store),
        "--secrets-encryption: the store has encrypted objects, and their key is missing: put the cluster's {} back, \
         or give its --encryption-provider-config",
        copy.display()
    );
    let text = encryption_file::generate(&*World::real().entropy);
    if !settings.is_replicated() {
        return pki::file::write_file(&copy, text.as_bytes(), 0o600);
    }
    // Servers may start at the same time. Each then copies the key of the one that was first.
    let cipher = cipher(&process::text::read(&directory.pki().join("ca.key"))?)?;
    let put = Op::put(KEY, seal(&cipher, new_nonce(), &text)?);
    store.txn(Txn { compare: vec![Compare::absent(KEY)], success: vec![put], failure: Vec::new() }).await?;
    Ok(())
}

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
            tokio::time::sleep(tasks::until_tick(&linux::time::SystemClock, INTERVAL)).await;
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
        if stored.is_none() && self.own.is_none() && !self.copy.exists() {
            return Ok(());
        }
        // Only then do the servers have different keys.
        let is_switching = Rotation::in_progress(&self.store).is_some_and(|it| it.phase == Phase::Switch);
        let cipher = cipher(&process::text::read(&self.ca_key)?)?;
        let (path, is_outdated) = match (&self.own, stored.map(|stored| unseal(&cipher, &stored.value))) {
            (None, Some(opened)) if opened.is_ok() || !self.copy.exists() => {
                return update_copy(&self.copy, &opened?);
            }
            (own, opened) => {
                (own.as_ref().unwrap_or(&self.copy), !is_switching && !matches!(opened, Some(Ok(_))))
            }
        };
        let text = process::text::read(path)?;
        if is_outdated || (self.own.is_some() && self.published.as_ref() != Some(&text)) {
            apiserver::encryption::configuration::read(&text).map_err(anyhow::Error::msg)?;
            self.store.put(Put::new(KEY, seal(&cipher, new_nonce(), &text)?)).await?;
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

fn new_nonce() -> [u8; NONCE_LEN] {
    let mut nonce = [0; NONCE_LEN];
    World::real().entropy.fill(&mut nonce);
    nonce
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

    #[tokio::test]
    async fn all_servers_get_one_key_and_a_lost_one_is_not_replaced() {
        let temporary = tempfile::tempdir().unwrap();
        let opened = components::datastore::open(&temporary.path().join("store"), &World::real()).unwrap();
        let mut lone = settings::example();
        lone.control_plane.k3s.secrets_encryption = Some(true);
        let member = Settings { replication: Some(Default::default()), ..lone.clone() };
        let start = async |name: &str, settings: &Settings| {
            let directory = Directory::new(&temporary.path().join(name))?;
            std::fs::create_dir_all(directory.pki())?;
            std::fs::write(directory.pki().join("ca.key"), "key")?;
            create_key(&directory, settings, &opened.store).await?;
            if settings.is_replicated() {
                SharedConfig::start(&directory, None, &opened.store).await?;
            }
            anyhow::Ok(std::fs::read_to_string(copy_path(&directory))?)
        };
        let first = start("a", &lone).await.unwrap();
        for (name, settings) in [("a", &lone), ("a", &member), ("b", &member)] {
            assert_eq!(start(name, settings).await.unwrap(), first, "{name}");
        }

        opened.store.txn(Txn { success: vec![Op::delete(KEY)], ..Txn::default() }).await.unwrap();
        let (c, d) = tokio::join!(start("c", &member), start("d", &member));
        assert_eq!(c.unwrap(), d.unwrap());

        opened.store.put(Put::new("/registry/secrets/a/b", "k8s:enc:secretbox:v1:k:x")).await.unwrap();
        assert!(start("e", &lone).await.unwrap_err().to_string().contains("their key is missing"));
        opened.close();
    }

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
