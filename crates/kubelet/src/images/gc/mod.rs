//! Image garbage collection: removes unused images when their file system fills up.
//!
//! **Invariant.** An image is never removed while a container uses it (running or dead), while a non-terminal
//! pod on the node names it, or if the runtime pins it or needs it for sandboxes. If that cannot be
//! determined, no image is removed.
//!
//! Under `corten up` and `corten join`, only images recorded as pulled by this kubelet are collected (see
//! `images::origins`).

pub mod plan;
pub mod uses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{Pod, PodStatus};
use ordered::CollectOrdered;
use tasks::Finished;
use tokio::time::Instant;

use super::origins::Origins;
use crate::context::Context;
use crate::images::with_default_tag;
use crate::pod::spec;
use crate::pods::Pods;
use plan::{UnusedImage, is_named};

const PERIOD: Duration = Duration::from_secs(300);

/// Runs until `shutdown`. It collects at once, so it must not be started before all pods are known.
pub async fn run(context: Arc<Context>, pods: Pods) -> Finished {
    let policy = context.config.image_gc;
    context.images.settle().await;
    // This is how upstream disables image garbage collection.
    if policy.high_percent == 100 && policy.max_age.is_zero() {
        return Finished;
    }
    let mut has_failed = false;
    loop {
        let outcome = once(&context, &pods).await;
        if let Err(error) = &outcome {
            tracing::warn!("image garbage collection failed: {error}");
            if has_failed {
                context.events.node(true, "ImageGCFailed", error);
            }
        }
        has_failed = outcome.is_err();
        tokio::time::sleep(PERIOD).await;
    }
}

/// Removes all collectable images, regardless of free space.
pub async fn reclaim(context: &Context, pods: &Pods) {
    if let Err(error) = free(context, pods, u64::MAX).await {
        tracing::warn!("removing unused images: {error}");
    }
}

async fn once(context: &Context, pods: &Pods) -> Result<(), String> {
    context.images.settle().await;
    let mountpoint = context.runtime.image_fs().await?;
    let disk = linux::mount::usage(&mountpoint).map_err(|e| e.chain())?;
    let bytes_to_free = context.config.image_gc.bytes_to_free(disk.capacity, disk.available);
    let freed = free(context, pods, bytes_to_free).await?;
    if disk.capacity == 0 {
        let message = "invalid capacity 0 on image filesystem";
        context.events.node(true, "InvalidDiskCapacity", message);
        return Err(message.into());
    }
    if freed < bytes_to_free {
        let message = format!(
            "The file system of {} is nearly full: {bytes_to_free} bytes must be freed, but removing unused \
             images freed only {freed}",
            mountpoint.display()
        );
        context.events.node(true, "FreeDiskSpaceFailed", &message);
        return Err(message);
    }
    Ok(())
}

/// Returns the number of bytes freed, as the runtime counts them.
async fn free(context: &Context, pods: &Pods, bytes_to_free: u64) -> Result<u64, String> {
    let (uses, begun) = (&context.images.uses, Instant::now());
    let doomed = plan::plan(&context.config.image_gc, unused(context, pods).await?, bytes_to_free);
    let (mut freed, mut failure) = (0_u64, None);
    for image in doomed {
        // A pod has started to use the image meanwhile.
        if uses.is_used_since(&image.id, begun) {
            continue;
        }
        tracing::info!(image = image.id, bytes = image.size, "removing an unused image");
        match context.runtime.client.remove_image(&image.id).await {
            Ok(()) => {
                context.images.access.forget(&image.id, || uses.is_used_since(&image.id, begun));
                freed = freed.saturating_add(image.size);
            }
            Err(error) => {
                // Other images are tried first next time.
                uses.touch(&image.id);
                failure = Some(format!("removing {}: {error}", image.id));
            }
        }
    }
    failure.map_or(Ok(freed), Err)
}

