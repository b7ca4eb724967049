//! Checks an ID token's claims (OpenID Connect Core, 3.1.3.7).
//!
//! The token comes straight from the token endpoint over TLS, which that section accepts in place of the signature.
//! The API server verifies the signature and the expiry before there is a session.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use serde_json::Value;

/// No session lasts longer.
const MAX_LIFETIME: Duration = crate::sessions::TEAM_LIFETIME;

pub struct IdToken {
    pub text: String,
    pub subject: String,
    pub nonce: Option<String>,
    /// From its arrival. By the provider's clock alone, so that it holds if this machine's is wrong.
    pub lifetime: Duration,
    pub has_unverified_email: bool,
    pub claim_names: Vec<String>,
}

impl IdToken {
    /// `sent` is the `Date` of the provider's response. The error continues the sentence "The ID token …".
    pub fn read(
        text: &str,
        issuer: &str,
        client_id: &str,
        sent: Option<Timestamp>,
    ) -> Result<IdToken, &'static str> {
        let claims = match text.split('.').collect::<Vec<_>>()[..] {
            [_, claims, _] => URL_SAFE_NO_PAD.decode(claims.trim_end_matches('=')).ok(),
            _ => None,
        };
        let claims: Option<Value> = claims.and_then(|claims| serde_json::from_slice(&claims).ok());
        let claims = claims.ok_or("is not a signed JWT")?;
        // Google documents that its tokens may name it without the scheme.
        if claims["iss"] != issuer && !(issuer == GOOGLE && claims["iss"] == "accounts.google.com") {
            return Err("is from another issuer");
        }
        let audiences = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
        let is_other_party = claims.get("azp").is_some_and(|party| party != client_id);
        if is_other_party || !audiences.iter().any(|audience| audience == client_id) {
            return Err("is for another client");
        }
        let (Some(subject), Some(issued), Some(expires)) =
            (claims["sub"].as_str(), claims["iat"].as_f64(), claims["exp"].as_f64())
        else {
            return Err("lacks sub, iat or exp");
        };
        // Entra dates `iat` five minutes back.
        let sent = sent.map(|sent| sent.as_second() as f64).filter(|sent| (issued..expires).contains(sent));
        Ok(IdToken {
            text: text.to_owned(),
            subject: subject.to_owned(),
            nonce: claims["nonce"].as_str().map(str::to_owned),
            lifetime: Duration::from_secs((expires - sent.unwrap_or(issued)) as u64).min(MAX_LIFETIME),
            has_unverified_email: claims["email_verified"] == false,
            claim_names: claims.as_object().into_iter().flat_map(|claims| claims.keys().cloned()).collect(),
        })
    }
}

pub const GOOGLE: &str = "https://accounts.google.com";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};
    use serde_json::json;

    use super::*;

    fn token_with(claim: &str, value: Value) -> String {
        let mut claims = json!({ "iss": GOOGLE, "aud": "own", "sub": "ada", "iat": 100, "exp": 400 });
        claims[claim] = value;
        format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(claims.to_string()))
    }

    fn read(claim: &str, value: Value) -> Result<u64, &'static str> {
        IdToken::read(&token_with(claim, value), GOOGLE, "own", None).map(|token| token.lifetime.as_secs())
    }

    #[test]
    fn the_lifetime_counts_from_the_response_if_its_date_is_plausible() {
        for (sent, expected) in [(400, 3600), (99, 3900), (4000, 3900)] {
            let sent = Timestamp::from_second(sent).ok();
            let token = IdToken::read(&token_with("exp", json!(4000)), GOOGLE, "own", sent).unwrap();
            assert_eq!(token.lifetime.as_secs(), expected);
        }
    }

    #[test]
    fn a_token_must_be_from_the_issuer_and_for_this_client() {
        for (claim, value, expected) in [
            ("aud", json!(["other", "own"]), Ok(300)),
            ("azp", json!("own"), Ok(300)),
            ("iss", json!("accounts.google.com"), Ok(300)),
            ("exp", json!(160.5), Ok(60)),
            ("iss", json!("https://accounts.google.com/"), Err("is from another issuer")),
            ("aud", json!("other"), Err("is for another client")),
            ("aud", json!([]), Err("is for another client")),
            ("azp", json!("other"), Err("is for another client")),
            ("sub", json!(null), Err("lacks sub, iat or exp")),
        ] {
            assert_eq!(read(claim, value), expected, "{claim}");
        }
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn any_expiry_gives_a_bounded_lifetime_and_other_text_is_refused(
            expires in proptest::num::f64::NORMAL,
            text in "(e30|W10|MQ|[.=é]){0,6}",
        ) {
            prop_assert!(read("exp", json!(expires)).unwrap() <= MAX_LIFETIME.as_secs());
            prop_assert!(IdToken::read(&text, GOOGLE, "own", None).is_err());
        }
    }
}
