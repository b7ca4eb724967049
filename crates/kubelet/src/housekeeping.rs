//! Cleans up orphaned pods, which were deleted while no kubelet ran, with their directories and cgroups.
//! Upstream's counterpart is `HandlePodCleanups`.
//!
//! **Invariant.** Only what this kubelet created is touched: sandboxes that name it as their owner,
//! directories below its root directory, and cgroups below its cgroup root.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use ordered::CollectOrdered;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::context::Context;
use crate::pods::Pods;
use crate::volumes::release;

const PERIOD: Duration = Duration::from_secs(60);
/// The grace period for the containers of an orphaned pod, as upstream.
const GRACE: Duration = Duration::from_secs(2);

/// The tasks that remove orphans' directories, by pod UID. A driver or an NFS server that hangs holds up only
/// its own.
type Removals = BTreeMap<String, AbortOnDropHandle<()>>;

/// Runs from `manifests_listed`  on. It must not be started before the pod informer has synced.
pub async fn run(context: Arc<Context>, pods: Pods, manifests_listed: CancellationToken) {
    manifests_listed.cancelled().await;
    let mut removals = Removals::new();
    loop {
        once(&context, &pods, &mut removals).await;
        tokio::time::sleep(PERIOD).await;
    }
}

async fn once(context: &Arc<Context>, pods: &Pods, removals: &mut Removals) {
    let overview = match context.runtime.overview().await {
        Ok(overview) => overview,
        Err(error) => {
            tracing::debug!("listing pods for orphan cleanup: {error}");
            return;
        }
    };
    let known: BTreeSet<String> = pods.uids().into_iter().collect_set();
    // Removal takes time, and new pods can arrive meanwhile. A pod gets its worker before anything is created
    // for it.
    let claimed = |uid: &str| known.contains(uid) || pods.get(uid).is_some();
    let owner = context.owner();
    let client = &context.runtime.client;
    let mut alive: BTreeSet<&String> = BTreeSet::new();
    for (uid, pod) in &overview {
        if claimed(uid) {
            continue;
        }
        if pod.owner != owner {
            alive.insert(uid);
            continue;
        }
        tracing::info!(pod = pod.name, namespace = pod.namespace, uid, "removing an orphaned pod");
        // A container that fails to stop here is killed with its sandbox.
        join_all(pod.containers.keys().map(|id| client.stop_container(id, GRACE))).await;
        for id in pod.sandboxes.keys() {
            // Removing a sandbox removes its containers.
            let removed = match client.stop_pod_sandbox(id).await {
                Ok(()) => client.remove_pod_sandbox(id).await,
                Err(error) => Err(error),
            };
            if let Err(error) = removed {
                tracing::warn!(sandbox = id, "removing a sandbox: {error}");
                alive.insert(uid);
            }
        }
    }
    let orphan = |uid: &str| !claimed(uid) && !alive.contains(&uid.to_owned());
    context.devices.release_orphans(orphan);
    if let Err(error) = context.release_assignments(orphan) {
        tracing::warn!("releasing the CPUs and the memory of pods that are gone: {error}");
    }
    removals.retain(|_, task| !task.is_finished());
    let entries = std::fs::read_dir(context.config.root_dir.join("pods")).into_iter().flatten().flatten();
    for uid in entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).filter(|uid| orphan(uid))
    {
        let removal = remove_directories(context.clone(), pods.clone(), uid.clone());
        removals.entry(uid).or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(removal.boxed())));
    }
    if let Some(links) = &context.config.container_logs_dir {
        dangling(links, &context.config.pod_logs_dir);
    }
    groups(context, pods, &alive).await;
}

async fn remove_directories(context: Arc<Context>, pods: Pods, uid: String) {
    // A static pod can come back with the same UID.
    let check_orphan = || pods.get(&uid).map_or(Ok(()), |_| Err("the pod is back".to_owned()));
    let removed = async {
        let turn = Arc::default();
        check_orphan()?;
        release::all(&context, &uid, &turn, PERIOD * 10).await?;
        check_orphan()?;
        release::teardown(&turn, context.pod_dir(&uid)).await
    };
    if let Err(error) = removed.await {
        tracing::warn!(uid, "removing a pod's directory: {error}");
        return;
    }
    let Ok(logs) = std::fs::read_dir(&context.config.pod_logs_dir) else { return };
    for log in logs.flatten().filter(|l| l.file_name().to_string_lossy().ends_with(&format!("_{uid}"))) {
        let _ = std::fs::remove_dir_all(log.path());
    }
    if let Some(links) = &context.config.container_logs_dir {
        dangling(links, &context.config.pod_logs_dir);
    }
}

/// Removes the legacy log symlinks whose targets below `logs` are gone.
fn dangling(links: &Path, logs: &Path) {
    let Ok(entries) = std::fs::read_dir(links) else { return };
    for entry in entries.flatten() {
        let link = entry.path();
        let Ok(target) = std::fs::read_link(&link) else { continue };
        let ours = target.starts_with(logs) && link.extension().is_some_and(|end| end == "log");
        // During a rotation, a log briefly has only rotated files.
        if ours && !target.exists() && cri::log_files::older(&target).is_empty() {
            let _ = std::fs::remove_file(&link);
        }
    }
}

/// Removes orphaned pod cgroups. `alive` lists the pods without a worker that still have sandboxes.
async fn groups(context: &Context, pods: &Pods, alive: &BTreeSet<&String>) {
    let manager = &context.cgroups;
    let Some(files) = manager.files() else { return };
    if manager.confirm_driver(&context.runtime.client).await.is_err() {
        return;
    }
    let tree = manager.tree();
    for class in tree.classes() {
        for name in files.children(&class).unwrap_or_default() {
            let Some(escaped) = tree.escaped_uid_in(&name) else { continue };
            let is_owner = |uid: &str| tree.escaped_uid(uid) == escaped;
            if pods.uids().iter().any(|uid| is_owner(uid)) || alive.iter().any(|uid| is_owner(uid)) {
                continue;
            }
            let group = format!("{class}/{name}");
            if let Err(error) = manager.remove(&group).await {
                tracing::debug!(group, "removing a cgroup: {error}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_without_logs() {
        let temporary = tempfile::tempdir().expect("tempdir");
        let (links, logs) = (temporary.path().join("containers"), temporary.path().join("pods"));
        std::fs::create_dir_all(&links).expect("links");
        std::fs::create_dir_all(logs.join("a")).expect("logs");
        std::fs::write(logs.join("a/0.log"), "").expect("log");
        let link = |name: &str, to: std::path::PathBuf| {
            std::os::unix::fs::symlink(to, links.join(name)).expect("link");
        };
        link("stays.log", logs.join("a/0.log"));
        std::fs::write(logs.join("a/1.log.20240101-120000"), "").expect("log");
        link("turning.log", logs.join("a/1.log"));
        link("gone.log", logs.join("b/0.log"));
        link("odd", logs.join("b/0.log"));
        link("foreign.log", temporary.path().join("elsewhere/0.log"));
        dangling(&links, &logs);
        let mut left: Vec<_> =
            std::fs::read_dir(&links).expect("links").flatten().map(|e| e.file_name()).collect();
        left.sort();
        assert_eq!(left, ["foreign.log", "odd", "stays.log", "turning.log"]);
    }
}
