//! Measures the disk usage of a directory tree while a container may still be writing to it.

use std::fs::{self, Metadata, ReadDir};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use super::pinned_path::PinnedPath;

/// The depth limit. Each level uses two file descriptors.
pub const MAX_DEPTH: usize = 128;
/// How long the walk runs before it yields to other tasks.
const YIELD_INTERVAL: Duration = Duration::from_millis(1);

/// Disk usage in bytes and inodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    pub bytes: u64,
    /// A file with several hard links counts several times.
    pub inodes: u64,
}

impl Size {
    /// The size of a tree that is too deep to measure. Otherwise any amount could be hidden below the depth
    /// limit.
    pub const ENDLESS: Size = Size { bytes: u64::MAX, inodes: u64::MAX };

    pub fn plus(self, other: Size) -> Size {
        Size {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }

    /// Each hard link counts for its share of the file, so that no inodes need to be remembered. A container
    /// cannot link across mounts.
    fn of_entry(meta: &Metadata) -> Size {
        let names = if meta.is_dir() { 1 } else { meta.nlink().max(1) };
        Size { bytes: meta.blocks().saturating_mul(512).div_ceil(names), inodes: 1 }
    }
}

/// Measures a file or a directory tree, and returns what was counted by the deadline `until`. Symlinks are
/// not followed, other file systems are not entered, and unreadable entries count as zero.
pub async fn of(path: &Path, until: Instant) -> Size {
    let Ok(top) = PinnedPath::new(path) else { return Size::default() };
    let device = top.meta.dev();
    let mut size = Size::of_entry(&top.meta);
    let mut levels = Vec::from_iter(enter(top, device));
    let mut rested = Instant::now();
    while let Some((_, entries)) = levels.last_mut() {
        let Some(Ok(entry)) = entries.next() else {
            levels.pop();
            continue;
        };
        if let Ok(meta) = entry.metadata()
            && meta.dev() == device
        {
            size = size.plus(Size::of_entry(&meta));
            if meta.is_dir() {
                if levels.len() > MAX_DEPTH {
                    return Size::ENDLESS;
                }
                levels.extend(PinnedPath::new(&entry.path()).ok().and_then(|held| enter(held, device)));
            }
        }
        if rested.elapsed() >= YIELD_INTERVAL {
            tokio::task::yield_now().await;
            rested = Instant::now();
            if rested >= until {
                break;
            }
        }
    }
    size
}

/// The entries' paths go through the pinned descriptor, so it must be kept open.
fn enter(held: PinnedPath, device: u64) -> Option<(PinnedPath, ReadDir)> {
    if !held.meta.is_dir() || held.meta.dev() != device {
        return None;
    }
    let entries = fs::read_dir(&held.path).ok()?;
    Some((held, entries))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_what_lies_there_counts_and_once() {
        let until = Instant::now() + Duration::from_secs(3600);
        let dir = tempfile::tempdir().expect("tempdir");
        let (top, outside) = (dir.path().join("top"), dir.path().join("outside"));
        let (file, inner) = (top.join("file"), top.join("inner"));
        fs::create_dir_all(&inner).expect("a directory");
        fs::create_dir(&outside).expect("a directory");
        for made in [&file, &outside.join("file")] {
            fs::write(made, vec![1_u8; 1 << 16]).expect("a file");
        }
        fs::hard_link(&file, inner.join("again")).expect("a second name");
        std::os::unix::fs::symlink(&outside, top.join("link")).expect("a link");
        let sparse = fs::File::create(top.join("sparse")).expect("a file");
        sparse.set_len(1 << 30).expect("a hole");
        // Some file systems count blocks only once they are written.
        fs::File::open(&file).and_then(|file| file.sync_all()).expect("written");

        let taken = |name: &str| fs::symlink_metadata(top.join(name)).expect("there").blocks() * 512;
        let bytes: u64 = [".", "file", "inner", "link", "sparse"].into_iter().map(taken).sum();
        assert_eq!(of(&top, until).await, Size { bytes, inodes: 6 });
        assert_eq!(of(&outside.join("file"), until).await.inodes, 1);
        for nothing in ["link", "missing"] {
            assert_eq!(of(&top.join(nothing), until).await, Size::default(), "{nothing}");
        }

        let deepest = top.join("d/".repeat(MAX_DEPTH));
        fs::create_dir_all(&deepest).expect("levels");
        assert_eq!(of(&top, until).await.inodes, 6 + MAX_DEPTH as u64);
        fs::create_dir(deepest.join("d")).expect("one more");
        assert_eq!(of(&top, until).await, Size::ENDLESS);
    }
}
