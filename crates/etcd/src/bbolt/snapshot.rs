//! Writes a store's contents as an upstream etcd snapshot.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use sha2::{Digest, Sha256};

use super::Error;
use super::contents::decode;
use super::schema::{self, Revision, StoredMember};
use super::write::{self, Bucket, Buckets, Layout};
use crate::kv::{KeyRange, KeyValue};
use crate::log::Segments;
use crate::member::{Member, Status};
use crate::mvcc::{Effect, View, range};
use crate::proto::etcdserverpb::AuthStatusResponse;
use crate::proto::mvccpb;
use crate::settings;
use crate::store::Store;
use crate::txn::Range;

/// A point-in-time view of a store, with its history since the last compaction, which can be written in the
/// format of `etcdctl snapshot save`. It copies no data and blocks no other request.
pub struct Snapshot {
    view: Arc<View>,
    log: Segments,
    /// The versions that are visible at the compacted revision but are not in the log, by revision.
    compacted: Vec<Arc<KeyValue>>,
    /// The first revision from which the log is complete.
    logged: i64,
    status: Status,
    members: Vec<Member>,
    shape: Layout,
}

impl Snapshot {
    /// Scans the whole history once to compute the file's layout. Like [`Snapshot::write`], this is slow and
    /// belongs on a blocking thread.
    ///
    /// # Errors
    /// The history cannot be read.
    pub fn new(store: &Store) -> Result<Snapshot, Error> {
        let mut tries = 0;
        let (view, log, (compacted, logged)) = loop {
            let (view, log) = history(store);
            match compacted(&view, &log) {
                // A concurrent compaction won the race. A newer view has what is needed.
                Err(crate::Error::Compacted { .. }) if tries < 10 => tries += 1,
                compacted => break (view, log, compacted?),
            }
        };
        let (status, members) = (store.status(), store.members());
        let shape = Layout::default();
        let mut snapshot = Snapshot { view, log, compacted, logged, status, members, shape };
        snapshot.shape = write::measure(&|buckets| snapshot.fill(buckets))?;
        Ok(snapshot)
    }

    /// The snapshot's newest revision.
    pub fn revision(&self) -> i64 {
        self.view.revision
    }

    /// The number of bytes that [`Snapshot::write`] writes.
    pub fn size(&self) -> u64 {
        self.shape.size() + Sha256::output_size() as u64
    }

    /// Writes the database, followed by its SHA-256, which detects a truncated file.
    pub fn write(&self, out: &mut dyn Write) -> Result<(), Error> {
        let mut out = HashingWriter { out, hash: Sha256::new() };
        write::write(self.shape, &mut out, &|buckets| self.fill(buckets))?;
        let HashingWriter { out, hash } = out;
        out.write_all(&hash.finalize()).and_then(|()| out.flush()).map_err(Error::writing)
    }

    fn fill(&self, buckets: &mut Buckets<'_>) -> Result<(), Error> {
        let mut all: BTreeMap<&str, Vec<(Bytes, Bytes)>> = BTreeMap::new();
        all.insert(
            schema::ALARM,
            self.settings(settings::ALARMS).map(|(_, alarm)| (alarm, Bytes::new())).collect(),
        );
        all.insert(schema::AUTH, self.auth()?);
        all.insert(schema::AUTH_ROLES, self.settings(settings::ROLES).collect());
        all.insert(schema::AUTH_USERS, self.settings(settings::USERS).collect());
        // The oldest version that has these buckets, because etcd refuses data of a cluster newer than
        // itself.
        all.insert(schema::CLUSTER, vec![(schema::CLUSTER_VERSION.into(), "3.5.0".into())]);
        all.insert(schema::LEASE, self.leases().collect());
        all.insert(schema::MEMBERS, self.members.iter().map(member).collect::<Result<_, _>>()?);
        all.insert(schema::MEMBERS_REMOVED, Vec::new());
        all.insert(schema::META, self.meta()?);
        all.insert(schema::KEY, Vec::new());
        let nodes: Vec<_> = self.settings(settings::V2).collect();
        if !nodes.is_empty() {
            all.insert(schema::V2, nodes);
        }
        for (name, mut entries) in all {
            entries.sort();
            buckets.bucket(name.as_bytes(), |bucket| match name {
                schema::KEY => self.keys(bucket),
                _ => entries.iter().try_for_each(|(key, value)| bucket.put(key, value)),
            })?;
        }
        Ok(())
    }

    /// The settings whose names start with `prefix`, with the prefix removed.
    fn settings(&self, prefix: &'static [u8]) -> impl Iterator<Item = (Bytes, Bytes)> {
        let from = self.view.settings.range(prefix, None);
        let inside = from.take_while(|(name, _)| name.starts_with(prefix));
        inside.map(|(name, value)| (name.slice(prefix.len()..), value.clone()))
    }

