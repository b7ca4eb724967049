//! Webhook token authentication (`--authentication-token-webhook-config-file`): tokens that no local
//! authenticator accepts are sent in a TokenReview (upstream `plugin/pkg/authenticator/token/webhook`).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::{SignedDuration, Timestamp};
use ordered::CollectOrdered;
use serde::Deserialize;
use tokio::time::timeout;
use tree::{Value, json};

use super::{Cache, Identity, UserInfo, authenticated, hash};
use crate::remote::{self, Endpoint};
use crate::single_flight::SingleFlight;

/// Timeout of one review, including retries.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The webhook client and its in-flight reviews.
pub struct Webhook {
    program: Arc<WebhookClient>,
    flights: SingleFlight<[u8; 32], ReviewResult>,
}

struct WebhookClient {
    endpoint: Endpoint,
    /// The version of `authentication.k8s.io`: `v1` or `v1beta1`.
    version: String,
    /// The cache TTL of positive and negative results.
    holds: SignedDuration,
    /// The server's own audiences, which apply if a review returns none.
    own: Vec<String>,
    caches: ResultCaches,
}

/// The status of a TokenReview. Any field may be `null`.
#[derive(Default, Deserialize)]
struct ReviewStatus {
    authenticated: Option<bool>,
    user: Option<User>,
    audiences: Option<NullableStrings>,
    error: Option<String>,
}

#[derive(Default, Deserialize)]
struct User {
    username: Option<String>,
    uid: Option<String>,
    groups: Option<NullableStrings>,
    extra: Option<BTreeMap<String, Option<NullableStrings>>>,
}

type NullableStrings = Vec<Option<String>>;

type ReviewResult = Result<Option<Identity>, String>;

/// Cached results. Rejections have their own cache, because any client can forge tokens until a cache is full
/// and gets cleared.
struct ResultCaches {
    users: Cache<ReviewResult>,
    refusals: Cache<ReviewResult>,
}

impl Default for ResultCaches {
    fn default() -> Self {
        Self { users: Cache::of_credentials(), refusals: Cache::default() }
    }
}

impl ResultCaches {
    fn get(&self, key: &str, now: Timestamp) -> Option<ReviewResult> {
        // If a token is in both caches, the rejection wins.
        self.refusals.get(key, now).or_else(|| self.users.get(key, now))
    }

    fn put(&self, key: &str, now: Timestamp, until: Timestamp, result: ReviewResult) {
        let cache = if matches!(result, Ok(Some(_))) { &self.users } else { &self.refusals };
        cache.put(key, now, until, result);
    }
}

impl Webhook {
    /// # Errors
    /// If the version is unknown.
    pub fn new(
        endpoint: Endpoint,
        version: &str,
        holds: SignedDuration,
        own: Vec<String>,
    ) -> Result<Self, remote::Error> {
        if !matches!(version, "v1" | "v1beta1") {
            return Err(remote::Error::Configuration(format!(
                "unsupported authentication webhook version {version:?}, supported versions are \"v1\", \"v1beta1\""
            )));
        }
        let program =
            WebhookClient { endpoint, version: version.into(), holds, own, caches: ResultCaches::default() };
        Ok(Self { program: Arc::new(program), flights: SingleFlight::default() })
    }

    /// # Errors
    /// The webhook's error message, or the failure of the call.
    pub async fn authenticate(
        &self,
        token: &str,
        audiences: Option<&[String]>,
        now: Timestamp,
    ) -> Result<Option<Identity>, String> {
        let own = self.program.own.as_slice();
        // A token for another audience is not valid here.
        let audiences = audiences.or((!own.is_empty()).then_some(own));
        // The audiences are quoted, so that no part of a token can be mistaken for one.
        let key = format!("{audiences:?}{token}");
        if let Some(known) = self.program.caches.get(&key, now) {
            return known;
        }
        let mut spec = json!({ "token": token });
        if let Some(audiences) = audiences {
            spec["audiences"] = json!(audiences);
        }
        let review = json!({
            "kind": "TokenReview",
            "apiVersion": format!("authentication.k8s.io/{}", self.program.version),
            "metadata": {},
            "spec": spec,
            "status": {"user": {}},
        });
        let (program, audiences) = (self.program.clone(), audiences.map(<[String]>::to_vec));
        let question = hash(&key);
        let ask = async move { program.ask(&review, audiences.as_deref(), &key, now).await };
        self.flights.share(question, ask).await
    }
}

impl WebhookClient {
    /// Sends a review, and caches its result, if any, under `key`.
    async fn ask(
        &self,
        review: &Value,
        audiences: Option<&[String]>,
        key: &str,
        now: Timestamp,
    ) -> ReviewResult {
        let late = || remote::Error::Transport("context deadline exceeded".into());
        let result = timeout(TIMEOUT, self.endpoint.review::<ReviewStatus>(review, TIMEOUT)).await;
        let status = match result.unwrap_or_else(|_| Err(late())) {
            Ok(status) => status,
            Err(error) => {
                tracing::error!(%error, "failed to make webhook authenticator request");
                return Err(error.to_string());
            }
        };
        let found = self.read(status, audiences);
        if !self.holds.is_zero() {
            self.caches.put(key, now, now + self.holds, found.clone());
        }
        found
    }

    fn read(&self, status: ReviewStatus, audiences: Option<&[String]>) -> Result<Option<Identity>, String> {
        let mut shared = Vec::new();
        if let Some(requested) = audiences {
            let given = strings(status.audiences);
            let given = if given.is_empty() { &self.own } else { &given };
            shared.extend(requested.iter().filter(|name| given.contains(name)).cloned());
            if shared.is_empty() {
                return Ok(None);
            }
        }
        if status.authenticated != Some(true) {
            return status.error.filter(|why| !why.is_empty()).map_or(Ok(None), Err);
        }
        let user = status.user.unwrap_or_default();
        let user = UserInfo {
            name: user.username.unwrap_or_default(),
            uid: user.uid.unwrap_or_default(),
            groups: strings(user.groups),
            extra: user.extra.into_iter().flatten().map(|(key, values)| (key, strings(values))).collect_map(),
        };
        Ok(Some(Identity { audiences: shared, ..authenticated(user).into() }))
    }
}

fn strings(texts: Option<NullableStrings>) -> Vec<String> {
    texts.unwrap_or_default().into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authentication::TOKEN_CACHE_ENTRIES;

    #[test]
    fn made_up_tokens_push_no_user_out() {
        let (caches, now, until) = (ResultCaches::default(), Timestamp::UNIX_EPOCH, Timestamp::MAX);
        let jane: ReviewResult = Ok(Some(authenticated(UserInfo::new("jane", &[])).into()));
        caches.put("good", now, until, jane.clone());
        for number in 0..=TOKEN_CACHE_ENTRIES {
            caches.put(&number.to_string(), now, until, Ok(None));
        }
        assert_eq!(caches.get("good", now), Some(jane));
        assert_eq!(caches.get(&TOKEN_CACHE_ENTRIES.to_string(), now), Some(Ok(None)));
    }
}
