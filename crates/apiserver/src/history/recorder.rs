//! Turns the store's events into records.

use bytes::Bytes;
use etcd::{Event, EventKind, KeyRange, Watch, WatchStream};
use jiff::Timestamp;

use super::location::Location;
use super::log::{Log, Position};
use super::segment::{Change, Kind, Record};
use super::{Config, Error, field_manager, states};
use crate::storage::{ROOT, Storage};

/// The bytes of events after which one call of [`Recorder::record`] returns.
const STEP_BYTES: usize = 512 << 10;

pub struct Recorder {
    storage: Storage,
    log: Log,
    stream: WatchStream,
    /// Every event through this revision has been read.
    position: i64,
    /// The revision of the last record.
    recorded: i64,
    /// The last checkpoint in the files.
    written: Position,
    buffers: Buffers,
}

#[derive(Default)]
struct Buffers {
    change: Change,
    payload: Vec<u8>,
    frames: Vec<u8>,
}

impl Recorder {
    /// Resumes after the last record. A new history begins now.
    pub fn open(config: &Config, storage: &Storage, now: Timestamp) -> Result<Self, Error> {
        let store = storage.store();
        let (mut log, last) = Log::open(config, store.status().cluster_id, store.revision())?;
        let revision = store.logged_revision();
        log.expire(now.as_millisecond(), 0)?;
        let position = last.map_or(revision, |last| last.revision);
        let mut recorder = Self {
            storage: storage.clone(),
            log,
            stream: watch(storage, position),
            position,
            recorded: position,
            written: last.unwrap_or(Position { revision: revision - 1, time: now.as_millisecond() }),
            buffers: Buffers::default(),
        };
        recorder.checkpoint(now)?;
        Ok(recorder)
    }

    pub fn position(&self) -> i64 {
        self.position
    }

    pub fn log(&mut self) -> &mut Log {
        &mut self.log
    }

    /// Records some of the published events, and returns their size. After an error, drop the recorder.
    pub fn record(&mut self, now: Timestamp) -> Result<usize, Error> {
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            match self.stream.next_published() {
                Some(Ok(batch)) => {
                    for event in &batch.events {
                        let previous = event.prev.as_ref().map_or(0, |kv| kv.value.len());
                        bytes += event.kv.key.len() + event.kv.value.len() + previous;
                        self.add(event, now);
                    }
                    self.position = batch.revision;
                }
                Some(Err(etcd::Error::Compacted { compact_revision })) => {
                    self.position = compact_revision.max(self.position + 1);
                    self.stream = watch(&self.storage, self.position);
                    // The store has only lost renewals of Leases, which are not recorded.
                    let store = self.storage.store();
                    if compact_revision > store.compact_revision()
                        && store.rewrites().contains(&compact_revision)
                    {
                        continue;
                    }
                    self.recorded = self.position;
                    let gap = Record::marker(Kind::Gap, self.position, now.as_millisecond());
                    Record { previous: self.written.time, ..gap }.write(&mut self.buffers.frames);
                    tracing::warn!("the history has a gap: the store has compacted changes that it lacks");
                    break;
                }
                Some(Err(error)) => return Err(error.into()),
                None => {
                    self.position = self.position.max(self.stream.progress());
                    break;
                }
            }
        }
        if !self.buffers.frames.is_empty() {
            self.flush(now)?;
        }
        Ok(bytes)
    }

    /// Without a checkpoint, a restart could not tell a quiet time from a gap.
    pub fn checkpoint(&mut self, now: Timestamp) -> Result<(), Error> {
        if self.position_to_save() > self.written.revision {
            self.flush(now)?;
        }
        self.buffers = Buffers::default();
        Ok(self.log.expire(now.as_millisecond(), 0)?)
    }

    /// Renewals that the store has not logged do not move it, so they cause no write here either.
    fn position_to_save(&self) -> i64 {
        self.position
            .min(self.storage.store().logged_revision())
            .max(self.recorded)
            .max(self.written.revision)
    }

    fn add(&mut self, event: &Event, now: Timestamp) {
        let Some(location) = Location::of(&event.kv.key).filter(Location::is_recorded) else { return };
        let (kind, after) = match event.kind {
            EventKind::Delete => (Kind::Deleted, None),
            EventKind::Put if event.kv.version == 1 => (Kind::Created, Some(&*event.kv.value)),
            EventKind::Put => (Kind::Updated, Some(&*event.kv.value)),
        };
        let before = event.prev.as_ref().map(|kv| &*kv.value);
        let Buffers { change, payload, frames } = &mut self.buffers;
        if !states::reduce(&location, before, after, change) {
            return;
        }
        change.manager.clear();
        if let Some(after) = after {
            change.manager.push_str(field_manager::of(before, after, now.as_second()).unwrap_or_default());
        }
        payload.clear();
        change.write(payload);
        let sealed = self.storage.encryption.as_ref().filter(|_| !payload.is_empty()).map(|encryption| {
            // The record then says that its states are not kept.
            encryption.seal(&event.kv.key, Bytes::copy_from_slice(payload)).unwrap_or_default()
        });
        let record = Record {
            kind,
            revision: event.kv.mod_revision,
            previous: event.prev.as_ref().map_or(0, |kv| kv.mod_revision),
            time: now.as_millisecond(),
            key: &event.kv.key,
            payload: sealed.as_deref().unwrap_or(payload),
        };
        record.write(frames);
        self.recorded = record.revision;
    }

    /// Writes the buffered records and a checkpoint.
    fn flush(&mut self, now: Timestamp) -> Result<(), Error> {
        let (revision, time, frames) =
            (self.position_to_save(), now.as_millisecond(), &mut self.buffers.frames);
        Record::marker(Kind::Checkpoint, revision, time).write(frames);
        self.log.append(frames, self.written.revision + 1, time)?;
        frames.clear();
        self.written = Position { revision, time };
        Ok(())
    }
}

fn watch(storage: &Storage, after: i64) -> WatchStream {
    storage.store().watch(Watch::new(KeyRange::prefix(format!("{ROOT}/"))).start_revision(after + 1))
}
