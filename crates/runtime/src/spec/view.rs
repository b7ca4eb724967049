//! A container's files as its process will see them: the image, with the mounts on top.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::mounts::Mount;
use crate::error::{Error, Result};
use crate::files;

/// As in runc.
const MAX_LINKS: usize = 255;

pub struct View<'a> {
    rootfs: &'a Path,
    /// In the order of mounting, with destinations that have no links.
    pub mounts: Vec<Mount>,
}

impl View<'_> {
    /// Resolves each destination as runc does, through the mounts before it. crun 1.8 fails on a link whose
    /// target does not exist.
    pub fn new(rootfs: &Path, mounts: Vec<Mount>) -> Result<View<'_>> {
        let mut view = View { rootfs, mounts: Vec::new() };
        for mount in mounts {
            let destination = view.resolve(&mount.destination)?;
            // AppArmor guards these by their paths, so runc refuses to mount them through a link.
            if matches!(mount.kind.as_str(), "proc" | "sysfs") && destination != mount.destination {
                let path = mount.destination.display();
                return Err(Error::invalid(format!("the image's {path} must be a directory, not a link")));
            }
            view.mounts.push(Mount { destination, ..mount });
        }
        Ok(view)
    }

    /// Follows the links in `path`. What does not exist is kept.
    pub fn resolve(&self, path: &Path) -> Result<PathBuf> {
        let reversed = |path: &Path| path.iter().rev().map(OsString::from).collect::<Vec<_>>();
        let (mut resolved, mut pending, mut links) = (PathBuf::from("/"), reversed(path), 0..MAX_LINKS);
        while let Some(name) = pending.pop() {
            if name == ".." {
                resolved.pop();
            } else if name != "." {
                // An absolute link starts with the name `/`, which replaces the path.
                resolved.push(name);
                let place = self.locate(&resolved);
                if let Some(target) = place.and_then(|(root, rest)| files::read_link_in_root(root, rest).ok())
                {
                    let too_many =
                        || Error::invalid(format!("{path:?} has too many levels of symbolic links"));
                    links.next().ok_or_else(too_many)?;
                    resolved.pop();
                    pending.extend(reversed(&target));
                }
            }
        }
        Ok(resolved)
    }

    /// Reads a text file. `None` if it is not a regular file of the image or of a volume.
    pub fn read(&self, path: &str) -> Option<String> {
        let path = self.resolve(Path::new(path)).ok()?;
        match self.locate(&path)? {
            (file, rest) if rest.as_os_str().is_empty() => files::read_in_root(Path::new("/"), file).ok(),
            (root, rest) => files::read_in_root(root, rest).ok(),
        }
    }

    /// The root of the mount that has `path`, and the path below it. `None` on a file system such as `/proc`,
    /// which does not exist yet.
    fn locate<'a>(&'a self, path: &'a Path) -> Option<(&'a Path, &'a Path)> {
        let mut holders =
            self.mounts.iter().rev().filter_map(|it| Some((it, path.strip_prefix(&it.destination).ok()?)));
        match holders.next() {
            Some((mount, rest)) => mount.is_bind().then_some((mount.source.as_path(), rest)),
            None => Some((self.rootfs, path)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn destinations_are_resolved_through_the_image_and_earlier_mounts() {
        let dir = tempfile::tempdir().unwrap();
        let (rootfs, volume) = (dir.path().join("rootfs"), dir.path().join("volume"));
        fs::create_dir_all(rootfs.join("covered")).unwrap();
        fs::create_dir(&volume).unwrap();
        for (link, target) in [
            ("rootfs/absolute", "/srv/app"),
            ("rootfs/relative", "./absolute/../other"),
            ("rootfs/up", "../../volume"),
            ("rootfs/covered/link", "/hidden"),
            ("rootfs/loop", "loop"),
            ("volume/out", "/absolute"),
        ] {
            symlink(target, dir.path().join(link)).unwrap();
        }
        for (destination, expected) in [
            ("/absolute", Some("/srv/app")),
            ("/relative/x/", Some("/srv/other/x")),
            ("/up", Some("/volume")),
            ("/covered/link", Some("/covered/link")),
            ("/covered/out/x", Some("/srv/app/x")),
            ("/loop", None),
        ] {
            let mounts =
                ["/covered", destination].map(|path| Mount::private_bind(path, volume.clone(), false));
            let resolved =
                View::new(&rootfs, mounts.into()).ok().map(|view| view.mounts[1].destination.clone());
            assert_eq!(resolved, expected.map(PathBuf::from), "{destination}");
        }
    }

    #[test]
    fn an_image_cannot_move_proc_or_sys() {
        for (link, is_allowed) in [("proc", false), ("sys", false), ("dev", true)] {
            let rootfs = tempfile::tempdir().unwrap();
            symlink("elsewhere", rootfs.path().join(link)).unwrap();
            let defaults = crate::spec::mounts::arrange(Vec::new(), Vec::new(), false, false);
            assert_eq!(View::new(rootfs.path(), defaults).is_ok(), is_allowed, "{link}");
        }
    }
}
