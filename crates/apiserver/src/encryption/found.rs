//! What one configuration cannot decrypt of the newest versions in the store.
//!
//! What it has read once it reads for good, so a second look is only for the rest and for what is new.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use etcd::KeyValue;

use super::complaint;
use super::providers::resource_at;
use crate::registry::hooks;

#[derive(Clone)]
pub(super) struct Found {
    /// Everything through it was looked at.
    revision: i64,
    /// Keys, and why.
    unreadable: BTreeMap<Bytes, Arc<str>>,
}

/// Upstream's server gets ready when it has listed these. A server that is given wrong keys does not, which ends a rollout.
pub(super) fn is_needed_to_start(key: &[u8]) -> bool {
    resource_at(key)
        .and_then(|(group, plural)| api::resource(group, "v1", plural))
        .is_some_and(|resource| !hooks(resource).expires)
}

impl Found {
    pub(super) fn as_of(revision: i64) -> Self {
        Self { revision, unreadable: BTreeMap::new() }
    }

    /// What is left of kinds that are gone bothers nobody, and is passed over.
    pub(super) fn add(&mut self, key: &Bytes, why: &str) {
        if resource_at(key).is_some() {
            // One lost key is the reason for thousands.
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

    /// The complaint about the first key of a sort.
    pub(super) fn first(&self, is_of_sort: fn(&[u8]) -> bool) -> Option<String> {
        self.unreadable.iter().find(|(key, _)| is_of_sort(key)).map(|(key, why)| complaint(key, why))
    }

    /// One that [`is_needed_to_start`], if there is one.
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
        let mut found = Found::as_of(10);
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
