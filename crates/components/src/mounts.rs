//! The mounts in a kubelet's root directory: their propagation, and their removal.
//!
//! A CSI driver mounts volumes inside its container. They reach the machine only if the root directory is on
//! a shared mount, which systemd arranges and other init systems do not.
//!
//! **Invariant.** A mount that is in the directory stays visible there, and exists once.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use linux::mount::{self, Bind, Mount, Propagation};
use ordered::StableSort;

/// How long an unmount may take. That of a network file system waits for its server.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq)]
enum Plan {
    Nothing,
    /// The directory is a mount of its own.
    Share,
    /// Bind the directory onto itself, as upstream does. That copies these mounts, and hides the originals.
    Bind(Vec<PathBuf>),
}

/// The visible mount that holds `path`.
fn containing<'a>(path: &Path, table: &'a [Mount]) -> Option<&'a Mount> {
    let on_the_way = || table.iter().filter(|mount| path.starts_with(&mount.target));
    let is_top = |mount: &&Mount| !on_the_way().any(|other| other.id == mount.parent && other.id != mount.id);
    // As in the kernel's path walk, a mount nearer to `/` hides its deeper siblings.
    let child = |parent: &Mount| {
        let children = on_the_way().filter(|mount| mount.parent == parent.id && mount.id != parent.id);
        children.min_by_key(|mount| mount.target.components().count())
    };
    std::iter::successors(on_the_way().find(is_top), |parent| child(parent)).last()
}

fn plan(root: &Path, table: &[Mount]) -> Plan {
    match containing(root, table) {
        Some(mount) if mount.is_shared() => Plan::Nothing,
        Some(mount) if mount.target == root => Plan::Share,
        _ => {
            let below = table.iter().map(|mount| mount.target.clone()).filter(|path| path.starts_with(root));
            Plan::Bind(outermost(&below.collect::<Vec<_>>()))
        }
    }
}

/// The targets that are not below another. A target with stacked mounts is listed once for each.
fn outermost(targets: &[PathBuf]) -> Vec<PathBuf> {
    let all: std::collections::HashSet<&Path> = targets.iter().map(PathBuf::as_path).collect();
    targets
        .iter()
        .filter(|path| !path.ancestors().skip(1).any(|above| all.contains(above)))
        .cloned()
        .collect()
}

/// Creates the directory, and puts it on a shared mount. Nothing may mount there meanwhile.
pub fn make_shared(root: &Path) -> Result<()> {
    std::fs::create_dir_all(root).with_context(|| format!("creating {}", root.display()))?;
    let root = &root.canonicalize()?;
    match plan(root, &mount::list_mounts()?) {
        Plan::Nothing => {}
        Plan::Share => mount::set_propagation(root, Propagation::Shared, true)?,
        Plan::Bind(originals) => {
            // Afterwards, only this descriptor leads to the originals. They would keep the directories of
            // deleted pods from being removed.
            let hidden = File::open(root)?;
            mount::bind(root, root, Bind { recursive: true, ..Bind::default() })?;
            for original in originals {
                let path = Path::new("/proc/self/fd").join(hidden.as_raw_fd().to_string());
                let path = path.join(original.strip_prefix(root)?);
                // Otherwise the removal of a nested mount could propagate to its copy.
                mount::set_propagation(&path, Propagation::Private, true)?;
                mount::unmount_lazily(&path)?;
            }
            mount::set_propagation(root, Propagation::Shared, true)?;
        }
    }
    Ok(())
}

/// Whether `root` is bound onto itself, with nothing mounted below. A disk of the user's that is mounted there
/// would go with it.
fn is_unused_self_bind(root: &Path, table: &[Mount]) -> bool {
    let Some(top) = containing(root, table).filter(|mount| mount.target == root) else { return false };
    let shows_the_same = |parent: &Mount| {
        let rest = root.strip_prefix(&parent.target);
        parent.device == top.device && rest.is_ok_and(|rest| parent.root.join(rest) == top.root)
    };
    table.iter().any(|mount| mount.id == top.parent && mount.id != top.id && shows_the_same(mount))
        && !table.iter().any(|mount| mount.parent == top.id)
}

/// Removes the mount that [`make_shared`] has added, once the pods' mounts are gone.
pub fn remove_self_bind(root: &Path) -> Result<()> {
    let Ok(root) = root.canonicalize() else { return Ok(()) };
    if is_unused_self_bind(&root, &mount::list_mounts()?) {
        // A shell may have its working directory there.
        mount::unmount_lazily(&root)?;
    }
    Ok(())
}

