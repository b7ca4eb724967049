//! Saves a recording by appending its new points to files, and deletes each file when it has expired.

use std::io;
use std::sync::Arc;

use etcd::disk::{Disk, File};

use crate::format::{self, Block, Decoder, Encoder, HeaderError};
use crate::key::Key;
use crate::recording::Recording;
use crate::series::Series;

/// Damage costs at most this much.
const MAX_FILE_SECONDS: i64 = 3 * 3600;
/// A file's keys stay in memory while it is written, also those of pods that are gone.
const MAX_UNUSED_KEYS: usize = 2000;
/// The oldest files go beyond this size. A small one counts as a block of the disk.
const MAX_BYTES: u64 = 64 << 20;
const BLOCK_BYTES: u64 = 4096;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Disk(#[from] io::Error),
    #[error("the file {file} has format {version}, which needs a newer Corten")]
    UnknownFormat { file: String, version: u32 },
}

/// The store whose objects are measured.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    pub cluster_id: u64,
    pub revision: i64,
}

struct FileInfo {
    number: u64,
    bytes: u64,
    from: i64,
    end: i64,
}

pub struct Files {
    disk: Arc<dyn Disk>,
    cluster_id: u64,
    retention: i64,
    /// Oldest first.
    files: Vec<FileInfo>,
    /// The last file, if this process has created it, and no write to it has failed.
    current: Option<(Arc<dyn File>, Encoder)>,
    saved_until: i64,
}

fn file_name(number: u64) -> String {
    format!("{number:010}.usage")
}

fn read(disk: &dyn Disk, number: u64) -> io::Result<Vec<u8>> {
    let file = disk.open(&file_name(number))?;
    let mut bytes = vec![0; file.size()?.min(MAX_BYTES) as usize];
    let size = file.read_at(0, &mut bytes)?;
    bytes.truncate(size);
    Ok(bytes)
}

impl Files {
    /// Reads the series of the objects that exist into an empty recording. Deletes the files of a store that was
    /// restored or replaced, whose revisions would mean other objects.
    pub fn load(
        disk: Arc<dyn Disk>,
        origin: Origin,
        recording: &mut Recording,
        exists: impl Fn(&Key) -> bool,
    ) -> Result<Files, Error> {
        let number =
            |name: &String| name.strip_suffix(".usage")?.parse().ok().filter(|it| file_name(*it) == *name);
        let (mut files, mut is_foreign) = (Vec::new(), false);
        for number in disk.list()?.iter().filter_map(number) {
            let bytes = read(&*disk, number).unwrap_or_else(|error| {
                tracing::warn!("reading the recorded usage in {}: {error}", file_name(number));
                Vec::new()
            });
            let mut info = FileInfo { number, bytes: bytes.len() as u64, from: 0, end: 0 };
            let mut blocks = match Decoder::new(&bytes) {
                Err(HeaderError::UnknownVersion(version)) => {
                    return Err(Error::UnknownFormat { file: file_name(number), version });
                }
                decoder => decoder.ok(),
            };
            is_foreign |= blocks.as_ref().is_some_and(|blocks| blocks.cluster_id != origin.cluster_id);
            for block in blocks.iter_mut().flatten() {
                is_foreign |= block.revision > origin.revision;
                (info.from, info.end) = (if info.end == 0 { block.from } else { info.from }, block.end());
                let kept = block.series.iter().filter(|(key, _)| key.is_total() || exists(key));
                recording.add(
                    block.from,
                    kept.flat_map(|(key, series)| series.points().map(|it| (key.clone(), it))),
                );
            }
            if !blocks.is_some_and(|blocks| blocks.is_complete()) {
                tracing::warn!("some recorded usage is lost: the file {} is damaged", file_name(number));
            }
            files.push(info);
        }
        if is_foreign {
            tracing::warn!("the store was restored or replaced, so the recorded usage starts again");
            recording.clear();
            files.drain(..).try_for_each(|file| disk.remove(&file_name(file.number)))?;
        }
        let (retention, saved_until) = (recording.retention(), recording.end());
        Ok(Files { disk, cluster_id: origin.cluster_id, retention, files, current: None, saved_until })
    }

    /// Call this for each round, which starts before the last one's end if the clock was set back.
    pub fn note_round(&mut self, start: i64) {
        if start < self.saved_until {
            (self.saved_until, self.current) = (start, None);
        }
    }

    /// The points that are not saved yet, at the recording's coarse step.
    pub fn unsaved(&self, recording: &Recording, revision: i64) -> Block {
        let from = self.saved_until;
        let changed =
            recording.after(None).filter(|(_, series)| series.last().is_some_and(|it| it.end() > from));
        let series = changed.map(|(key, series)| {
            // A point that was merged with a saved one is saved from there on.
            let points = series
                .points()
                .filter(|point| point.end() > from)
                .map(|point| point.since(from, key.kind.shape()));
            (key.clone(), Series::thinned(points, key.kind.shape(), recording.step(), i64::MAX))
        });
        Block { revision, from, series: series.collect() }
    }

    /// After an error, the next block has these points again.
    pub fn append(&mut self, block: &Block, now: i64) -> io::Result<()> {
        self.expire(now)?;
        if block.series.is_empty() {
            return Ok(());
        }
        let has_space = |(_, encoder): &(_, Encoder)| {
            let last = self.files.last().filter(|last| last.bytes < MAX_BYTES / 8);
            last.is_some_and(|last| block.end() - last.from <= MAX_FILE_SECONDS)
                && encoder.key_count() <= block.series.len() + MAX_UNUSED_KEYS
        };
        let (file, mut encoder, mut bytes) = match self.current.take().filter(has_space) {
            Some((file, encoder)) => (file, encoder, Vec::new()),
            None => {
                let number = self.files.last().map_or(1, |last| last.number.saturating_add(1));
                let file = self.disk.create(&file_name(number))?;
                let from =
                    block.series.iter().filter_map(|(_, series)| Some(series.points().next()?.time)).min();
                self.files.push(FileInfo { number, bytes: 0, from: from.unwrap_or(block.from), end: 0 });
                (file, Encoder::default(), format::header(self.cluster_id))
            }
        };
        bytes.extend(encoder.block(block));
        let Some(last) = self.files.last_mut() else { return Ok(()) };
        file.write_at(last.bytes, &bytes)?;
        (last.bytes, last.end) = (last.bytes + bytes.len() as u64, block.end());
        (self.current, self.saved_until) = (Some((file, encoder)), block.end());
        Ok(())
    }

    /// Also deletes a file without a whole block, and one that is in the future since the clock was set back.
    fn expire(&mut self, now: i64) -> io::Result<()> {
        let size = |file: &FileInfo| file.bytes.max(BLOCK_BYTES);
        let (mut total, mut index) = (self.files.iter().map(size).sum::<u64>(), 0);
        while let Some(file) = self.files.get(index) {
            let is_superseded = file.from > self.saved_until;
            if total <= MAX_BYTES && file.end > now.saturating_sub(self.retention).max(0) && !is_superseded {
                index += 1;
                continue;
            }
            match self.disk.remove(&file_name(file.number)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => total -= size(&self.files.remove(index)),
            }
            if index == self.files.len() {
                self.current = None;
            }
        }
        Ok(())
    }
}
