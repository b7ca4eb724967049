//! Sends a Warning event when a warning appears, and again before that event expires.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::core::v1::ObjectReference;
use client::{EventType, Key, Recorder};
use tokio::time::{Instant, sleep_until};

use crate::translate::Warning;

/// Events are kept for an hour.
const REPEAT: Duration = Duration::from_secs(45 * 60);

pub struct Events {
    recorder: Recorder,
    of_ingresses: BTreeMap<Key, (ObjectReference, BTreeSet<Warning>)>,
    /// By the object's UID.
    of_others: BTreeMap<(Option<String>, Warning), ObjectReference>,
    next_repeat: Instant,
}

impl Events {
    pub fn new(recorder: Recorder) -> Events {
        Events {
            recorder,
            of_ingresses: BTreeMap::new(),
            of_others: BTreeMap::new(),
            next_repeat: Instant::now() + REPEAT,
        }
    }

    fn send(&self, object: &ObjectReference, warning: &Warning) {
        self.recorder.record(object.clone(), EventType::Warning, warning.reason, &warning.message);
    }

    pub fn set_for_ingress(&mut self, key: &Key, object: ObjectReference, warnings: BTreeSet<Warning>) {
        let old =
            self.of_ingresses.remove(key).filter(|(old, _)| old.uid == object.uid).unwrap_or_default().1;
        warnings.difference(&old).for_each(|warning| self.send(&object, warning));
        if !warnings.is_empty() {
            self.of_ingresses.insert(key.clone(), (object, warnings));
        }
    }

    pub fn forget_ingress(&mut self, key: &Key) {
        self.of_ingresses.remove(key);
    }

    /// Replaces the warnings about all other kinds.
    pub fn set_for_others(&mut self, warnings: Vec<(ObjectReference, Warning)>) {
        let new = ordered::btree_map(
            warnings.into_iter().map(|(object, warning)| ((object.uid.clone(), warning), object)),
        );
        for (key, object) in new.iter().filter(|(key, _)| !self.of_others.contains_key(key)) {
            self.send(object, &key.1);
        }
        self.of_others = new;
    }

    /// Waits until the warnings are due again, and sends them. Without any it never returns. Cancel-safe.
    pub async fn repeat(&mut self) {
        if self.of_ingresses.is_empty() && self.of_others.is_empty() {
            return std::future::pending().await;
        }
        if self.next_repeat + REPEAT < Instant::now() {
            // They are the first for a long time, and have just been sent.
            self.next_repeat = Instant::now() + REPEAT;
        }
        sleep_until(self.next_repeat).await;
        self.next_repeat = Instant::now() + REPEAT;
        for (object, warnings) in self.of_ingresses.values() {
            warnings.iter().for_each(|warning| self.send(object, warning));
        }
        self.of_others.iter().for_each(|((_, warning), object)| self.send(object, warning));
    }
}
