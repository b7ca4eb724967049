//! Snapshots that are compressed with gzip, for `--snapshot-compress`.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use rustix::fs::{MemfdFlags, memfd_create};

pub const EXTENSION: &str = "gz";
const MAGIC: [u8; 2] = [0x1f, 0x8b];
/// The largest database that upstream's etcd supports.
const MAX_GIB: u64 = 8;

/// Replaces a snapshot by its compressed form, and returns the path of that. If that fails, as on a full disk, the
/// plain one is as good a snapshot.
pub fn compress_or_keep(plain: PathBuf) -> PathBuf {
    compress(&plain).inspect_err(|error| tracing::warn!("{error:#}")).unwrap_or(plain)
}

fn compress(plain: &Path) -> Result<PathBuf> {
    let path = plain.with_added_extension(EXTENSION);
    let write = || {
        let draft = linux::file::Draft::create(&path.with_added_extension("part"), 0o600)?;
        let mut encoder = GzEncoder::new(draft.file(), Compression::fast());
        io::copy(&mut File::open(plain)?, &mut encoder)?;
        encoder.finish()?;
        draft.commit(&path)?;
        fs::remove_file(plain)
    };
    write().with_context(|| format!("compressing {}", plain.display()))?;
    Ok(path)
}

/// Opens a snapshot, whether it is compressed or not, and whatever its name is.
pub fn open(path: &Path) -> Result<Arc<dyn etcd::disk::File>> {
    let mut start = Vec::new();
    File::open(path)?.take(2).read_to_end(&mut start)?;
    if start != MAGIC {
        return Ok(etcd::disk::read_only(path)?);
    }
    // In memory, like the store that is built from it. The disk may be full, and must not keep the Secrets.
    let mut plain = File::from(memfd_create("snapshot", MemfdFlags::CLOEXEC)?);
    let mut limited = GzDecoder::new(File::open(path)?).take(MAX_GIB << 30);
    io::copy(&mut limited, &mut plain).context("it is damaged")?;
    ensure!(limited.limit() > 0, "it has more than {MAX_GIB} GiB: unpack it with gunzip first");
    Ok(etcd::disk::read_only(Path::new(&format!("/proc/self/fd/{}", plain.as_raw_fd())))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compressed_snapshot_opens_as_the_plain_one_unless_it_is_damaged() {
        let temporary = tempfile::tempdir().unwrap();
        let (plain, content) = (temporary.path().join("a.db"), b"page".repeat(5000));
        fs::write(&plain, &content).unwrap();
        let read = |path: &Path| {
            let mut bytes = vec![0; 2 * content.len()];
            let length = open(path)?.read_at(0, &mut bytes)?;
            anyhow::Ok(bytes[..length].to_vec())
        };
        assert_eq!(read(&plain).unwrap(), content);
        let compressed = compress(&plain).unwrap();
        assert_eq!(crate::snapshots::list(temporary.path()).unwrap(), ["a.db.gz"]);
        assert_eq!(read(&compressed).unwrap(), content);
        let bytes = fs::read(&compressed).unwrap();
        assert!(bytes.len() < content.len() / 10);
        fs::write(&compressed, &bytes[..bytes.len() - 5]).unwrap();
        assert_eq!(read(&compressed).unwrap_err().to_string(), "it is damaged");
    }
}
