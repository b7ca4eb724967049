//! OIDC authentication: JWTs of external issuers that publish their keys through OpenID Connect discovery.
//! [`keys`] verifies the signature, [`claims`] maps claims to a user, and `distributed` fetches distributed
//! claims.

pub mod claims;
mod distributed_claims;
pub mod keys;

use std::sync::Arc;

use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use tree::{Map, Value};

use super::{UserInfo, authenticated, configuration};
use crate::connection::egress::Egress;
use crate::metrics::KeyFetches;
use crate::remote::ConnectOptions;

/// How far an issuer's clock may be ahead of the local one.
const LEEWAY: SignedDuration = SignedDuration::from_mins(1);

/// One issuer.
pub struct Issuer {
    url: String,
    rules: Rules,
    keys: Arc<keys::Keys>,
    mapper: claims::Mapper,
    /// The resolver of the groups claim, if groups come from a claim.
    distributed: Option<distributed_claims::DistributedClaim>,
}

/// The requirements that a token must meet.
struct Rules {
    audiences: Vec<String>,
    algorithms: Vec<String>,
}

/// The user of a valid token, and the token's expiry.
pub struct VerifiedToken {
    pub user: Arc<UserInfo>,
    pub expires: Timestamp,
}

impl Issuer {
    /// `algorithms` are the allowed signing algorithms.
    ///
    /// # Errors
    /// If a URL or the CA bundle is invalid, an algorithm is unknown, or `egress` lacks the requested
    /// selector.
    pub fn new(
        settings: &configuration::Issuer,
        mapper: claims::Mapper,
        algorithms: &[String],
        egress: &Egress,
    ) -> Result<Self, String> {
        if let Some(unknown) = algorithms.iter().find(|a| !keys::ALGORITHMS.contains(&a.as_str())) {
            return Err(format!("oidc: unsupported signing alg: {unknown:?}"));
        }
        let reach = ConnectOptions {
            authorities: Some(settings.certificate_authority.clone()).filter(|pem| !pem.is_empty()),
            way: egress.selected(&settings.egress_selector_type)?,
        };
        let distributed = match &mapper.groups {
            claims::Source::Claim { name, .. } => {
                Some(distributed_claims::DistributedClaim::new(name, &reach))
            }
            _ => None,
        };
        Ok(Self {
            url: settings.url.clone(),
            rules: Rules { audiences: settings.audiences.clone(), algorithms: algorithms.to_vec() },
            distributed,
            keys: Arc::new(keys::Keys::new(&settings.url, &settings.discovery_url, &reach)?),
            mapper,
        })
    }

    /// Fetches and caches the issuer's keys now.
    ///
    /// # Errors
    /// If the fetch fails.
    pub async fn reach(&self, now: Timestamp) -> Result<(), String> {
        self.keys.refresh(now).await.map_err(|why| format!("issuer {}: {why}", self.url))
    }

    /// The issuer's URL and its key fetch metrics.
    pub(super) fn fetches(&self) -> (&str, &KeyFetches) {
        (self.url.as_str(), &self.keys.fetches)
    }

    /// `None` if the token is not from this issuer.
    ///
    /// # Errors
    /// Why the token is invalid.
    pub fn authenticate<'a>(
        &'a self,
        token: &'a str,
        now: Timestamp,
    ) -> BoxFuture<'a, Result<Option<VerifiedToken>, String>> {
        Box::pin(self.verify(token, now))
    }

    async fn verify(&self, token: &str, now: Timestamp) -> Result<Option<VerifiedToken>, String> {
        let Ok(mut token) = keys::Token::parse(token) else { return Ok(None) };
        let issuer = match token.claims.get("iss").and_then(Value::as_str).unwrap_or_default() {
            "accounts.google.com" => "https://accounts.google.com",
            issuer => issuer,
        };
        if issuer != self.url {
            return Ok(None);
        }
        let checked = self.rules.check(&token, &self.keys, now).await;
        let expires = checked.map_err(|why| format!("oidc: verify token: {why}"))?;
        if let Some(distributed) = &self.distributed {
            let expanded = distributed.expand(&mut token.claims, &self.rules, now).await;
            expanded.map_err(|why| format!("oidc: could not expand distributed claims: {why}"))?;
        }
        let user = self.mapper.user(&token.claims)?;
        Ok(Some(VerifiedToken { user: authenticated(user), expires }))
    }
}

