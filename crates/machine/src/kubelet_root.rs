//! The kubelet's root directory under `up` and `join`. Its files are always stored in `D/kubelet`.
//!
//! Drivers' manifests name `/var/lib/kubelet`, and the kubelet hands them its own paths. So for the default
//! data directory that path is a symlink to `D/kubelet`, and the kubelet spells its root that way. A bind
//! mount would list every volume twice in the mount table.
//!
//! **Invariant.** A `/var/lib/kubelet` with a file, a pod or a mount in it is never changed.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use components::mounts;
use linux::inotify::FileWatch;
use settings::Directory;
use settings::problems::{Problem, Problems};
use tasks::Tasks;

const UPSTREAM_ROOT: &str = "/var/lib/kubelet";
/// Exists where k3s has run. Its uninstall script deletes [`UPSTREAM_ROOT`].
const TRACE_OF_K3S: &str = "/etc/rancher";

/// What is at upstream's path.
#[derive(Debug, PartialEq)]
enum Occupant {
    Nothing,
    /// A link to this cluster's `D/kubelet`.
    OwnLink,
    /// Only directories and sockets, from drivers that ran before there was a link.
    DriverLeftovers,
    /// Anything else, described for the user.
    Other(String),
}

fn observe(path: &Path, directory: &Directory) -> io::Result<Occupant> {
    let metadata = match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Occupant::Nothing),
        metadata => metadata?,
    };
    if metadata.is_symlink() {
        let target = path.with_file_name(fs::read_link(path)?);
        let is_own = target.ends_with("kubelet")
            && target.parent().is_some_and(|root| directory.is(&Directory { root: root.to_owned() }));
        let other = || Occupant::Other(format!("is a link to {}", target.display()));
        return Ok(if is_own { Occupant::OwnLink } else { other() });
    }
    if !metadata.is_dir() {
        return Ok(Occupant::Other("is a file".to_owned()));
    }
    if directory.kubelet().canonicalize().ok() == Some(path.canonicalize()?) {
        return Ok(Occupant::Other(format!("is where {} leads", directory.kubelet().display())));
    }
    if let Some(mount) = linux::mount::mounts_below(path).map_err(io::Error::other)?.last() {
        return Ok(Occupant::Other(format!("has a mount at {}", mount.display())));
    }
    let found = sign_of_use(path)?;
    Ok(found.map_or(Occupant::DriverLeftovers, |file| Occupant::Other(format!("holds {}", file.display()))))
}

/// A pod, a kubelet's socket, or anything that holds data.
fn sign_of_use(root: &Path) -> io::Result<Option<PathBuf>> {
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            let is_of_driver = kind.is_dir() || kind.is_socket() && entry.file_name() != "kubelet.sock";
            if !is_of_driver || folder == root.join("pods") {
                return Ok(Some(entry.path()));
            }
            folders.extend(kind.is_dir().then(|| entry.path()));
        }
    }
    Ok(None)
}

/// Makes `path` a link to `D/kubelet`. Returns what is in the way, if anything is.
fn link(path: &Path, directory: &Directory) -> io::Result<Option<String>> {
    let own = directory.kubelet();
    match observe(path, directory)? {
        Occupant::OwnLink => return Ok(None),
        Occupant::Other(what) => return Ok(Some(what)),
        Occupant::Nothing => {}
        Occupant::DriverLeftovers => {
            fs::create_dir_all(&own)?;
            for entry in fs::read_dir(path)? {
                // A running driver keeps its mount of a directory that moves. After a failure, as between
                // file systems, it finds the new one when it restarts.
                let entry = entry?;
                let _ = fs::rename(entry.path(), own.join(entry.file_name()));
            }
            fs::remove_dir_all(path)?;
        }
    }
    // A relative link also works in a container that has the machine's `/` at `/host`.
    let relative = path.parent().and_then(|parent| own.strip_prefix(parent).ok());
    symlink(relative.unwrap_or(&own), path).map(|()| None)
}

/// Creates the link again whenever it is deleted. The kubelet would create a directory there, and lose the volumes
/// that it puts into it at the next start.
async fn keep_link(path: PathBuf, directory: Directory) -> Result<()> {
    let watch = FileWatch::open()?;
    watch.add(path.parent().unwrap_or(&path))?;
    loop {
        if path.symlink_metadata().is_err() {
            link(&path, &directory)?;
        }
        watch.changed().await;
    }
}

/// Whether `/var/lib/kubelet` leads to this cluster. For a data directory other than the default, the user
/// creates the link.
pub(crate) fn is_linked(directory: &Directory) -> bool {
    let path = Path::new(UPSTREAM_ROOT);
    path.is_symlink() && observe(path, directory).is_ok_and(|found| found == Occupant::OwnLink)
}

/// Sets the kubelet's root directory. Its sandboxes have the same owner with and without the link.
pub fn configure(config: &mut kubelet::Config, directory: &Directory) {
    config.root_dir = if is_linked(directory) { UPSTREAM_ROOT.into() } else { directory.kubelet() };
    config.sandbox_owner = Some(directory.kubelet());
}

