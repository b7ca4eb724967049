//! Reads the files of a volume, and keeps those that would change once its pods are thawed.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};

use rustic_core::jiff::Timestamp;
use rustix::fs::{Mode, OFlags};

use super::cursor::{Cursor, pinned_path};
use super::entry::{Entry, RelativePath, timestamp};
use super::scan::is_later;

/// The largest block size of a file system. Only whole blocks can be shared.
const REFLINK_ALIGNMENT: u64 = 64 << 10;
/// Copies may take this fraction of a disk's free space.
const FREE_SPACE_DIVISOR: u64 = 4;

/// A regular file of a list, opened for reading.
pub struct SourceFile(File);

impl SourceFile {
    pub fn open(cursor: &mut Cursor, entry: &Entry) -> io::Result<SourceFile> {
        let pinned = cursor.pin(&entry.path)?;
        let found = pinned.metadata()?;
        if !found.is_file() || found.ino() != entry.inode {
            return Err(io::Error::other("it has been replaced"));
        }
        let open = |flags: OFlags| {
            File::options().read(true).custom_flags(flags.bits() as i32).open(pinned_path(&pinned))
        };
        // Only root and the owner may leave the access time alone.
        open(OFlags::NOATIME).or_else(|_| open(OFlags::empty())).map(SourceFile)
    }

    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        read_padded(&self.0, buffer, offset)
    }

    /// Fills an empty file, by a reflink where that works. Holes stay holes.
    pub fn copy_to(&self, mut target: &File) -> io::Result<()> {
        let (mut source, mut end) = (&self.0, 0);
        if rustix::fs::ioctl_ficlone(target, source).is_ok() {
            return Ok(());
        }
        loop {
            let start = match rustix::fs::seek(source, rustix::fs::SeekFrom::Data(end)) {
                Err(rustix::io::Errno::NXIO) => return target.set_len(source.metadata()?.len()),
                start => start?,
            };
            end = rustix::fs::seek(source, rustix::fs::SeekFrom::Hole(start))?;
            source.seek(SeekFrom::Start(start))?;
            target.seek(SeekFrom::Start(start))?;
            io::copy(&mut source.take(end - start), &mut target)?;
        }
    }

    pub fn has_changed_since(&self, time: Timestamp) -> io::Result<bool> {
        let found = self.0.metadata()?;
        Ok(is_later(timestamp(found.ctime(), found.ctime_nsec() as i32), time))
    }
}

/// A file that has shrunk is filled with zeros. Its ctime keeps that version from being used.
fn read_padded(file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        let count = file.read_at(buffer, offset)?;
        if count == 0 {
            buffer.fill(0);
            break;
        }
        (buffer, offset) = (&mut buffer[count..], offset + count as u64);
    }
    Ok(())
}

/// Copies of files, in one file beside the volume. It has no name, so it is gone when the process is. Where the file
/// system has reflinks, the copies share their blocks with the originals.
pub struct Spool {
    file: File,
    has_reflinks: bool,
    offsets: HashMap<RelativePath, u64>,
    end: u64,
}

impl Spool {
    pub fn beside(root: &File) -> io::Result<Spool> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let create = || rustix::fs::openat(root, "..", flags, Mode::RUSR | Mode::WUSR).map(File::from);
        let file = create()?;
        let has_reflinks = file.metadata()?.dev() == root.metadata()?.dev()
            && rustix::fs::ioctl_ficlone(&file, create()?).is_ok();
        Ok(Spool { file, has_reflinks, offsets: HashMap::new(), end: 0 })
    }

    /// Returns whether any of the files has changed after `frozen_at`.
    pub fn fill(&mut self, root: &File, files: &[&Entry], frozen_at: Timestamp) -> io::Result<bool> {
        let free_bytes = |file: &File| {
            let disk = rustix::fs::fstatvfs(file)?;
            Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
        };
        self.fill_within(free_bytes, root, files, frozen_at)
    }

    /// A file system with reflinks may copy the data all the same, as Btrfs does for a file with `chattr +C`. So no
    /// more is passed to it at once than would fit.
    fn fill_within(
        &mut self,
        free_bytes: impl Fn(&File) -> io::Result<u64>,
        root: &File,
        files: &[&Entry],
        frozen_at: Timestamp,
    ) -> io::Result<bool> {
        let free = free_bytes(&self.file)?;
        let mut allowance = free / FREE_SPACE_DIVISOR;
        let reserve = free - allowance;
        let bytes = files.iter().fold(0_u64, |sum, entry| sum.saturating_add(entry.size));
        if !self.has_reflinks && bytes > allowance {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let (mut cursor, mut has_changed) = (Cursor::new(root), false);
        for entry in files {
            let source = SourceFile::open(&mut cursor, entry)?;
            self.file.seek(SeekFrom::Start(self.end))?;
            let mut left = entry.size;
            while left > 0 {
                if allowance < left.min(REFLINK_ALIGNMENT) {
                    // Copies may count only once they are written.
                    self.file.sync_data()?;
                    allowance = free_bytes(&self.file)?.saturating_sub(reserve);
                }
                let step = if left <= allowance { left } else { allowance - allowance % REFLINK_ALIGNMENT };
                if step == 0 {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                // This is `copy_file_range`, which makes a reflink where it can.
                io::copy(&mut (&source.0).take(step), &mut self.file)?;
                (left, allowance) = (left - step, allowance - step);
            }
            has_changed |= source.has_changed_since(frozen_at)?;
            self.offsets.insert(entry.path.clone(), self.end);
            self.end += entry.size.next_multiple_of(if self.has_reflinks { REFLINK_ALIGNMENT } else { 1 });
        }
        Ok(has_changed)
    }

    /// Reads the copy of a file by offset, if there is one.
    pub fn reader(&self, path: &[u8]) -> Option<impl Fn(&mut [u8], u64) -> io::Result<()>> {
        let start = *self.offsets.get(path)?;
        Some(move |buffer: &mut [u8], offset: u64| read_padded(&self.file, buffer, start + offset))
    }
}

#[cfg(test)]
mod tests {
    use super::super::scan::Scanner;
    use super::*;

    #[test]
    fn files_that_are_copied_in_place_of_cloned_do_not_fill_the_disk() {
        const FREE: u64 = 1_000_000;
        let temporary = tempfile::tempdir().unwrap();
        let (volume, content) =
            (temporary.path().join("v"), Vec::from_iter((0..FREE).map(|at| (at % 251) as u8)));
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(volume.join("file"), &content).unwrap();
        let mut scanner = Scanner::open(&volume).unwrap();
        let changes = scanner.scan(Timestamp::MAX).unwrap().changes;
        scanner.accept(changes).unwrap();
        let files = Vec::from_iter(scanner.list.iter().filter(|entry| entry.is_file()));
        let fill = |is_cloned: bool| {
            let mut spool = Spool { has_reflinks: true, ..Spool::beside(&scanner.root).unwrap() };
            let free = |file: &File| Ok(if is_cloned { FREE } else { FREE - file.metadata()?.len() });
            let result = spool.fill_within(free, &scanner.root, &files, Timestamp::MAX);
            (spool, result.map_err(|error| error.kind()))
        };

        let (spool, result) = fill(false);
        assert_eq!(result, Err(io::ErrorKind::StorageFull));
        assert!(spool.file.metadata().unwrap().len() <= FREE / FREE_SPACE_DIVISOR);

        let ((spool, result), mut copy) = (fill(true), vec![0; content.len()]);
        spool.reader(&files[0].path).unwrap()(&mut copy, 0).unwrap();
        assert!(result == Ok(false) && copy == content);
    }
}
