//! How the fetching of issuers' keys went last, under upstream's names. An issuer that is believed no more takes its figures along.

use std::sync::{Mutex, MutexGuard, PoisonError};

use exposition::Samples;
use jiff::Timestamp;

use super::reloads::hash;

/// Of one issuer.
#[derive(Default)]
pub struct KeyFetches(Mutex<Last>);

#[derive(Default)]
struct Last {
    /// The hash of the key set.
    keys: Option<String>,
    success: Option<Timestamp>,
    failure: Option<Timestamp>,
}

impl KeyFetches {
    fn last(&self) -> MutexGuard<'_, Last> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `keys`: the issuer's answer, as it came.
    pub fn succeeded(&self, keys: &[u8], now: Timestamp) {
        let mut last = self.last();
        (last.keys, last.success) = (Some(hash(keys)), Some(now));
    }

    pub fn failed(&self, now: Timestamp) {
        self.last().failure = Some(now);
    }

    /// `issuers`: each with its URL. `server`: the name of the server's Lease.
    pub(crate) fn write(issuers: &[(&str, &Self)], server: &str, out: &mut String) {
        let server = hash(server);
        let server = ("apiserver_id_hash", server.as_str());
        let name = "apiserver_authentication_jwt_authenticator_jwks_fetch_last_key_set_info";
        let mut family = Samples::gauge(out, name, "The keys that an issuer gave last, by their hash.");
        for (url, fetches) in issuers {
            let Some(keys) = fetches.last().keys.clone() else { continue };
            family.sample(&[server, ("hash", keys.as_str()), ("jwt_issuer_hash", hash(url).as_str())], 1);
        }
        let name = "apiserver_authentication_jwt_authenticator_jwks_fetch_last_timestamp_seconds";
        let mut family = Samples::gauge(out, name, "When it last gave them, and when it last did not.");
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
