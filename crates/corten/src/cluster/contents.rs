//! Which names in a data directory are the cluster's. `corten down --purge` deletes those and no others, so a directory
//! in which they may be somebody else's is not taken.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;

/// May be there before the first start: brought by the user, or made on the way to it.
const BROUGHT: [&str; 8] =
    [LOCK, "images", "node.conf", "pki", "snapshots", "store", "store.before-restore", "store.new"];

/// The rest. A `.new` is what a crash leaves of a file that was being written.
const MADE: [&str; 20] = [
    "admin.conf",
    "admin.conf.new",
    "cluster.json",
    "cluster.json.new",
    "cni",
    "containerd",
    "corten.pid",
    "corten.reserve",
    "corten.state",
    "dns.json",
    "dns.json.new",
    "etcd.sock",
    "ipam",
    "kubelet",
    "logs",
    "node.conf.new",
    "nodes",
    "storage-class.json",
    "storage-class.json.new",
    "volumes",
];

const LOCK: &str = "corten.lock";

/// Nobody else's, and made before the pid file: `corten join` writes the settings first.
const EARLY: [&str; 2] = [LOCK, "cluster.json.new"];

/// What a new file system has.
const LOST: &str = "lost+found";

fn among(names: &[&str], name: &OsStr) -> bool {
    names.iter().any(|known| name == OsStr::new(known))
}

/// Whether this name, at the top of a data directory, is the cluster's.
pub fn is_own(name: &OsStr) -> bool {
    among(&BROUGHT, name) || among(&MADE, name)
}

/// The first of the cluster's names that, in a directory without a cluster, may be somebody else's. Other names alone
/// are in no danger: a purge leaves them, and the next start must not stumble over them.
pub fn doubtful(root: &Path) -> io::Result<Option<OsString>> {
    let all = match names(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        all => all?,
    };
    // Beside somebody's other files, `images` need not have been brought for the cluster.
    let is_shared = all.iter().any(|name| !is_own(name) && !among(&[LOST, "manifests"], name));
    let is_brought = |name: &OsStr| !is_shared && among(&BROUGHT, name);
    // A disk may be mounted there beforehand, and `--detach` opens the log before its process looks.
    let unused = |name: &OsStr| {
        names(&root.join(name)).is_ok_and(|all| all.iter().all(|name| among(&[LOST, "corten.log"], name)))
    };
    let fits = |name: &OsStr| !is_own(name) || among(&EARLY, name) || is_brought(name) || unused(name);
    Ok(all.into_iter().filter(|name| !fits(name.as_os_str())).min())
}

fn names(directory: &Path) -> io::Result<Vec<OsString>> {
    std::fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.file_name())).collect()
}
