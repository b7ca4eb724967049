//! The recycler for volumes with the `Recycle` policy. It runs a pod that deletes the volume's content, then
//! makes the volume available again.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::Read;
use api::core::v1::{self, PersistentVolume};
use api::meta::v1::DeleteOptions;
use client::{Key, Kind, key_of};
use kinds::volume_binding::{annotation, capacity};
use tokio::time::Instant;
use tree::json;

use super::{BY_CLAIM, Controller, EventRecord, Item, RETRY_DELAY, claim_of, is_terminated};
use crate::cached_pod::Pod;
use crate::context::{name, namespace};
use crate::error::ErrorContext;
use crate::{Error, Result, pods};

const NAMESPACE: &str = "default";
const PREFIX: &str = "recycler-for-";
/// The annotation of a recycler pod with the UID of the claim whose data it removes.
const RECYCLED_CLAIM_ANNOTATION: &str = "corten.dev/recycles-after";
const IMAGE: &str = "registry.k8s.io/build-image/debian-base:bookworm-v1.0.6";
const SCRUB: &str =
    "test -e /scrub && find /scrub -mindepth 1 -delete && test -z \"$(ls -A /scrub)\" || exit 1";

/// When recycler pods were last created, by volume and claim UID. A pod's end queues its volume, so without
/// this, one that fails at once would be recreated at once.
#[derive(Default)]
pub(super) struct RecyclerStarts(Mutex<HashMap<(String, String), Instant>>);

impl RecyclerStarts {
    /// Those within the last [`RETRY_DELAY`].
    fn recent(&self) -> MutexGuard<'_, HashMap<(String, String), Instant>> {
        let mut starts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        starts.retain(|_, at| at.elapsed() < RETRY_DELAY);
        starts
    }
}

/// The volume that a pod scrubs.
pub(super) fn volume_of(pod: &impl Kind) -> Option<&str> {
    name(pod).strip_prefix(PREFIX).filter(|_| namespace(pod) == NAMESPACE)
}

/// The deadline for scrubbing, in seconds. It grows with the volume's size, and is at least `least`.
fn deadline(volume: &PersistentVolume, least: i64) -> i64 {
    (capacity(volume).value() / (1 << 30) * 30).max(least)
}

fn claim_uid(volume: &PersistentVolume) -> &str {
    let of = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    of.and_then(|of| of.uid.as_deref()).unwrap_or_default()
}

/// Whether a pod with the recycler's name was created for something else, so that its success says nothing
/// about this volume.
fn is_left_over(pod: &Pod, volume: &PersistentVolume) -> bool {
    annotation(&pod.metadata, RECYCLED_CLAIM_ANNOTATION) != Some(claim_uid(volume))
}

/// The pod that scrubs a volume; `None` for volumes that cannot be scrubbed.
fn scrubber(volume: &PersistentVolume) -> Option<v1::Pod> {
    let spec = volume.spec.as_ref()?;
    let (source, least) = match (&spec.host_path, &spec.nfs) {
        (Some(source), _) => (json!({"name": "vol", "hostPath": {"path": source.path}}), 60),
        (_, Some(source)) => {
            (json!({"name": "vol", "nfs": {"path": source.path, "server": source.server}}), 300)
        }
        _ => return None,
    };
    let pod = json!({
        "metadata": {"name": format!("{PREFIX}{}", name(volume)), "namespace": NAMESPACE,
            "annotations": {RECYCLED_CLAIM_ANNOTATION: claim_uid(volume)}},
        "spec": {"activeDeadlineSeconds": deadline(volume, least), "restartPolicy": "Never", "volumes": [source],
            "containers": [{"name": "pv-recycler", "image": IMAGE, "command": ["/bin/sh"], "args": ["-c", SCRUB],
                "volumeMounts": [{"name": "vol", "mountPath": "/scrub"}]}]}});
    let mut pod = v1::Pod::read_exactly(&pod.to_string()).ok()?;
    // Upstream's pod may scrub the path on another node, and the next claim then gets the old data.
    if let Some(nodes) = spec.node_affinity.as_ref().and_then(|affinity| affinity.required.clone()) {
        let affinity =
            pod.spec.as_mut()?.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
        affinity.required_during_scheduling_ignored_during_execution = Some(nodes);
    }
    Some(pod)
}

