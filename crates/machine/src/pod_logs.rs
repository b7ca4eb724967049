//! Where the logs of containers are stored: under `/var/log` for the default data directory, where log
//! collectors look, and under `D/logs/pods` otherwise.
//!
//! **Invariant.** In `/var/log`, only the logs of this node's pods are touched: those with a directory in
//! `D/kubelet/pods`.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::unistd::{AccessFlags, access};
use settings::Directory;
use settings::problems::{Problem, Problems};
use tasks::Tasks;

use crate::kubelet_root;

const SHARED: &str = "/var/log/pods";
const LINKS: &str = "/var/log/containers";
/// Where the kubelets of kubeadm and k3s keep their pods.
const OTHER_KUBELET: &str = "/var/lib/kubelet/pods";
const SUBJECT: &str = "container logs";

/// How often the previous log location is cleaned up, while pods that started there still run.
const SWEEP_PERIOD: Duration = Duration::from_secs(60);

fn private(directory: &Directory) -> PathBuf {
    directory.logs().join("pods")
}

/// Why the default data directory does not use `/var/log`.
fn obstacle(directory: &Directory) -> Option<Problem> {
    let warning = |why: String, remedy: String| {
        Some(Problem::warning(
            SUBJECT,
            format!("they are not under {SHARED}, where collectors look: {why}"),
            remedy,
        ))
    };
    // Upstream's kubelet deletes the logs of all pods that it does not know.
    if entries(Path::new(OTHER_KUBELET)).next().is_some() && !kubelet_root::is_linked(directory) {
        let remedy = format!("if that kubelet is gone, remove {OTHER_KUBELET} and restart Corten");
        return warning("another kubelet uses this machine, and would delete them".to_owned(), remedy);
    }
    let nearest = Path::new(SHARED).ancestors().find(|path| path.exists())?;
    let error = access(nearest, AccessFlags::W_OK).err()?;
    warning(format!("{}: {error}", nearest.display()), "make it writable and restart Corten".to_owned())
}

/// Sets the kubelet's log directories.
pub fn configure(config: &mut kubelet::Config, directory: &Directory) {
    (config.pod_logs_dir, config.container_logs_dir) =
        match directory.is_default() && obstacle(directory).is_none() {
            true => (SHARED.into(), Some(LINKS.into())),
            false => (private(directory), None),
        };
}

/// Moves the logs of existing pods to the location that the kubelet will use. Call it before the kubelet
/// starts.
pub fn prepare(directory: &Directory, tasks: &Tasks) {
    if !directory.is_default() {
        return;
    }
    let (problems, pods) = (Problems::of(directory), directory.kubelet().join("pods"));
    let (mut from, mut to) = (private(directory), PathBuf::from(SHARED));
    let obstacle = obstacle(directory);
    if let Some(problem) = &obstacle {
        problems.report(problem);
        std::mem::swap(&mut from, &mut to);
    }
    let is_own = |log: &PathBuf| obstacle.is_none() || has_pod(log, &pods) || leads_into(log, &to);
    let mut former: Vec<PathBuf> = entries(&from).filter(is_own).collect();
    sweep(&mut former, &pods);
    for log in &former {
        if let Err(error) = relocate(log, &to) {
            let message = format!("moving {} to {}: {error}", log.display(), to.display());
            problems.report(&Problem::warning(
                "old container logs",
                message,
                "delete the pod, so that it is recreated",
            ));
        }
    }
    if !former.is_empty() {
        tasks.job("old-pod-logs", async move {
            while !former.is_empty() {
                tokio::time::sleep(SWEEP_PERIOD).await;
                sweep(&mut former, &pods);
            }
        });
    }
}

/// Deletes this node's logs under `/var/log`. It must run while `D/kubelet` still exists.
pub fn purge(directory: &Directory) -> Result<()> {
    if !directory.is_default() {
        return Ok(());
    }
    remove_own(Path::new(SHARED), Path::new(LINKS), directory)
}

