//! Root file systems: an image's layers under a writable directory, by a key such as a container's ID.
//!
//! Nothing here is flushed to disk. A container that a power cut has stopped is never started again.

mod copy;
mod overlay;

use std::fs;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ordered::CollectOrdered;
use rustix::io::Errno;
use rustix::mount::UnmountFlags;

use self::copy::Copier;
use crate::layout::{Layout, RootfsRecord};
use crate::{Error, Image, Result, RootfsOptions, Snapshotter, Store, Usage, files};

pub(crate) use overlay::probe_overlay;

const UPPER: &str = "upper";
const WORK: &str = "work";
/// The mount point of the result.
const MERGED: &str = "merged";
/// The mount point of the ID-mapped layers, for a moment.
const LOWER: &str = "lower";

impl Store {
    /// Runs `work` on a blocking thread, alone among the calls for this key.
    async fn with_rootfs<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(&Store, &str) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !(1..=255).contains(&key.len()) || key.starts_with('.') || !key.bytes().all(is_allowed) {
            return Err(Error::InvalidArgument(format!("{key:?} is not a valid key for a root file system")));
        }
        let lock = self.state().lock_for(key);
        let (lock, key) = (lock.lock_owned().await, key.to_owned());
        self.blocking(move |store| {
            let _lock = lock;
            work(store, &key)
        })
        .await
    }

    /// Mounts an image, and returns the path. The key consists of letters, digits and `-_.`.
    ///
    /// Another call with the same key returns the same files, with all changes, even after a restart. Until
    /// [`Store::remove_rootfs`] the layers are kept, even if the image is removed.
    pub async fn mount_rootfs(&self, key: &str, image: &Image, options: RootfsOptions) -> Result<PathBuf> {
        // An image volume needs no configuration. A container without one would run as root.
        if let Some(why) = image.config_error.as_ref().filter(|_| !options.read_only) {
            return Err(Error::Content(format!(
                "the image {} cannot run: {why}; remove it, and pull or import a valid one",
                image.id
            )));
        }
        let desired = RootfsRecord {
            image: image.id.clone(),
            stack: (*image.stack).clone(),
            copied: self.snapshotter() == Snapshotter::Copy,
            read_only: options.read_only,
            id_mapped: options.user_namespace.is_some(),
        };
        self.with_rootfs(key, move |store, key| {
            let layout = &store.0.layout;
            let identity = |record: &RootfsRecord| (record.image.clone(), record.read_only, record.id_mapped);
            match files::read_record(&layout.rootfs_record(key)) {
                Ok(Some(record)) if identity(&record) == identity(&desired) => {
                    mount(store, key, &record, &options)
                }
                Ok(Some(_)) => Err(Error::InvalidArgument(format!(
                    "the root file system {key} exists with another image or other options"
                ))),
                Ok(None) | Err(Error::Config(_)) => {
                    store.create_rootfs(key, desired, &options).inspect_err(|_| {
                        if let Err(error) = store.delete_rootfs(key) {
                            tracing::warn!("{error}");
                        }
                    })
                }
                Err(error) => Err(error),
            }
        })
        .await
    }

    fn create_rootfs(&self, key: &str, mut record: RootfsRecord, options: &RootfsOptions) -> Result<PathBuf> {
        let mut state = self.state();
        if !record.stack.layers.iter().all(|layer| state.layers.contains_key(layer)) {
            return Err(Error::NotFound(format!("image {}: not found", record.image)));
        }
        state.rootfs.insert(key.to_owned(), record.stack.layers.clone());
        drop(state);
        let layout = &self.0.layout;
        let build = |record: &RootfsRecord| {
            prepare(layout, key, record, options).and_then(|()| mount(self, key, record, options))
        };
        let path = match build(&record) {
            Err(error) if record.id_mapped && !record.copied && !error.is_disk_full() => {
                tracing::warn!("copying the image, because its layers cannot be ID-mapped: {error}");
                record.copied = true;
                build(&record)
            }
            other => other,
        }?;
        files::write_record(&layout.rootfs_record(key), &record).map(|()| path)
    }

    /// Unmounts a root file system, if it is mounted, and keeps its files.
    pub async fn unmount_rootfs(&self, key: &str) -> Result<()> {
        self.with_rootfs(key, |store, key| unmount(&store.0.layout.rootfs(key).join(MERGED))).await
    }

    /// Unmounts and deletes a root file system, if it exists.
    pub async fn remove_rootfs(&self, key: &str) -> Result<()> {
        self.with_rootfs(key, Store::delete_rootfs).await
    }

    fn delete_rootfs(&self, key: &str) -> Result<()> {
        files::remove(&self.0.layout.rootfs_record(key))?;
        remove_directory(&self.0.layout.rootfs(key))?;
        let layers = self.state().rootfs.remove(key);
        self.collect(layers.into_iter().flatten().collect_set()).and(self.remove_replaced())
    }

    /// Includes those that a crash has left unfinished.
    pub fn rootfs_keys(&self) -> Vec<String> {
        self.state().rootfs.keys().cloned().collect()
    }

    /// Measures what a container has written, or its whole copy of the image. It walks the files.
    pub async fn rootfs_usage(&self, key: &str) -> Result<Usage> {
        if !self.state().rootfs.contains_key(key) {
            return Err(Error::NotFound(format!("root file system {key}: not found")));
        }
        let upper = self.0.layout.rootfs(key).join(UPPER);
        linux::run_blocking(move || files::usage(&upper)).await
    }
}

