//! What each finished file has records of, so that a query for one object, resource or namespace reads only the
//! files that matter. A summary has four bytes for each of those. It is kept only in memory.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ordered::StableSort;

use super::location::Location;
use super::log::SegmentName;
use super::segment::{Kind, Record};

/// What a query can ask for.
#[derive(Clone, Copy, Hash)]
pub enum Topic<'a> {
    Namespace(&'a str),
    /// With a group and a resource.
    Resource(&'a str, &'a str),
    /// With a group, a resource and a name.
    Object(&'a str, &'a str, &'a str),
}

impl Topic<'_> {
    fn fingerprint(self) -> u32 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish() as u32
    }
}

pub struct Summary {
    /// The fingerprints of the records' topics, in order.
    topics: Box<[u32]>,
    /// The revision and the time of the first record.
    pub first: (i64, i64),
}

impl Summary {
    /// `None` for a file with a gap, which every query must report.
    fn of(records: &[Record<'_>]) -> Option<Self> {
        let first = records.first().filter(|_| records.iter().all(|record| record.kind != Kind::Gap))?;
        let locations = records.iter().filter_map(|record| Location::of(record.key));
        let topics = locations.flat_map(|Location { group, resource, namespace, name, .. }| {
            [
                Topic::Namespace(namespace),
                Topic::Resource(group, resource),
                Topic::Object(group, resource, name),
            ]
        });
        let mut topics: Vec<u32> = topics.map(Topic::fingerprint).collect();
        topics.stable_sort();
        topics.dedup();
        Some(Self { topics: topics.into(), first: (first.revision, first.time) })
    }

    /// False only if no record has this topic.
    pub fn may_have(&self, topic: Topic<'_>) -> bool {
        self.topics.binary_search(&topic.fingerprint()).is_ok()
    }
}

#[derive(Default)]
pub struct Summaries(Mutex<BTreeMap<SegmentName, Summary>>);

impl Summaries {
    pub fn lock(&self) -> MutexGuard<'_, BTreeMap<SegmentName, Summary>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `records` must be all those of an undamaged file of this store that is no longer appended to.
    pub fn add(&self, name: SegmentName, records: &[Record<'_>]) {
        if !self.lock().contains_key(&name) {
            let summary = Summary::of(records);
            self.lock().extend(summary.map(|summary| (name, summary)));
        }
    }
}
