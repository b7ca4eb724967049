//! Upgrades what every node runs: the kubelet, and the add-ons' containers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::coordination::v1::Lease;
use api::core::v1::Pod;
use cri::v1::{Container, ContainerState};
use oci::components::{ADD_ONS, LOCAL_REPOSITORY, POD_NETWORK, add_on};

use super::Plan;
use crate::config::BUILD_MARK;
use crate::host::wait_for;
use crate::kubelet;
use crate::objects::SYSTEM;

const STOP_GRACE: Duration = Duration::from_secs(10);

/// `backup` is a directory for the kubelet's configuration, if that changes.
pub async fn upgrade(plan: &Plan<'_>, backup: &str) -> Result<()> {
    upgrade_kubelet(plan, backup).await?;
    println!("[addons] Importing the add-ons' image");
    let names = plan.runtime.add_on_names(&plan.cluster, plan.machine.control_plane.is_none()).await?;
    plan.runtime.import(plan.host, &names).await?;
    restart_add_ons(plan, names.contains(&plan.cluster.proxy_image())).await?;
    remove_old_images(plan).await
}

/// Upstream leaves the restart to the user, whose package manager installs another kubelet. Here it is this program.
async fn upgrade_kubelet(plan: &Plan<'_>, backup: &str) -> Result<()> {
    let (host, change) = (plan.host, &plan.changes.kubelet);
    if change.is_change() {
        println!("[kubelet-config] Writing the cluster's configuration; the old one is in {backup}");
        host.write(&format!("{backup}/kubelet-config.yaml"), &change.old, 0o600)?;
        host.write(&change.path, &change.new, 0o644)?;
    }
    if !kubelet::is_managed(host) {
        println!("[kubelet] kubeadm has not started this kubelet: restart it yourself");
        return Ok(());
    }
    println!("[kubelet] Restarting the kubelet; containers keep running");
    let Err(error) = restart_kubelet(plan).await else { return Ok(()) };
    let error = error.context(format!("the kubelet did not start; see {}", kubelet::log_name(host)));
    if !change.is_change() {
        return Err(error);
    }
    host.write(&change.path, &change.old, 0o644)?;
    restart_kubelet(plan)
        .await
        .with_context(|| format!("{error:#}; nor does it start with its old configuration"))?;
    Err(error.context(
        "the kubelet has its old configuration again: correct the ConfigMap kube-system/kubelet-config",
    ))
}

/// Returns when the new process has renewed its Lease.
async fn restart_kubelet(plan: &Plan<'_>) -> Result<()> {
    kubelet::stop(plan.host).await?;
    let stopped = plan.host.clock.now();
    let heartbeat = wait_for("the kubelet's heartbeat", async || {
        let lease: Lease = plan.client.get("kube-node-lease", &plan.machine.name).await?;
        ensure!(
            lease.spec.and_then(|spec| spec.renew_time).is_some_and(|time| time.0 > stopped),
            "there is none"
        );
        Ok(())
    });
    kubelet::run_then(plan.host, &plan.machine.kubelet_flags, heartbeat).await
}

/// Stops their containers one at a time. The kubelet starts each again, from the image that now has its name.
async fn restart_add_ons(plan: &Plan<'_>, has_own_proxy: bool) -> Result<()> {
    let client = &plan.runtime.client;
    let image = client.image_status(&add_on(POD_NETWORK)).await?.context("the imported image is missing")?.id;
    let containers = client.list_containers(None).await?;
    for container in containers.iter().filter(|it| it.state() == ContainerState::ContainerRunning) {
        let (name, pod) = (label(container, "container.name"), label(container, "pod.name"));
        let is_add_on = label(container, "pod.namespace") == SYSTEM && ADD_ONS.contains(&name);
        if !is_add_on || container.image_ref == image || (name == "kube-proxy" && !has_own_proxy) {
            continue;
        }
        println!("[addons] Restarting {pod}");
        let was_ready = ready_container(plan, pod).await.is_ok();
        client.stop_container(&container.id, STOP_GRACE).await.with_context(|| format!("stopping {pod}"))?;
        let is_replaced = async || {
            // Its controller may be replacing the pod.
            if plan.client.get::<Pod>(SYSTEM, pod).await.is_err_and(|error| error.is_not_found()) {
                return Ok(());
            }
            ensure!(!ready_container(plan, pod).await?.ends_with(&container.id), "it has not restarted");
            anyhow::Ok(())
        };
        if was_ready {
            wait_for(pod, is_replaced).await?;
        }
    }
    Ok(())
}

/// The ID of an add-on's container, if that is ready.
async fn ready_container(plan: &Plan<'_>, pod: &str) -> Result<String> {
    let statuses = plan.client.get::<Pod>(SYSTEM, pod).await?.status.and_then(|it| it.container_statuses);
    let ready = statuses.into_iter().flatten().find(|it| it.ready && ADD_ONS.contains(&it.name.as_str()));
    ready.and_then(|status| status.container_id).context("it is not ready")
}

fn label<'a>(container: &'a Container, name: &str) -> &'a str {
    container.labels.get(&format!("io.kubernetes.{name}")).map_or("", String::as_str)
}

/// Keeps the builds that the old and the new manifests name, since the kubelet collects no imported image.
async fn remove_old_images(plan: &Plan<'_>) -> Result<()> {
    let (client, manifests) = (&plan.runtime.client, &plan.changes.manifests);
    // A repeated run must not remove the build before this one.
    if !manifests.is_empty() && !manifests.iter().any(|change| change.is_change()) {
        return Ok(());
    }
    let containers = client.list_containers(None).await?;
    let is_old = |name: &String| {
        name.starts_with(LOCAL_REPOSITORY)
            && (name.contains(BUILD_MARK) || name.ends_with(super::add_on_images::VERSIONED_TAG))
            && !manifests.iter().any(|change| change.old.contains(name) || change.new.contains(name))
    };
    for image in client.list_images().await? {
        let is_used = containers.iter().any(|container| container.image_ref == image.id);
        if !is_used && !image.repo_tags.is_empty() && image.repo_tags.iter().all(is_old) {
            client
                .remove_image(&image.id)
                .await
                .with_context(|| format!("removing the image {}", image.repo_tags[0]))?;
        }
    }
    Ok(())
}
