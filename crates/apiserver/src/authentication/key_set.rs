//! The keys that verify service account tokens: those of files, or what a [`signer`](super::signer) has told last.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};

use super::jwt::VerifyingKey;

/// Seconds for which relying parties may keep the keys of files.
const KEPT: i64 = 3600;

pub struct KeySet {
    pub(super) verifying: Vec<Arc<VerifyingKey>>,
    /// Those that relying parties are shown.
    pub published: Vec<Arc<VerifyingKey>>,
    /// The ids of those that verify old tokens and must not sign new ones.
    pub(super) excluded: Vec<String>,
    /// When a signer has told them, and for how many seconds they hold.
    pub(super) told: Option<(Timestamp, i64)>,
}

impl KeySet {
    pub(super) fn of_files(keys: Vec<VerifyingKey>) -> Self {
        let verifying: Vec<_> = keys.into_iter().map(Arc::new).collect();
        Self { published: verifying.clone(), verifying, excluded: Vec::new(), told: None }
    }

    pub(super) fn has(&self, id: &str) -> bool {
        self.verifying.iter().any(|key| key.id == id)
    }

    /// For how many more seconds they hold.
    pub fn seconds_left(&self, now: Timestamp) -> i64 {
        let Some((told, seconds)) = self.told else { return KEPT };
        let age = now.duration_since(told).max(SignedDuration::ZERO);
        SignedDuration::from_secs(seconds).saturating_sub(age).as_secs().max(0)
    }
}