fn prepare(layout: &Layout, key: &str, record: &RootfsRecord, options: &RootfsOptions) -> Result<()> {
    let (home, namespace) = (layout.rootfs(key), options.user_namespace.as_ref());
    let upper = home.join(UPPER);
    remove_directory(&home)?;
    // Other users of the node must not reach the image's devices and set-user-ID programs.
    files::create_directory(&home, if namespace.is_some() { 0o710 } else { 0o700 })?;
    files::create_directory(&upper, 0o755)?;
    if namespace.is_some() {
        let (uid, gid) = copy::host_owner(namespace, 0, 0);
        std::os::unix::fs::chown(&home, None, Some(gid))
            .map_err(Error::io("changing the owner of", &home))?;
        std::os::unix::fs::chown(&upper, Some(uid), Some(gid))
            .map_err(Error::io("changing the owner of", &upper))?;
    }
    let mut copier = Copier::new(&upper, namespace)?;
    if record.copied {
        record
            .stack
            .visible()
            .iter()
            .rev()
            .try_for_each(|layer| copier.copy_layer(&layout.layer_files(*layer)))?;
    }
    for (path, layer) in &record.stack.directories {
        copier.copy_directory(&layout.layer_files(*layer), path.as_path())?;
    }
    copier.finish()
}

fn mount(store: &Store, key: &str, record: &RootfsRecord, options: &RootfsOptions) -> Result<PathBuf> {
    let layout = &store.0.layout;
    let home = layout.rootfs(key);
    let (upper, merged) = (home.join(UPPER), home.join(MERGED));
    let layers = record.stack.visible();
    // An image without layers has nothing to overlay.
    if record.copied || layers.is_empty() {
        if let Some(label) = &options.selinux_label {
            linux::selinux::relabel(&upper, &label.to_string())?;
        }
        if !record.read_only {
            return Ok(upper);
        }
        if !linux::mount::is_mount_point(&merged)? {
            files::create_directory(&merged, 0o700)?;
            linux::mount::bind(
                &upper,
                &merged,
                linux::mount::Bind { read_only: true, ..Default::default() },
            )?;
        }
        return Ok(merged);
    }
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    if device(&merged).is_some_and(|own| Some(own) != device(&home)) {
        return Ok(merged);
    }
    let mount_from = |parent: &Path| {
        let lowers: Vec<_> = layers.iter().map(|layer| parent.join(layer.hex()).join("fs")).collect();
        overlay::mount(&home, lowers, record.read_only, store.snapshotter(), options.selinux_label.as_ref())
    };
    let Some(namespace) = &options.user_namespace else {
        return mount_from(&layout.layers()).map(|()| merged);
    };
    // overlayfs keeps its own references, so one mount serves all layers, and can go at once.
    let lower = home.join(LOWER);
    unmount(&lower)?;
    files::create_directory(&lower, 0o700)?;
    linux::idmap::bind(&layout.layers(), &lower, namespace.fd.as_fd())?;
    mount_from(&lower).and(unmount(&lower)).map(|()| merged)
}

/// Detaches all that is mounted on `path`.
fn unmount(path: &Path) -> Result<()> {
    loop {
        match rustix::mount::unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            Ok(()) => {}
            Err(Errno::INVAL | Errno::NOENT | Errno::NOTDIR) => return Ok(()),
            Err(errno) => return Err(Error::io("unmounting", path)(errno)),
        }
    }
}

/// Removes the directory of a root file system, and never deletes through a mount.
pub(crate) fn remove_directory(home: &Path) -> Result<()> {
    if !home.is_dir() {
        return files::remove(home);
    }
    // A copy is used in place, so a container's mounts may have propagated into it.
    if !home.join(WORK).exists() {
        linux::mount::unmount_below(home)?;
    }
    for mount_point in [home.join(MERGED), home.join(LOWER)].iter().filter(|path| path.exists()) {
        if fs::remove_dir(mount_point).is_err() {
            unmount(mount_point)?;
            fs::remove_dir(mount_point).map_err(Error::io("removing", mount_point))?;
        }
    }
    files::remove(home)
}
