//! Counts each client's requests to each Ingress. The counts are not part of the table, so they outlast its updates.
//!
//! A rate is nginx's leaky bucket, stored as the time at which it will be empty.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::clients::client_key;
use super::expiring_map::ExpiringMap;
use super::origin::contains;
use crate::lock;
use crate::model::{RateLimit, Source};

const MAX_CLIENTS: usize = 100_000;

/// A hash of the Ingress, and the client.
type ClientKey = (u64, IpAddr);

pub struct RateLimiter {
    hasher: RandomState,
    /// For the rate per second, and that per minute.
    buckets: Mutex<ExpiringMap<ClientKey, [Instant; 2]>>,
    /// The limit on all requests in progress bounds it.
    in_progress: Arc<Mutex<HashMap<ClientKey, u32>>>,
}

/// Counts as a request in progress until it is dropped.
pub struct Slot {
    key: ClientKey,
    in_progress: Arc<Mutex<HashMap<ClientKey, u32>>>,
}

#[derive(Debug)]
pub struct LimitExceeded;

impl Default for RateLimiter {
    fn default() -> RateLimiter {
        let buckets = Mutex::new(ExpiringMap::new(MAX_CLIENTS));
        RateLimiter { hasher: RandomState::new(), buckets, in_progress: Arc::default() }
    }
}

impl RateLimiter {
    pub fn admit(
        &self,
        limit: &RateLimit,
        source: &Source,
        client: IpAddr,
        now: Instant,
    ) -> Result<Option<Slot>, LimitExceeded> {
        if contains(&limit.exempt, client) {
            return Ok(None);
        }
        let key = (self.hasher.hash_one(source), client_key(client));
        let slot = (limit.concurrent > 0).then(|| self.take_slot(key, limit.concurrent)).transpose()?;
        if limit.per_second > 0 || limit.per_minute > 0 {
            let mut buckets = lock(&self.buckets);
            let old = buckets.get(&key, now).copied().unwrap_or([now; 2]);
            let new = fill(old, limit, now);
            // Also after a refusal, so that other clients do not displace the entry.
            let [second, minute] = new.unwrap_or(old);
            buckets.insert(key, [second, minute], second.max(minute));
            new.ok_or(LimitExceeded)?;
        }
        Ok(slot)
    }

    pub fn remove_expired(&self) {
        lock(&self.buckets).remove_expired(Instant::now());
    }

    fn take_slot(&self, key: ClientKey, limit: u32) -> Result<Slot, LimitExceeded> {
        let mut in_progress = lock(&self.in_progress);
        let count = in_progress.entry(key).or_default();
        if *count >= limit {
            return Err(LimitExceeded);
        }
        *count += 1;
        Ok(Slot { key, in_progress: self.in_progress.clone() })
    }
}

/// Adds a request to both buckets. `None` if one is full.
fn fill([second, minute]: [Instant; 2], limit: &RateLimit, now: Instant) -> Option<[Instant; 2]> {
    let add = |empty_at: Instant, period: Duration, rate: u32| {
        let Some(interval) = period.checked_div(rate) else { return Some(now) };
        let level = empty_at.saturating_duration_since(now);
        (level <= period * limit.burst_multiplier).then(|| now + level + interval)
    };
    Some([
        add(second, Duration::from_secs(1), limit.per_second)?,
        add(minute, Duration::from_secs(60), limit.per_minute)?,
    ])
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut in_progress = lock(&self.in_progress);
        match in_progress.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = in_progress.remove(&self.key),
        }
    }
}

#[cfg(test)]
mod tests {
    use client::Key;

    use super::*;

    #[test]
    fn a_client_gets_its_burst_and_then_the_lower_rate() {
        let limit = RateLimit {
            per_second: 2,
            per_minute: 6,
            burst_multiplier: 2,
            concurrent: 0,
            exempt: Vec::new(),
        };
        let (limiter, begin) = (RateLimiter::default(), Instant::now());
        for (ingress, client, seconds, expect) in [
            ("a", "2001:db8::1", 0, 5),
            ("a", "2001:db8::2", 0, 0),
            ("a", "192.0.2.1", 0, 5),
            ("b", "2001:db8::1", 0, 5),
            ("a", "2001:db8::1", 1, 2),
            ("a", "2001:db8::1", 5, 5),
            ("a", "2001:db8::1", 9, 1),
            ("a", "2001:db8::1", 30, 3),
        ] {
            let (source, now) =
                (Source::ingress(Key::new("n", ingress)), begin + Duration::from_secs(seconds));
            let passed =
                (0..20).filter(|_| limiter.admit(&limit, &source, client.parse().unwrap(), now).is_ok());
            assert_eq!(passed.count(), expect, "{ingress} {client} {seconds}");
        }
    }
}
