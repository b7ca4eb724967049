//! Works out how an image's layers fit together, which unpacking each on its own could not.
//!
//! A layer may have `tmp/file` but no entry for `tmp`. overlayfs would show that layer's default mode for
//! `tmp`, where the lower layer's is meant. Such directories are created again on top of each root file system.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::writer::{OPAQUE_MARKER, OPAQUE_XATTR, WHITEOUT_PREFIX};
use crate::layout::{LayerPath, LayerRecord, Layout, Stack};
use crate::{Digest, Error, Result, files};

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
    for path in above_bottom.iter().flat_map(|(_, implicit)| implicit).collect::<BTreeSet<_>>() {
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
fn origin(
    layout: &Layout,
    visible: &[(Digest, BTreeSet<LayerPath>)],
    path: &LayerPath,
) -> Option<(Digest, bool)> {
    let mut topmost = None;
    for (layer, implicit) in visible {
        let (found, hides_lower) = look_up(&layout.layer_files(*layer), path.as_path());
        match found {
            Some(_) if implicit.contains(path) => topmost = topmost.or(Some(*layer)),
            Some(found) => {
                let is_default = (found.mode() & 0o7777, found.uid(), found.gid()) == (0o755, 0, 0);
                return Some((*layer, topmost.is_some() && !is_default));
            }
            None => {}
        }
        if hides_lower {
            break;
        }
    }
    topmost.map(|layer| (layer, false))
}

/// One layer's directory at `path`, and whether the layer hides what those below have there.
fn look_up(root: &Path, path: &Path) -> (Option<Metadata>, bool) {
    let (mut current, mut found, mut hides_lower) = (root.to_owned(), None, false);
    for name in path {
        let whiteout = [WHITEOUT_PREFIX, name.as_bytes()].concat();
        hides_lower |= fs::symlink_metadata(current.join(OsStr::from_bytes(&whiteout))).is_ok();
        current.push(name);
        match fs::symlink_metadata(&current) {
            Ok(metadata) if metadata.is_dir() => found = Some(metadata),
            Ok(_) => return (None, true),
            Err(_) => return (None, hides_lower),
        }
        hides_lower |= is_opaque(&current);
    }
    (found, hides_lower)
}

/// Whether a layer's directory is opaque, in either form.
pub fn is_opaque(directory: &Path) -> bool {
    rustix::fs::lgetxattr(directory, OPAQUE_XATTR, &mut [0_u8; 1]).is_ok()
        || fs::symlink_metadata(directory.join(OPAQUE_MARKER)).is_ok()
}
