//! Replaces a control plane's static pods one after the other, and puts the old ones back if one does not start.
//!
//! etcd's data is never put back: that would lose writes which clients have seen, and split a cluster of several
//! members. The snapshot is for the user.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::core::v1::Pod;
use cri::v1::{Container, ContainerState};

use super::Plan;
use super::changes::FileChange;
use crate::host::wait_for;
use crate::objects::SYSTEM;
use crate::{expiration, init, runtime};

const CONFIG_HASH: &str = "kubernetes.io/config.hash";
/// An API server that is stopping may accept a request and never respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A component has failed when it has exited this often.
const MAX_EXITS: u32 = 3;

/// `backup` is a directory that does not exist yet.
pub async fn upgrade(plan: &Plan<'_>, renews_certificates: bool, backup: &str) -> Result<()> {
    let (host, manifests) = (plan.host, &plan.changes.manifests);
    if manifests.iter().any(FileChange::is_change) {
        prepare_images(plan).await?;
        println!("[backup] Saving the manifests and a snapshot of etcd in {backup}");
        for change in manifests {
            host.write(&format!("{backup}/{}.yaml", change.component), &change.old, 0o600)?;
        }
        plan.own_member()?.save_snapshot(&host.path(backup).join("etcd.db")).await?;
    }
    if renews_certificates {
        println!("[certs] Renewing the certificates of administrators, and of the components that change");
        let changing = manifests.iter().filter(|change| change.is_change()).map(|change| change.component);
        expiration::renew_for(host, &Vec::from_iter(changing))?;
    }
    let mut replaced = Vec::new();
    for change in manifests {
        let before =
            wait_for(change.component, async || Ok(mirror_pod(plan, change.component).await?.hash)).await?;
        if change.is_change() {
            println!("[control-plane] Replacing {}", change.component);
            replaced.push((change, before.clone()));
        }
        let Err(error) = replace(plan, change, &before).await else { continue };
        eprintln!("[control-plane] {} did not start; putting the old manifests back", change.component);
        return Err(match roll_back(plan, &replaced).await {
            Ok(()) => error.context("the upgrade failed, and the manifests are as before"),
            Err(second) => error.context(format!(
                "the upgrade failed, and the old manifests do not work either ({second:#}); they and a snapshot of etcd are in {backup}"
            )),
        });
    }
    Ok(())
}

/// Before anything stops, since a registry may be unreachable or run in this cluster.
async fn prepare_images(plan: &Plan<'_>) -> Result<()> {
    let Plan { host, cluster, runtime, .. } = plan;
    if cluster.has_local_images() {
        println!("[images] Importing the components' image");
        return runtime.import(host, &runtime::static_pod_names(cluster)).await;
    }
    for image in plan.changes.manifests.iter().map(|change| cluster.image(change.component)) {
        if runtime.client.image_status(&image).await?.is_none() {
            println!("[images] Pulling {image}");
            let pulled = runtime.client.pull_image(&image, None, None).await;
            pulled.with_context(|| format!("nothing was changed, because {image} cannot be pulled"))?;
        }
    }
    Ok(())
}

/// Also waits for an unchanged manifest, which a run that was cut off may have written. `before` is the hash of
/// the pod that ran until now.
async fn replace(plan: &Plan<'_>, change: &FileChange, before: &str) -> Result<()> {
    let since = plan.host.clock.now().as_nanosecond();
    if change.is_change() {
        init::write_manifest_text(plan.host, change.component, &change.new)?;
    }
    let image = plan.cluster.image(change.component);
    let is_new = |pod: &MirrorPod| pod.image == image && (!change.is_change() || pod.hash != before);
    let outcome =
        wait_for(change.component, async || match last_words(plan, change.component, since).await {
            Some(log) => Ok(Err(log)),
            None => check_ready(plan, change.component, &is_new).await.map(Ok),
        });
    match outcome.await? {
        Ok(()) => Ok(()),
        Err(log) => bail!("{} has exited {MAX_EXITS} times: {log}", change.component),
    }
}

async fn roll_back(plan: &Plan<'_>, replaced: &[(&FileChange, String)]) -> Result<()> {
    for (change, _) in replaced {
        init::write_manifest_text(plan.host, change.component, &change.old)?;
    }
    for (change, hash) in replaced {
        wait_for(change.component, async || {
            check_ready(plan, change.component, |pod| pod.hash == *hash).await
        })
        .await?;
    }
    Ok(())
}

struct MirrorPod {
    hash: String,
    image: String,
    is_ready: bool,
}

async fn mirror_pod(plan: &Plan<'_>, component: &str) -> Result<MirrorPod> {
    let name = format!("{component}-{}", plan.machine.name);
    let pod: Pod = tokio::time::timeout(REQUEST_TIMEOUT, plan.client.get(SYSTEM, &name))
        .await
        .context("no response")??;
    let conditions = pod.status.and_then(|status| status.conditions).unwrap_or_default();
    Ok(MirrorPod {
        hash: pod.metadata.annotations.and_then(|mut all| all.remove(CONFIG_HASH)).unwrap_or_default(),
        image: pod.spec.and_then(|spec| spec.containers.into_iter().next()?.image).unwrap_or_default(),
        is_ready: conditions.iter().any(|it| it.type_ == "Ready" && it.status == "True"),
    })
}

async fn check_ready(
    plan: &Plan<'_>,
    component: &str,
    is_expected: impl Fn(&MirrorPod) -> bool,
) -> Result<()> {
    let pod = mirror_pod(plan, component).await?;
    ensure!(is_expected(&pod), "the kubelet has not replaced the pod");
    ensure!(pod.is_ready, "the pod is not ready");
    Ok(())
}

/// The last log lines of a component that keeps exiting. It asks the runtime, since the API may be down, and the
/// log goes with the pod.
async fn last_words(plan: &Plan<'_>, component: &str, since: i128) -> Option<String> {
    let (client, pod) = (&plan.runtime.client, format!("{component}-{}", plan.machine.name));
    let has_failed = |container: &Container| {
        container.labels.get("io.kubernetes.pod.name") == Some(&pod)
            && i128::from(container.created_at) > since
            && container.state() == ContainerState::ContainerExited
            && container.metadata.as_ref().is_some_and(|metadata| metadata.attempt + 1 >= MAX_EXITS)
    };
    let container = client.list_containers(None).await.ok()?.into_iter().find(has_failed)?;
    let log = std::fs::read(client.container_status(&container.id).await.ok()?.log_path).unwrap_or_default();
    // Each line begins with a time, a stream and a tag.
    let log = String::from_utf8_lossy(&log);
    let mut lines = Vec::from_iter(log.lines().rev().filter_map(|line| line.splitn(4, ' ').nth(3)).take(5));
    lines.reverse();
    Some(lines.join("\n"))
}
