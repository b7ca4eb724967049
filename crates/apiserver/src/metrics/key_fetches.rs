//! Metrics of the latest JWKS fetch per issuer, under upstream's names. They disappear when the issuer is
//! removed.

use std::sync::{Mutex, MutexGuard, PoisonError};

use exposition::Samples;
use jiff::Timestamp;

use super::reloads::hash;

/// The fetch results of one issuer.
#[derive(Default)]
pub struct KeyFetches(Mutex<LastFetch>);

#[derive(Default)]
struct LastFetch {
    /// The hash of the key set.
    keys: Option<String>,
    success: Option<Timestamp>,
    failure: Option<Timestamp>,
}

impl KeyFetches {
    fn last(&self) -> MutexGuard<'_, LastFetch> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `keys` is the issuer's raw response.
    pub fn succeeded(&self, keys: &[u8], now: Timestamp) {
        let mut last = self.last();
        (last.keys, last.success) = (Some(hash(keys)), Some(now));
    }

    pub fn failed(&self, now: Timestamp) {
        self.last().failure = Some(now);
    }

    /// `issuers` pairs each URL with its results. `server` is the name of this server's Lease.
    pub(crate) fn write(issuers: &[(&str, &Self)], server: &str, out: &mut String) {
        let server = hash(server);
        let server = ("apiserver_id_hash", server.as_str());
        let name = "apiserver_authentication_jwt_authenticator_jwks_fetch_last_key_set_info";
        let mut family = Samples::gauge(out, name, "Hash of the last JWKS fetched from each issuer.");
        for (url, fetches) in issuers {
            let Some(keys) = fetches.last().keys.clone() else { continue };
            family.sample(&[server, ("hash", keys.as_str()), ("jwt_issuer_hash", hash(url).as_str())], 1);
        }
        let name = "apiserver_authentication_jwt_authenticator_jwks_fetch_last_timestamp_seconds";
        let mut family =
            Samples::gauge(out, name, "Unix time of the last successful and the last failed JWKS fetch.");
        for (url, fetches) in issuers {
            let (issuer, last) = (hash(url), fetches.last());
            for (result, at) in [("failure", last.failure), ("success", last.success)] {
                let Some(at) = at else { continue };
                family.sample(
                    &[server, ("jwt_issuer_hash", issuer.as_str()), ("result", result)],
                    at.as_second(),
                );
            }
        }
    }
}