    fn auth(&self) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let Some(state) = self.view.settings.get(settings::AUTH) else { return Ok(Vec::new()) };
        let state: AuthStatusResponse = decode(schema::AUTH, state)?;
        let revision = Bytes::copy_from_slice(&state.auth_revision.to_be_bytes());
        let enabled = Bytes::copy_from_slice(&[u8::from(state.enabled)]);
        Ok(vec![(schema::AUTH_ENABLED.into(), enabled), (schema::AUTH_REVISION.into(), revision)])
    }

    fn leases(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        self.view.leases.iter().map(|(key, lease)| {
            let lease = schema::Lease { id: lease.id, ttl: lease.ttl, remaining_ttl: 0 };
            (key.clone(), lease.encode_to_vec().into())
        })
    }

    fn meta(&self) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let number = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
        let ids = |learners| {
            let members = self.members.iter().filter(move |member| member.is_learner == learners);
            members.map(|member| member.id).collect::<Vec<_>>()
        };
        let mut state = serde_json::Map::new();
        for (name, ids) in [("voters", ids(false)), ("learners", ids(true))] {
            if !ids.is_empty() {
                state.insert(name.into(), ids.into());
            }
        }
        state.insert("auto_leave".into(), false.into());
        let mut meta = vec![
            (schema::CONF_STATE.into(), serde_json::Value::Object(state).to_string().into()),
            (schema::CONSISTENT_INDEX.into(), number(self.status.raft_applied_index)),
            (schema::TERM.into(), number(self.status.raft_term)),
        ];
        if self.view.compact_revision > 0 {
            let mut revision = Vec::new();
            Revision { main: self.view.compact_revision, sub: 0, deletion: false }.write(&mut revision);
            let revision = Bytes::from(revision);
            meta.push((schema::FINISHED_COMPACTION.into(), revision.clone()));
            meta.push((schema::SCHEDULED_COMPACTION.into(), revision));
        }
        Ok(meta)
    }

    /// Writes the history: first the versions that survived the compaction, then every later change.
    fn keys(&self, bucket: &mut Bucket<'_, '_>) -> Result<(), Error> {
        let (mut key, mut value) = (Vec::new(), Vec::new());
        let mut put = |revision: Revision, kv: mvccpb::KeyValue| {
            revision.write(&mut key);
            value.clear();
            kv.encode_raw(&mut value);
            bucket.put(&key, &value)
        };
        let mut last = Revision { main: 0, sub: 0, deletion: false };
        for kv in &self.compacted {
            // The original sub-revision is no longer known, and does not matter.
            let sub = if kv.mod_revision == last.main { last.sub + 1 } else { 0 };
            last = Revision { main: kv.mod_revision, sub, deletion: false };
            put(last, schema::key_value(kv))?;
        }
        let mut log = self.log.cursor();
        for main in self.logged..=self.view.revision {
            let entry = log.entry(main)?.ok_or_else(|| missing(main))?;
            let mut sub = 0;
            for effect in &entry.effects {
                let (deletion, kv) = match effect {
                    Effect::Put(kv) => (false, schema::key_value(kv)),
                    Effect::Delete(key) => {
                        (true, mvccpb::KeyValue { key: key.clone(), ..Default::default() })
                    }
                    _ => continue,
                };
                put(Revision { main, sub, deletion }, kv)?;
                sub += 1;
            }
            // As upstream does after skipping revisions, so that the last one is not issued again.
            if sub == 0 && main == self.view.revision {
                put(Revision { main, sub, deletion: false }, mvccpb::KeyValue::default())?;
            }
        }
        Ok(())
    }
}

/// The newest view, and the log back to the view's oldest readable revision.
fn history(store: &Store) -> (Arc<View>, Segments) {
    let shared = store.shared();
    // This order ensures that the log has everything that the view needs.
    (shared.view.load_full(), shared.segments.pin())
}

fn missing(revision: i64) -> crate::Error {
    crate::Error::History(format!("revision {revision} is not in the log").into())
}

fn member(member: &Member) -> Result<(Bytes, Bytes), Error> {
    let json = serde_json::to_vec(&StoredMember::from(member));
    let json = json.map_err(|error| Error::Content { bucket: schema::MEMBERS, what: error.to_string() })?;
    Ok((format!("{:x}", member.id).into(), json.into()))
}

/// Returns the versions that are visible at the compacted revision and precede the log, and the log's first
/// revision.
fn compacted(view: &View, log: &Segments) -> Result<(Vec<Arc<KeyValue>>, i64), crate::Error> {
    let compacted = view.compact_revision;
    let gone = || crate::Error::Compacted { compact_revision: compacted };
    let first = log.positions().first_readable().unwrap_or(i64::MAX);
    // A new store is at revision 1, which changed nothing. A restored store has no log entry for its first
    // revision.
    let needed = compacted.max(1) + 1;
    if view.revision >= needed && first > needed {
        return Err(gone());
    }
    if compacted == 0 {
        return Ok((Vec::new(), needed));
    }
    let logged = if first <= compacted { compacted } else { needed };
    let load = |revision, key: &Bytes| {
        let entry = log.entry(revision)?.ok_or_else(gone)?;
        entry.version(key).ok_or_else(|| missing(revision))
    };
    // Without its settings, a view also serves a revision that was written off.
    let view = View { settings: Default::default(), ..view.clone() };
    let mut kvs = range::range(&view, &Range::new(KeyRange::all()).revision(compacted), &load)?.kvs;
    kvs.retain(|kv| kv.mod_revision < logged);
    kvs.sort_by_key(|kv| kv.mod_revision);
    Ok((kvs, logged))
}

struct HashingWriter<'a> {
    out: &'a mut dyn Write,
    hash: Sha256,
}

impl Write for HashingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.hash.update(bytes.get(..written).unwrap_or_default());
        Ok(written)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.out.flush()
    }
}
