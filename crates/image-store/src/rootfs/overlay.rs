//! Mounts overlayfs.

use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use linux::selinux::Label;
use nix::mount::MsFlags;
use rustix::fs::{CWD, FileType, Mode, OFlags, XattrFlags};

use super::{MERGED, UPPER, WORK};
use crate::layer::writer::OPAQUE_XATTR;
use crate::layout::Layout;
use crate::{Error, Result, Snapshotter, files};

/// The kernel reads one page of options. This leaves room for those after the paths.
const MAX_PATH_OPTIONS_BYTES: usize = 4096 - 32;

/// `paths` has the lower directories from the top down, and then for a writable mount the upper and the work
/// directory.
fn options(paths: &[String], read_only: bool) -> String {
    match paths {
        [lowers @ .., upper, work] if !read_only => {
            format!("lowerdir={},upperdir={upper},workdir={work}", lowers.join(":"))
        }
        _ => format!("lowerdir={}", paths.join(":")),
    }
}

/// Mounts `lowers`, which go from the top down, in the directory of a root file system.
pub fn mount(
    home: &Path,
    mut lowers: Vec<PathBuf>,
    read_only: bool,
    snapshotter: Snapshotter,
    label: Option<&Label>,
) -> Result<()> {
    // The layers are shared, and have the label of `Store::label_layers`.
    let context = label.map(|label| format!(",context=\"{label}\"")).unwrap_or_default();
    let max_bytes = MAX_PATH_OPTIONS_BYTES.saturating_sub(context.len());
    let [upper, work, merged] = [UPPER, WORK, MERGED].map(|name| home.join(name));
    // After a volatile mount it has a mark that forbids the next one.
    files::remove(&work)?;
    files::create_directory(&work, 0o700)?;
    files::create_directory(&merged, 0o700)?;
    match read_only {
        true => lowers.insert(0, upper),
        false => lowers.extend([upper, work]),
    }
    let plain = |path: &PathBuf| {
        path.to_str().filter(|text| !text.contains([':', ',', '\\', '"'])).map(str::to_owned)
    };
    let by_name =
        lowers.iter().map(plain).collect::<Option<Vec<_>>>().map(|paths| options(&paths, read_only));
    let mut handles = Vec::new();
    let options = match by_name.filter(|options| options.len() <= max_bytes) {
        Some(options) => options,
        // Real paths are preferred, because monitoring tools read them from the mount table.
        None => {
            for path in &lowers {
                let handle = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
                handles.push(handle.map_err(Error::io("opening", path))?);
            }
            options(
                &Vec::from_iter(handles.iter().map(|fd| format!("/proc/self/fd/{}", fd.as_raw_fd()))),
                read_only,
            )
        }
    };
    if options.len() > max_bytes {
        return Err(Error::Limit("the image has too many layers for an overlay mount".into()));
    }
    let xattrs = if snapshotter == Snapshotter::UserOverlay { ",userxattr" } else { "" };
    let mount = |flags, more: &str| {
        linux::mount::mount(
            "overlay",
            &merged,
            "overlay",
            flags,
            &format!("{options}{context},index=off{xattrs}{more}"),
        )
    };
    if read_only {
        return Ok(mount(MsFlags::MS_RDONLY, "")?);
    }
    // Without `volatile` (Linux 5.10), each unmount waits for all dirty data of the file system.
    Ok(mount(MsFlags::empty(), ",volatile").or_else(|_| mount(MsFlags::empty(), ""))?)
}

/// Tries all that layers and containers need of overlayfs, on the store's file system.
pub fn probe_overlay(layout: &Layout, snapshotter: Snapshotter) -> Result<()> {
    let home = layout.tmp().join("probe");
    let layer = home.join("layer");
    let probe = || {
        [&home, &layer, &home.join(UPPER)]
            .into_iter()
            .try_for_each(|path| files::create_directory(path, 0o700))?;
        rustix::fs::mknodat(CWD, layer.join("hidden"), FileType::CharacterDevice, Mode::empty(), 0)
            .map_err(Error::io("creating a whiteout in", &layer))?;
        rustix::fs::setxattr(&layer, snapshotter.overlay_xattr(OPAQUE_XATTR), b"y", XattrFlags::empty())
            .map_err(Error::io("setting an extended attribute of", &layer))?;
        mount(&home, vec![layer.clone()], false, snapshotter, None)?;
        // The kernel falls back to a read-only mount if it cannot use the work directory.
        files::create_directory(&home.join(MERGED).join("written"), 0o700)
    };
    // A process that was killed here may have left it.
    super::remove_directory(&home)?;
    probe().and(super::remove_directory(&home))
}
