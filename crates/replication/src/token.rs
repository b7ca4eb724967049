//! Control-plane tokens, each of which admits one server.
//!
//! They are kept in the store, outside `/registry`, so only root on a server can create one. The store has only
//! the hash of the secret.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use settings::join_token::JoinToken;
use sha2::{Digest as _, Sha256};

/// The prefix of their keys; the token's ID follows.
pub const PREFIX: &str = "/corten/v1/server-tokens/";
pub const DEFAULT_TTL: Duration = Duration::from_secs(15 * 60);
pub const MAX_TTL: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TokenRecord {
    pub secret_hash: String,
    pub expires: Timestamp,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The hash of the random claim of the machine that has used the token. Only that one may use it again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim_hash: Option<String>,
}

pub fn hash(secret: &str) -> String {
    hex::encode(Sha256::digest(secret))
}

impl TokenRecord {
    pub fn new(token: &JoinToken, expires: Timestamp, description: &str) -> TokenRecord {
        TokenRecord {
            secret_hash: hash(&token.secret),
            expires,
            description: description.to_owned(),
            claim_hash: None,
        }
    }

    /// The record after a use by the machine with this claim, or why that is refused. Comparing hashes tells an
    /// observer of the timing nothing about the secret.
    pub fn redeem(&self, secret: &str, claim: &str, now: Timestamp) -> Result<TokenRecord, TokenError> {
        if self.secret_hash != hash(secret) || self.expires <= now {
            return Err(TokenError::Unknown);
        }
        if self.claim_hash.as_ref().is_some_and(|used| *used != hash(claim)) {
            return Err(TokenError::Used);
        }
        Ok(TokenRecord { claim_hash: Some(hash(claim)), ..self.clone() })
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error(
        "this is not a valid control-plane token, or it has expired; corten token create --control-plane prints a new one"
    )]
    Unknown,
    #[error("another machine has used this token; corten token create --control-plane prints a new one")]
    Used,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As stored by the first release with these tokens. The secret is `secret`.
    const GOLDEN: &str = r#"{"secretHash":"2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b","expires":"2030-01-01T00:00:00Z"}"#;

    #[test]
    fn a_token_serves_one_machine_until_it_expires() {
        let record: TokenRecord = serde_json::from_str(GOLDEN).unwrap();
        let before = record.expires - Duration::from_secs(1);
        assert_eq!(record.redeem("guess", "a", before), Err(TokenError::Unknown));
        assert_eq!(record.redeem("secret", "a", record.expires), Err(TokenError::Unknown));
        let used = record.redeem("secret", "a", before).unwrap();
        assert_eq!(used.redeem("secret", "a", before).as_ref(), Ok(&used));
        assert!(used.redeem("secret", "b", before).unwrap_err().to_string().starts_with("another machine"));
    }
}
