//! An ext4 file system on a loop device, which counts what reaches it: the data, the metadata and the journal.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::NamedTempFile;

use crate::run::{command, output};

/// Large enough for no eviction threshold to be near. The file is sparse.
const SIZE: u64 = 4 << 30;
const SECTOR_BYTES: u64 = 512;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Writes {
    pub bytes: u64,
    /// Of the device's cache. `fdatasync` causes one, and a commit of the journal two.
    pub flushes: u64,
}

impl Writes {
    /// From the `stat` file of a block device.
    fn parse(stat: &str) -> Option<Writes> {
        let field = |index| stat.split_whitespace().nth(index)?.parse::<u64>().ok();
        Some(Writes { bytes: field(6)? * SECTOR_BYTES, flushes: field(15)? })
    }

    pub fn since(self, before: Writes) -> Writes {
        Writes { bytes: self.bytes - before.bytes, flushes: self.flushes - before.flushes }
    }
}

pub struct Disk {
    directory: PathBuf,
    _image: NamedTempFile,
}

impl Disk {
    pub fn mount(directory: &Path) -> Result<Disk> {
        // In memory, since a sync that waits for a busy disk could cause an election.
        let image = NamedTempFile::new_in("/dev/shm")?;
        image.as_file().set_len(SIZE)?;
        // Otherwise the kernel would write the inode tables during the run.
        let options = ["-q", "-b", "4096", "-N", "20000", "-J", "size=16", "-E", "lazy_itable_init=0"];
        output(command("mkfs.ext4", &options).arg(image.path()))?;
        std::fs::create_dir_all(directory)?;
        output(command("mount", &["-o", "loop"]).arg(image.path()).arg(directory))?;
        let disk = Disk { directory: directory.to_owned(), _image: image };
        std::fs::remove_dir(directory.join("lost+found"))?;
        Ok(disk)
    }

    pub fn writes(&self) -> Result<Writes> {
        let device = output(command("mountpoint", &["--fs-devno"]).arg(&self.directory))?;
        let path = format!("/sys/dev/block/{}/stat", device.trim());
        let stat = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
        Writes::parse(&stat).with_context(|| format!("{path} counts no flushes; Linux 5.5 or later does"))
    }

    /// The counts, once all that is waiting has been written.
    pub fn sync(&self) -> Result<Writes> {
        output(command("sync", &["--file-system"]).arg(&self.directory))?;
        self.writes()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = output(command("umount", &["--lazy"]).arg(&self.directory));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_are_the_written_sectors_and_the_flushes() {
        let stat =
            "  2718  22  58822  463  27194  21457  16  27445  0  8264  31636  0  0  0  0  13470  3727\n";
        assert_eq!(Writes::parse(stat), Some(Writes { bytes: 8192, flushes: 13470 }));
        assert_eq!(Writes::parse("1 2 3 4 5 6 7 8 9 10 11\n"), None);
    }
}
