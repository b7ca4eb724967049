//! Requests and caches service account tokens for projected volumes, like upstream's token manager.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use api::core::v1::{Pod, ServiceAccount};
use apimachinery::clock::Clock;
use client::Client;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use jiff::{SignedDuration, Timestamp};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::payload::TokenKey;
use crate::pod::spec;

/// The age at which a token is refreshed, regardless of its lifetime.
const MAX_TOKEN_AGE: SignedDuration = SignedDuration::from_hours(24);

/// How long a pod worker waits for a first token. The next constant is the wait for a renewal. The request
/// continues in the background while the worker handles containers.
const FIRST_TOKEN_WAIT: Duration = Duration::from_secs(10);
const RENEWAL_WAIT: Duration = Duration::from_secs(1);
/// The delay before the worker checks for the response again, or retries.
const RETRY_DELAY: SignedDuration = SignedDuration::from_secs(10);

type Cache = BTreeMap<(String, TokenKey), CacheEntry>;
type TokenFuture = Shared<BoxFuture<'static, Result<Token, String>>>;

/// The current token and the pending request, each with the time at which it was requested.
#[derive(Default)]
struct CacheEntry {
    token: Option<(Token, Instant)>,
    next: Option<(TokenFuture, Instant)>,
}

/// The token cache, by pod.
pub struct Tokens {
    client: Client,
    clock: Arc<dyn Clock>,
    cache: Mutex<Cache>,
    /// Tokens that were requested before this are renewed at their next use.
    outdated_before: Mutex<Option<Instant>>,
}

#[derive(Clone)]
struct Token {
    text: String,
    issued: Timestamp,
    expires: Timestamp,
}

impl Token {
    /// `issued` is the time of the request. The expiry is also computed from this node's clock, which may
    /// differ from the server's.
    fn of(token_request: TokenRequest, issued: Timestamp) -> Result<Token, String> {
        let status = token_request.status.ok_or("failed to fetch token: the response has no status")?;
        let expiration =
            status.expiration_timestamp.ok_or("failed to fetch token: the response has no expiry")?;
        let text = status.token.ok_or("failed to fetch token: the response has no token")?;
        let life = token_request.spec.and_then(|spec| spec.expiration_seconds).map(SignedDuration::from_secs);
        let expires = life.and_then(|life| issued.checked_add(life).ok()).unwrap_or(expiration.0);
        Ok(Token { text, issued, expires })
    }

    /// When to refresh the token: after 80 % of its lifetime, or after a day.
    fn refresh_at(&self) -> Timestamp {
        let life = self.expires.duration_since(self.issued);
        let early = self.issued.checked_add(life * 4 / 5).unwrap_or(self.expires);
        let day = self.issued.checked_add(MAX_TOKEN_AGE).unwrap_or(self.expires);
        early.min(day)
    }

    /// Checks both clocks: the wall clock may be set back, and the monotonic `age` stops while the machine is
    /// suspended. If the server shares the clock, it rejects a token that was issued in the future.
    fn is_fresh(&self, now: Timestamp, age: Duration) -> bool {
        let due = self.refresh_at();
        (self.issued..due).contains(&now) && age < due.duration_since(self.issued).unsigned_abs()
    }
}

impl Tokens {
    pub fn new(client: Client, clock: Arc<dyn Clock>) -> Tokens {
        Tokens { client, clock, cache: Mutex::default(), outdated_before: Mutex::default() }
    }

    /// Returns a valid token for a pod's service account, bound to the pod, and the time at which to call
    /// again.
    pub async fn get(&self, pod: &Pod, key: &TokenKey) -> Result<(String, Timestamp), String> {
        self.token(pod, key).await.map(|(token, again)| (token.text, again))
    }

    /// Like [`Tokens::get`], but returns the time at which the token expires.
    pub async fn get_with_expiry(&self, pod: &Pod, key: &TokenKey) -> Result<(String, Timestamp), String> {
        self.token(pod, key).await.map(|(token, _)| (token.text, token.expires))
    }

    async fn token(&self, pod: &Pod, key: &TokenKey) -> Result<(Token, Timestamp), String> {
        let id = (spec::uid(pod).to_owned(), key.clone());
        let now = self.clock.now();
        let (old, (response, requested)) = {
            let mut cache = self.cache();
            let held = cache.entry(id.clone()).or_default();
            let is_current = |(token, requested): &&(Token, Instant)| {
                token.is_fresh(now, requested.elapsed()) && !self.is_outdated(*requested)
            };
            if let Some((token, _)) = held.token.as_ref().filter(is_current) {
                return Ok((token.clone(), token.refresh_at()));
            }
            let old = held.token.as_ref().filter(|(t, _)| now < t.expires).map(|(t, _)| t.clone());
            (old, held.next.get_or_insert_with(|| (self.request(pod, key), Instant::now())).clone())
        };
        let response =
            timeout_at(requested + if old.is_some() { RENEWAL_WAIT } else { FIRST_TOKEN_WAIT }, response)
                .await;
        if let (Ok(response), Some(held)) = (&response, self.cache().get_mut(&id)) {
            let new = response.clone().ok().map(|token| (token, requested));
            *held = CacheEntry { token: new.or(held.token.take()), next: None };
        }
        match (response.unwrap_or_else(|_| Err("failed to fetch token: no response yet".into())), old) {
            (Ok(token), _) => Ok((token.clone(), token.refresh_at())),
            (Err(error), Some(old)) => {
                tracing::warn!(pod = spec::full_name(pod), "a token could not be renewed: {error}");
                Ok((old, now.checked_add(RETRY_DELAY).unwrap_or(now)))
            }
            (Err(error), None) => Err(error),
        }
    }

