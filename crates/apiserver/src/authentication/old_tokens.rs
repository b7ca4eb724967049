//! Finds the clients that still use a service account token of an earlier key, so that dropping that key fails no
//! request. It does nothing until it is started.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwapOption;
use jiff::Timestamp;
use serde::de::IgnoredAny;

use super::{UserInfo, jwt};

/// Further clients share one entry.
const MAX_CLIENTS: usize = 1000;

#[derive(Default)]
pub struct OldTokens(ArcSwapOption<Uses>);

struct Uses {
    current_key: [Arc<jwt::VerifyingKey>; 1],
    /// By a description of the client.
    last: Mutex<BTreeMap<String, Timestamp>>,
}

impl OldTokens {
    /// Records the valid tokens of all other keys from now on.
    pub fn start(&self, current_key: jwt::VerifyingKey) {
        self.0.store(Some(Arc::new(Uses { current_key: [Arc::new(current_key)], last: Mutex::default() })));
    }

    pub fn stop(&self) {
        self.0.store(None);
    }

    /// Describes the clients that have used such a token after `since`.
    pub fn clients(&self, since: Timestamp) -> Vec<String> {
        let Some(uses) = self.0.load_full() else { return Vec::new() };
        let mut last = uses.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.retain(|_, at| *at > since);
        last.keys().cloned().collect()
    }

    /// Returns whether this valid token is one of those.
    pub(super) fn record(&self, token: &str, user: &UserInfo, now: Timestamp) -> bool {
        let uses = self.0.load();
        let Some(uses) = uses.as_ref() else { return false };
        if jwt::verify::<IgnoredAny>(token, &uses.current_key).is_ok() {
            return false;
        }
        let mut last = uses.last.lock().unwrap_or_else(PoisonError::into_inner);
        let client = if last.len() < MAX_CLIENTS { describe(user) } else { "further clients".to_owned() };
        last.insert(client, now);
        true
    }
}

fn describe(user: &UserInfo) -> String {
    let account = user.name.strip_prefix("system:serviceaccount:").unwrap_or_default();
    let (namespace, account) = account.split_once(':').unwrap_or_default();
    match user.extra.get("authentication.kubernetes.io/pod-name").and_then(|names| names.first()) {
        Some(pod) => format!("pod {namespace}/{pod}"),
        None => format!("a client of the service account {namespace}/{account}"),
    }
}