fn remove_own(shared: &Path, links: &Path, directory: &Directory) -> Result<()> {
    let (pods, private) = (directory.kubelet().join("pods"), private(directory));
    let logs: Vec<PathBuf> =
        entries(shared).filter(|log| has_pod(log, &pods) || leads_into(log, &private)).collect();
    let links = entries(links).filter(|link| logs.iter().any(|log| leads_into(link, log)));
    for path in links.chain(logs.iter().cloned()) {
        fs::remove_dir_all(&path).with_context(|| format!("removing {}", path.display()))?;
    }
    Ok(())
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Whether the pod of the log directory `NAMESPACE_NAME_UID` exists.
fn has_pod(log: &Path, pods: &Path) -> bool {
    let uid = log.file_name().and_then(|name| name.to_str()?.rsplit_once('_')).map(|(_, uid)| uid);
    uid.is_some_and(|uid| !uid.is_empty() && pods.join(uid).is_dir())
}

fn leads_into(link: &Path, folder: &Path) -> bool {
    fs::read_link(link).is_ok_and(|target| target.starts_with(folder))
}

/// Makes a pod's log directory appear in `folder`. The old path stays valid, because the container runtime
/// keeps it for each container that exists.
fn relocate(log: &Path, folder: &Path) -> io::Result<()> {
    let new = folder.join(log.file_name().unwrap_or_default());
    if log.is_symlink() {
        return Ok(());
    }
    fs::create_dir_all(folder)?;
    if new.is_symlink() {
        fs::remove_file(&new)?;
    }
    match fs::rename(log, &new) {
        Ok(()) => symlink(&new, log),
        // The runtime holds the files open, so they cannot be copied to another file system.
        Err(error) if error.kind() == ErrorKind::CrossesDevices => symlink(log, &new),
        Err(error) => Err(error),
    }
}

/// Removes the logs of deleted pods from the previous location. The kubelet cleans up the current one.
fn sweep(former: &mut Vec<PathBuf>, pods: &Path) {
    for log in former.extract_if(.., |log| !has_pod(log, pods)) {
        if let Err(error) = fs::remove_dir_all(&log) {
            tracing::debug!("removing {}: {error}", log.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn create(file: &Path) -> fs::File {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::File::create(file).unwrap()
    }

    #[test]
    fn an_open_log_is_found_at_both_places_until_its_pod_is_gone() {
        for other_file_system in [false, true] {
            let data = tempfile::tempdir().unwrap();
            let shared =
                tempfile::tempdir_in(if other_file_system { Path::new("/dev/shm") } else { data.path() });
            let (shared, pods) = (shared.unwrap(), data.path().join("pods"));
            let (old, new) = (data.path().join("logs/ns_web_1"), shared.path().join("ns_web_1"));
            fs::create_dir_all(pods.join("1")).unwrap();
            let mut open = create(&old.join("c/0.log"));
            // Twice, as at two starts.
            relocate(&old, shared.path()).unwrap();
            relocate(&old, shared.path()).unwrap();
            open.write_all(b"line").unwrap();
            for place in [&old, &new] {
                assert_eq!(fs::read_to_string(place.join("c/0.log")).unwrap(), "line");
            }
            assert!(other_file_system || !new.is_symlink());

            let mut former = vec![old.clone()];
            sweep(&mut former, &pods);
            assert!(old.exists() && former.len() == 1);
            // As the kubelet does.
            fs::remove_dir(pods.join("1")).unwrap();
            fs::remove_dir_all(&new).unwrap();
            sweep(&mut former, &pods);
            assert!(old.symlink_metadata().is_err() && former.is_empty());
        }
    }

    #[test]
    fn a_purge_leaves_the_logs_of_another_kubelet() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(&temporary.path().join("d")).unwrap();
        let (shared, links) = (temporary.path().join("pods"), temporary.path().join("containers"));
        fs::create_dir_all(directory.kubelet().join("pods/1")).unwrap();
        fs::create_dir_all(&links).unwrap();
        for name in ["ns_ours_1", "ns_theirs_2"] {
            let log = shared.join(name).join("c/0.log");
            create(&log);
            symlink(&log, links.join(name)).unwrap();
        }
        remove_own(&shared, &links, &directory).unwrap();
        for folder in [shared, links] {
            assert_eq!(entries(&folder).collect::<Vec<_>>(), [folder.join("ns_theirs_2")]);
        }
    }
}
