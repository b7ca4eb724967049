//! Opens the store's directory, in whatever state a crash has left it.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::DirBuilderExt as _;

use ordered::CollectOrdered;

use super::{Role, State, Store, insert};
use crate::catalog::Catalog;
use crate::files::read_intact;
use crate::layout::{FormatRecord, ImageRecord, Layout, RootfsRecord, VERSION};
use crate::manifest::ConfigFile;
use crate::shared::node::ClusterClient;
use crate::{Config, Digest, Error, ImageConfig, Reference, Result, Snapshotter, files, rootfs};

pub fn open(mut config: Config) -> Result<Store> {
    let pinned =
        config.pinned.iter().map(|name| Ok(name.parse::<Reference>()?.to_string())).collect::<Result<_>>()?;
    let root = fs::DirBuilder::new().recursive(true).mode(0o711).create(&config.root);
    let root = root.and_then(|()| config.root.canonicalize()).map_err(Error::io("creating", &config.root))?;
    let lock = File::open(&root).map_err(Error::io("opening", &root))?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => {
            Error::Config(format!("another process uses the image store {}", root.display()))
        }
        TryLockError::Error(error) => Error::io("locking", &root)(error),
    })?;
    let cluster = config.shared_images.as_deref().map(ClusterClient::open).transpose()?;
    let layout = Layout { root, shared_layers: cluster.as_ref().map(|it| it.directory.layout.layers()) };
    let format = read_format(&layout)?;
    // A user namespace's root has to reach its root file system. All else is for the node's root only.
    for directory in [layout.root.clone(), layout.all_rootfs()] {
        files::create_directory(&directory, 0o711)?;
    }
    let own_layers = cluster.is_none().then(|| layout.layers());
    for directory in [layout.images(), layout.downloads(), layout.tmp()].into_iter().chain(own_layers) {
        files::create_directory(&directory, 0o700)?;
    }
    for name in files::names_in(&layout.tmp())? {
        rootfs::remove_directory(&layout.tmp().join(name))?;
    }
    let mut state = State { catalog: Catalog::new(pinned), ..State::default() };
    config.snapshotter = match &cluster {
        Some(cluster) => snapshotter_for_shared(config.snapshotter, cluster.snapshotter, &layout)?,
        None => {
            load_layers(&layout, &mut state)?;
            let stored =
                format.as_ref().map(|format| format.snapshotter).filter(|_| !state.layers.is_empty());
            let probe = || rootfs::probe_overlay(&layout, Snapshotter::Overlay);
            choose_snapshotter(config.snapshotter, stored, probe)?
        }
    };
    let current = FormatRecord { version: VERSION, snapshotter: config.snapshotter };
    if format.as_ref() != Some(&current) {
        layout.commit(&layout.format(), &current)?;
        layout.root.parent().filter(|_| cluster.is_none()).map_or(Ok(()), files::sync)?;
    }
    let outdated = load_images(&layout, &mut state)?;
    for key in files::names_in(&layout.all_rootfs())? {
        let record = read_intact::<RootfsRecord>(&layout.rootfs_record(&key))?;
        state.rootfs.insert(key, record.map(|record| record.stack.layers).unwrap_or_default());
    }
    for layer in Vec::from_iter(state.layers.keys().copied()) {
        // Most layers have no such directory.
        for name in files::names_in(&layout.replaced(layer)).unwrap_or_default() {
            state.add_replaced(layer, layout.replaced(layer).join(name));
        }
    }
    let downloads = files::names_in(&layout.downloads())?;
    let has_leftovers =
        !downloads.is_empty() || !state.unused(state.layers.keys().copied().collect_set()).is_empty();
    let partial = downloads.iter().filter_map(|name| Digest::from_hex(name.get(..64)?));
    let finished: Vec<_> = partial.filter(|layer| state.layers.contains_key(layer)).collect();
    let store = Store::new(config, layout, cluster.map_or(Role::Standalone, Role::ClusterNode), state, lock);
    finished.into_iter().try_for_each(|layer| store.remove_downloads(layer))?;
    // They may be too damaged to be deleted.
    if let Err(error) = store.remove_replaced() {
        tracing::warn!("{error}");
    }
    store.update_records(outdated);
    if has_leftovers {
        store.schedule_collection();
    }
    Ok(store)
}

fn read_format(layout: &Layout) -> Result<Option<FormatRecord>> {
    let has_layers = || files::names_in(&layout.layers()).is_ok_and(|layers| !layers.is_empty());
    match files::read_versioned(&layout.format(), VERSION)? {
        None if layout.shared_layers.is_none() && has_layers() => Err(Error::Config(format!(
            "the image store {} has layers but no format.json; restore or remove it",
            layout.root.display()
        ))),
        format => Ok(format),
    }
}

