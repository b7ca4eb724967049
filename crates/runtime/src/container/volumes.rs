//! Prepares the sources of a container's bind mounts on the host.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::lchown;
use std::path::{Path, PathBuf};

use cri::v1::{self, MountPropagation};
use linux::mount::{Bind, Propagation};
use nix::sys::statvfs::{FsFlags, statvfs};

use super::copy::copy_tree;
use super::create::Draft;
use crate::error::{Context as _, Error, Result};
use crate::spec::mounts::{self, Mount};
use crate::{files, selinux};

/// The CRI's mounts, and where they leave room, the pod's files and the volumes that the image declares.
pub fn prepare(draft: &Draft, read_only_rootfs: bool) -> Result<Vec<Mount>> {
    let requested = &draft.config.mounts;
    let propagates =
        requested.iter().any(|mount| mount.propagation() != MountPropagation::PropagationPrivate);
    let table = if propagates { linux::mount::list_mounts()? } else { Vec::new() };
    let relabel = |source: &Path| selinux::relabel(source, draft.selinux.as_ref());
    let mut all = Vec::new();
    for (index, mount) in requested.iter().enumerate() {
        let source = match &draft.image_volumes[index] {
            Some(source) => source.clone(),
            None => {
                let source = host_source(Path::new(&mount.host_path))?;
                mounts::check_propagation(mount, &source, &table)?;
                if mount.selinux_relabel {
                    relabel(&source)?;
                }
                map_ids(draft, index, mount, source)?
            }
        };
        all.push(Mount::from_cri(mount, source, draft.supports_recursive_read_only)?);
    }
    let is_free = |all: &[Mount], new: &Mount| {
        let destination = mounts::clean(&new.destination);
        all.iter().all(|mount| mounts::clean(&mount.destination) != destination)
    };
    for mount in draft.sandbox.shared_mounts(read_only_rootfs) {
        if is_free(&all, &mount) {
            // With the node's IPC namespace, `/dev/shm` is the node's too.
            if mount.source.starts_with(&draft.sandbox.dir) {
                relabel(&mount.source)?;
            }
            all.push(mount);
        }
    }
    for (index, path) in draft.image.config.volumes.iter().enumerate() {
        let mount = Mount::private_bind(path, draft.task.record_dir.join(format!("volumes/{index}")), false);
        if is_free(&all, &mount) {
            create_declared(draft, &mount).at("creating the image's volume", &mount.destination)?;
            relabel(&mount.source)?;
            all.push(mount);
        }
    }
    let pod_uid = draft.sandbox.record.config.metadata.as_ref().map_or("", |metadata| &metadata.uid);
    for (index, mount) in all.iter_mut().enumerate() {
        let mut flags = statvfs(&mount.source).at("reading the mount flags of", &mount.source)?.flags();
        // With containerd and runc 1.2 or later, a program in a ConfigMap or an emptyDir also runs if the
        // kubelet's directory is on a `noexec` disk.
        let is_the_pods = |mount: &v1::Mount| {
            let is_below = |name: &str| Path::new(&mount.host_path).iter().any(|part| part == name);
            is_below(pod_uid) && (mount.readonly || is_below("kubernetes.io~empty-dir"))
        };
        // In a user namespace the flag is locked.
        if requested.get(index).is_some_and(is_the_pods) && !draft.node.host.is_in_user_namespace() {
            flags.remove(FsFlags::ST_NOEXEC);
        }
        mount.keep_flags(flags);
    }
    Ok(all)
}

/// A missing path is created as a directory, as by containerd.
fn host_source(path: &Path) -> Result<PathBuf> {
    if !path.is_absolute() {
        return Err(Error::invalid(format!("the host path {path:?} of a mount is not absolute")));
    }
    if files::optional(fs::metadata(path)).at("reading", path)?.is_none() {
        files::create_dir(path, 0o755)?;
    }
    path.canonicalize().at("resolving", path)
}

/// Mounts `source` into the bundle with mapped IDs, if `mount` asks for that. runc 1.1 would ignore the
/// mappings.
fn map_ids(draft: &Draft, index: usize, mount: &v1::Mount, source: PathBuf) -> Result<PathBuf> {
    if mount.uid_mappings.is_empty() && mount.gid_mappings.is_empty() {
        return Ok(source);
    }
    let namespaces = &draft.sandbox.namespaces;
    let are_the_pods = namespaces
        .id_mappings
        .is_some_and(|ids| mount.uid_mappings == [ids.uids] && mount.gid_mappings == [ids.gids]);
    let Some(user_namespace) = namespaces.open_user()?.filter(|_| are_the_pods) else {
        return Err(Error::invalid(format!(
            "the ID mappings of the mount {} are not the pod's",
            mount.container_path
        )));
    };
    let dir = draft.task.bundle.join("mounts");
    files::create_dir(&dir, 0o711)?;
    let target = dir.join(index.to_string());
    if source.is_dir() { fs::create_dir(&target) } else { File::create(&target).map(drop) }
        .at("creating", &target)?;
    linux::idmap::bind(&source, &target, user_namespace.as_fd())?;
    // Nothing that is mounted or unmounted below the target may reach the source.
    linux::mount::set_propagation(&target, Propagation::Slave, false)?;
    // As in runc and crun, mounts below the source are visible, but not mapped.
    let mut below = if source.is_dir() { linux::mount::mounts_below(&source)? } else { Vec::new() };
    below.retain(|path| *path != source && !path.starts_with(&draft.node.layout.state));
    for path in
        below.iter().filter(|path| !below.iter().any(|other| other != *path && path.starts_with(other)))
    {
        let inner = target.join(path.strip_prefix(&source).unwrap_or(path));
        linux::mount::bind(
            path,
            &inner,
            Bind { recursive: true, propagation: Some(Propagation::Slave), read_only: false },
        )?;
    }
    Ok(target)
}

/// A volume starts as a copy of the image's directory. It is not on overlayfs, which `dockerd` in a pod needs.
fn create_declared(draft: &Draft, mount: &Mount) -> io::Result<()> {
    fs::create_dir_all(mount.source.parent().unwrap_or(&mount.source))?;
    match files::optional(files::resolve_in_root(&draft.rootfs, &mount.destination))? {
        Some(content) if content.is_dir() => copy_tree(&content, &mount.source),
        Some(_) => Err(io::ErrorKind::NotADirectory.into()),
        None => {
            files::create_dir(&mount.source, 0o755).map_err(io::Error::other)?;
            let root =
                draft.sandbox.namespaces.id_mappings.map(|ids| (ids.uids.host_id, ids.gids.host_id)).unzip();
            lchown(&mount.source, root.0, root.1)
        }
    }
}
