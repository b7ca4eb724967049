//! Reads an upstream etcd database, and converts it into a data directory.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::Error;
use super::file::{Bucket, Database, Entry as Item, Value, VisitedPages};
use super::schema::{self, Revision, StoredMember};
use crate::disk::{Disk, File};
use crate::kv::KeyValue;
use crate::log::import::import;
use crate::member::Member;
use crate::mvcc::{Effect, Entry, View};
use crate::proto::etcdserverpb::{AlarmMember, AuthStatusResponse};
use crate::proto::mvccpb;
use crate::settings;

/// The highest revision at which a store may start. It prevents overflow: the rest lasts for 140,000 years at
/// a million writes per second.
const MAX_REVISION: i64 = i64::MAX / 2;

/// A database that has been scanned and validated. Its keys stay in the file until they are needed.
pub struct Contents {
    database: Database,
    keys: Bucket,
    rest: NonKeyData,
}

/// Everything except the keys.
#[derive(Default)]
struct NonKeyData {
    leases: Vec<schema::Lease>,
    settings: Vec<(Bytes, Bytes)>,
    members: Vec<Member>,
    meta: Meta,
}

/// A database's metadata.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Meta {
    /// The newest revision.
    pub revision: i64,
    /// The oldest revision that can be read; 0 before the first compaction.
    pub compact_revision: i64,
    /// The index of the last entry of upstream's WAL that has been applied to the database.
    pub consistent_index: u64,
    pub term: u64,
    /// The storage version, as a minor version of etcd 3. `None` before 3.6, which introduced the field.
    pub storage_version: Option<u64>,
}

/// Options for restoring a database into a new data directory.
#[derive(Debug, Clone, Default)]
pub struct Restore {
    pub cluster_id: u64,
    /// Extra settings. They are applied first, so one of the same name in the database overrides them.
    pub settings: Vec<(Bytes, Bytes)>,
    /// Drop the history and bump the revision by this amount, so that a client that has seen revisions
    /// missing from the database does not mistake new revisions for them.
    pub skip_revisions: Option<i64>,
}

fn content(bucket: &'static str, what: impl Into<String>) -> Error {
    Error::Content { bucket, what: what.into() }
}

impl Contents {
    /// Reads the whole file, which may end with a checksum.
    ///
    /// # Errors
    /// The file is damaged, or is not an etcd database.
    pub fn open(file: Arc<dyn File>) -> Result<Contents, Error> {
        let database = Database::open(file)?;
        let mut seen = database.seen();
        let buckets = database.buckets(&mut seen)?;
        // An empty page, for a database without this bucket.
        let mut keys = Bucket::Inline(Bytes::from_static(&[0; 16]));
        let mut rest = NonKeyData::default();
        let mut auth = AuthStatusResponse::default();
        let mut last = 0;
        let mut gap = 0;
        for (name, bucket) in buckets {
            for item in database.entries(&bucket, &mut seen)? {
                let (key, value) = plain(item?)?;
                match std::str::from_utf8(&name).unwrap_or_default() {
                    schema::KEY => {
                        let revision = revision(&key)?;
                        if revision.main > last + 1 {
                            gap = revision.main - 1;
                        }
                        last = revision.main;
                    }
                    schema::META => rest.meta.read(&key, &value)?,
                    schema::LEASE => rest.leases.push(decode(schema::LEASE, &value)?),
                    schema::MEMBERS => {
                        let member = serde_json::from_slice::<StoredMember>(&value);
                        let member = member.map_err(|error| content(schema::MEMBERS, error.to_string()))?;
                        rest.members.push(member.into());
                    }
                    schema::AUTH if key == schema::AUTH_ENABLED => auth.enabled = value == [1][..],
                    schema::AUTH if key == schema::AUTH_REVISION => {
                        auth.auth_revision = number(schema::AUTH, &value)?;
                    }
                    schema::AUTH_USERS => rest.setting(settings::USERS, &key, value),
                    schema::V2 => rest.setting(settings::V2, &key, value),
                    schema::AUTH_ROLES => rest.setting(settings::ROLES, &key, value),
                    schema::ALARM => {
                        let alarm: AlarmMember = decode(schema::ALARM, &key)?;
                        rest.setting(settings::ALARMS, alarm_name(&alarm).as_bytes(), key);
                    }
                    _ => {}
                }
            }
            if name == schema::KEY {
                keys = bucket;
            }
        }
        database.check_free(seen)?;
        if auth != AuthStatusResponse::default() {
            rest.setting(settings::AUTH, b"", auth.encode_to_vec().into());
        }
        // Revisions before a gap are indistinguishable from what a compaction leaves behind.
        let meta = &mut rest.meta;
        if last > 0 && gap > meta.compact_revision.max(1) {
            meta.compact_revision = gap;
        }
        meta.revision = last.max(meta.compact_revision).max(1);
        Ok(Contents { database, keys, rest })
    }

