//! A server's end of a volume stream.

use std::cell::{RefCell, RefMut};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use api::core::v1::Pod;
use serde::de::DeserializeOwned;

use super::connection::{Connection, Frame, printable};
use super::content::receive_block;
use super::server::{Host, serve};
use super::{Handle, Opened, PauseReport, Placement, Request, ScanReport};
use crate::manifest::Volume;
use crate::volume::entry::{Entry, put_bytes};
use crate::volume::file_list::{self, Change, FileList};
use crate::volume::scan::MAX_PROBLEMS;

/// The size of one scan's entries: about 20 million files.
const MAX_SCAN_BYTES: usize = 2 << 30;

/// The connection to one node. Clones share it.
#[derive(Clone)]
pub struct Agent(Rc<RefCell<Connection>>);

/// A volume or a draft on a node.
pub struct OpenVolume {
    agent: Agent,
    handle: Handle,
    /// Where it is on the node, as the node reports it.
    pub path: PathBuf,
    /// Where it belongs in a backup.
    pub path_in_backup: PathBuf,
    pub(crate) list: FileList,
    /// Errors for the first of the files that the last scan has left out.
    pub problems: Vec<String>,
    /// Whether it has changed since the scan before the last, or during a capture.
    pub has_changed: bool,
}

/// The result of [`Agent::capture`].
pub struct Capture {
    /// For each volume.
    pub scans: Vec<Result<()>>,
    /// The node could not keep the files, so they must be read before [`Agent::thaw`].
    pub stays_frozen: bool,
}

fn first_problems(problems: &[String]) -> Vec<String> {
    problems.iter().take(MAX_PROBLEMS).map(|problem| printable(problem)).collect()
}

impl Agent {
    pub fn new(connection: Connection) -> Agent {
        Agent(Rc::new(RefCell::new(connection)))
    }

    /// The agent of this machine, which is a thread.
    pub fn local(host: impl Host + Send + 'static) -> Result<Agent> {
        let (own, other) = UnixStream::pair()?;
        let other = Connection::new(other)?;
        std::thread::spawn(move || serve(other, &host));
        Connection::new(own).map(Agent::new)
    }

    fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T> {
        let mut connection = self.0.borrow_mut();
        connection.send_message(request)?;
        connection.receive_message()
    }

    /// Whether the connection has failed, and not only a request.
    pub fn is_broken(&self) -> bool {
        self.0.borrow().is_broken()
    }

    fn opened(&self, volume: &Volume, (handle, path): Opened) -> OpenVolume {
        OpenVolume {
            agent: self.clone(),
            handle,
            path: printable(&path.to_string_lossy()).into(),
            path_in_backup: volume.path_in_backup(),
            list: FileList::new(),
            problems: Vec::new(),
            has_changed: false,
        }
    }

    pub fn open(&self, volume: &Volume) -> Result<OpenVolume> {
        Ok(self.opened(volume, self.call(&Request::Open(volume.clone()))?))
    }

    /// See [`Host::create_draft`].
    pub fn open_draft(&self, volume: &Volume) -> Result<OpenVolume> {
        Ok(self.opened(volume, self.call(&Request::OpenDraft(volume.clone()))?))
    }

    /// See [`Host::commit`].
    pub fn commit(&self, volume: &Volume) -> Result<Placement> {
        let placement: Placement = self.call(&Request::Commit(volume.clone()))?;
        let is_valid = crate::manifest::is_plain(&placement.path) && placement.path.ends_with(&volume.name);
        is_valid.then_some(placement).ok_or_else(|| anyhow!("the node reports an invalid path"))
    }

    pub fn discard_draft(&self, volume: &Volume) -> Result<()> {
        self.call(&Request::DiscardDraft(volume.clone()))
    }

    /// See [`Host::remove`].
    pub fn remove(&self, volume: &Volume) -> Result<bool> {
        self.call(&Request::Remove(volume.clone()))
    }

    /// Scans volumes at one point in time, while these pods are frozen. The node keeps the files that have changed
    /// since the last scan, and those that `unstored` lists for a volume. Call [`Agent::thaw`] afterwards.
    pub fn capture(
        &self,
        volumes: &mut [&mut OpenVolume],
        unstored: impl Fn(&OpenVolume) -> Vec<usize>,
        pods: Vec<Pod>,
        timeout: Duration,
    ) -> Result<Capture> {
        let listed = volumes.iter().map(|volume| (volume.handle, unstored(volume))).collect();
        self.0.borrow_mut().send_message(&Request::Capture { volumes: listed, pods, timeout })?;
        self.0.borrow_mut().receive_message::<()>()?;
        let scans = volumes.iter_mut().map(|volume| volume.receive_scan()).collect();
        Ok(Capture { scans, stays_frozen: self.0.borrow_mut().receive_message()? })
    }

    /// Waits for the post hooks. Returns how long the pods were frozen, and what went wrong with that or the hooks.
    pub fn thaw(&self) -> Result<(Option<Duration>, Vec<String>)> {
        let report: PauseReport = self.call(&Request::Thaw)?;
        Ok((report.frozen_for, first_problems(&report.problems)))
    }
}

impl OpenVolume {
    pub fn agent(&self) -> &Agent {
        &self.agent
    }

