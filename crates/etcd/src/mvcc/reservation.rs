//! What the log says about [renewals](crate::renewals) that it does not hold: which revisions and keys they may have,
//! and which of them a crash has taken. Both are settings, so they are replicated and in every snapshot.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;

use super::{Effect, Entry, View};
use crate::error::Error;
use crate::kv::{KeyRange, KeyValue};
use crate::log::codec::{Reader, put_bytes, put_number};
use crate::settings::SettingsChange;

pub(crate) const RESERVATION: Bytes = Bytes::from_static(b"renewals/v1/reservation");
/// The prefix of the reservations that were written off, followed by the hexadecimal limit.
const LOST: &str = "renewals/v1/lost/";

/// Renewals of `keys` may have the revisions `first..limit` without being logged.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    pub first: i64,
    pub limit: i64,
    pub keys: Vec<Bytes>,
}

impl Reservation {
    pub(crate) fn of(view: &View) -> Option<Reservation> {
        Reservation::read(view.settings.get(&RESERVATION)?)
    }

    fn read(value: &Bytes) -> Option<Reservation> {
        let mut reader = Reader(value);
        let (first, limit, mut keys) = (reader.number()?, reader.number()?, Vec::new());
        while !reader.is_empty() {
            keys.push(value.slice_ref(reader.slice()?));
        }
        Some(Reservation { first, limit, keys })
    }

    /// The effect that stores this as the setting `name`.
    pub(crate) fn set(&self, name: Bytes) -> Effect {
        let mut value = Vec::new();
        put_number(&mut value, self.first);
        put_number(&mut value, self.limit);
        self.keys.iter().for_each(|key| put_bytes(&mut value, key));
        Effect::Set { key: name, value: Some(value.into()) }
    }

    /// The revisions at which a write-off puts the keys again. Each has its own, so that a watch can resume after any.
    fn rewritten_at(&self) -> RangeInclusive<i64> {
        self.limit + 1..=self.limit + self.keys.len().max(1) as i64
    }
}

/// Ends the reservation. Like every entry, this is logged after the renewals that precede it.
pub(crate) fn release() -> SettingsChange {
    SettingsChange { expect: Vec::new(), changes: vec![(RESERVATION, None)] }
}

impl View {
    /// Whether renewals that are not logged can follow this state.
    pub(crate) fn has_reserved_revisions(&self) -> bool {
        Reservation::of(self).is_some_and(|reservation| self.revision + 1 < reservation.limit)
    }

    /// The reservations that were written off, oldest first, with their settings' names.
    fn losses(&self) -> impl Iterator<Item = (&Bytes, Reservation)> {
        let from_prefix = self.settings.range(LOST.as_bytes(), None);
        let inside = from_prefix.take_while(|(name, _)| name.starts_with(LOST.as_bytes()));
        inside.filter_map(|(name, value)| Some((name, Reservation::read(value)?)))
    }

    /// Refuses a revision at which a client may have seen a state of `keys` that is lost. Other keys were at that
    /// revision what they are now.
    pub(crate) fn check_not_lost(&self, keys: &KeyRange, revision: i64) -> Result<(), Error> {
        let is_hit = |lost: &Reservation| {
            (lost.first..lost.limit).contains(&revision) && lost.keys.iter().any(|key| keys.contains(key))
        };
        match self.losses().find(|(_, lost)| is_hit(lost)) {
            Some((_, lost)) => Err(Error::Compacted { compact_revision: *lost.rewritten_at().start() }),
            None => Ok(()),
        }
    }

    /// The revisions at which write-offs have put keys again, in order.
    pub(crate) fn rewrites(&self) -> Vec<i64> {
        self.losses().flat_map(|(_, lost)| lost.rewritten_at()).collect()
    }
}

/// The entries that follow a logged state whose later renewals are unknown. They use up the reserved revisions, and put
/// the reserved keys again, so that no revision from before matches theirs.
///
/// The result depends only on `view`. So a standalone store may show it before it is logged.
pub(crate) fn write_off(view: &View) -> Vec<Entry> {
    let Some(mut reservation) = Reservation::of(view).filter(|_| view.has_reserved_revisions()) else {
        return Vec::new();
    };
    reservation.keys.retain(|key| view.keys.get(key).is_some());
    let lost = Reservation { first: view.revision + 1, ..reservation };
    let put_again = |kv: &Arc<KeyValue>, revision| {
        Effect::Put(Arc::new(KeyValue {
            key: kv.key.clone(),
            value: kv.value.clone(),
            create_revision: kv.create_revision,
            mod_revision: revision,
            version: kv.version + 1,
            lease: kv.lease,
            ..KeyValue::default()
        }))
    };
    let mut keys = lost.keys.iter().filter_map(|key| view.keys.get(key));
    let rewrite =
        |revision| Entry { revision, effects: Vec::from_iter(keys.next().map(|kv| put_again(kv, revision))) };
    let is_obsolete = |old: &Reservation| {
        let is_untouched =
            |key: &Bytes| view.keys.get(key).is_some_and(|kv| old.rewritten_at().contains(&kv.mod_revision));
        old.limit < view.compact_revision && !old.keys.iter().any(is_untouched)
    };
    let obsolete = view.losses().filter(|(_, old)| is_obsolete(old)).map(|(name, _)| name.clone());
    let mut settings: Vec<Effect> =
        obsolete.chain([RESERVATION]).map(|key| Effect::Set { key, value: None }).collect();
    settings.push(lost.set(format!("{LOST}{:016x}", lost.limit).into()));
    let unused = (lost.first..=lost.limit).map(|revision| Entry { revision, effects: Vec::new() });
    let last = Entry { revision: *lost.rewritten_at().end(), effects: settings };
    unused.chain(lost.rewritten_at().map(rewrite)).chain([last]).collect()
}
