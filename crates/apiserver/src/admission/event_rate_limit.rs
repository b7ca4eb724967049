//! The EventRateLimit plugin limits the rate of Event writes (upstream
//! `plugin/pkg/admission/eventratelimit`). Off by default.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Mutex, PoisonError};

use apimachinery::field::aggregate_messages;
use apimachinery::status::{Status, reason};
use serde::Deserialize;
use tokio::time::Instant;
use tree::Value;

use super::{AdmissionAttributes, Operation, View, text};

pub const NAME: &str = "EventRateLimit";

/// Default number of token buckets per limit.
const CACHE_SIZE: usize = 4096;
/// The fields that form the bucket key for [`LimitType::SourceAndObject`].
const SOURCE_AND_OBJECT: [&str; 7] = [
    "/source/component",
    "/source/host",
    "/involvedObject/kind",
    "/involvedObject/namespace",
    "/involvedObject/name",
    "/involvedObject/uid",
    "/involvedObject/apiVersion",
];

/// The limit type: what gets its own bucket.
#[derive(Clone, Copy, Debug, Deserialize)]
enum LimitType {
    Server,
    Namespace,
    User,
    SourceAndObject,
}

/// One rate limit and its token buckets.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Limit {
    #[serde(rename = "type")]
    sort: LimitType,
    /// The refill rate in tokens per second, and the bucket size.
    qps: NonZeroU32,
    burst: NonZeroU32,
    #[serde(default)]
    cache_size: usize,
    #[serde(skip)]
    buckets: Mutex<Buckets>,
}

#[derive(Debug, Default)]
struct Buckets {
    by_key: BTreeMap<String, Bucket>,
    /// The keys in order of last use, for LRU eviction.
    by_turn: BTreeMap<u64, String>,
}

#[derive(Debug)]
struct Bucket {
    tokens: f64,
    at: Instant,
    turn: u64,
}

/// Reads the limits of a `Configuration`.
///
/// # Errors
/// If there are no limits, or one is invalid.
pub fn read(given: &Value) -> Result<Vec<Limit>, String> {
    let limits = Vec::<Limit>::deserialize(&given["limits"]).map_err(|error| format!("limits: {error}"))?;
    if limits.is_empty() { Err("limits: must not be empty".into()) } else { Ok(limits) }
}

impl Limit {
    /// Takes a token, if there is one.
    fn take(&self, key: &str, now: Instant) -> bool {
        let Buckets { by_key, by_turn } = &mut *self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        let turn = by_turn.last_key_value().map_or(0, |(last, _)| last + 1);
        let burst = f64::from(self.burst.get());
        let tokens = by_key.get(key).map_or(burst, |bucket| {
            by_turn.remove(&bucket.turn);
            burst.min(bucket.tokens + (now - bucket.at).as_secs_f64() * f64::from(self.qps.get()))
        });
        let is_left = tokens >= 1.0;
        by_key.insert(key.to_owned(), Bucket { tokens: tokens - f64::from(is_left), at: now, turn });
        by_turn.insert(turn, key.to_owned());
        if by_key.len() > if self.cache_size == 0 { CACHE_SIZE } else { self.cache_size } {
            by_turn.pop_first().and_then(|(_, oldest)| by_key.remove(&oldest));
        }
        is_left
    }
}

/// Every limit counts an event, even one that another limit rejects. As upstream, events of `events.k8s.io`
/// are not counted.
pub fn validate(view: &View<'_>, a: &AdmissionAttributes<'_>, event: &Value) -> Result<(), Status> {
    let is_written = matches!(a.operation, Operation::Create | Operation::Update) && !a.dry_run;
    if !is_written || !a.group.is_empty() || a.kind != "Event" {
        return Ok(());
    }
    let reached = view.configuration.event_limits.iter().filter_map(|limit| {
        let key = match limit.sort {
            LimitType::Server => String::new(),
            LimitType::Namespace => a.namespace.to_owned(),
            LimitType::User => a.user.name.clone(),
            LimitType::SourceAndObject => SOURCE_AND_OBJECT.map(|pointer| text(event, pointer)).concat(),
        };
        (!limit.take(&key, Instant::now()))
            .then(|| format!("limit reached on type {:?} for key {key}", limit.sort))
    });
    // No retry delay is set, because clients would then retry.
    let refuse = |all| Status::failure(429, reason::TOO_MANY_REQUESTS, format!("Too many requests: {all}"));
    aggregate_messages(reached).map(refuse).map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tree::json;

    use super::*;

    #[test]
    fn buckets_fill_and_the_oldest_is_forgotten() {
        let limits =
            read(&json!({"limits": [{"type": "User", "qps": 2, "burst": 2, "cacheSize": 2}]})).unwrap();
        let start = Instant::now();
        let steps = [
            (0, "a", true),
            (0, "a", true),
            (0, "a", false),
            (499, "a", false),
            (501, "a", true),
            // Tokens accumulate only up to the burst.
            (9000, "a", true),
            (9000, "a", true),
            (9000, "b", true),
            (9000, "a", false),
            // This evicts b, and then b evicts a.
            (9000, "c", true),
            (9000, "a", false),
            (9000, "c", true),
            (9000, "b", true),
            (9000, "a", true),
        ];
        for (step, (at, key, expect)) in steps.into_iter().enumerate() {
            assert_eq!(limits[0].take(key, start + Duration::from_millis(at)), expect, "step {step}");
        }
    }
}
