//! The labels of files. A container may change a tree while it is relabelled, so each file is opened from its
//! open parent, and neither a link nor a mount is followed.

use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::path::Path;

use rustix::fs::{Dir, FileType, Mode, OFlags, ResolveFlags, XattrFlags};
use rustix::io::Errno;

use crate::{Error, Result};

const ATTRIBUTE: &str = "security.selinux";
/// Each level holds a descriptor. No path of 4,096 bytes is deeper.
const MAX_DEPTH: usize = 2048;
/// With a container's label on one of these, the machine would not work any more.
const SYSTEM_PATHS: &str = "/ /bin /boot /dev /etc /etc/passwd /etc/pki /etc/shadow /home /lib /lib64 /media /opt \
    /proc /root /run /sbin /srv /sys /tmp /usr /usr/bin /usr/lib /usr/lib64 /usr/sbin /var /var/lib /var/log";

/// `None` if the file has no label, or cannot be read.
pub fn label_of(path: &Path) -> Option<String> {
    let mut buffer = [0; 4096];
    let length = rustix::fs::getxattr(path, ATTRIBUTE, &mut buffer[..]).ok()?;
    Some(str::from_utf8(&buffer[..length]).ok()?.trim_end_matches('\0').to_owned())
}

/// Labels `path` and all below it on the same mount. `path` itself comes last, so its label shows that a call has
/// finished. A file system that is read-only, or has no labels, is left as it is.
pub fn relabel(path: &Path, label: &str) -> Result<()> {
    let failed = |error| Error::new(format!("giving {} the SELinux label {label}", path.display()), error);
    let real = path.canonicalize().map_err(failed)?;
    if SYSTEM_PATHS.split(' ').any(|system| real == Path::new(system)) {
        return Err(failed(io::Error::other("it belongs to the operating system; use a directory below it")));
    }
    match relabel_tree(&real, label) {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOTSUP | Errno::ROFS)) => Ok(()),
        other => other.map_err(failed),
    }
}

/// Like [`relabel`], for a tree whose new files inherit the label. It costs one call if that has been done.
pub fn relabel_once(path: &Path, label: &str) -> Result<()> {
    if label_of(path).as_deref() == Some(label) { Ok(()) } else { relabel(path, label) }
}

fn relabel_tree(root: &Path, label: &str) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut parents = Vec::new();
    visit(rustix::fs::open(root, flags, Mode::empty())?, label, &mut parents)?;
    while let Some(parent) = parents.last_mut() {
        let entry = match parent.read() {
            Some(entry) => entry?,
            None => {
                set(parent.fd()?, label)?;
                parents.pop();
                continue;
            }
        };
        if [c".", c".."].contains(&entry.file_name()) {
            continue;
        }
        match rustix::fs::openat2(
            parent.fd()?,
            entry.file_name(),
            flags,
            Mode::empty(),
            ResolveFlags::NO_XDEV,
        ) {
            Err(Errno::NOENT | Errno::XDEV) => {}
            file => visit(file?, label, &mut parents)?,
        }
    }
    Ok(())
}

/// Labels a file, or enters a directory.
fn visit(file: OwnedFd, label: &str, parents: &mut Vec<Dir>) -> io::Result<()> {
    if FileType::from_raw_mode(rustix::fs::fstat(&file)?.st_mode) != FileType::Directory {
        return set(file, label);
    }
    if parents.len() == MAX_DEPTH {
        return Err(io::Error::other(format!("it has more than {MAX_DEPTH} levels of directories")));
    }
    match rustix::fs::openat(&file, c".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOENT) => {}
        directory => parents.push(Dir::new(directory?)?),
    }
    Ok(())
}

/// Writes nothing if the file has the label.
fn set(file: impl AsFd, label: &str) -> io::Result<()> {
    // This leads to the open file itself, even if that is a link.
    let path = format!("/proc/self/fd/{}", file.as_fd().as_raw_fd());
    if label_of(Path::new(&path)).as_deref() != Some(label) {
        rustix::fs::setxattr(&path, ATTRIBUTE, format!("{label}\0").as_bytes(), XattrFlags::empty())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const LABEL: &str = "system_u:object_r:container_file_t:s0:c1,c2";

    #[test]
    fn a_tree_is_relabelled_but_not_what_its_links_and_mounts_lead_to() {
        if !prerequisites::has_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in ["volume/a/b", "volume/mounted", "outside"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        for name in ["volume/a/b/file", "outside/file"] {
            fs::write(path(name), "").unwrap();
        }
        nix::unistd::mkfifo(&path("volume/fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        std::os::unix::fs::symlink(path("outside"), path("volume/link")).unwrap();
        crate::mount::bind(&path("outside"), &path("volume/mounted"), Default::default()).unwrap();
        let result = relabel(&path("volume"), LABEL);
        crate::mount::unmount_lazily(&path("volume/mounted")).unwrap();
        result.unwrap();

        let has_label = |name: &str| {
            let mut buffer = [0; 256];
            let length = rustix::fs::lgetxattr(path(name), ATTRIBUTE, &mut buffer[..]).unwrap_or(0);
            buffer[..length].starts_with(LABEL.as_bytes())
        };
        for name in ["volume", "volume/a", "volume/a/b/file", "volume/fifo", "volume/link"] {
            assert!(has_label(name), "{name}");
        }
        assert!(!has_label("outside") && !has_label("outside/file"));

        fs::write(path("volume/later"), "").unwrap();
        let before = label_of(&path("volume/later"));
        relabel_once(&path("volume"), LABEL).unwrap();
        assert_eq!(label_of(&path("volume/later")), before);
        relabel_once(&path("outside"), LABEL).unwrap();
        assert!(has_label("outside/file"));
    }

    #[test]
    fn a_directory_of_the_operating_system_is_refused_also_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        // It could not be relabelled anyway.
        std::os::unix::fs::symlink("/proc", dir.path().join("link")).unwrap();
        let error = relabel(&dir.path().join("link"), LABEL).unwrap_err().chain();
        assert!(error.contains("belongs to the operating system"), "{error}");
    }
}