impl Controller {
    /// Advances recycling by one step. The pod's events trigger the next.
    pub(super) async fn recycle(&self, volume: &Arc<PersistentVolume>) -> Result<()> {
        let claim = claim_of(volume).unwrap_or_default();
        // If a new claim has the same name, the pods use that claim's volume.
        if self.claims.get(&claim).is_none() {
            let users = self.pods.by_index(BY_CLAIM, &claim.to_string());
            let users: Vec<String> = users
                .iter()
                .filter(|pod| !is_terminated(pod))
                .map(|pod| key_of(&**pod).to_string())
                .collect();
            if !users.is_empty() {
                let message = format!("Volume is used by pods: {}", users.join(","));
                self.record_event(&**volume, EventRecord::normal("VolumeFailedRecycle", message));
                self.queue.add_after(Item::Volume(key_of(&**volume)), RETRY_DELAY);
                return Ok(());
            }
        }
        let Some(recycler) = scrubber(volume) else {
            let why = "No recycler plugin found for the volume!";
            return self.fail(volume, "VolumeFailedRecycle", why.into()).await;
        };
        let Some(pod) = self.pods.get(NAMESPACE, name(&recycler)) else {
            return self.start_scrubber(volume, &recycler).await;
        };
        let left_over = is_left_over(&pod, volume);
        if pod.metadata.deletion_timestamp.is_some() || !(left_over || pods::is_terminal(&pod)) {
            return Ok(());
        }
        let options =
            client::with_uid(DeleteOptions::default(), pod.metadata.uid.as_deref().unwrap_or_default());
        match self.client.delete::<Pod>(NAMESPACE, name(&*pod), &options).await {
            Err(error) if error.is_not_found() || error.is_conflict() => {}
            result => result.doing(|| format!("deleting the recycler of {}", name(&**volume)))?,
        }
        if left_over {
            return Ok(());
        }
        if pods::phase(&pod) == "Succeeded" {
            self.record_event(&**volume, EventRecord::normal("VolumeRecycled", "Volume recycled"));
            return self.unbind(volume).await;
        }
        let message = pod.status.as_ref().and_then(|status| status.message.clone()).filter(|m| !m.is_empty());
        let message = message.unwrap_or_else(|| "pod failed, pod.Status.Message unknown".into());
        let why = format!("Recycle failed: failed to recycle volume: {message}");
        self.fail(volume, "VolumeFailedRecycle", why).await?;
        self.queue.add_after(Item::Volume(Key::new("", name(&**volume))), RETRY_DELAY);
        Ok(())
    }

    /// Scrubbing is irreversible, so this first confirms with the API server that the volume is unchanged.
    async fn start_scrubber(&self, volume: &PersistentVolume, pod: &v1::Pod) -> Result<()> {
        let start = (name(volume).to_owned(), claim_uid(volume).to_owned());
        let last = self.recycler_starts.recent().get(&start).copied();
        if let Some(last) = last {
            self.queue.add_after(Item::Volume(key_of(volume)), RETRY_DELAY.saturating_sub(last.elapsed()));
            return Ok(());
        }
        let doing = || format!("starting the recycler of {}", name(volume));
        let now = self.client.get::<PersistentVolume>("", name(volume)).await.doing(doing)?;
        if now.metadata.resource_version != volume.metadata.resource_version {
            return Err(Error::Behind(format!("volume {}", name(volume))));
        }
        match self.client.create(pod).await {
            Err(error) if error.is_already_exists() => {
                Err(Error::Behind(format!("the recycler of {}", name(volume))))
            }
            result => {
                result.doing(doing)?;
                self.recycler_starts.recent().insert(start, Instant::now());
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pod_that_scrubs() {
        let check = |spec: tree::Value, expect: Option<(i64, &str)>| {
            let volume = json!({"metadata": {"name": "v"}, "spec": spec});
            let pod = scrubber(&tree::from_value(volume).unwrap());
            let got = pod.as_ref().map(|pod| {
                let spec = pod.spec.as_ref().unwrap();
                let volume = &spec.volumes.as_ref().unwrap()[0];
                let path = volume.host_path.as_ref().map(|source| source.path.as_str());
                let path = path.or(volume.nfs.as_ref().map(|source| source.path.as_str()));
                (spec.active_deadline_seconds.unwrap(), path.unwrap())
            });
            assert_eq!(got, expect, "{spec}");
            assert_eq!(pod.as_ref().and_then(|pod| volume_of(pod)), expect.map(|_| "v"));
        };
        check(json!({"capacity": {"storage": "1Gi"}, "hostPath": {"path": "/a"}}), Some((60, "/a")));
        check(json!({"capacity": {"storage": "5Gi"}, "hostPath": {"path": "/a"}}), Some((150, "/a")));
        check(
            json!({"capacity": {"storage": "5Gi"}, "nfs": {"path": "/b", "server": "s"}}),
            Some((300, "/b")),
        );
        check(json!({"capacity": {"storage": "5Gi"}, "local": {"path": "/c"}}), None);
    }

    #[test]
    fn the_pod_runs_where_the_volume_is() {
        let nodes =
            json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "k", "operator": "Exists"}]}]});
        let spec = json!({"hostPath": {"path": "/a"}, "nodeAffinity": {"required": nodes}});
        let pod = scrubber(&tree::from_value(json!({"metadata": {"name": "v"}, "spec": spec})).unwrap());
        let affinity = pod.unwrap().spec.unwrap().affinity.unwrap().node_affinity.unwrap();
        assert_eq!(
            affinity.required_during_scheduling_ignored_during_execution,
            tree::from_value(nodes).unwrap()
        );
    }

    #[test]
    fn a_pod_scrubs_after_one_claim() {
        let released = |uid: &str| -> PersistentVolume {
            let spec = json!({"hostPath": {"path": "/a"}, "claimRef": {"uid": uid}});
            tree::from_value(json!({"metadata": {"name": "v"}, "spec": spec})).unwrap()
        };
        let pod = Pod::from(scrubber(&released("1")).unwrap());
        assert!(!is_left_over(&pod, &released("1")));
        assert!(is_left_over(&pod, &released("2")));
    }
}
