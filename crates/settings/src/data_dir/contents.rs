//! The entries of a data directory that belong to the cluster. A purge deletes or sets aside those and no
//! others, so a new cluster refuses a directory in which such a name may belong to something else.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;

/// May exist before the first start: supplied by the user, or created by an earlier command. The purge of an
/// earlier release leaves `corten.history` and `corten.usage`.
const MAY_PREEXIST: [&str; 11] = [
    KEPT,
    LOCK,
    "corten.history",
    "corten.usage",
    "images",
    "node.conf",
    "pki",
    "snapshots",
    "store",
    "store.before-restore",
    "store.new",
];

/// All other entries. A `.new` file is left by a crash during a write.
const CREATED_BY_CLUSTER: &[&str] = &[
    "admin.conf",
    "admin.conf.new",
    "cluster.json",
    "cluster.json.new",
    "cni",
    "containerd",
    "corten.node-key",
    "corten.node-key.new",
    "corten.pid",
    "corten.reserve",
    "corten.runtime",
    "corten.state",
    "corten.tokens",
    "corten.tokens.new",
    "dns.json",
    "dns.json.new",
    "etcd.sock",
    "ipam",
    "kubelet",
    "logs",
    "node.conf.new",
    "nodes",
    "s3-secrets.json",
    "s3-secrets.json.new",
    "storage-class.json",
    "storage-class.json.new",
    "volumes",
];

pub const KEPT: &str = "corten.kept";
const LOCK: &str = "corten.lock";

/// Names unique to Corten that are created before the pid file: `corten join` writes its key, its token and the settings
/// first, and a purge leaves what it has set aside.
const CREATED_FIRST: [&str; 7] = [
    KEPT,
    LOCK,
    "cluster.json.new",
    "corten.node-key",
    "corten.node-key.new",
    "corten.tokens",
    "corten.tokens.new",
];

/// Exists in a newly created file system.
const LOST_AND_FOUND: &str = "lost+found";

fn among(names: &[&str], name: &OsStr) -> bool {
    names.iter().any(|known| name == OsStr::new(known))
}

/// Whether this name, at the top of a data directory, is the cluster's.
pub fn is_own(name: &OsStr) -> bool {
    among(&MAY_PREEXIST, name) || among(CREATED_BY_CLUSTER, name)
}

/// In a directory without a cluster, the first entry that has one of the cluster's names but may belong to
/// something else. Entries with other names are safe: a purge leaves them, and they must not block the next
/// start.
pub fn first_conflict(root: &Path) -> io::Result<Option<OsString>> {
    let all = match names(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        all => all?,
    };
    // If the directory holds unrelated files, an `images` folder may be unrelated too.
    let is_shared =
        all.iter().any(|name| !is_own(name) && !among(&[LOST_AND_FOUND, "manifests", "static"], name));
    let is_brought = |name: &OsStr| !is_shared && among(&MAY_PREEXIST, name);
    // A disk may be mounted there in advance, and `--detach` opens the log before its child process checks.
    let unused = |name: &OsStr| {
        names(&root.join(name))
            .is_ok_and(|all| all.iter().all(|name| among(&[LOST_AND_FOUND, "corten.log"], name)))
    };
    let fits =
        |name: &OsStr| !is_own(name) || among(&CREATED_FIRST, name) || is_brought(name) || unused(name);
    Ok(all.into_iter().filter(|name| !fits(name.as_os_str())).min())
}

fn names(directory: &Path) -> io::Result<Vec<OsString>> {
    std::fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.file_name())).collect()
}