    pub fn meta(&self) -> Meta {
        self.rest.meta
    }

    /// The members of the cluster that the database belonged to.
    pub fn members(&self) -> &[Member] {
        &self.rest.members
    }

    /// Restores the database into an empty directory, with the same revisions and the history since the last
    /// compaction. Returns the newest revision.
    ///
    /// # Errors
    /// After any error, the directory is empty again.
    pub fn restore(&self, disk: &Arc<dyn Disk>, restore: Restore) -> Result<i64, Error> {
        if self.rest.meta.revision.saturating_add(restore.skip_revisions.unwrap_or(0)) > MAX_REVISION {
            return Err(content(schema::KEY, "the revision is too high"));
        }
        let mut seen = self.database.seen();
        let mut changes = Changes::new(&self.database, &self.keys, &mut seen)?;
        let compacted = self.rest.meta.compact_revision;
        let mut view = View::default();
        for lease in &self.rest.leases {
            view.apply_effect(0, &Effect::Grant { id: lease.id, ttl: lease.ttl.max(1), chosen: false });
        }
        for (name, value) in restore.settings.iter().chain(&self.rest.settings) {
            view.settings.insert(name.clone(), value.clone());
        }
        // The compacted revision itself can be read and watched, so its changes go into the log.
        let before = if restore.skip_revisions.is_some() { i64::MAX } else { compacted - 1 };
        while let Some(change) = changes.next_through(before) {
            match change?.1 {
                Effect::Put(kv) => view.keys.insert(kv.key.clone(), kv),
                Effect::Delete(key) => view.keys.remove(&key),
                _ => None,
            };
        }
        (view.revision, view.compact_revision) = match restore.skip_revisions {
            Some(skip) => {
                let revision = self.rest.meta.revision + skip;
                (revision, revision)
            }
            None if changes.next_is(compacted) => (before, before),
            None => (compacted.max(1), compacted),
        };
        let changes = changes.map(|entry| {
            let mut entry = entry?;
            if entry.revision == compacted {
                entry.effects.push(Effect::Compact { revision: compacted });
            }
            Ok(entry)
        });
        import(disk, restore.cluster_id, self.database.size(), view, changes)
    }
}

impl NonKeyData {
    fn setting(&mut self, prefix: &[u8], name: &[u8], value: Bytes) {
        self.settings.push(([prefix, name].concat().into(), value));
    }
}

impl Meta {
    fn read(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        match std::str::from_utf8(key).unwrap_or_default() {
            // An interrupted compaction is completed here.
            schema::SCHEDULED_COMPACTION | schema::FINISHED_COMPACTION => {
                let revision = Revision::read(value);
                let revision =
                    revision.ok_or_else(|| content(schema::META, "a compaction has no revision"))?;
                self.compact_revision = self.compact_revision.max(revision.main);
            }
            schema::CONSISTENT_INDEX => self.consistent_index = number(schema::META, value)?,
            schema::STORAGE_VERSION => {
                let minor = std::str::from_utf8(value).ok().and_then(|version| version.split('.').nth(1));
                self.storage_version = minor.and_then(|minor| minor.parse().ok());
            }
            schema::TERM => self.term = number(schema::META, value)?,
            _ => {}
        }
        Ok(())
    }
}

