//! Authenticates and authorizes the requests to the components' metrics ports.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, anyhow};
use client::Client;
use component_base::endpoints::Peer;
use component_base::guard::{self, Guard};
use component_base::reviews::Lifetimes;
use http::{Request, StatusCode};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use crate::scrapers;

const LIFETIMES: Lifetimes = Lifetimes {
    authenticated: Duration::from_secs(60),
    // Invalid tokens are not cached, so that they cannot evict valid ones.
    unauthenticated: Duration::ZERO,
    allowed: Duration::from_secs(60),
    denied: Duration::from_secs(5),
};
/// Well below the usual timeout of a scrape, which an earlier decision may yet save.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an address stays allowed while no server can be asked. The store's metrics matter most when it has no
/// leader, and no pod is created then.
const OUTAGE_GRACE: Duration = Duration::from_secs(3600);
const MAX_ADDRESSES: usize = 1000;

pub struct Access {
    tokens: Guard,
    kubelet: Client,
    addresses: AddressCache,
}

impl Access {
    pub fn new(kubelet: Client) -> Access {
        let tokens = Guard::new(guard::Config {
            always_allow_paths: Vec::new(),
            certificates: Box::new(|_, _| Box::pin(std::future::ready(Ok(None)))),
            authentication: Some(kubelet.clone()),
            authorization: Some(kubelet.clone()),
            lifetimes: LIFETIMES,
        });
        Access { tokens, kubelet, addresses: AddressCache::default() }
    }

    pub async fn check_token(&self, request: &Request<()>, peer: &Peer) -> Result<(), StatusCode> {
        self.tokens.check(request, &peer.chain).await
    }

    /// Passes if a pod with the permission has that address.
    pub async fn check_address(&self, address: IpAddr) -> Result<(), StatusCode> {
        match self.addresses.is_allowed(address, scrapers::ask_servers(&self.kubelet, address)).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(StatusCode::UNAUTHORIZED),
            Err(error) => {
                tracing::debug!(%address, "asking whether a pod may read metrics: {error:#}");
                Err(StatusCode::SERVICE_UNAVAILABLE)
            }
        }
    }
}

/// The last decision about each address, with its time.
struct AddressCache {
    decisions: Mutex<BTreeMap<IpAddr, (bool, Instant)>>,
    /// Anyone can cause a lookup, so there is one at a time.
    lookups: Semaphore,
}

impl Default for AddressCache {
    fn default() -> AddressCache {
        AddressCache { decisions: Mutex::default(), lookups: Semaphore::new(1) }
    }
}

impl AddressCache {
    fn decisions(&self) -> MutexGuard<'_, BTreeMap<IpAddr, (bool, Instant)>> {
        self.decisions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn is_allowed(&self, address: IpAddr, lookup: impl Future<Output = Result<bool>>) -> Result<bool> {
        let last = self.decisions().get(&address).map(|(is_allowed, at)| (*is_allowed, at.elapsed()));
        if let Some((is_allowed, age)) = last
            && age < if is_allowed { LIFETIMES.allowed } else { LIFETIMES.denied }
        {
            return Ok(is_allowed);
        }
        let in_turn = async {
            let _turn = self.lookups.acquire().await?;
            lookup.await
        };
        match timeout(LOOKUP_TIMEOUT, in_turn).await.unwrap_or_else(|_| Err(anyhow!("no server responds"))) {
            Ok(is_allowed) => {
                let mut decisions = self.decisions();
                if decisions.len() >= MAX_ADDRESSES {
                    decisions.retain(|_, (is_allowed, at)| *is_allowed && at.elapsed() < OUTAGE_GRACE);
                }
                decisions.insert(address, (is_allowed, Instant::now()));
                Ok(is_allowed)
            }
            Err(_) if last.is_some_and(|(is_allowed, age)| is_allowed && age < OUTAGE_GRACE) => Ok(true),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_decision_expires_and_only_an_allowed_address_outlasts_an_outage() {
        let cache = AddressCache::default();
        // Seconds to wait, what the servers would say, and the result. `None` is an outage, or an error.
        for (step, (seconds, of_servers, expect)) in [
            (0, None, None),
            (0, Some(false), Some(false)),
            (4, Some(true), Some(false)),
            (1, None, None),
            (0, Some(true), Some(true)),
            (59, Some(false), Some(true)),
            (1, None, Some(true)),
            (3600, None, None),
            (0, Some(false), Some(false)),
        ]
        .into_iter()
        .enumerate()
        {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            let lookup = async {
                match of_servers {
                    Some(is_allowed) => Ok(is_allowed),
                    None => std::future::pending().await,
                }
            };
            assert_eq!(cache.is_allowed([10, 0, 0, 1].into(), lookup).await.ok(), expect, "step {step}");
        }
    }
}
