//! The keys of an OIDC issuer. They are found through discovery, and fetched again when a token names an
//! unknown key, which follows the issuer's rotation.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use jiff::Timestamp;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde::Deserialize;
use tokio::{sync::Mutex, time::Instant};

use crate::metrics::KeyFetches;
use crate::remote::{ConnectOptions, Endpoint};

/// Timeout for requests to the issuer.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Retry delay after discovery has failed.
const PAUSE: Duration = Duration::from_secs(10);

/// The supported signing algorithms (upstream's list).
pub const ALGORITHMS: [&str; 9] =
    ["ES256", "ES384", "ES512", "PS256", "PS384", "PS512", "RS256", "RS384", "RS512"];

/// A public key of an issuer.
#[derive(Debug)]
pub struct Key {
    id: String,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// The curve and the uncompressed point.
    Ec(String, Vec<u8>),
}

#[derive(Deserialize)]
struct JsonKeySet {
    #[serde(default)]
    keys: Vec<JsonKey>,
}

/// Some issuers write `null` for the absent fields of a key.
#[derive(Deserialize)]
struct JsonKey {
    kty: Option<String>,
    kid: Option<String>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

impl Key {
    fn new(json: JsonKey) -> Option<Self> {
        let decode =
            |text: &str| URL_SAFE_NO_PAD.decode(text.replace(['\r', '\n'], "").trim_end_matches('=')).ok();
        let kind = match json.kty?.as_str() {
            "RSA" => {
                let plain =
                    |text: &str| Some(decode(text)?.into_iter().skip_while(|b| *b == 0).collect::<Vec<u8>>());
                Kind::Rsa { n: plain(&json.n?)?, e: plain(&json.e?)? }
            }
            "EC" => {
                let curve = json.crv?;
                let length: usize = match curve.as_str() {
                    "P-256" => 32,
                    "P-384" => 48,
                    "P-521" => 66,
                    _ => return None,
                };
                let mut point = vec![4];
                for text in [json.x?, json.y?] {
                    let part = decode(&text)?;
                    point.extend(std::iter::repeat_n(0, length.checked_sub(part.len())?));
                    point.extend(part);
                }
                Kind::Ec(curve, point)
            }
            _ => return None,
        };
        Some(Self { id: json.kid.unwrap_or_default(), kind })
    }

    fn verify(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        match &self.kind {
            Kind::Rsa { n, e } => {
                let parameters = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return false,
                };
                RsaPublicKeyComponents { n, e }.verify(parameters, message, signature).is_ok()
            }
            Kind::Ec(curve, point) => {
                let parameters: &dyn VerificationAlgorithm = match (curve.as_str(), algorithm) {
                    ("P-256", "ES256") => &signature::ECDSA_P256_SHA256_FIXED,
                    ("P-384", "ES384") => &signature::ECDSA_P384_SHA384_FIXED,
                    ("P-521", "ES512") => return kinds::jwt::is_es512(point, message, signature),
                    _ => return false,
                };
                UnparsedPublicKey::new(parameters, point).verify(message, signature).is_ok()
            }
        }
    }
}

/// The usable keys of a key set (RFC 7517). Others are skipped.
///
/// # Errors
/// If the input is not a key set.
pub fn parse(bytes: &[u8]) -> Result<Vec<Key>, String> {
    // serde would decode `[]` as an empty set, which would discard the known keys.
    if bytes.trim_ascii_start().starts_with(b"[") {
        return Err("reading the keys: expected a key set, got a list".into());
    }
    let set: JsonKeySet = serde_json::from_slice(bytes).map_err(|e| format!("reading the keys: {e}"))?;
    Ok(set.keys.into_iter().filter_map(Key::new).collect())
}

/// The parts of a token in compact form.
pub struct Token<'a> {
    pub algorithm: String,
    key: String,
    signed: &'a str,
    signature: Vec<u8>,
    /// The claims, untrusted until [`Keys::verify`] succeeds.
    pub claims: tree::Map,
}

