//! How far an informer is, and whether that is past a write (KEP-5647). No time of waiting can tell: a watch may be late by
//! any amount, and of an object that comes and goes while it is broken it says nothing.

use tokio::time::Instant;

use crate::Object;

/// A write that the server has answered. Later ones are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Receipt {
    /// The resourceVersion that it gave the object.
    pub version: u64,
    answered: Instant,
}

impl Receipt {
    /// Of the object that has just come back.
    pub fn of(written: &impl Object) -> Receipt {
        Receipt { version: written.resource_version().parse().unwrap_or_default(), answered: Instant::now() }
    }
}

/// What a store has been brought up to.
#[derive(Default)]
pub(crate) struct Progress {
    version: u64,
    /// When the last list of the newest state was asked for. After etcd was restored, versions alone would say "behind" for long.
    listed: Option<Instant>,
    /// When the watch ended, if nothing has come since. Later writes may be to a restored etcd, whose versions are lower.
    interrupted: Option<Instant>,
}

impl Progress {
    pub(crate) fn reach(&mut self, resource_version: &str, listed: Option<Instant>) {
        self.version = resource_version.parse().unwrap_or(self.version);
        self.listed = listed.or(self.listed);
        self.interrupted = None;
    }

    pub(crate) fn interrupt(&mut self) {
        self.interrupted.get_or_insert_with(Instant::now);
    }

    pub(crate) fn is_past(&self, write: Receipt) -> bool {
        let is_comparable = self.interrupted.is_none_or(|since| write.answered <= since);
        (is_comparable && self.version >= write.version)
            || self.listed.is_some_and(|listed| listed > write.answered)
    }
}