/// Sets up the link and mount propagation. Call it before the kubelet starts.
pub fn prepare(directory: &Directory, tasks: &Tasks) {
    let (problems, own) = (Problems::of(directory), directory.kubelet());
    if directory.is_default() {
        let warn = |why: String, remedy: &str| {
            let message = format!("CSI drivers and device plugins do not find this node's kubelet: {why}");
            let remedy =
                format!("{remedy}; or give the drivers {} as the kubelet's directory", own.display());
            problems.report(&Problem::warning(UPSTREAM_ROOT, message, remedy));
        };
        match link(Path::new(UPSTREAM_ROOT), directory) {
            Ok(None) if Path::new(TRACE_OF_K3S).exists() => {
                let kept = keep_link(UPSTREAM_ROOT.into(), directory.clone());
                tasks.job("kubelet-link", async {
                    if let Err(error) = kept.await {
                        tracing::warn!("keeping the link {UPSTREAM_ROOT}: {error:#}");
                    }
                });
            }
            Ok(None) => {}
            Ok(Some(what)) => warn(
                format!("the path {what}, and may belong to another kubelet"),
                "if no other kubelet or cluster uses it, move it away and restart Corten",
            ),
            Err(error) => {
                warn(format!("creating the link: {error}"), "make /var/lib writable and restart Corten")
            }
        }
    }
    if let Err(error) = mounts::make_shared(&own) {
        let message = format!("the mounts of CSI drivers do not reach pods: {error:#}");
        let remedy = "run `mount --make-rshared /` and restart Corten";
        problems.report(&Problem::warning("mount propagation", message, remedy));
    }
}

/// Undoes [`prepare`], after the pods' volumes are unmounted.
pub fn remove(directory: &Directory) -> Result<()> {
    mounts::remove_self_bind(&directory.kubelet())?;
    if directory.is_default() { remove_link(directory) } else { Ok(()) }
}

/// Removes the link to this cluster, also one that the user has created.
pub(crate) fn remove_link(directory: &Directory) -> Result<()> {
    if is_linked(directory) {
        fs::remove_file(UPSTREAM_ROOT).with_context(|| format!("removing the link {UPSTREAM_ROOT}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    /// A name that ends in `/` is a directory, one in `.sock` a socket, and `NAME>TARGET` a link.
    fn create(base: &Path, entry: &str) {
        let (name, target) = entry.split_once('>').unwrap_or((entry, ""));
        let path = base.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        match name {
            _ if !target.is_empty() => symlink(target, path).unwrap(),
            _ if name.ends_with('/') => fs::create_dir(path).unwrap(),
            _ if name.ends_with(".sock") => drop(UnixListener::bind(path).unwrap()),
            _ => fs::write(path, "").unwrap(),
        }
    }

    #[tokio::test]
    async fn a_deleted_link_is_created_again() {
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("kubelet");
        let directory = Directory::new(&base.path().join("corten")).unwrap();
        let mut kept = std::pin::pin!(keep_link(path.clone(), directory));
        for _ in 0..3 {
            while !path.is_symlink() {
                let ended = tokio::time::timeout(std::time::Duration::from_millis(10), &mut kept).await;
                assert!(ended.is_err(), "{ended:?}");
            }
            assert_eq!(fs::read_link(&path).unwrap(), Path::new("corten/kubelet"));
            fs::remove_file(&path).unwrap();
        }
    }

    #[test]
    fn the_path_is_taken_only_if_nothing_is_lost() {
        for (entries, obstacle) in [
            ("", None),
            ("kubelet/", None),
            ("kubelet>corten/kubelet", None),
            ("kubelet/pods/ kubelet/plugins/d/csi.sock", None),
            ("kubelet", Some("is a file")),
            ("kubelet>other/kubelet", Some("is a link to")),
            ("kubelet>corten/pki", Some("is a link to")),
            ("kubelet/config.yaml", Some("holds")),
            ("kubelet/pods/1/", Some("holds")),
            ("kubelet/plugins/d/data", Some("holds")),
            ("kubelet/device-plugins/kubelet.sock", Some("holds")),
            ("kubelet/pods/ corten/kubelet>../kubelet", Some("is where")),
        ] {
            let base = tempfile::tempdir().unwrap();
            let (base, entries) = (base.path(), entries.split_whitespace());
            let (path, directory) = (base.join("kubelet"), Directory::new(&base.join("corten")).unwrap());
            fs::create_dir(&directory.root).unwrap();
            entries.clone().for_each(|entry| create(base, entry));
            // Twice, as at two starts.
            for _ in 0..2 {
                match (link(&path, &directory).unwrap(), obstacle) {
                    (None, None) => assert_eq!(fs::read_link(&path).unwrap(), Path::new("corten/kubelet")),
                    (Some(found), Some(expect)) => assert!(found.starts_with(expect), "{found}"),
                    (found, _) => panic!("{entries:?}: {found:?}"),
                }
            }
            for name in entries.filter_map(|entry| entry.split('>').next()) {
                assert!(base.join(name).symlink_metadata().is_ok(), "{name} is gone");
            }
        }
    }
}
