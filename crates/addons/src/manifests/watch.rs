//! Waits for changes in a tree of folders. Unlike [`linux::inotify`] it also sees new folders and links, and
//! knows which files are still being written.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags as Flags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};
use ordered::CollectOrdered;
use tokio::net::unix::pipe::Receiver;
use tokio::time::{Instant, timeout};

use super::folder::{self, Entries};

/// How long the folder must be unchanged before it is read: editors and `git` remove a file before they
/// rewrite it.
const SETTLE: Duration = Duration::from_millis(500);
/// A folder that is never quiet is read after this long.
const MAX_SETTLE: Duration = Duration::from_secs(10);
/// A file that was written to and not closed counts as complete after this long. `truncate(2)` closes
/// nothing.
const MAX_WRITE_PAUSE: Duration = Duration::from_secs(60);

pub struct FolderWatch {
    root: PathBuf,
    inotify: Inotify,
    /// The same descriptor, registered with tokio. Only its readiness is used.
    readiness: Receiver,
    /// The folder above the root, where the root may be created or replaced.
    parent: Option<WatchDescriptor>,
    paths: BTreeMap<WatchDescriptor, PathBuf>,
    /// Files that were written to and not closed since, with the time of the last write.
    open_files: BTreeMap<(WatchDescriptor, Option<OsString>), Instant>,
    has_changed: bool,
    /// Why a folder is not watched.
    error: Option<Errno>,
}

impl FolderWatch {
    pub fn open(root: &Path) -> io::Result<FolderWatch> {
        let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
        let readiness = Receiver::from_owned_fd_unchecked(inotify.as_fd().try_clone_to_owned()?)?;
        let names = Flags::IN_CREATE | Flags::IN_DELETE | Flags::IN_MOVE | Flags::IN_ONLYDIR;
        let parent = root.parent().map(|parent| inotify.add_watch(parent, names)).transpose()?;
        Ok(FolderWatch {
            root: root.to_owned(),
            inotify,
            readiness,
            parent,
            paths: BTreeMap::new(),
            open_files: BTreeMap::new(),
            has_changed: false,
            error: None,
        })
    }

    /// Reads the folder, and watches what is in it now. Blocks.
    pub(super) fn scan(&mut self) -> Entries {
        self.scan_with(folder::scan)
    }

    /// The same for other contents. `scan` gets the folder, and a function that it must call with each folder
    /// and each link to a file before it reads them.
    pub fn scan_with<T>(&mut self, scan: impl FnOnce(&Path, &mut dyn FnMut(&Path)) -> T) -> T {
        let writes = Flags::IN_MODIFY | Flags::IN_CLOSE_WRITE | Flags::IN_ATTRIB;
        let names = Flags::IN_CREATE | Flags::IN_DELETE | Flags::IN_MOVE;
        let mask = writes | names | Flags::IN_MOVE_SELF | Flags::IN_DELETE_SELF;
        self.read_events();
        (self.has_changed, self.error) = (false, None);
        let before = std::mem::take(&mut self.paths);
        let entries = scan(&self.root, &mut |path| match self.inotify.add_watch(path, mask) {
            Ok(descriptor) => _ = self.paths.entry(descriptor).or_insert_with(|| path.to_owned()),
            // The scan reports it.
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => {}
            Err(error) => self.error = Some(error),
        });
        for stale in before.keys().filter(|d| !self.paths.contains_key(d) && Some(**d) != self.parent) {
            // The kernel has removed it already if its folder was deleted.
            let _ = self.inotify.rm_watch(*stale);
        }
        entries
    }

    /// Why changes may go unnoticed since the last scan.
    pub fn error(&self) -> Option<io::Error> {
        self.error.map(io::Error::from)
    }

    /// Whether anything has changed since the last scan began.
    pub fn has_changed(&mut self) -> bool {
        self.read_events();
        self.has_changed
    }

    /// The paths, within the folder, of the files that may be half written. Those of a kustomization's base
    /// outside the folder are absolute.
    pub fn open_files(&mut self) -> BTreeSet<String> {
        self.read_events();
        self.open_files.retain(|_, written| written.elapsed() < MAX_WRITE_PAUSE);
        let relative = |(descriptor, name): &(WatchDescriptor, Option<OsString>)| {
            let folder = self.paths.get(descriptor)?;
            let mut path = folder.strip_prefix(&self.root).unwrap_or(folder).to_owned();
            path.extend(name);
            Some(path.to_string_lossy().into_owned())
        };
        self.open_files.keys().filter_map(relative).collect_set()
    }

    /// Waits for a change since the last scan. Safe to cancel.
    pub async fn changed(&mut self) {
        while !self.has_changed() {
            if self.readiness.readable().await.is_err() {
                // The runtime is shutting down.
                return std::future::pending().await;
            }
            // Clears the readiness; the events are read afterwards, so none is missed.
            let _ = self.readiness.try_io(|| Err::<(), _>(io::ErrorKind::WouldBlock.into()));
        }
    }

    /// Waits for the end of a burst of changes.
    pub async fn settle(&mut self) {
        let begin = Instant::now();
        while std::mem::take(&mut self.has_changed) && begin.elapsed() < MAX_SETTLE {
            let _ = timeout(SETTLE, self.changed()).await;
        }
    }

    fn read_events(&mut self) {
        while let Ok(events) = self.inotify.read_events() {
            events.into_iter().for_each(|event| self.note(event));
        }
    }

    fn note(&mut self, event: InotifyEvent) {
        let is_beside_root = Some(event.wd) == self.parent && event.name.as_deref() != self.root.file_name();
        if is_beside_root || event.mask.contains(Flags::IN_IGNORED) {
            return;
        }
        if event.mask.contains(Flags::IN_MODIFY) {
            self.open_files.insert((event.wd, event.name), Instant::now());
        } else if !event.mask.contains(Flags::IN_ATTRIB) {
            self.open_files.remove(&(event.wd, event.name));
        }
        self.has_changed = true;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::*;

    async fn after_change(watch: &mut FolderWatch, change: impl FnOnce()) -> Vec<String> {
        assert!(!watch.has_changed());
        let changed = timeout(Duration::from_secs(60), watch.changed());
        tokio::join!(changed, async { change() }).0.expect("a change");
        watch.scan().into_keys().collect()
    }

    #[tokio::test]
    async fn new_folders_links_and_open_files_are_noticed() {
        let parent = tempfile::tempdir().unwrap();
        let (root, target) = (parent.path().join("manifests"), parent.path().join("target"));
        let watch = &mut FolderWatch::open(&root).unwrap();
        watch.scan();
        fs::write(&target, "").unwrap();
        after_change(watch, || fs::create_dir(&root).unwrap()).await;
        after_change(watch, || fs::create_dir(root.join("sub")).unwrap()).await;
        let link = || std::os::unix::fs::symlink(&target, root.join("link.yaml")).unwrap();
        assert_eq!(after_change(watch, link).await, ["link.yaml"]);
        after_change(watch, || fs::write(&target, "new").unwrap()).await;

        let mut file = None;
        let begin =
            || file.insert(fs::File::create(root.join("sub/a.yaml")).unwrap()).write_all(b"a").unwrap();
        assert_eq!(after_change(watch, begin).await, ["link.yaml", "sub/a.yaml"]);
        assert_eq!(watch.open_files(), ["sub/a.yaml".to_owned()].into());
        after_change(watch, || drop(file)).await;
        assert_eq!(watch.open_files(), [].into());
    }
}
