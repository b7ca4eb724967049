//! Lists the sockets below the registry directory, and waits for changes.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::inotify::{AddWatchFlags as Flags, InitFlags, Inotify};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

/// How often the directory is read while inotify does not cover all of it.
const POLL_PERIOD: Duration = Duration::from_secs(1);

/// Tells a socket from an earlier one at its path: the inode number, which may be reused, and the creation time
/// in seconds and nanoseconds.
pub type SocketId = (u64, i64, i64);
pub type Sockets = BTreeMap<PathBuf, SocketId>;

pub struct Watcher {
    root: PathBuf,
    /// `linux::inotify` reports files when they are closed, which never happens to a socket.
    inotify: Option<(Inotify, pipe::Receiver)>,
    is_watching_all: bool,
}

impl Watcher {
    pub fn new(root: PathBuf) -> Watcher {
        let open = || -> io::Result<_> {
            let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
            let events = pipe::Receiver::from_owned_fd_unchecked(inotify.as_fd().try_clone_to_owned()?)?;
            Ok((inotify, events))
        };
        let inotify = open().inspect_err(|error| {
            tracing::warn!("cannot watch {}, falling back to polling: {error}", root.display());
        });
        Watcher { inotify: inotify.ok(), root, is_watching_all: false }
    }

    /// Names that start with a dot are skipped, and links to directories are not followed.
    pub fn scan(&mut self) -> Sockets {
        let flags = Flags::IN_CREATE
            | Flags::IN_DELETE
            | Flags::IN_MOVE
            | Flags::IN_DELETE_SELF
            | Flags::IN_MOVE_SELF;
        let (mut sockets, mut directories) = (Sockets::new(), vec![self.root.clone()]);
        self.is_watching_all = true;
        while let Some(directory) = directories.pop() {
            // The watch comes first, so that no socket is missed in between.
            self.is_watching_all &= self
                .inotify
                .as_ref()
                .is_some_and(|(inotify, _)| inotify.add_watch(&directory, flags).is_ok());
            let entries = std::fs::read_dir(&directory);
            self.is_watching_all &= entries.is_ok();
            for entry in entries.into_iter().flatten().flatten() {
                if entry.file_name().as_encoded_bytes().starts_with(b".") {
                    continue;
                }
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    directories.push(entry.path());
                } else if let Ok(file) = std::fs::metadata(entry.path())
                    && file.file_type().is_socket()
                {
                    sockets.insert(entry.path(), (file.ino(), file.mtime(), file.mtime_nsec()));
                }
            }
        }
        sockets
    }

    /// Returns when another scan is due.
    pub async fn changed(&mut self) {
        if let Some((_, events)) = self.inotify.as_mut().filter(|_| self.is_watching_all)
            && events.read(&mut [0; 4096]).await.is_ok()
        {
            return;
        }
        tokio::time::sleep(POLL_PERIOD).await;
    }
}
