//! A second pin of each pod's network namespace, in the directory of `ip netns`. The agents of Istio and
//! Cilium mount only that directory of the node, and open in it the name that their CNI plugin was given.
//!
//! The directory is shared with other clusters and runtimes, so a pin is only ever found by its sandbox's ID.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use linux::mount::{Bind, Propagation};

use crate::error::{Context as _, Result};
use crate::files;

pub const NETNS_DIR: &str = "/var/run/netns";

/// Makes [`NETNS_DIR`] a shared mount, unless it is on one. Otherwise no pin would reach an agent's container,
/// and the first `ip netns add` would cover the existing pins with copies, so that they cannot be removed.
pub fn share_netns_dir() -> Result<()> {
    let dir = Path::new(NETNS_DIR);
    create_missing(dir)?;
    let dir = dir.canonicalize().at("resolving", dir)?;
    // `ip netns add` takes this lock too.
    let lock = File::open(&dir).at("opening", &dir)?;
    lock.lock().at("locking", &dir)?;
    let table = linux::mount::list_mounts()?;
    let Some(holder) = crate::spec::mounts::holder(&dir, &table).filter(|holder| !holder.is_shared()) else {
        return Ok(());
    };
    if holder.target != dir {
        linux::mount::bind(&dir, &dir, Bind { recursive: true, ..Bind::default() })?;
    }
    Ok(linux::mount::set_propagation(&dir, Propagation::Shared, true)?)
}

fn create_missing(dir: &Path) -> Result<()> {
    if dir.exists() { Ok(()) } else { files::create_dir(dir, 0o755) }
}

pub fn path(dir: &Path, sandbox_id: &str) -> PathBuf {
    dir.join(format!("corten-{sandbox_id}"))
}

pub fn pin(namespace: &Path, path: &Path) -> Result<()> {
    path.parent().map_or(Ok(()), create_missing)?;
    File::create(path).at("creating", path)?;
    Ok(linux::mount::bind(namespace, path, Bind::default())?)
}

/// Succeeds if there is no pin, as after a reboot.
pub fn unpin(path: &Path) {
    while linux::mount::unmount_lazily(path).is_ok() {}
    // The pod has no interface any more, so this must not keep it from stopping.
    if let Err(error) = files::optional(fs::remove_file(path)) {
        tracing::warn!("removing {}: {error}", path.display());
    }
}
