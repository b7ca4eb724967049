//! The mounts of a container.

use std::path::{Component, Path, PathBuf};

use cri::v1::{self, MountPropagation};
use nix::sys::statvfs::FsFlags;
use ordered::StableSort;
use serde::Serialize;

use crate::error::{Error, Result};

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Mount {
    pub destination: PathBuf,
    #[serde(rename = "type")]
    pub kind: String,
    pub source: PathBuf,
    pub options: Vec<String>,
}

impl Mount {
    fn new(destination: &str, kind: &str, source: impl Into<PathBuf>, options: &str) -> Mount {
        Mount {
            destination: Path::new("/").join(destination),
            kind: kind.to_owned(),
            source: source.into(),
            options: options.split(',').map(str::to_owned).collect(),
        }
    }

    pub fn private_bind(destination: &str, source: PathBuf, read_only: bool) -> Mount {
        Mount::new(
            destination,
            "bind",
            source,
            if read_only { "rbind,rprivate,ro" } else { "rbind,rprivate,rw" },
        )
    }

    pub fn is_bind(&self) -> bool {
        self.options.iter().any(|option| option == "bind" || option == "rbind")
    }

    /// Adds the restrictions of the source's mount. crun, and runc from 1.2, clear those that are not named.
    pub fn keep_flags(&mut self, flags: FsFlags) {
        if flags.contains(FsFlags::ST_RDONLY) {
            self.options.iter_mut().filter(|option| *option == "rw").for_each(|option| *option = "ro".into());
        }
        let names =
            [(FsFlags::ST_NOSUID, "nosuid"), (FsFlags::ST_NODEV, "nodev"), (FsFlags::ST_NOEXEC, "noexec")];
        let kept = names.into_iter().filter(|(flag, _)| flags.contains(*flag));
        self.options.extend(kept.map(|(_, name)| name.to_owned()));
    }

    /// A mount that the CRI asks for, from `source`.
    pub fn from_cri(mount: &v1::Mount, source: PathBuf, supports_recursive_read_only: bool) -> Result<Mount> {
        let path = &mount.container_path;
        let propagation = match mount.propagation() {
            MountPropagation::PropagationPrivate => "rprivate",
            MountPropagation::PropagationHostToContainer => "rslave",
            MountPropagation::PropagationBidirectional => "rshared",
        };
        let access = match (mount.readonly, mount.recursive_read_only) {
            (false, false) => "rw",
            (true, false) => "ro",
            (true, true) if propagation == "rprivate" && supports_recursive_read_only => "rro",
            // The kubelet looks for this prefix.
            (true, true) if propagation == "rprivate" => {
                return Err(Error::failed(format!(
                    "RROUnsupported: the runtime handler cannot mount {path} recursively read-only"
                )));
            }
            (_, true) => {
                return Err(Error::invalid(format!(
                    "the recursively read-only mount {path} must be read-only and have no propagation"
                )));
            }
        };
        Ok(Mount::new(path, "bind", source, &format!("rbind,{propagation},{access}")))
    }
}

/// An absolute path without `.` and `..`, as Go's `filepath.Clean` makes it.
pub fn clean(path: &Path) -> PathBuf {
    let mut cleaned = PathBuf::from("/");
    for component in path.components() {
        match component {
            Component::ParentDir => _ = cleaned.pop(),
            Component::Normal(name) => cleaned.push(name),
            _ => {}
        }
    }
    cleaned
}

/// The mount that has `path`, which has no links. It descends as the kernel does, so that it passes over the
/// mounts that a later one hides.
pub fn holder<'a>(path: &Path, table: &'a [linux::mount::Mount]) -> Option<&'a linux::mount::Mount> {
    let above = Vec::from_iter(table.iter().filter(|mount| path.starts_with(&mount.target)));
    let depth = |mount: &&linux::mount::Mount| mount.target.components().count();
    let is_child = |mount: &linux::mount::Mount, of: u32| mount.parent == of && mount.id != of;
    let root = above.iter().copied().filter(|mount| !above.iter().any(|other| is_child(mount, other.id)));
    let next = |holder: &&linux::mount::Mount| {
        above.iter().copied().filter(|mount| is_child(mount, holder.id)).min_by_key(depth)
    };
    std::iter::successors(root.min_by_key(depth), next).last()
}

/// Fails unless mounts can propagate as `mount` asks. `source` has no links.
pub fn check_propagation(mount: &v1::Mount, source: &Path, table: &[linux::mount::Mount]) -> Result<()> {
    let holder = holder(source, table);
    let is_slave =
        |holder: &linux::mount::Mount| holder.propagation.iter().any(|it| it.starts_with("master:"));
    let needed = match mount.propagation() {
        MountPropagation::PropagationPrivate => return Ok(()),
        _ if holder.is_some_and(|holder| holder.is_shared()) => return Ok(()),
        MountPropagation::PropagationHostToContainer if holder.is_some_and(is_slave) => return Ok(()),
        MountPropagation::PropagationHostToContainer => "shared or slave",
        MountPropagation::PropagationBidirectional => "shared",
    };
    let target = holder.map_or(Path::new("/"), |holder| &holder.target);
    Err(Error::failed(format!("path {source:?} is mounted on {target:?} but it is not a {needed} mount")))
}

/// The default mounts that nothing replaces, then the others, parents first.
pub fn arrange(mut mounts: Vec<Mount>, cdi: Vec<Mount>, privileged: bool, binds_sys: bool) -> Vec<Mount> {
    for mount in cdi {
        mounts.retain(|other| other.destination != mount.destination);
        mounts.push(mount);
    }
    mounts.stable_sort_by_key(|mount| clean(&mount.destination).components().count());
    let access = if privileged { "rw" } else { "ro" };
    let sys = match binds_sys {
        true => Mount::new("/sys", "bind", "/sys", "rbind,rro,nosuid,nodev,noexec"),
        false => Mount::new("/sys", "sysfs", "sysfs", &format!("nosuid,noexec,nodev,{access}")),
    };
    let mut all = vec![
        Mount::new("/proc", "proc", "proc", "nosuid,noexec,nodev"),
        Mount::new("/dev", "tmpfs", "tmpfs", "nosuid,strictatime,mode=755,size=65536k"),
        Mount::new("/dev/pts", "devpts", "devpts", "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5"),
        Mount::new("/dev/mqueue", "mqueue", "mqueue", "nosuid,noexec,nodev"),
        sys,
        Mount::new("/sys/fs/cgroup", "cgroup", "cgroup", &format!("nosuid,noexec,nodev,relatime,{access}")),
    ];
    let is_mounted = |path: &Path| mounts.iter().any(|mount| clean(&mount.destination) == path);
    let replaces_dev = is_mounted(Path::new("/dev"));
    all.retain(|mount| {
        !(is_mounted(&mount.destination) || replaces_dev && mount.destination.starts_with("/dev"))
    });
    all.extend(mounts);
    all
}

pub fn rootfs_propagation(mounts: &[Mount]) -> Option<&'static str> {
    let is_used = |option_name: &&str| {
        mounts.iter().flat_map(|mount| &mount.options).any(|option| option == option_name)
    };
    ["rshared", "rslave"].into_iter().find(is_used)
}