    /// The size of its files at the last scan.
    pub fn bytes(&self) -> u64 {
        self.list.iter().fold(0, |sum, entry| sum.saturating_add(entry.size))
    }

    /// When a file or a directory was last written, at the last scan.
    pub fn modified(&self) -> Option<crate::Timestamp> {
        self.list.iter().map(|entry| entry.mtime).max()
    }

    pub(crate) fn connection(&self) -> RefMut<'_, Connection> {
        self.agent.0.borrow_mut()
    }

    /// Syncs its file system, and brings the list of its files up to date.
    pub fn scan(&mut self) -> Result<()> {
        self.request_scan(true)?;
        self.receive_scan()
    }

    pub(crate) fn request_scan(&self, settles: bool) -> Result<()> {
        self.connection().send_message(&Request::Scan { volume: self.handle, settles })
    }

    pub(crate) fn receive_scan(&mut self) -> Result<()> {
        let (mut connection, mut changes, mut bytes) = (self.agent.0.borrow_mut(), Vec::new(), 0);
        let report: ScanReport = loop {
            match connection.receive()? {
                (Frame::Message, payload) => break connection.parse(&payload)?,
                (Frame::Changes, payload) if bytes < MAX_SCAN_BYTES => {
                    bytes += payload.len();
                    let mut rest = &payload[..];
                    while !rest.is_empty() {
                        changes.push(Change::decode(&mut rest).map_err(|error| connection.fail(error))?);
                    }
                }
                (Frame::Changes, _) => return Err(connection.fail("a volume has too many files")),
                (frame, _) => return Err(connection.fail(format_args!("a scan has a {frame:?} frame"))),
            }
        };
        file_list::apply(&mut self.list, changes).map_err(|error| connection.fail(error))?;
        (self.problems, self.has_changed) = (first_problems(&report.problems), report.has_changed);
        anyhow::ensure!(!self.list.is_empty(), "its directory cannot be read: {}", self.problems.join("; "));
        Ok(())
    }

    /// The contents of the files with these indexes follow. `known` has the receiver's checksums for each.
    pub(crate) fn request_files(&self, files: Vec<usize>, known: Option<&[Vec<u8>]>) -> Result<()> {
        let mut connection = self.connection();
        connection.send_message(&Request::Read { volume: self.handle, files, compares: known.is_some() })?;
        known.into_iter().flatten().try_for_each(|checksums| connection.send(Frame::Checksums, checksums))?;
        connection.flush()
    }

    /// The next block of a file that was requested without checksums, or `None` at its end.
    pub(crate) fn next_block(&self, left: &mut u64) -> Result<Option<Vec<u8>>> {
        let mut connection = self.connection();
        match receive_block(&mut connection, left)? {
            (Frame::Data, data, _) => Ok(Some(data)),
            (Frame::Zeros, _, length) => Ok(Some(vec![0; length])),
            (Frame::End, ..) => Ok(None),
            (Frame::Unreadable, text, _) => Err(anyhow!("{}", printable(&String::from_utf8_lossy(&text)))),
            _ => Err(connection.fail("a block was not sent")),
        }
    }

    /// The checksums of the draft's version of each file.
    pub(crate) fn checksums(&self, files: &[&Entry]) -> Result<Vec<Vec<u8>>> {
        let (mut connection, mut paths) = (self.connection(), Vec::new());
        files.iter().for_each(|entry| put_bytes(&mut paths, &entry.path));
        connection.send_message(&Request::Checksums(self.handle))?;
        connection.send(Frame::Paths, &paths)?;
        connection.flush()?;
        files.iter().map(|_| connection.expect(Frame::Checksums)).collect()
    }

    /// Sends changes to the draft, and waits until they are applied.
    pub(crate) fn write(&self, send: impl FnOnce(&mut DraftChanges) -> Result<()>) -> Result<()> {
        let mut changes = DraftChanges(self.connection());
        changes.0.send_message(&Request::Write(self.handle))?;
        // It may have stopped within a file.
        send(&mut changes).inspect_err(|error| drop(changes.0.fail(error)))?;
        changes.0.send_message(&())?;
        changes.0.receive_message()
    }
}

/// Sends the frames that `receive` describes.
pub struct DraftChanges<'a>(pub RefMut<'a, Connection>);

impl DraftChanges<'_> {
    fn send_entry(&mut self, frame: Frame, entry: &Entry) -> Result<()> {
        let mut payload = Vec::new();
        entry.encode(&mut payload);
        self.0.send(frame, &payload)
    }

    fn send_paths(&mut self, frame: Frame, paths: &[&[u8]]) -> Result<()> {
        let mut payload = Vec::new();
        paths.iter().for_each(|path| put_bytes(&mut payload, path));
        self.0.send(frame, &payload)
    }

    pub fn remove(&mut self, path: &[u8]) -> Result<()> {
        self.send_paths(Frame::Remove, &[path])
    }

    pub fn create(&mut self, entry: &Entry) -> Result<()> {
        self.send_entry(Frame::Create, entry)
    }

    pub fn link(&mut self, path: &[u8], existing: &[u8]) -> Result<()> {
        self.send_paths(Frame::Link, &[path, existing])
    }

    pub fn finish_directory(&mut self, entry: &Entry) -> Result<()> {
        self.send_entry(Frame::Finish, entry)
    }
}
