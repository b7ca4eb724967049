//! The files of the history: naming, appending and expiry.

use std::{io, sync::Arc};

use etcd::disk::{Disk, File};

use super::segment::{self, Header};
use super::{Config, Error};

/// A file holds at most this share of the retention and of the size limit, because it is deleted as a whole.
const SHARE: u32 = 8;
const MAX_FILE_BYTES: u64 = 4 << 20;
const MAX_FILE_MILLIS: i64 = 3_600_000;
/// What a small file takes on disk.
const BLOCK_BYTES: u64 = 4096;
const REPLACEMENT_FILE: &str = "replacement.tmp";

/// A file's name, which lets queries and expiry skip it unread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// No record has a lower revision.
    pub first: i64,
    /// No record has a later time, in Unix milliseconds.
    pub until: i64,
}

impl SegmentName {
    fn parse(name: &str) -> Option<Self> {
        let (first, until) = name.strip_suffix(".seg")?.split_once('-')?;
        let parsed = Self { first: first.parse().ok()?, until: until.parse().ok()? };
        (parsed.file() == name).then_some(parsed)
    }

    pub fn file(self) -> String {
        format!("{:020}-{}.seg", self.first, self.until)
    }
}

/// Oldest first.
pub fn list(disk: &dyn Disk) -> io::Result<Vec<SegmentName>> {
    Ok(disk.list()?.iter().filter_map(|name| SegmentName::parse(name)).collect())
}

pub fn read(disk: &dyn Disk, name: SegmentName) -> io::Result<Vec<u8>> {
    let file = disk.open(&name.file())?;
    let mut bytes = vec![0; usize::try_from(file.size()?).map_err(io::Error::other)?];
    let size = file.read_at(0, &mut bytes)?;
    bytes.truncate(size);
    Ok(bytes)
}

