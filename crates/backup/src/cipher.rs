//! restic's encryption, for the small files that `rustic_core` does not write as Corten needs them.

use aes256ctr_poly1305aes::aead::Aead as _;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce};
use anyhow::{Result, anyhow};
use bytes::Bytes;
use rustic_core::Id;
use rustic_core::repofile::{KeyFile, MasterKey};

use crate::one_line;

const NONCE_BYTES: usize = 16;
/// scrypt's N, r and p. They need 32 MiB, as restic's usually do. `rustic_core`'s would take 128 MiB for each backup.
const SCRYPT: (u32, u32, u32) = (1 << 15, 8, 3);

pub struct Cipher(Aes256CtrPoly1305Aes);

fn random_bytes() -> Result<Vec<u8>> {
    Ok(hex::decode(Id::random().to_hex().as_str())?)
}

impl Cipher {
    pub fn new(key: &MasterKey) -> Cipher {
        let key = [&key.encrypt[..], &key.mac.k, &key.mac.r].concat();
        Cipher(Aes256CtrPoly1305Aes::new(Key::from_slice(&key)))
    }

    pub fn seal(&self, plain: &[u8]) -> Result<Bytes> {
        let nonce = &random_bytes()?[..NONCE_BYTES];
        let sealed = self.0.encrypt(Nonce::from_slice(nonce), plain).map_err(|_| anyhow!("encrypting"))?;
        Ok([nonce, &sealed].concat().into())
    }

    pub fn open(&self, content: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = content.split_at_checked(NONCE_BYTES)?;
        self.0.decrypt(Nonce::from_slice(nonce), sealed).ok()
    }
}

/// The content of a file in `keys`.
pub fn key_file(key: &MasterKey, password: &str) -> Result<Bytes> {
    let ((n, r, p), salt) = (SCRYPT, [random_bytes()?, random_bytes()?].concat());
    let kdf = "scrypt".to_owned();
    let mut file =
        KeyFile { hostname: None, username: None, created: None, kdf, n, r, p, data: vec![], salt };
    let mut derived = MasterKey::new();
    (derived.encrypt, derived.mac.k, derived.mac.r) = file.kdf_key(&password).map_err(one_line)?.to_keys();
    file.data = Cipher::new(&derived).seal(&serde_json::to_vec(key)?)?.into();
    Ok(serde_json::to_vec(&file)?.into())
}
