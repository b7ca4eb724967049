//! Works out how an image's layers fit together, which unpacking each on its own could not.
//!
//! A layer may have `tmp/file` but no entry for `tmp`. overlayfs would show that layer's default mode for
//! `tmp`, where the lower layer's is meant. Such directories are created again on top of each root file system.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use ordered::CollectOrdered;

use super::writer::{MAX_LINKS, OPAQUE_MARKER, OPAQUE_XATTR, WHITEOUT_PREFIX};
use super::xattrs;
use crate::layout::{LayerPath, LayerRecord, Layout, Stack};
use crate::{Digest, Error, Result, Snapshotter, files};

pub fn build(layout: &Layout, layers: &[Digest]) -> Result<Stack> {
    let read = |layer: &Digest| {
        let record = files::read_record::<LayerRecord>(&layout.layer_record(*layer))?;
        record.ok_or_else(|| Error::Config(format!("the layer {layer} has vanished from the store")))
    };
    let mut stack = Stack { layers: layers.to_vec(), ..Stack::default() };
    let mut visible = Vec::new();
    for layer in stack.visible() {
        let record = read(&layer)?;
        visible.push((layer, record.implicit));
        if record.opaque_root {
            stack.hidden = layers.iter().rposition(|other| *other == layer).unwrap_or(0);
            break;
        }
    }
    let above_bottom = &visible[..visible.len().saturating_sub(1)];
    for path in above_bottom.iter().flat_map(|(_, implicit)| implicit).collect_set() {
        if !origin(layout, &visible, path).is_some_and(|(_, differs)| differs) {
            continue;
        }
        for parent in path.as_path().ancestors().filter(|parent| !parent.as_os_str().is_empty()) {
            let parent = LayerPath(parent.as_os_str().as_bytes().to_vec());
            stack.directories.extend(origin(layout, &visible, &parent).map(|(layer, _)| (parent, layer)));
        }
    }
    Ok(stack)
}

/// The layer that has the attributes of the image's directory at `path`, and whether overlayfs would show
/// others.
///
/// As with containerd, a directory without an entry is like the nearest one below it, even if that is hidden,
/// or is the target of a symbolic link that it replaces.
fn origin(
    layout: &Layout,
    visible: &[(Digest, BTreeSet<LayerPath>)],
    path: &LayerPath,
) -> Option<(Digest, bool)> {
    let mut layers = visible.iter().map(|(layer, implicit)| (*layer, layout.layer_files(*layer), implicit));
    let (topmost, shown) = loop {
        let (layer, root, implicit) = layers.next()?;
        match look_up(&root, path.as_path()) {
            Lookup::Directory if implicit.contains(path) => break (layer, root.join(path.as_path())),
            Lookup::Directory => return Some((layer, false)),
            Lookup::Hidden | Lookup::Replaced => return None,
            Lookup::Missing => {}
        }
    };
    for (layer, root, implicit) in layers {
        let found = look_up(&root, path.as_path());
        if found == Lookup::Directory && implicit.contains(path) {
            continue;
        }
        match resolve_in_layer(&root, path.as_path()) {
            Some(source) if source.is_dir() => {
                return Some((layer, attributes(&source) != attributes(&shown)));
            }
            None if found != Lookup::Replaced => {}
            _ => break,
        }
    }
    Some((topmost, false))
}

fn attributes(directory: &Path) -> Option<(u32, u32, u32, xattrs::Xattrs)> {
    let (metadata, xattrs) =
        (fs::metadata(directory).ok()?, xattrs::read(directory, &mut xattrs::buffer()).ok()?);
    Some((metadata.mode(), metadata.uid(), metadata.gid(), xattrs))
}

/// What one layer has at a path.
#[derive(PartialEq, Eq)]
enum Lookup {
    Directory,
    /// A whiteout or a file, there or in place of a parent.
    Replaced,
    /// An opaque parent, or a symbolic link.
    Hidden,
    Missing,
}

fn look_up(root: &Path, path: &Path) -> Lookup {
    let (mut current, mut missing) = (root.to_owned(), Lookup::Missing);
    for name in path {
        let whiteout = current.join(OsStr::from_bytes(&[WHITEOUT_PREFIX, name.as_bytes()].concat()));
        let has_whiteout = fs::symlink_metadata(whiteout).is_ok();
        current.push(name);
        match fs::symlink_metadata(&current) {
            Ok(metadata) if metadata.is_dir() => {}
            Ok(metadata) if metadata.is_symlink() => return Lookup::Hidden,
            Err(_) if !has_whiteout => return missing,
            _ => return Lookup::Replaced,
        }
        if has_whiteout || is_opaque(&current) {
            missing = Lookup::Hidden;
        }
    }
    Lookup::Directory
}

/// The file that `path` leads to if the layer's root is `/`. No part of the result is a symbolic link.
pub fn resolve_in_layer(root: &Path, path: &Path) -> Option<PathBuf> {
    let (mut resolved, mut rest, mut links) = (PathBuf::new(), path.to_owned(), 0);
    loop {
        let mut components = rest.components();
        let Some(first) = components.next() else { return Some(root.join(resolved)) };
        let mut next = components.as_path().to_owned();
        match first {
            Component::RootDir => resolved.clear(),
            Component::ParentDir => drop(resolved.pop()),
            Component::Normal(name) => {
                let file = root.join(&resolved).join(name);
                if fs::symlink_metadata(&file).ok()?.is_symlink() {
                    links += 1;
                    next = fs::read_link(file).ok().filter(|_| links <= MAX_LINKS)?.join(next);
                } else {
                    resolved.push(name);
                }
            }
            _ => {}
        }
        rest = next;
    }
}

/// Whether a layer's directory is opaque, in any form.
pub fn is_opaque(directory: &Path) -> bool {
    let is_marked = |form: Snapshotter| {
        rustix::fs::lgetxattr(directory, form.overlay_xattr(OPAQUE_XATTR), &mut [0_u8; 1]).is_ok()
    };
    [Snapshotter::Overlay, Snapshotter::UserOverlay].into_iter().any(is_marked)
        || fs::symlink_metadata(directory.join(OPAQUE_MARKER)).is_ok()
}
