//! TokenReview and SubjectAccessReview requests to the API server, with cached results.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::authentication::v1::{TokenReview, TokenReviewSpec, UserInfo};
use api::authorization::v1::{SubjectAccessReview, SubjectAccessReviewSpec};
use ring::digest::{SHA256, digest};
use tokio::time::Instant;

use client::{Client, Error, Result};

/// A cache is cleared when it reaches this size.
const MAX_ENTRIES: usize = 1000;

/// How long each kind of result is cached; zero disables caching. Failed requests are never cached.
#[derive(Clone, Copy, Debug)]
pub struct Lifetimes {
    /// For a valid token.
    pub authenticated: Duration,
    /// For an invalid token.
    pub unauthenticated: Duration,
    /// For an allowed request.
    pub allowed: Duration,
    /// For a denied request.
    pub denied: Duration,
}

/// A caching client for delegated authentication and authorization.
pub struct Reviews {
    client: Client,
    lifetimes: Lifetimes,
    users: TtlCache<Option<UserInfo>>,
    allowed: TtlCache<bool>,
}

impl Reviews {
    pub fn new(client: Client, lifetimes: Lifetimes) -> Reviews {
        Reviews { client, lifetimes, users: TtlCache::default(), allowed: TtlCache::default() }
    }

    /// The user that a token belongs to; `None` if the token is invalid.
    pub async fn user_of(&self, token: &str) -> Result<Option<UserInfo>> {
        if let Some(cached) = self.users.get(token.as_bytes()) {
            return Ok(cached);
        }
        let spec = TokenReviewSpec { token: token.to_owned(), audiences: None };
        let review = TokenReview { spec, ..TokenReview::default() };
        let status = self.client.create(&review).await?.status.unwrap_or_default();
        let user = if status.authenticated == Some(true) { status.user } else { None };
        let ttl = if user.is_some() { self.lifetimes.authenticated } else { self.lifetimes.unauthenticated };
        Ok(self.users.insert(token.as_bytes(), user, ttl))
    }

    /// Whether the API server allows the request that `spec` describes.
    pub async fn allows(&self, spec: SubjectAccessReviewSpec) -> Result<bool> {
        let request = serde_json::to_vec(&spec).map_err(Error::request)?;
        if let Some(cached) = self.allowed.get(&request) {
            return Ok(cached);
        }
        let review = SubjectAccessReview { spec, ..SubjectAccessReview::default() };
        let allowed = self.client.create(&review).await?.status.is_some_and(|status| status.allowed);
        let ttl = if allowed { self.lifetimes.allowed } else { self.lifetimes.denied };
        Ok(self.allowed.insert(&request, allowed, ttl))
    }
}

/// Keyed by the SHA-256 of the request, so that tokens are not kept in memory.
type Entries<T> = BTreeMap<Vec<u8>, (Instant, T)>;

/// A size-limited cache of recent responses from the API server.
#[derive(Default)]
pub struct TtlCache<T>(Mutex<Entries<T>>);

impl<T: Clone> TtlCache<T> {
    fn entries(&self) -> MutexGuard<'_, Entries<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The cached value, unless it has expired.
    pub fn get(&self, request: &[u8]) -> Option<T> {
        let key = key(request);
        let (until, value) = self.entries().get(&key).cloned()?;
        (Instant::now() < until).then_some(value)
    }

    /// Caches `value` and returns it. With a zero `ttl` it is not stored, and so evicts nothing.
    pub fn insert(&self, request: &[u8], value: T, ttl: Duration) -> T {
        if ttl.is_zero() {
            return value;
        }
        let mut entries = self.entries();
        if entries.len() >= MAX_ENTRIES {
            entries.clear();
        }
        entries.insert(key(request), (Instant::now() + ttl, value.clone()));
        value
    }
}

fn key(request: &[u8]) -> Vec<u8> {
    digest(&SHA256, request).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entries_expire_and_a_full_cache_is_cleared() {
        let (cache, second) = (TtlCache::<bool>::default(), Duration::from_secs(1));
        cache.insert(b"short", false, second);
        cache.insert(b"long", true, second * 2);
        assert_eq!(cache.get(b"short"), Some(false));
        tokio::time::advance(second).await;
        assert_eq!(cache.get(b"short"), None);
        for (ttl, expect) in [(Duration::ZERO, Some(true)), (second, None)] {
            for other in 0..MAX_ENTRIES {
                cache.insert(&other.to_be_bytes(), false, ttl);
            }
            assert_eq!(cache.get(b"long"), expect);
        }
    }
}