/// Unmounts `targets`, which are ordered deepest first. A mount that is busy, or whose server does not respond,
/// is detached: its files can no longer be reached, and the kernel finishes the unmount later.
pub fn unmount_or_detach(targets: &[PathBuf]) -> Result<()> {
    let tree = |top: &Path| Vec::from_iter(targets.iter().filter(|path| path.starts_with(top)).cloned());
    let mut tops = outermost(targets);
    tops.stable_sort();
    tops.dedup();
    in_parallel(tops.iter().map(|top| tree(top)), |tree| mount::unmount_all(&tree));

    let remaining = || -> Result<Vec<PathBuf>> {
        let table = mount::list_mounts()?;
        let is_mounted = |top: &&PathBuf| containing(top, &table).is_some_and(|mount| mount.target == **top);
        Ok(tops.iter().filter(is_mounted).cloned().collect())
    };
    let stuck = remaining()?;
    for top in &stuck {
        eprintln!("warning: {} is busy or does not respond, and is detached", top.display());
    }
    in_parallel(stuck.iter().map(|top| (top.clone(), tree(top))), |(top, tree)| {
        tree.iter().filter(|path| **path == top).try_for_each(|path| mount::unmount_lazily(path))
    });
    match remaining()?.first() {
        Some(top) => bail!("{} cannot be unmounted; see `fuser -vm` and the kernel's log", top.display()),
        None => Ok(()),
    }
}

/// Gives each input a thread, which is abandoned after [`UNMOUNT_TIMEOUT`]. The mount table shows the result.
fn in_parallel<T: Send + 'static>(inputs: impl Iterator<Item = T>, work: fn(T) -> linux::Result<()>) {
    let (sender, results) = mpsc::channel();
    for input in inputs {
        let sender = sender.clone();
        #[expect(clippy::disallowed_methods, reason = "one call, whose caller gives up after a timeout")]
        if let Err(error) = std::thread::Builder::new().spawn(move || sender.send(work(input)).is_ok()) {
            tracing::warn!("starting a thread for an unmount: {error}");
        }
    }
    drop(sender);
    let deadline = Instant::now() + UNMOUNT_TIMEOUT;
    while let Ok(result) = results.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        if let Err(error) = result {
            tracing::debug!("{}", error.chain());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each entry is `ID PARENT DEVICE ROOT TARGET [PROPAGATION]`.
    fn table(entries: &str) -> Vec<Mount> {
        let line = |entry: &str| {
            let words: Vec<&str> = entry.split_whitespace().collect();
            let (mount, propagation) = words.split_at(5);
            [mount, &["rw"], propagation, &["- ext4 disk rw\n"]].concat().join(" ")
        };
        mount::parse(&entries.split(',').map(line).collect::<String>())
    }

    #[test]
    fn what_makes_a_directory_shared() {
        let bind = |paths: &[&str]| Plan::Bind(paths.iter().map(PathBuf::from).collect());
        for (entries, expect) in [
            ("2 1 8:1 / / shared:1", Plan::Nothing),
            ("2 2 0:1 / / shared:1", Plan::Nothing),
            ("2 1 8:1 / /", bind(&[])),
            ("2 1 8:1 / / master:1", bind(&[])),
            ("2 1 8:1 / / shared:1, 3 2 8:2 / /d", bind(&[])),
            ("2 1 8:1 / /, 3 2 8:2 / /d/kk shared:1", bind(&[])),
            // As after an earlier start.
            ("2 1 8:1 / /, 3 2 8:1 /d/k /d/k shared:1", Plan::Nothing),
            ("2 1 8:1 / /, 3 2 8:2 / /d/k", Plan::Share),
            ("2 1 8:1 / /, 3 2 8:2 / /d/k shared:1, 4 3 8:3 / /d/k", Plan::Share),
            // The second is hidden by the third.
            ("2 1 8:1 / /, 3 2 8:2 / /d/k, 4 2 8:3 / /d shared:1", Plan::Nothing),
            (
                "2 1 8:1 / /, 3 2 0:5 / /d/k/a, 4 3 0:6 / /d/k/a/in, 5 2 0:7 / /d/k/b, 6 5 0:8 / /d/k/b",
                bind(&["/d/k/a", "/d/k/b", "/d/k/b"]),
            ),
        ] {
            assert_eq!(plan(Path::new("/d/k"), &table(entries)), expect, "{entries}");
        }
    }

    #[test]
    fn only_a_bind_onto_itself_is_removed() {
        for (entries, expect) in [
            ("2 1 8:1 / /", false),
            ("2 1 8:1 / /, 3 2 8:1 /d/k /d/k shared:1", true),
            ("2 1 8:1 / /, 3 2 8:2 /data /d, 4 3 8:2 /data/k /d/k", true),
            ("2 1 8:1 / /, 3 2 8:2 / /d/k", false),
            ("2 1 8:1 / /, 3 2 8:1 /elsewhere /d/k", false),
            ("2 1 8:1 / /, 3 2 8:1 /d/k /d/k, 4 3 8:2 / /d/k/pods", false),
        ] {
            assert_eq!(is_unused_self_bind(Path::new("/d/k"), &table(entries)), expect, "{entries}");
        }
    }
}
