//! The messages by which a machine and a server prove that they know one password: SPAKE2, with key confirmation.
//!
//! ```text
//! machine → server   Begin       its SPAKE2 message
//! server → machine   Challenge   the CAs; for each of its tokens, a SPAKE2 message and a proof that covers the CAs
//! machine → server   Confirm     its own proof, once the connection's certificate is verified with those CAs
//! server → machine               a generated token
//! ```
//!
//! A party without the password can test one guess for each SPAKE2 message that it sends. One that relays the
//! messages cannot replace the CAs, and has no certificate from them.

use anyhow::{Result, anyhow};
use apimachinery::clock::Entropy;
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::SeedableRng as _;
use ring::hmac;
use serde::{Deserialize, Serialize};
use spake2::{Ed25519Group, Identity, Password, Spake2};

/// One for `token`, and one for `agent-token`. With more, a false server could test more guesses at once.
const MAX_OFFERS: usize = 2;
const MACHINE_PROOF: &[u8] = b"machine";

/// The response codes beside 200.
pub const REFUSED: u16 = 403;
pub const NO_TOKEN: u16 = 412;
pub const TOO_MANY: u16 = 429;

/// All bytes are in hexadecimal.
#[derive(Serialize, Deserialize)]
#[serde(tag = "tokenExchange", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Request {
    Begin { message: String },
    Confirm { proof: String, as_server: bool },
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Challenge {
    /// The cluster's CA certificates, in PEM.
    pub ca: String,
    /// Earlier certificates that k3s's tokens name.
    pub named_cas: String,
    pub offers: Vec<Offer>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Offer {
    message: String,
    proof: String,
}

fn identities() -> [Identity; 2] {
    [Identity::new(b"corten.dev/v1 machine"), Identity::new(b"corten.dev/v1 server")]
}

fn generator(entropy: &dyn Entropy) -> ChaCha20Rng {
    let mut seed = [0; 32];
    entropy.fill(&mut seed);
    ChaCha20Rng::from_seed(seed)
}

impl Challenge {
    fn covered(&self) -> Vec<u8> {
        format!("server {} {}{}", self.ca.len(), self.ca, self.named_cas).into_bytes()
    }

    /// The server's step: adds the offer for a password, and returns the proof that a machine with the same one sends.
    pub fn offer(&mut self, password: &str, of_machine: &str, entropy: &dyn Entropy) -> Result<String> {
        let ([machine, server], password) = (identities(), Password::new(password));
        let (state, message) = Spake2::start_b_with_rng(&password, &machine, &server, generator(entropy));
        let key = finish(state, of_machine).ok_or_else(|| anyhow!("not a SPAKE2 message"))?;
        let proof = hex::encode(hmac::sign(&key, &self.covered()));
        self.offers.push(Offer { message: hex::encode(message), proof });
        Ok(hex::encode(hmac::sign(&key, MACHINE_PROOF)))
    }
}

fn finish(state: Spake2<Ed25519Group>, message: &str) -> Option<hmac::Key> {
    Some(hmac::Key::new(hmac::HMAC_SHA256, &state.finish(&hex::decode(message).ok()?).ok()?))
}

/// The machine's side. It sends one message for both offers, so the holder of `agent-token` cannot add a guess at
/// `token` to an exchange that succeeds.
pub struct Attempt {
    password: Password,
    /// A SPAKE2 state is used up by one offer. Each copy of this gives the same state again.
    generator: ChaCha20Rng,
}

impl Attempt {
    /// Also returns the message.
    pub fn begin(password: &str, entropy: &dyn Entropy) -> (Attempt, String) {
        let attempt = Attempt { password: Password::new(password), generator: generator(entropy) };
        let message = hex::encode(attempt.start().1);
        (attempt, message)
    }

    fn start(&self) -> (Spake2<Ed25519Group>, Vec<u8>) {
        let [machine, server] = identities();
        Spake2::start_a_with_rng(&self.password, &machine, &server, self.generator.clone())
    }

    /// This machine's proof, if the server has proved that it knows the password and has sent these CAs.
    pub fn prove(self, challenge: &Challenge) -> Option<String> {
        challenge.offers.iter().take(MAX_OFFERS).find_map(|offer| {
            let key = finish(self.start().0, &offer.message)?;
            hmac::verify(&key, &challenge.covered(), &hex::decode(&offer.proof).ok()?).ok()?;
            Some(hex::encode(hmac::sign(&key, MACHINE_PROOF)))
        })
    }
}