/// Layers in any form can be copied, so a node can do that whatever the `shared` snapshotter is.
fn snapshotter_for_shared(
    requested: Snapshotter,
    shared: Snapshotter,
    layout: &Layout,
) -> Result<Snapshotter> {
    let probe = || match shared {
        Snapshotter::Copy => {
            Err(Error::Config("the shared image store is not on a file system for it".into()))
        }
        _ => rootfs::probe_overlay(layout, shared),
    };
    let chosen = choose_snapshotter(requested, None, probe)?;
    Ok(if chosen == Snapshotter::Copy { chosen } else { shared })
}

/// `stored` is the snapshotter of the layers, if there are any. `probe` tells why overlayfs does not work.
pub fn choose_snapshotter(
    requested: Snapshotter,
    stored: Option<Snapshotter>,
    probe: impl FnOnce() -> Result<()>,
) -> Result<Snapshotter> {
    match (requested, stored) {
        (_, Some(stored)) if requested == Snapshotter::Auto || requested == stored => Ok(stored),
        (_, Some(stored)) => Err(Error::Config(format!(
            "the images are stored for the snapshotter {stored:?}, not {requested:?}; remove all images before changing it"
        ))),
        (Snapshotter::Copy, None) => Ok(Snapshotter::Copy),
        (_, None) => match probe() {
            Ok(()) => Ok(Snapshotter::Overlay),
            // A full disk says nothing about overlayfs.
            Err(error) if error.is_disk_full() => Ok(Snapshotter::Overlay),
            Err(error) if requested == Snapshotter::Overlay => {
                Err(error.context("overlayfs does not work here"))
            }
            Err(error) => {
                tracing::warn!(
                    "overlayfs does not work here, so each container gets a copy of its image: {error}"
                );
                Ok(Snapshotter::Copy)
            }
        },
    }
}

fn load_layers(layout: &Layout, state: &mut State) -> Result<()> {
    for layer in files::names_in(&layout.layers())?.iter().filter_map(|name| Digest::from_hex(name)) {
        match crate::layer::stored_usage(layout, layer)? {
            Some(usage) => _ = state.layers.insert(layer, usage),
            None => crate::layer::remove(layout, layer)?,
        }
    }
    Ok(())
}

/// Returns the images whose records have names that have moved.
fn load_images(layout: &Layout, state: &mut State) -> Result<Vec<Digest>> {
    let mut outdated = Vec::new();
    for name in files::names_in(&layout.images())? {
        let path = layout.images().join(&name);
        if name.ends_with(".new") {
            files::remove(&path)?;
        }
        let Some(id) = name.strip_suffix(".json").and_then(Digest::from_hex) else { continue };
        let Some(mut record) = read_intact::<ImageRecord>(&path)? else { continue };
        for layer in record.stack.layers.iter().filter(|_| layout.shared_layers.is_some()) {
            state.layers.extend(crate::layer::stored_usage(layout, *layer)?.map(|usage| (*layer, usage)));
        }
        let is_complete = record.stack.layers.iter().all(|layer| state.layers.contains_key(layer));
        if !is_complete || Digest::of(record.config.as_bytes()) != id {
            let names = record.names.keys();
            tracing::warn!("the image {id} {names:?} is damaged, and must be pulled or imported again");
            continue;
        }
        // It stays listed even if it cannot run, because the store may have the only copy of its layers.
        let config = parse_config(std::mem::take(&mut record.config), &record.stack.layers);
        outdated.extend(insert(&mut state.catalog, id, config, record));
    }
    Ok(outdated)
}

fn parse_config(text: String, layers: &[Digest]) -> Result<ImageConfig> {
    let file = ConfigFile::parse(text.into_bytes(), layers.len())?;
    if file.diff_ids != layers {
        return Err(Error::Content("its configuration lists other layers than those stored".into()));
    }
    Ok(file.config)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Snapshotter::{Auto, Copy, Overlay};

    #[test]
    fn stored_layers_decide_the_snapshotter_and_then_the_probe() {
        use std::io::ErrorKind::{InvalidInput, StorageFull};
        for (requested, stored, failure, expect) in [
            (Auto, None, None, Some(Overlay)),
            (Auto, None, Some(InvalidInput), Some(Copy)),
            (Auto, None, Some(StorageFull), Some(Overlay)),
            (Auto, Some(Copy), None, Some(Copy)),
            (Overlay, None, Some(InvalidInput), None),
            (Overlay, Some(Copy), None, None),
            (Copy, None, None, Some(Copy)),
        ] {
            let probe =
                || failure.map_or(Ok(()), |kind| Err(Error::Io { doing: String::new(), error: kind.into() }));
            assert_eq!(
                choose_snapshotter(requested, stored, probe).ok(),
                expect,
                "{requested:?} {stored:?} {failure:?}"
            );
        }
    }
}
