//! Passes the new keys from one machine to another through the store: X25519, HKDF-SHA256 and AES-256-GCM.
//!
//! Both private keys exist only in memory, and for one envelope. So nothing that a removed server has, or that is in a
//! snapshot, opens it.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::SystemRandom;
use serde::{Deserialize, Serialize};

const CONTEXT: &[u8] = b"corten key rotation 1";

/// All fields are in hex.
#[derive(Serialize, Deserialize)]
pub struct Envelope {
    /// The public key that it is for.
    pub recipient: String,
    sender: String,
    sealed: String,
}

pub struct OneTimeKey {
    private: EphemeralPrivateKey,
    /// In hex.
    pub public: String,
}

/// Each AES key is used once.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

impl OneTimeKey {
    pub fn generate() -> Option<OneTimeKey> {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).ok()?;
        Some(OneTimeKey { public: hex::encode(private.compute_public_key().ok()?), private })
    }

    /// `other` is the public key of the other side, and `both` are the sender's and the recipient's.
    fn cipher(self, other: &str, both: [&str; 2]) -> Option<LessSafeKey> {
        let other = UnparsedPublicKey::new(&X25519, hex::decode(other).ok()?);
        let secret =
            agree_ephemeral(self.private, &other, |shared| Salt::new(HKDF_SHA256, CONTEXT).extract(shared));
        let key = UnboundKey::from(secret.ok()?.expand(&both.map(str::as_bytes), &AES_256_GCM).ok()?);
        Some(LessSafeKey::new(key))
    }

    pub fn open(self, envelope: &Envelope) -> Option<Vec<u8>> {
        let cipher = self.cipher(&envelope.sender, [&envelope.sender, &envelope.recipient])?;
        let mut sealed = hex::decode(&envelope.sealed).ok()?;
        Some(cipher.open_in_place(nonce(), Aad::empty(), &mut sealed).ok()?.to_vec())
    }
}

impl Envelope {
    /// `None` if `recipient` is not a public key.
    pub fn seal(recipient: &str, mut content: Vec<u8>) -> Option<Envelope> {
        let own = OneTimeKey::generate()?;
        let sender = own.public.clone();
        let cipher = own.cipher(recipient, [&sender, recipient])?;
        cipher.seal_in_place_append_tag(nonce(), Aad::empty(), &mut content).ok()?;
        Some(Envelope { recipient: recipient.to_owned(), sender, sealed: hex::encode(content) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_recipient_opens_an_envelope() {
        let [own, other] = [(); 2].map(|()| OneTimeKey::generate().unwrap());
        let envelope = Envelope::seal(&own.public, b"the keys".to_vec()).unwrap();
        assert!(!envelope.sealed.contains(&hex::encode("the keys")));
        assert_eq!(other.open(&envelope), None);
        assert_eq!(own.open(&envelope).unwrap(), b"the keys");
        assert!(
            Envelope::seal("00", Vec::new()).is_none()
                && Envelope::seal(&"0".repeat(64), Vec::new()).is_none()
        );
    }
}
