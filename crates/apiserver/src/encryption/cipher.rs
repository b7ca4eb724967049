//! The three local ciphers, with upstream's storage layouts (`apiserver/pkg/storage/value/encrypt`).
//!
//! | cipher | stored | bound to |
//! | --- | --- | --- |
//! | AES-GCM | 12 bytes of nonce, ciphertext, tag | the object's key in etcd |
//! | AES-CBC | 16 bytes of initialization vector, ciphertext padded by PKCS #7 | nothing; it is not authenticated |
//! | secretbox | 24 bytes of nonce, tag, ciphertext | nothing |

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::consts::U12;
use aes::cipher::{
    BlockCipherDecrypt, BlockCipherEncrypt, BlockModeDecrypt as _, BlockModeEncrypt as _, KeyInit,
    KeyIvInit as _,
};
use aes::{Aes128, Aes192, Aes256};
use aes_gcm::AesGcm;
use aes_gcm::aead::{Aead, Nonce, Payload};
use apimachinery::clock::Entropy;
use crypto_secretbox::XSalsa20Poly1305;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cipher {
    AesGcm,
    AesCbc,
    Secretbox,
}

#[derive(Clone, Copy)]
enum Direction {
    Encrypt,
    Decrypt,
}

impl Cipher {
    /// The name used in the configuration and in stored values.
    pub fn name(self) -> &'static str {
        match self {
            Self::AesGcm => "aesgcm",
            Self::AesCbc => "aescbc",
            Self::Secretbox => "secretbox",
        }
    }

    /// The valid key sizes, in bytes.
    pub fn key_sizes(self) -> &'static [usize] {
        if self == Self::Secretbox { &[32] } else { &[16, 24, 32] }
    }

    fn nonce_size(self) -> usize {
        match self {
            Self::AesGcm => 12,
            Self::AesCbc => 16,
            Self::Secretbox => 24,
        }
    }

    /// `None` if the key size is not in [`Cipher::key_sizes`].
    pub fn encrypt(self, key: &[u8], plain: &[u8], place: &[u8], entropy: &dyn Entropy) -> Option<Vec<u8>> {
        let mut stored = vec![0; self.nonce_size()];
        entropy.fill(&mut stored);
        stored.extend(self.apply(Direction::Encrypt, key, &stored, Payload { msg: plain, aad: place })?);
        Some(stored)
    }

    /// `None` if the value was not encrypted with this key for this storage key, as far as the cipher can
    /// tell.
    pub fn decrypt(self, key: &[u8], stored: &[u8], place: &[u8]) -> Option<Vec<u8>> {
        let (nonce, msg) = stored.split_at_checked(self.nonce_size())?;
        self.apply(Direction::Decrypt, key, nonce, Payload { msg, aad: place })
    }

    fn apply(self, way: Direction, key: &[u8], nonce: &[u8], data: Payload<'_, '_>) -> Option<Vec<u8>> {
        match (self, key.len()) {
            (Self::AesGcm, 16) => aead::<AesGcm<Aes128, U12>>(way, key, nonce, data),
            (Self::AesGcm, 24) => aead::<AesGcm<Aes192, U12>>(way, key, nonce, data),
            (Self::AesGcm, _) => aead::<AesGcm<Aes256, U12>>(way, key, nonce, data),
            (Self::AesCbc, 16) => chained::<Aes128>(way, key, nonce, data.msg),
            (Self::AesCbc, 24) => chained::<Aes192>(way, key, nonce, data.msg),
            (Self::AesCbc, _) => chained::<Aes256>(way, key, nonce, data.msg),
            (Self::Secretbox, _) => secretbox(way, key, nonce, data.msg),
        }
    }
}

fn aead<A: Aead + KeyInit>(
    way: Direction,
    key: &[u8],
    nonce: &[u8],
    data: Payload<'_, '_>,
) -> Option<Vec<u8>> {
    let (cipher, nonce) = (A::new_from_slice(key).ok()?, Nonce::<A>::try_from(nonce).ok()?);
    match way {
        Direction::Encrypt => cipher.encrypt(&nonce, data).ok(),
        Direction::Decrypt => cipher.decrypt(&nonce, data).ok(),
    }
}

/// Its crate implements an earlier version of the traits than the AES crates do.
fn secretbox(way: Direction, key: &[u8], nonce: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    use crypto_secretbox::aead::{Aead as _, KeyInit as _};
    let cipher = XSalsa20Poly1305::new_from_slice(key).ok()?;
    let nonce = crypto_secretbox::Nonce::from_exact_iter(nonce.iter().copied())?;
    match way {
        Direction::Encrypt => cipher.encrypt(&nonce, data).ok(),
        Direction::Decrypt => cipher.decrypt(&nonce, data).ok(),
    }
}

fn chained<C>(way: Direction, key: &[u8], vector: &[u8], data: &[u8]) -> Option<Vec<u8>>
where
    C: BlockCipherEncrypt + BlockCipherDecrypt + KeyInit,
{
    match way {
        Direction::Encrypt => {
            Some(cbc::Encryptor::<C>::new_from_slices(key, vector).ok()?.encrypt_padded_vec::<Pkcs7>(data))
        }
        Direction::Decrypt => {
            cbc::Decryptor::<C>::new_from_slices(key, vector).ok()?.decrypt_padded_vec::<Pkcs7>(data).ok()
        }
    }
}