impl<'a> Token<'a> {
    /// # Errors
    /// If it is not a token in compact form.
    pub fn parse(token: &'a str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Header {
            alg: String,
            kid: Option<String>,
            #[serde(default)]
            crit: Option<tree::Value>,
        }
        let wrong = || "malformed token".to_owned();
        let (signed, signature) = token.rsplit_once('.').ok_or_else(wrong)?;
        let (header, payload) = signed.split_once('.').ok_or_else(wrong)?;
        let decode =
            |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|e| format!("error decoding token: {e}"));
        let read = |e: serde_json::Error| format!("while unmarshaling token: {e}");
        let header: Header = serde_json::from_slice(&decode(header)?).map_err(read)?;
        if header.crit.is_some() {
            return Err("token has unsupported critical extensions".into());
        }
        let claims = serde_json::from_slice(&decode(payload)?).map_err(read)?;
        Ok(Self {
            algorithm: header.alg,
            key: header.kid.unwrap_or_default(),
            signed,
            signature: decode(signature)?,
            claims,
        })
    }

    fn is_signed_by(&self, keys: &[Key]) -> bool {
        let mut fit = keys.iter().filter(|key| self.key.is_empty() || key.id == self.key);
        fit.any(|key| key.verify(&self.algorithm, self.signed.as_bytes(), &self.signature))
    }
}

/// The location and the cache of an issuer's keys.
pub struct Keys {
    issuer: String,
    /// The issuer's discovery endpoint.
    discovery: Endpoint,
    reach: ConnectOptions,
    known: ArcSwapOption<Vec<Key>>,
    fetching: Arc<Mutex<FetchState>>,
    /// The number of finished fetches, successful or not.
    ended: AtomicU64,
    pub(super) fetches: KeyFetches,
}

type FetchResult = Result<Arc<Vec<Key>>, String>;

#[derive(Default)]
struct FetchState {
    keys: Option<Endpoint>,
    failed: Option<(Instant, String)>,
    last: Option<FetchResult>,
}

impl Keys {
    /// Nothing is fetched before the first token arrives.
    ///
    /// # Errors
    /// If a URL or the CA bundle is invalid.
    pub fn new(issuer: &str, discovery: &str, reach: &ConnectOptions) -> Result<Self, String> {
        let url = match discovery {
            "" => format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/')),
            url => url.to_owned(),
        };
        let discovery = Endpoint::of(&url, reach).map_err(|e| e.to_string())?;
        let (known, fetching, ended) = (ArcSwapOption::empty(), Arc::default(), AtomicU64::new(0));
        Ok(Self {
            issuer: issuer.into(),
            discovery,
            reach: reach.clone(),
            known,
            fetching,
            ended,
            fetches: KeyFetches::default(),
        })
    }

    /// Verifies the token's signature. If no cached key matches, the keys are fetched again.
    ///
    /// # Errors
    /// Why verification failed.
    pub async fn verify(self: &Arc<Self>, token: &Token<'_>, now: Timestamp) -> Result<(), String> {
        let ended = self.ended.load(Ordering::Acquire);
        if self.known.load_full().is_some_and(|keys| token.is_signed_by(&keys)) {
            return Ok(());
        }
        let keys = self.fetched_after(ended, now).await?;
        match token.is_signed_by(&keys) {
            true => Ok(()),
            false => Err("failed to verify signature: failed to verify id token signature".into()),
        }
    }

    /// Fetches the keys without waiting for a token.
    pub(super) async fn refresh(self: &Arc<Self>, now: Timestamp) -> Result<(), String> {
        self.fetched_after(self.ended.load(Ordering::Acquire), now).await.map(drop)
    }

