//! A node's end of a volume stream.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use api::core::v1::Pod;
use rustic_core::jiff::Timestamp;

use super::connection::{Connection, Frame};
use super::content::{Checksum, send_content, send_unreadable};
use super::receive::{ChecksumCache, Receiver};
use super::{Handle, Opened, PauseReport, Placement, Request, ScanReport};
use crate::manifest::Volume;
use crate::pause::Pause;
use crate::volume::cursor::Cursor;
use crate::volume::destination::Destination;
use crate::volume::entry::{Entry, compare_paths, take_path};
use crate::volume::file_list::Change;
use crate::volume::scan::{Scan, Scanner};
use crate::volume::source::{SourceFile, Spool};

const CHANGES_FRAME_BYTES: usize = 256 << 10;

/// What depends on the node's data directory and settings, which this crate does not know.
pub trait Host {
    /// Where the volume is now.
    fn locate(&self, volume: &Volume) -> Result<PathBuf>;
    /// The directory in which the volume is assembled. It keeps what an earlier attempt has put there.
    fn create_draft(&self, volume: &Volume) -> Result<PathBuf>;
    /// Makes the draft the volume. It can be repeated.
    fn commit(&self, volume: &Volume) -> Result<Placement>;
    fn discard_draft(&self, volume: &Volume) -> Result<()>;
    /// Returns `false` for a directory that Corten has not created, which stays.
    fn remove(&self, volume: &Volume) -> Result<bool>;
    /// Runs the pre hooks and freezes the pods. What keeps a pod from that is added to `problems`.
    fn pause(&self, pods: &[Pod], timeout: Duration, problems: &mut Vec<String>) -> Result<Option<Pause>>;
}

struct VolumeState {
    scanner: Scanner,
    scanned_at: Timestamp,
    /// Set while the list is that of a capture.
    frozen_at: Option<Timestamp>,
    spool: Option<Spool>,
    /// Only a draft has it, and can be written.
    checksums: Option<ChecksumCache>,
}

struct Session<'a> {
    host: &'a dyn Host,
    connection: Connection,
    volumes: Vec<VolumeState>,
    pause: Option<Pause>,
    pause_problems: Vec<String>,
}

/// Responds to requests until the connection closes. The caller has authenticated the other end.
pub fn serve(mut connection: Connection, host: &dyn Host) -> Result<()> {
    connection.start_pings()?;
    let mut session =
        Session { host, connection, volumes: Vec::new(), pause: None, pause_problems: Vec::new() };
    while let Ok(request) = session.connection.receive_message() {
        let responded = session.respond(request).and_then(|()| session.connection.flush());
        if responded.or_else(|error| session.connection.send_error(&error)).is_err() {
            break;
        }
    }
    session.thaw();
    Ok(())
}

fn state_of(volumes: &mut [VolumeState], handle: Handle) -> Result<&mut VolumeState> {
    volumes.get_mut(handle).context("the volume is not open")
}