/// An alarm's type and its member's ID.
fn alarm_name(alarm: &AlarmMember) -> String {
    format!("{}/{:016x}", alarm.alarm().as_str_name(), alarm.member_id)
}

pub(super) fn plain(item: Item) -> Result<(Bytes, Bytes), Error> {
    match item.value {
        Value::Bytes(value) => Ok((item.key, value)),
        Value::Bucket(_) => Err(content("key", "nested buckets are not supported")),
    }
}

pub(super) fn revision(key: &[u8]) -> Result<Revision, Error> {
    Revision::read(key).ok_or_else(|| content(schema::KEY, format!("{key:?} is not a revision")))
}

fn number(bucket: &'static str, value: &[u8]) -> Result<u64, Error> {
    let bytes = value.try_into().map_err(|_| content(bucket, "a number is not eight bytes long"))?;
    Ok(u64::from_be_bytes(bytes))
}

pub(super) fn decode<M: Message + Default>(bucket: &'static str, bytes: &[u8]) -> Result<M, Error> {
    M::decode(bytes).map_err(|error| content(bucket, error.to_string()))
}

/// Reads the history one change at a time, or, as an iterator, one revision at a time.
struct Changes<'a> {
    items: std::iter::Peekable<super::file::Entries<'a>>,
}

impl<'a> Changes<'a> {
    fn new(database: &'a Database, keys: &Bucket, seen: &'a mut VisitedPages) -> Result<Self, Error> {
        Ok(Changes { items: database.entries(keys, seen)?.peekable() })
    }

    fn next_is(&mut self, revision: i64) -> bool {
        let next = self.items.peek().and_then(|item| Revision::read(&item.as_ref().ok()?.key));
        next.is_some_and(|next| next.main == revision)
    }

    /// The next change if it was made at or before the revision `last`.
    fn next_through(&mut self, last: i64) -> Option<Result<(i64, Effect), Error>> {
        let item = self.items.next_if(|item| match item {
            Ok(item) => Revision::read(&item.key).is_none_or(|key| key.main <= last),
            Err(_) => true,
        })?;
        Some(item.and_then(plain).and_then(|(key, value)| change(revision(&key)?, &value)))
    }
}

fn change(at: Revision, value: &[u8]) -> Result<(i64, Effect), Error> {
    let stored: mvccpb::KeyValue = decode(schema::KEY, value)?;
    // Copy, because the slices would keep the whole page alive.
    let key = Bytes::copy_from_slice(&stored.key);
    // A restore that skips revisions leaves an entry without a key at the last one.
    if at.deletion || key.is_empty() {
        return Ok((at.main, Effect::Delete(key)));
    }
    let kv = KeyValue {
        key,
        value: Bytes::copy_from_slice(&stored.value),
        create_revision: stored.create_revision,
        mod_revision: stored.mod_revision,
        version: stored.version,
        lease: stored.lease,
        ..KeyValue::default()
    };
    let sound = kv.mod_revision == at.main && (1..=at.main).contains(&kv.create_revision) && kv.version > 0;
    match sound {
        true => Ok((at.main, Effect::Put(Arc::new(kv)))),
        false => Err(content(
            schema::KEY,
            format!("the entry of revision {} holds a different mod revision", at.main),
        )),
    }
}

impl Iterator for Changes<'_> {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let (revision, first) = match self.next_through(i64::MAX)? {
            Ok(first) => first,
            Err(error) => return Some(Err(error)),
        };
        let mut effects = vec![first];
        while let Some(change) = self.next_through(revision) {
            match change {
                Ok((_, effect)) => effects.push(effect),
                Err(error) => return Some(Err(error)),
            }
        }
        Some(Ok(Entry { revision, effects }))
    }
}