/// The images that can be collected.
async fn unused(context: &Context, pods: &Pods) -> Result<Vec<UnusedImage>, String> {
    let (config, uses) = (&context.config, &context.images.uses);
    let origins =
        Origins::read(&config.root_dir).map_err(|e| format!("reading the image pull records: {e}"))?;
    let listed = Instant::now();
    let mut images = context.runtime.client.list_images().await.map_err(|e| e.to_string())?;
    for id in origins.gone(&images) {
        context.images.access.forget(id, || uses.is_used_since(id, listed));
    }
    uses.prune(&images, listed);
    images.retain(|image| !image.pinned && (!config.image_gc.only_pulled || origins.can_be_pulled(image)));
    if images.is_empty() {
        return Ok(Vec::new());
    }
    let needed = needed(&context.runtime.client, pods).await.map_err(|e| e.to_string())?;
    let mut out = Vec::new();
    for image in images {
        if is_named(&image, &needed) {
            uses.touch(&image.id);
        } else {
            out.push(uses.unused(image));
        }
    }
    Ok(out)
}

/// IDs and names of the images that are in use.
async fn needed(client: &cri::Client, pods: &Pods) -> Result<BTreeSet<String>, cri::Error> {
    let mut out = BTreeSet::new();
    for container in client.list_containers(None).await? {
        // The tag of an image volume may point to another image since it was mounted.
        match client.container_status(&container.id).await {
            Ok(status) => out.extend(status.mounts.into_iter().filter_map(|m| m.image).map(|i| i.image)),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
        out.extend([container.image_ref, container.image_id, container.image.unwrap_or_default().image]);
    }
    let mut names: BTreeSet<String> = sandbox_image(&client.info().await?).into_iter().collect_set();
    for handle in pods.list() {
        names.extend(named_by(&handle.pod(), &handle.status()));
    }
    // Only the runtime knows what a short name stands for.
    for name in names {
        match client.image_status(&name).await {
            Ok(found) => out.extend(found.map(|image| image.id)),
            // The runtime rejected the name as invalid. One such pod must not block all garbage collection.
            Err(error @ cri::Error::Call { .. }) if !error.is_unavailable() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(out)
}

/// The images of a pod's containers and volumes. A terminal pod needs none: an evicted pod stays in the API,
/// and its images may be what filled the disk.
fn named_by(pod: &Pod, status: &PodStatus) -> Vec<String> {
    if spec::is_terminal(status.phase.as_deref()) {
        return Vec::new();
    }
    let of = spec::spec(pod);
    let containers = of.containers.iter().chain(spec::init_containers(pod)).map(|c| c.image.as_deref());
    let ephemeral = of.ephemeral_containers.iter().flatten().map(|c| c.image.as_deref());
    let volumes = of.volumes.iter().flatten().map(|v| v.image.as_ref()?.reference.as_deref());
    containers.chain(ephemeral).chain(volumes).filter_map(|name| with_default_tag(name?).ok()).collect()
}

/// The pause image. Older versions of containerd do not pin it, but report it in their configuration.
fn sandbox_image(info: &BTreeMap<String, String>) -> Option<String> {
    let config: tree::Value = serde_json::from_str(info.get("config")?).ok()?;
    config["sandboxImage"].as_str().filter(|name| !name.is_empty()).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    #[test]
    fn what_pods_and_sandboxes_need() {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {}, "spec": {
            "containers": [{"name": "a", "image": "a"}, {"name": "bad", "image": "no name"}],
            "initContainers": [{"name": "b", "image": "b:1"}],
            "ephemeralContainers": [{"name": "c", "image": "c:1"}],
            "volumes": [{"name": "e", "emptyDir": {}}, {"name": "d", "image": {"reference": "d:1"}}]}});
        let pod: Pod = tree::from_value(pod).expect("a pod");
        assert_eq!(named_by(&pod, &PodStatus::default()), ["a:latest", "b:1", "c:1", "d:1"]);
        let evicted = PodStatus { phase: Some("Failed".into()), ..PodStatus::default() };
        assert!(named_by(&pod, &evicted).is_empty());

        let image_of =
            |config: &str| sandbox_image(&BTreeMap::from([("config".to_owned(), config.to_owned())]));
        assert_eq!(image_of(r#"{"sandboxImage":"pause:3"}"#).as_deref(), Some("pause:3"));
        assert_eq!((image_of("{}"), image_of("odd")), (None, None));
    }
}