pub fn millis(duration: std::time::Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// The revision and time of a record.
#[derive(Clone, Copy)]
pub struct Position {
    pub revision: i64,
    pub time: i64,
}

pub struct Log {
    config: Config,
    cluster_id: u64,
    /// With their sizes, oldest first.
    segments: Vec<(SegmentName, u64)>,
    /// The last segment, if this process has created it.
    current: Option<Arc<dyn File>>,
    /// The segments that were finished because of their size, since [`Log::take_full`].
    full: Vec<SegmentName>,
}

impl Log {
    /// Cuts off a torn tail, and returns the last record's position. Deletes a history that is not this store's:
    /// after a restore, its revisions would mean other changes.
    pub fn open(config: &Config, cluster_id: u64, revision: i64) -> Result<(Self, Option<Position>), Error> {
        let disk = &*config.disk;
        let mut log = Self {
            config: config.clone(),
            cluster_id,
            segments: Vec::new(),
            current: None,
            full: Vec::new(),
        };
        let mut is_foreign = false;
        for name in list(disk)? {
            let (file, mut header) = (disk.open(&name.file())?, [0; segment::HEADER_BYTES]);
            let size = file.read_at(0, &mut header)?;
            match segment::parse_header(&header[..size]) {
                Header::UnknownVersion(version) => {
                    return Err(Error::UnknownFormat { file: name.file(), version });
                }
                Header::ClusterId(id) => is_foreign |= id != cluster_id,
                Header::Damaged => {}
            }
            log.segments.push((name, file.size()?));
        }
        let last = log.repair_tail()?;
        if is_foreign || last.is_some_and(|last| last.revision > revision) {
            tracing::warn!("the store was restored or replaced, so the history of its objects starts again");
            log.remove_oldest(log.segments.len())?;
            return Ok((log, None));
        }
        Ok((log, last))
    }

    fn repair_tail(&mut self) -> io::Result<Option<Position>> {
        let disk = &*self.config.disk;
        while let Some((name, size)) = self.segments.pop() {
            let bytes = read(disk, name)?;
            let (records, end) = segment::records(&bytes);
            let Some(last) = records.last() else {
                disk.remove(&name.file())?;
                continue;
            };
            if (end as u64) < size {
                disk.open(&name.file())?.truncate(end as u64)?;
            }
            self.segments.push((name, end as u64));
            return Ok(Some(Position { revision: last.revision, time: last.time }));
        }
        Ok(None)
    }

    /// Appends records of the time `now`. `first` is above all earlier revisions, and not above theirs.
    pub fn append(&mut self, frames: &[u8], first: i64, now: i64) -> io::Result<()> {
        self.expire(now, frames.len() as u64 + BLOCK_BYTES)?;
        let span = millis(self.config.retention / SHARE).min(MAX_FILE_MILLIS);
        let max_bytes = (self.config.max_bytes / u64::from(SHARE)).min(MAX_FILE_BYTES);
        let fits = |(name, size): &(SegmentName, u64)| {
            *size < max_bytes && (name.until - span..=name.until).contains(&now)
        };
        let file = match self.current.take().filter(|_| self.segments.last().is_some_and(fits)) {
            Some(file) => file,
            None => {
                let full = self.segments.last().filter(|(_, size)| *size >= max_bytes);
                self.full.extend(full.map(|(name, _)| *name));
                let name = SegmentName { first, until: now + span };
                let file = self.config.disk.create(&name.file())?;
                file.write_at(0, &segment::header(self.cluster_id))?;
                self.segments.push((name, segment::HEADER_BYTES as u64));
                file
            }
        };
        if let Some((_, size)) = self.segments.last_mut() {
            file.write_at(*size, frames)?;
            *size += frames.len() as u64;
        }
        self.current = Some(file);
        Ok(())
    }

    pub fn has(&self, name: SegmentName) -> bool {
        self.segments.binary_search_by_key(&name, |(name, _)| *name).is_ok()
    }

    pub fn take_full(&mut self) -> Vec<SegmentName> {
        std::mem::take(&mut self.full)
    }

    /// Replaces a file's content. A crash leaves the old or the new content.
    pub fn replace(&mut self, name: SegmentName, content: &[u8]) -> io::Result<()> {
        let disk = &*self.config.disk;
        let file = disk.create(REPLACEMENT_FILE)?;
        let written = file.write_at(0, content).and_then(|()| file.sync());
        if let Err(error) = written.and_then(|()| disk.rename(REPLACEMENT_FILE, &name.file())) {
            // It may be what fills the disk.
            let _ = disk.remove(REPLACEMENT_FILE);
            return Err(error);
        }
        // This may be a handle of the replaced file.
        self.current = None;
        if let Some((_, size)) = self.segments.iter_mut().find(|(other, _)| *other == name) {
            *size = content.len() as u64;
        }
        Ok(())
    }

    /// Deletes the files that are too old, and as many more as `incoming` bytes need.
    pub fn expire(&mut self, now: i64, incoming: u64) -> io::Result<()> {
        let oldest = now.saturating_sub(millis(self.config.retention));
        self.remove_oldest(expired(&self.segments, oldest, self.config.max_bytes.saturating_sub(incoming)))
    }

    fn remove_oldest(&mut self, count: usize) -> io::Result<()> {
        self.segments.drain(..count).try_for_each(|(name, _)| self.config.disk.remove(&name.file()))
    }
}

/// How many of the oldest segments must go. One that precedes an expired one goes too, whatever time a wrong
/// clock has given it.
fn expired(segments: &[(SegmentName, u64)], oldest: i64, max_bytes: u64) -> usize {
    let mut total = 0;
    let kept = segments.iter().rev().take_while(|(name, size)| {
        total += size.next_multiple_of(BLOCK_BYTES);
        name.until >= oldest && total <= max_bytes
    });
    segments.len() - kept.count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_segments_expire_by_age_and_size() {
        for (times, oldest, blocks, expect) in [
            ([10, 20, 30], 10, 3, 0),
            ([10, 20, 30], 21, 3, 2),
            ([10, 20, 30], 0, 2, 1),
            ([10, 20, 30], 0, 0, 3),
            ([9999, 20, 30], 21, 3, 2),
        ] {
            let segments = times.map(|until| (SegmentName { first: 1, until }, 100));
            assert_eq!(
                expired(&segments, oldest, blocks * BLOCK_BYTES),
                expect,
                "{times:?} {oldest} {blocks}"
            );
        }
    }
}