impl Rules {
    /// Validates a token and returns its expiry.
    async fn check(
        &self,
        token: &keys::Token<'_>,
        keys: &Arc<keys::Keys>,
        now: Timestamp,
    ) -> Result<Timestamp, String> {
        check_types(&token.claims)?;
        self.check_audience(&token.claims)?;
        let expires = check_times(&token.claims, now)?;
        if !self.algorithms.contains(&token.algorithm) {
            let why = format!(
                "oidc: malformed jwt: unexpected signature algorithm {:?}; expected {:?}",
                token.algorithm, self.algorithms
            );
            return Err(why);
        }
        keys.verify(token, now).await?;
        Ok(expires)
    }

    fn check_audience(&self, claims: &Map) -> Result<(), String> {
        let found: Vec<&str> = match claims.get("aud") {
            Some(Value::String(one)) => vec![one],
            Some(Value::Array(many)) => many.iter().filter_map(Value::as_str).collect(),
            _ => Vec::new(),
        };
        match found.iter().any(|audience| self.audiences.iter().any(|own| own == audience)) {
            true => Ok(()),
            false => Err(format!("oidc: expected audience in {:?} got {found:?}", self.audiences)),
        }
    }
}

/// Standard claims must have their types, also those that nothing here reads.
fn check_types(claims: &Map) -> Result<(), String> {
    let is_text = |value: &Value| value.is_null() || value.as_str().is_some();
    let sources = claims.get("_claim_sources").and_then(Value::as_object);
    let is_source = |name: &str| !name.is_empty() && sources.is_some_and(|all| all.contains_key(name));
    for name in ["sub", "nonce", "at_hash", "aud", "_claim_names"] {
        let fits = match (name, claims.get(name)) {
            (_, None | Some(Value::Null)) => true,
            ("aud", Some(Value::Array(many))) => many.iter().all(is_text),
            ("_claim_names", Some(names)) => names
                .as_object()
                .is_some_and(|names| names.values().all(|source| source.as_str().is_some_and(is_source))),
            (_, Some(value)) => is_text(value),
        };
        if !fits {
            return Err(format!("oidc: the claim {name} is malformed"));
        }
    }
    Ok(())
}

fn check_times(claims: &Map, now: Timestamp) -> Result<Timestamp, String> {
    let time = |name: &str| -> Result<Option<Timestamp>, String> {
        match claims.get(name) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => {
                // Some issuers put the number in quotes, and Go reads that.
                let quoted = || serde_json::from_str::<f64>(value.as_str()?).ok();
                let seconds = value
                    .as_f64()
                    .or_else(quoted)
                    .ok_or_else(|| format!("the claim {name} is not a valid time"))?;
                let bounded = (seconds as i64).clamp(Timestamp::MIN.as_second(), Timestamp::MAX.as_second());
                Ok(Some(Timestamp::from_second(bounded).unwrap_or(Timestamp::MAX)))
            }
        }
    };
    time("iat")?;
    let expires = time("exp")?.unwrap_or(Timestamp::UNIX_EPOCH);
    if expires <= now {
        return Err(format!("oidc: token is expired (Token Expiry: {expires})"));
    }
    match time("nbf")? {
        Some(begins) if now + LEEWAY < begins => {
            Err(format!("oidc: current time {now} before the nbf (not before) time: {begins}"))
        }
        _ => Ok(expires),
    }
}
