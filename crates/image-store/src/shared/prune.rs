//! Deletes from the shared directory what no cluster needs.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use super::directory::{NameRecord, SharedDirectory, SharedImage};
use super::record::ClusterRecord;
use crate::layout::LayerRecord;
use crate::{Digest, Error, Result, Usage, files, layer, rootfs};

/// Deletes the images and layers that none of these directories, of clusters and of snapshots, lists. Returns the
/// space that the layers took. It needs the user namespace of a cluster, whose users own the layers' files.
///
/// # Errors
/// While a cluster has the store open, and if a cluster's record cannot be read. Nothing is deleted then.
pub fn prune(shared: &Path, cluster_directories: &[PathBuf]) -> Result<Usage> {
    let directory = SharedDirectory::at(shared.to_owned());
    if directory.read_format()?.is_none() {
        return Ok(Usage::default());
    }
    let lock = File::open(shared).map_err(Error::io("opening", shared))?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => Error::Config(format!(
            "a running cluster uses the image store {}; stop or delete it first",
            shared.display()
        )),
        TryLockError::Error(error) => Error::io("locking", shared)(error),
    })?;
    let layout = &directory.layout;
    let (mut images, mut layers) = (BTreeSet::new(), BTreeSet::new());
    for cluster_directory in cluster_directories {
        images.extend(ClusterRecord::read(cluster_directory)?.images);
    }
    for id in &images {
        layers.extend(
            files::read_record::<SharedImage>(&layout.image(*id))?.into_iter().flat_map(|it| it.layers),
        );
    }
    // Names go before their images, and images before their layers.
    remove_unless(&directory.names(), |path| {
        files::read_record::<NameRecord>(path).ok().flatten().is_some_and(|name| images.contains(&name.image))
    })?;
    let records = ordered::btree_set(images.iter().map(|id| layout.image(*id)));
    remove_unless(&layout.images(), |path| records.contains(path))?;
    let mut freed = Usage::default();
    let stored = files::names_in(&layout.layers())?;
    for unused in stored.iter().filter_map(|name| Digest::from_hex(name)).filter(|it| !layers.contains(it)) {
        let record = files::read_intact::<LayerRecord>(&layout.layer_record(unused))?.unwrap_or_default();
        layer::remove(layout, unused)?;
        freed = Usage { bytes: freed.bytes + record.bytes, inodes: freed.inodes + record.inodes };
    }
    for leftovers in [layout.downloads(), directory.locks(), layout.tmp()] {
        remove_unless(&leftovers, |_| false)?;
    }
    Ok(freed)
}

fn remove_unless(directory: &Path, is_needed: impl Fn(&Path) -> bool) -> Result<()> {
    let paths = files::names_in(directory)?.into_iter().map(|name| directory.join(name));
    paths.filter(|path| !is_needed(path)).try_for_each(|path| rootfs::remove_directory(&path))?;
    files::sync(directory)
}