    /// The result of a fetch later than the first `ended`. All waiting requests share it, even a failure: any
    /// client can forge tokens, and one fetch per token would block all the others.
    async fn fetched_after(self: &Arc<Self>, ended: u64, now: Timestamp) -> FetchResult {
        let mut state = self.fetching.clone().lock_owned().await;
        if let Some(last) = &state.last
            && self.ended.load(Ordering::Acquire) != ended
        {
            return last.clone();
        }
        // A separate task, so that cancelling the first request does not abort the fetch for all.
        let own = self.clone();
        let fetch = tokio::spawn(async move {
            let found = own.fetch(&mut state, now).await.map(Arc::new);
            match &found {
                Ok(keys) => own.known.store(Some(keys.clone())),
                Err(_) => own.fetches.failed(now),
            }
            state.last = Some(found.clone());
            own.ended.fetch_add(1, Ordering::Release);
            found
        });
        fetch.await.map_err(|e| format!("fetching keys: {e}"))?
    }

    async fn fetch(&self, state: &mut FetchState, now: Timestamp) -> Result<Vec<Key>, String> {
        if let Some((when, why)) = &state.failed
            && when.elapsed() < PAUSE
        {
            return Err(format!("authenticator not initialized: {why}"));
        }
        let found = match self.endpoint(state).await {
            Ok(endpoint) => {
                let bytes = endpoint.get(None, TIMEOUT).await.map_err(|e| format!("fetching keys: {e}"));
                bytes.and_then(|bytes| parse(&bytes).inspect(|_| self.fetches.succeeded(&bytes, now)))
            }
            Err(why) => {
                tracing::error!(issuer = self.issuer, error = why, "OIDC discovery failed");
                state.failed = Some((Instant::now(), why.clone()));
                return Err(why);
            }
        };
        state.failed = None;
        found
    }

    async fn endpoint<'a>(&self, state: &'a mut FetchState) -> Result<&'a Endpoint, String> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Description {
            issuer: String,
            jwks_uri: String,
        }
        if state.keys.is_none() {
            let bytes = self.discovery.get(None, TIMEOUT).await.map_err(|e| e.to_string())?;
            let found: Description = serde_json::from_slice(&bytes)
                .map_err(|e| format!("oidc: failed to decode provider discovery object: {e}"))?;
            if found.issuer != self.issuer {
                return Err(format!(
                    "oidc: issuer did not match the issuer returned by provider, expected {:?} got {:?}",
                    self.issuer, found.issuer
                ));
            }
            if found.jwks_uri.is_empty() {
                return Err("provider did not return JWKS URL".into());
            }
            let keys = Endpoint::of(&found.jwks_uri, &self.reach).map_err(|e| e.to_string())?;
            state.keys = Some(keys);
        }
        state.keys.as_ref().ok_or_else(|| "no keys".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nulls_and_line_ends_spoil_no_key() {
        let keys =
            parse(br#"{"keys":[{"kty":"RSA","kid":null,"n":"AQ\nAB","e":"AQAB","crv":null,"x":null}]}"#);
        assert_eq!(keys.unwrap().len(), 1);
        let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"RS256","kid":null}"#);
        assert!(Token::parse(&format!("{header}.e30.AAAA")).is_ok());
    }

    #[test]
    fn a_list_is_no_key_set() {
        assert!(parse(b" []").is_err());
    }

    /// The token was generated with OpenSSL.
    #[test]
    fn a_token_by_es512() {
        let public =
            kinds::jwt::VerifyingKey::from_pem(include_bytes!("../testdata/p521-public.pem")).unwrap();
        let keys = parse(format!(r#"{{"keys":[{}]}}"#, public[0].to_jwk()).as_bytes()).unwrap();
        let mut token = Token::parse(include_str!("../testdata/es512.jwt").trim()).unwrap();
        assert!(ALGORITHMS.contains(&token.algorithm.as_str()) && token.is_signed_by(&keys));
        token.signed = "something else";
        assert!(!token.is_signed_by(&keys));
    }
}
