//! The current objects in the store that one configuration cannot decrypt.
//!
//! An object that was readable once stays readable, so a later scan covers only unreadable and new objects.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use etcd::KeyValue;

use super::{complaint, providers::resource_at};
use crate::store_format::expires;

#[derive(Clone)]
pub(super) struct UnreadableObjects {
    /// Everything up to this revision has been scanned.
    revision: i64,
    /// The unreadable keys, with the reason.
    unreadable: BTreeMap<Bytes, Arc<str>>,
}

/// Upstream's server becomes ready only after listing these. So a server with wrong keys stays unready, which
/// stops a rollout.
pub(super) fn is_needed_to_start(key: &[u8]) -> bool {
    resource_at(key)
        .and_then(|(group, plural)| api::resource(group, "v1", plural))
        .is_some_and(|resource| !expires(resource))
}

impl UnreadableObjects {
    pub(super) fn as_of(revision: i64) -> Self {
        Self { revision, unreadable: BTreeMap::new() }
    }

    /// Records an unreadable key. Leftovers of removed kinds are harmless and are skipped.
    pub(super) fn add(&mut self, key: &Bytes, why: &str) {
        if resource_at(key).is_some() {
            // Share the string: one lost key makes thousands of objects unreadable.
            let same = self.unreadable.values().next_back().filter(|last| ***last == *why).cloned();
            self.unreadable.insert(key.clone(), same.unwrap_or_else(|| why.into()));
        }
    }

    pub(super) fn is_in_doubt(&self, kv: &KeyValue) -> bool {
        kv.mod_revision > self.revision || self.unreadable.contains_key(&kv.key)
    }

    pub(super) fn count(&self) -> usize {
        self.unreadable.len()
    }

    /// The error for the first key that matches the predicate.
    pub(super) fn first(&self, is_of_sort: fn(&[u8]) -> bool) -> Option<String> {
        self.unreadable.iter().find(|(key, _)| is_of_sort(key)).map(|(key, why)| complaint(key, why))
    }

    /// An example error, preferably for a key that [`is_needed_to_start`].
    pub(super) fn example(&self) -> Option<String> {
        self.first(is_needed_to_start).or_else(|| self.first(|_| true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_look_is_for_the_unreadable_and_the_new() {
        let (event, secret) = ("/registry/events/default/a", "/registry/secrets/default/a");
        let mut found = UnreadableObjects::as_of(10);
        for key in [event, "/registry/podsecuritypolicy/a", secret] {
            found.add(&key.into(), "lost");
        }
        assert_eq!((found.count(), found.example()), (2, Some(format!("{secret} is unreadable: lost"))));
        let other = "/registry/secrets/default/b";
        for (key, mod_revision, expect) in [(secret, 3, true), (other, 10, false), (other, 11, true)] {
            let kv = KeyValue { key: key.into(), mod_revision, ..KeyValue::default() };
            assert_eq!(found.is_in_doubt(&kv), expect, "{key} at {mod_revision}");
        }
    }
}
