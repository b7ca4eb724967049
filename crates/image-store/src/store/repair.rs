//! Repairs a stored layer from a pull or an import.
//!
//! The layer is unpacked again. If its files differ, the two directories are exchanged. A mounted overlay holds its
//! directories whatever their names are, so the old one stays until the root file systems of that time are gone.
//!
//! An import always does this. A pull does it only for an image that was removed while its layers stayed in use: every
//! other pull would have to download layers that the store has.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::PathBuf;

use ordered::CollectOrdered;
use rustix::fs::{CWD, RenameFlags};

use super::{Shared, State, Store};
use crate::layer::{self, LayerDigests};
use crate::layout::Layout;
use crate::{Digest, Error, Result, files};

/// How many removed images a layer remembers.
const MAX_REMOVED_IMAGES: usize = 16;

/// The former files of a layer.
pub(crate) struct ReplacedLayer {
    layer: Digest,
    path: PathBuf,
    /// The keys of the root file systems that may have them mounted.
    users: BTreeSet<String>,
}

impl State {
    pub(super) fn add_replaced(&mut self, layer: Digest, path: PathBuf) {
        let users = self.rootfs.iter().filter(|(_, layers)| layers.contains(&layer));
        let users = users.map(|(key, _)| key.clone()).collect_set();
        self.replaced.push(ReplacedLayer { layer, path, users });
    }
}

/// The record is only a hint, so an unreadable one counts as empty.
fn removed_images(layout: &Layout, layer: Digest) -> Vec<Digest> {
    files::read_record(&layout.removed_images(layer)).ok().flatten().unwrap_or_default()
}

impl Store {
    /// Notes a removed image in those of its layers that are still there.
    pub(super) fn note_removal(&self, image: Digest, layers: &[Digest]) {
        let layout = &self.0.layout;
        for layer in
            layers.iter().filter(|layer| self.owns_layers() && self.state().layers.contains_key(layer))
        {
            let mut images = removed_images(layout, *layer);
            images.insert(0, image);
            images.truncate(MAX_REMOVED_IMAGES);
            // A removal must succeed on a full disk.
            if let Err(error) = files::write_record(&layout.removed_images(*layer), &images) {
                tracing::warn!("{error}");
            }
        }
    }

    /// Whether the image was removed since the layer was last unpacked.
    pub(crate) fn has_outlived(&self, layer: Digest, image: Digest) -> bool {
        removed_images(&self.0.layout, layer).contains(&image)
    }

    /// Blocks until the layer's files are those of `blob`, and durable. The caller holds the layer's lock.
    pub(super) fn repair_layer(&self, blob: Box<dyn Read + Send + '_>, digests: LayerDigests) -> Result<()> {
        let (Shared { config, layout, .. }, diff_id) = (&*self.0, digests.diff_id);
        let (current, spares) = (layout.layer_files(diff_id), layout.replaced(diff_id));
        // The damage may be that they are missing.
        for directory in [&layout.layer(diff_id), &current, &spares].into_iter().filter(|it| !it.exists()) {
            files::create_directory(directory, 0o755)?;
        }
        let taken = files::names_in(&spares)?.iter().filter_map(|name| name.parse::<u64>().ok()).max();
        let spare = spares.join(taken.map_or(0, |last| last + 1).to_string());
        let exchange = || {
            let (record, handle) =
                layer::unpack_into(&spare, blob, digests, config.snapshotter, &config.limits)?;
            if layer::compare::has_same_files(&spare, &current) {
                return Ok(None);
            }
            let record = layer::make_durable(record, &handle, &spare)?;
            rustix::fs::renameat_with(CWD, &spare, CWD, &current, RenameFlags::EXCHANGE)
                .map_err(Error::io("replacing", &current))?;
            Ok(Some(record))
        };
        match exchange() {
            Ok(Some(record)) => {
                tracing::warn!("the layer {diff_id} was damaged, and is repaired for new containers");
                self.state().add_replaced(diff_id, spare);
                files::commit_record(&layout.layer_record(diff_id), &record)?;
                self.remove_replaced()?;
            }
            unchanged => unchanged.and(files::remove(&spare))?,
        }
        files::remove(&layout.removed_images(diff_id))
    }

    /// Deletes the former files of layers that no root file system has mounted any more.
    pub(crate) fn remove_replaced(&self) -> Result<()> {
        let mut state = self.state();
        let State { replaced, rootfs, layers, .. } = &mut *state;
        // The others have gone with their layer.
        replaced.retain(|old| layers.contains_key(&old.layer));
        let unused = replaced.extract_if(.., |old| !old.users.iter().any(|key| rootfs.contains_key(key)));
        let unused: Vec<_> = unused.collect();
        drop(state);
        unused.iter().try_for_each(|old| files::remove(&old.path))
    }
}