    /// Starts a TokenRequest, which runs in the background for as long as the returned future is kept.
    fn request(&self, pod: &Pod, key: &TokenKey) -> TokenFuture {
        let account = spec::service_account(pod).to_owned();
        let request = TokenRequest {
            spec: Some(TokenRequestSpec {
                attestations: None,
                audiences: (!key.audience.is_empty()).then(|| vec![key.audience.clone()]),
                expiration_seconds: Some(key.seconds),
                bound_object_ref: Some(BoundObjectReference {
                    api_version: Some("v1".into()),
                    kind: Some("Pod".into()),
                    name: Some(spec::name(pod).into()),
                    uid: Some(spec::uid(pod).into()),
                }),
            }),
            ..TokenRequest::default()
        };
        let (client, namespace, issued) =
            (self.client.clone(), spec::namespace(pod).to_owned(), self.clock.now());
        let asking = AbortOnDropHandle::new(tokio::spawn(async move {
            let response = client
                .create_subresource::<ServiceAccount, _, _>(&namespace, &account, "token", &request)
                .await;
            Token::of(response.map_err(|e| format!("failed to fetch token: {}", e.chain()))?, issued)
        }));
        asking.map(|ended| ended.map_err(|e| e.to_string())?).boxed().shared()
    }

    /// Makes every token due. Each stays in use until its successor has arrived.
    pub fn outdate_all(&self) {
        *self.outdated_before.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    fn is_outdated(&self, requested: Instant) -> bool {
        self.outdated_before.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|at| requested < at)
    }

    /// The UIDs of the pods with a token that [`Tokens::outdate_all`] has made due.
    pub fn outdated_pods(&self) -> Vec<String> {
        let is_due = |held: &CacheEntry| held.token.as_ref().is_some_and(|(_, at)| self.is_outdated(*at));
        self.cache().iter().filter(|(_, held)| is_due(held)).map(|((uid, _), _)| uid.clone()).collect()
    }

    /// Forgets a pod's tokens.
    pub fn forget(&self, uid: &str) {
        self.cache().retain(|(of, _), _| of != uid);
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::slow_server;

    #[tokio::test(start_paused = true)]
    async fn a_slow_response_is_not_waited_for_and_not_lost() {
        let count = AtomicU32::new(1);
        let client = slow_server::client(move || {
            let token = count.fetch_add(1, Ordering::Relaxed).to_string();
            tree::json!({"metadata": {}, "spec": {"expirationSeconds": 3600},
                "status": {"token": token, "expirationTimestamp": "2100-01-01T00:00:00Z"}})
        });
        let tokens = Tokens::new(client, Arc::new(linux::time::SystemClock));
        let (pod, key) = (Pod::default(), TokenKey { audience: String::new(), seconds: 3600 });
        let (old, responded_after) = (Duration::from_secs(3000), slow_server::TIME);
        for (pause, expect) in [
            (old, None),
            (responded_after, Some("1")),
            (old, Some("1")),
            (RENEWAL_WAIT, Some("1")),
            (responded_after, Some("2")),
        ] {
            tokio::time::sleep(pause).await;
            assert_eq!(tokens.get(&pod, &key).await.ok().map(|(text, _)| text).as_deref(), expect);
        }
    }

    #[test]
    fn renewal_does_not_go_by_the_server_s_clock() {
        let at = |s: i64| Timestamp::from_second(s).expect("in range");
        let response_body = tree::json!({"metadata": {}, "spec": {"expirationSeconds": 3600},
            "status": {"token": "t", "expirationTimestamp": "1970-01-02T01:00:00Z"}});
        for now in [0, 86_400, 2 * 86_400] {
            let token = Token::of(tree::from_value(&response_body).expect("a response"), at(now));
            assert_eq!(token.expect("a token").refresh_at(), at(now + 2880));
        }
    }

    #[test]
    fn renewal_does_not_wait_for_a_clock_that_was_set_back() {
        let at = |s: i64| Timestamp::from_second(s).expect("in range");
        let token = Token { text: String::new(), issued: at(10_000), expires: at(13_600) };
        for (now, age, expect) in
            [(10_060, 60, true), (60, 60, false), (10_060, 2880, false), (12_880, 60, false)]
        {
            assert_eq!(token.is_fresh(at(now), Duration::from_secs(age)), expect, "{now} {age}");
        }
    }

    #[test]
    fn renewal_is_early() {
        let at = |s: i64| Timestamp::from_second(s).expect("in range");
        for (life, expect) in [(3600, 2880), (600, 480), (7 * 86400, 86400)] {
            let token = Token { text: String::new(), issued: at(0), expires: at(life) };
            assert_eq!(token.refresh_at(), at(expect));
        }
    }
}