impl Session<'_> {
    fn respond(&mut self, request: Request) -> Result<()> {
        match request {
            Request::Open(volume) => self.open(self.host.locate(&volume)?, false),
            Request::OpenDraft(volume) => self.open(self.host.create_draft(&volume)?, true),
            Request::Commit(volume) => self.connection.send_message(&self.host.commit(&volume)?),
            Request::DiscardDraft(volume) => self.connection.send_message(&self.host.discard_draft(&volume)?),
            Request::Remove(volume) => self.connection.send_message(&self.host.remove(&volume)?),
            Request::Scan { volume, settles } => {
                let state = state_of(&mut self.volumes, volume)?;
                (state.frozen_at, state.spool) = (None, None);
                if settles {
                    state.scanner.settle()?;
                }
                let since = std::mem::replace(&mut state.scanned_at, Timestamp::now());
                let scan = state.scanner.scan(since)?;
                send_scan(&mut self.connection, state, scan)
            }
            Request::Capture { volumes, pods, timeout } => self.capture(&volumes, &pods, timeout),
            Request::Thaw => {
                let report = self.thaw();
                self.connection.send_message(&report)
            }
            Request::Read { volume, files, compares } => self.read(volume, &files, compares),
            Request::Checksums(volume) => {
                let paths = self.connection.expect(Frame::Paths)?;
                let (mut receiver, mut rest) = (state_of(&mut self.volumes, volume)?.receiver()?, &paths[..]);
                while !rest.is_empty() {
                    let checksums = receiver.checksums(take_path(&mut rest)?);
                    self.connection.send(Frame::Checksums, checksums.as_flattened())?;
                }
                Ok(())
            }
            Request::Write(volume) => {
                let receiver = state_of(&mut self.volumes, volume).and_then(VolumeState::receiver);
                receiver.map_err(|error| self.connection.fail(error))?.apply_all(&mut self.connection)?;
                self.connection.send_message(&())
            }
        }
    }

    fn open(&mut self, path: PathBuf, is_draft: bool) -> Result<()> {
        let scanner = Scanner::open(&path)?;
        if is_draft {
            scanner.root.try_lock().map_err(|_| anyhow!("another command is writing {}", path.display()))?;
        }
        let (opened, checksums): (Opened, _) =
            ((self.volumes.len(), path), is_draft.then(ChecksumCache::new));
        self.volumes.push(VolumeState {
            scanner,
            scanned_at: Timestamp::MAX,
            frozen_at: None,
            spool: None,
            checksums,
        });
        self.connection.send_message(&opened)
    }

    fn thaw(&mut self) -> PauseReport {
        let mut report = PauseReport { problems: std::mem::take(&mut self.pause_problems), frozen_for: None };
        if let Some(mut pause) = self.pause.take() {
            report.frozen_for = Some(pause.thaw());
            report.problems.extend(pause.finish());
        }
        report
    }

    fn capture(&mut self, volumes: &[(Handle, Vec<usize>)], pods: &[Pod], timeout: Duration) -> Result<()> {
        self.thaw();
        for (handle, _) in volumes {
            let state = state_of(&mut self.volumes, *handle)?;
            state.spool = Spool::beside(&state.scanner.root).ok();
        }
        self.pause = self.host.pause(pods, timeout, &mut self.pause_problems)?;
        let (frozen_at, mut scans, mut stays_frozen) = (Timestamp::now(), Vec::new(), false);
        for (handle, unstored) in volumes {
            let state = &mut self.volumes[*handle];
            let scan = state.capture(unstored, frozen_at);
            stays_frozen |= scan.is_ok() && state.spool.is_none();
            scans.push(scan);
        }
        if let Some(pause) = self.pause.as_mut().filter(|_| !stays_frozen) {
            pause.thaw();
        }
        self.connection.send_message(&())?;
        for ((handle, _), scan) in volumes.iter().zip(scans) {
            match scan {
                Ok(scan) => send_scan(&mut self.connection, &mut self.volumes[*handle], scan)?,
                Err(error) => self.connection.send_error(&error)?,
            }
        }
        self.connection.send_message(&stays_frozen)
    }

    fn read(&mut self, volume: Handle, files: &[usize], compares: bool) -> Result<()> {
        let mut known = Vec::new();
        for _ in files.iter().filter(|_| compares) {
            known.push(self.connection.expect(Frame::Checksums)?);
        }
        let state = state_of(&mut self.volumes, volume)?;
        let mut cursor = Cursor::new(&state.scanner.root);
        for (position, index) in files.iter().enumerate() {
            let entry = state.scanner.list.get(*index).context("the file is not in the list")?;
            let known = known.get(position).map(|bytes| bytes.as_chunks().0);
            state.send_file(&mut self.connection, &mut cursor, entry, known)?;
        }
        Ok(())
    }
}

fn send_scan(connection: &mut Connection, state: &mut VolumeState, scan: Scan) -> Result<()> {
    let mut payload = Vec::new();
    for (index, change) in scan.changes.iter().enumerate() {
        change.encode(&mut payload);
        if payload.len() >= CHANGES_FRAME_BYTES || index + 1 == scan.changes.len() {
            connection.send(Frame::Changes, &payload)?;
            payload.clear();
        }
    }
    state.scanner.accept(scan.changes)?;
    connection.send_message(&ScanReport { problems: scan.problems, has_changed: scan.has_changed })
}

impl VolumeState {
    fn receiver(&mut self) -> Result<Receiver<'_>> {
        let cache = self.checksums.as_mut().context("only a draft can be written")?;
        Ok(Receiver { destination: Destination::new(&self.scanner.root), cache })
    }

    /// Drops the spool if it cannot take the files.
    fn capture(&mut self, unstored: &[usize], frozen_at: Timestamp) -> Result<Scan> {
        self.frozen_at = Some(frozen_at);
        let mut scan = self.scanner.scan(frozen_at)?;
        let is_unchanged = |entry: &&Entry| {
            scan.changes.binary_search_by(|it| compare_paths(it.path(), &entry.path)).is_err()
        };
        let unstored = unstored.iter().filter_map(|index| self.scanner.list.get(*index)).filter(is_unchanged);
        let changed = scan.changes.iter().filter_map(|change| match change {
            Change::Put(entry) if entry.size > 0 => Some(entry),
            _ => None,
        });
        let files = Vec::from_iter(unstored.chain(changed));
        match self.spool.as_mut().map(|spool| spool.fill(&self.scanner.root, &files, frozen_at)) {
            Some(Ok(has_changed)) => scan.has_changed |= has_changed,
            _ => self.spool = None,
        }
        Ok(scan)
    }

    /// The receiver learns of a file that cannot be read.
    fn send_file(
        &self,
        connection: &mut Connection,
        cursor: &mut Cursor,
        entry: &Entry,
        known: Option<&[Checksum]>,
    ) -> Result<()> {
        if let Some(read) = self.spool.as_ref().and_then(|spool| spool.reader(&entry.path)) {
            return send_content(connection, entry.size, known, read).map(drop);
        }
        let file = match SourceFile::open(cursor, entry) {
            Ok(file) => file,
            Err(error) => return send_unreadable(connection, &error),
        };
        let read = |block: &mut [u8], offset: u64| {
            file.read_at(block, offset)?;
            match self.frozen_at {
                Some(time) if file.has_changed_since(time)? => {
                    Err(io::Error::other("it changed during the last pass"))
                }
                _ => Ok(()),
            }
        };
        send_content(connection, entry.size, known, read).map(drop)
    }
}
