//! Ties volumes to another node. The state is a ConfigMap in `kube-system`, so any server can continue.
//!
//! | phase | PersistentVolumes | the data that counts |
//! | --- | --- | --- |
//! | `Copying` | as before | the source |
//! | `Stopping` | deleted, and then their pods | the source |
//! | `Switching` | created again, and then the pods | the copy |
//!
//! A PersistentVolume's node is immutable, so it is replaced by one of the same name, to which its claim binds again.
//! While it is missing, no new pod of that claim can start.
//!
//! **Invariant.** Each write of the state requires the version that its command last saw, and each phase begins with
//! one. So of two commands for one move, only the last to write goes on.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::Read as _;
use api::core::v1::{ConfigMap, LocalVolumeSource, PersistentVolume, PersistentVolumeClaim, Pod};
use api::meta::v1::{DeleteOptions, ObjectMeta, Preconditions};
use backup::manifest::Volume;
use backup::plan::{self, HOSTNAME};
use backup::{Agent, Host as _, Reader};
use client::{Client, Gvr, ListParams, Object as _, Patch, optional};
use diagnosis::{MOVING_FROM_BACKUP, MOVING_TO};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tree::json;

use super::cluster::{Cluster, wait_until};
use super::print_or_drop;

const FORMAT: u64 = 1;
const NAMESPACE: &str = "kube-system";
const LABEL: &str = "corten.dev/volume-move";
const KEY: &str = "move.json";
const TAKEN_OVER: &str = "another command has taken this move over";
/// For each step, and for a pod after its grace period.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    #[default]
    Copying,
    Stopping,
    Switching,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Relocation {
    pub phase: Phase,
    pub from: String,
    pub to: String,
    /// The data comes from a backup, and the source is never touched.
    pub is_from_backup: bool,
    /// All pods of `from` go, and not only those of the volumes.
    pub takes_all_pods: bool,
    /// The ID of the backup, if the restore of the whole cluster does this.
    pub restore: Option<String>,
    pub volumes: Vec<Volume>,
    /// The PersistentVolumes as they were.
    #[serde(deserialize_with = "read_objects")]
    pub objects: Vec<PersistentVolume>,
    /// The deleted pods that no controller creates again.
    #[serde(deserialize_with = "read_objects")]
    pub pods: Vec<Pod>,
    /// The ConfigMap's resource version, once it exists.
    #[serde(skip)]
    pub revision: Option<String>,
}

/// Leaves the decoding of each object to `api`, so that its kind's deserializer is not compiled here again.
fn read_objects<'de, D: serde::Deserializer<'de>, K: api::Read>(list: D) -> Result<Vec<K>, D::Error> {
    let objects = Vec::<serde_json::Value>::deserialize(list)?;
    objects
        .iter()
        .map(|object| K::read_exactly(&object.to_string()).map_err(serde::de::Error::custom))
        .collect()
}

/// What a new object takes over from the one that it replaces.
fn inherited(old: &ObjectMeta) -> ObjectMeta {
    let ObjectMeta { name, namespace, labels, annotations, owner_references, finalizers, .. } = old.clone();
    ObjectMeta { name, namespace, labels, annotations, owner_references, finalizers, ..ObjectMeta::default() }
}

/// A PersistentVolume for the same claim, whose data is at `path` on `node`.
pub fn pinned(old: &PersistentVolume, node: &str, path: &Path) -> Result<PersistentVolume> {
    let mut spec = old.spec.clone().unwrap_or_default();
    let here = json!({"key": HOSTNAME, "operator": "In", "values": [node]});
    let tied = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}}}});
    spec.node_affinity =
        PersistentVolume::read_exactly(&tied.to_string())?.spec.and_then(|spec| spec.node_affinity);
    spec.local = Some(LocalVolumeSource { path: path.to_string_lossy().into_owned(), fs_type: None });
    spec.host_path = None;
    Ok(PersistentVolume { metadata: inherited(&old.metadata), spec: Some(spec), status: None })
}

fn controller_kind(pod: &Pod) -> Option<&str> {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    owners.find(|owner| owner.controller == Some(true)).map(|owner| owner.kind.as_str())
}

/// Whether a pod can only ever run on its node: a static pod, or that of a DaemonSet.
pub fn belongs_to_node(pod: &Pod) -> bool {
    matches!(controller_kind(pod), Some("DaemonSet" | "Node"))
}

/// Fills the draft of a volume on any node from a backup.
pub fn fill_draft(
    cluster: &Cluster,
    reader: &Reader,
    source: &Path,
    volume: &Volume,
    node: &str,
) -> Result<()> {
    let agent = cluster.agent(node)?;
    agent.discard_draft(volume)?;
    let mut draft = agent.open_draft(volume)?;
    let filled = match node == cluster.own_node() {
        true => reader.extract(source, &cluster.host.create_draft(volume)?),
        false => reader.send(source, &mut draft),
    };
    // It may have filled the disk.
    filled.inspect_err(|_| drop(cluster.agent(node).and_then(|agent| agent.discard_draft(volume))))
}

/// Makes its draft the volume on a node, and returns its path there.
pub fn commit(agent: &Agent, volume: &Volume, node: &str) -> Result<PathBuf> {
    let placed = agent.commit(volume).with_context(|| format!("putting {volume} in place on {node}"))?;
    placed.kept.iter().for_each(|kept| {
        print_or_drop(&format!("{node} had another copy of {volume}, which is kept as {kept:?}"))
    });
    Ok(placed.path)
}

impl Relocation {
    /// Those that are under way or were cut off.
    pub fn list(cluster: &Cluster) -> Result<Vec<Relocation>> {
        cluster.call(async { Ok(Relocation::read_all(&cluster.client).await) })?
    }

    pub async fn read_all(client: &Client) -> Result<Vec<Relocation>> {
        let decode = |map: &ConfigMap| {
            let text = map.data.as_ref().and_then(|data| data.get(KEY)).map_or("", String::as_str);
            Relocation::decode(text)
                .map(|it| Relocation { revision: map.metadata.resource_version.clone(), ..it })
                .with_context(|| format!("reading the ConfigMap {NAMESPACE}/{}", map.name()))
        };
        let maps = client.list::<ConfigMap>(NAMESPACE, &ListParams::labels(LABEL)).await;
        maps.context("listing the moves of volumes")?.items.iter().map(decode).collect()
    }

    fn decode(text: &str) -> Result<Relocation> {
        let document: serde_json::Value = serde_json::from_str(text)?;
        ensure!(document["format"] == FORMAT, "it was written by a newer version of Corten");
        Ok(serde_json::from_value(document)?)
    }

    pub fn record_name(&self) -> String {
        let first = self.volumes.first().filter(|_| !self.takes_all_pods).map_or(&self.from, |it| &it.name);
        format!("corten-volume-move-{}", hex::encode(&Sha256::digest(first)[..8]))
    }

    pub fn save(&mut self, cluster: &Cluster, phase: Phase) -> Result<()> {
        self.phase = phase;
        let (name, mut document) = (self.record_name(), serde_json::to_value(&*self)?);
        document["format"] = FORMAT.into();
        let metadata = json!({"namespace": NAMESPACE, "name": name.as_str(), "labels": {LABEL: "true"}});
        let object = json!({"metadata": metadata, "data": {KEY: document.to_string()}});
        let mut object = ConfigMap::read_exactly(&object.to_string())?;
        object.metadata.resource_version.clone_from(&self.revision);
        // The backup may have the state of a move that was under way.
        if self.revision.is_none() && self.restore.is_some() {
            self.forget(cluster)?;
        }
        let saved = match self.revision {
            Some(_) => cluster.call(cluster.client.update(&object)),
            None => cluster.call(cluster.client.create(&object)),
        };
        let is_outdated =
            |it: &client::Error| it.is_conflict() || it.is_already_exists() || it.is_not_found();
        ensure!(!saved.as_ref().is_err_and(is_outdated), TAKEN_OVER);
        self.revision = saved.context("saving the state of the move")?.metadata.resource_version;
        Ok(())
    }

    pub fn forget(&self, cluster: &Cluster) -> Result<()> {
        let preconditions = Some(Preconditions { resource_version: self.revision.clone(), uid: None });
        let options = DeleteOptions { preconditions, ..DeleteOptions::default() };
        let deleted =
            cluster.call(cluster.client.delete::<ConfigMap>(NAMESPACE, &self.record_name(), &options));
        ensure!(!deleted.as_ref().is_err_and(client::Error::is_conflict), TAKEN_OVER);
        optional(deleted).map(drop).context("deleting the state of the move")
    }

    pub fn uses_volumes(&self, pod: &Pod) -> bool {
        plan::claims_of(pod)
            .any(|claim| self.volumes.iter().any(|volume| volume.claim.as_ref() == Some(&claim)))
    }

    /// The pods that are bound to a node, and must go.
    fn affected_pods(&self, cluster: &Cluster) -> Result<Vec<Pod>> {
        let mut pods =
            cluster.list::<Pod>("", &ListParams::fields(format!("spec.nodeName={}", self.from)))?;
        pods.retain(|pod| self.uses_volumes(pod) || (self.takes_all_pods && !plan::has_finished(pod)));
        pods.retain(|pod| !belongs_to_node(pod));
        Ok(pods)
    }

    /// For `corten why`, whose user may be able to read only the claims' namespace. `None` removes the annotations.
    fn annotate_claims(&self, cluster: &Cluster, to: Option<&str>) {
        let from_backup = to.filter(|_| self.is_from_backup).map(|_| "true");
        let [to, from_backup] = [to, from_backup].map(|text| text.map_or(json!(null), |text| json!(text)));
        let patch = json!({"metadata": {"annotations": {MOVING_TO: to, MOVING_FROM_BACKUP: from_backup}}});
        let patch = Patch::Merge(patch);
        for (namespace, name) in self.volumes.iter().filter_map(|it| it.claim.as_ref()?.split_once('/')) {
            let _ = cluster.call(cluster.client.patch::<PersistentVolumeClaim>(namespace, name, &patch));
        }
    }

    /// Explains the event `ClaimLost` that follows. The move does not depend on it.
    fn announce(&self, cluster: &Cluster) {
        self.annotate_claims(cluster, Some(&self.to));
        let (now, to) = (apimachinery::time::format(jiff::Timestamp::now()), &self.to);
        let flag = if self.is_from_backup { " --from-backup" } else { "" };
        for claim in self.objects.iter().filter_map(|object| object.spec.as_ref()?.claim_ref.as_ref()) {
            let [namespace, name] =
                [&claim.namespace, &claim.name].map(|it| it.as_deref().unwrap_or_default());
            let message = format!(
                "The volume is moving to {to}, and the claim is Lost until that is done. If the move was cut off, run: \
                 corten volume move {namespace}/{name} --to {to}{flag}"
            );
            let event = json!({"metadata": {"generateName": "volume-move."}, "type": "Normal", "reason": "VolumeMoving",
                "involvedObject": tree::to_value(claim).unwrap_or_default(), "message": message, "count": 1,
                "source": {"component": "corten"}, "firstTimestamp": now.as_str(), "lastTimestamp": now.as_str()});
            let _ =
                cluster.call(cluster.client.dynamic(&Gvr::new("", "v1", "events")).create(namespace, &event));
        }
    }

    /// Deletes the PersistentVolumes and their pods, and waits until those have stopped.
    pub fn detach(&mut self, cluster: &Cluster) -> Result<()> {
        if self.phase == Phase::Copying {
            self.objects.clear();
            for volume in &self.volumes {
                let object = cluster.get::<PersistentVolume>("", &volume.name)?;
                let mut object = object.with_context(|| format!("{volume} has been deleted"))?;
                ensure!(object.metadata.deletion_timestamp.is_none(), "{volume} is being deleted");
                (object.metadata.managed_fields, object.status) = (None, None);
                self.objects.push(object);
            }
            self.save(cluster, Phase::Stopping)?;
            self.announce(cluster);
        }
        self.objects.iter().try_for_each(|object| delete_volume(cluster, object))?;
        let pods = self.affected_pods(cluster)?;
        for pod in pods
            .iter()
            .filter(|pod| controller_kind(pod).is_none() && pod.metadata.deletion_timestamp.is_none())
        {
            let mut spec = pod.spec.clone().unwrap_or_default();
            (spec.node_name, spec.ephemeral_containers) = (None, None);
            let metadata = ObjectMeta { uid: pod.metadata.uid.clone(), ..inherited(&pod.metadata) };
            self.pods.retain(|saved| client::key_of(saved) != client::key_of(pod));
            self.pods.push(Pod { metadata, spec: Some(spec), status: None });
        }
        self.save(cluster, Phase::Stopping)?;
        // The kubelet of a lost node confirms nothing.
        let is_forced = self.is_from_backup && self.from != self.to;
        pods.iter().try_for_each(|pod| delete_pod(cluster, pod, is_forced))?;
        pods.iter().filter(|_| !is_forced).try_for_each(|pod| wait_until_gone(cluster, pod))
    }

    /// Puts the drafts in place, and ties the volumes to them. Call it once the drafts are complete.
    pub fn switch(&mut self, cluster: &Cluster) -> Result<()> {
        self.save(cluster, Phase::Switching)?;
        let (agent, mut objects) = (cluster.agent(&self.to)?, Vec::new());
        for (volume, object) in self.volumes.iter().zip(&self.objects) {
            let path = commit(&agent, volume, &self.to)?;
            objects.push(pinned(object, &self.to, &path)?);
        }
        // A scheduler that had not seen the volume go may have sent a new pod to the source.
        for pod in
            self.affected_pods(cluster)?.iter().filter(|pod| self.from != self.to && self.uses_volumes(pod))
        {
            delete_pod(cluster, pod, self.is_from_backup)?;
        }
        self.attach(cluster, &objects)
    }

    /// The PersistentVolumes that have been created again so far.
    pub fn new_objects(&self, cluster: &Cluster) -> Result<Vec<PersistentVolume>> {
        let present = self.objects.iter().filter_map(|old| cluster.get("", old.name()).transpose());
        present.collect()
    }

    /// Brings the volumes and their pods back on the source. The drafts stay for another attempt.
    pub fn undo(&mut self, cluster: &Cluster) -> Result<()> {
        if self.phase != Phase::Copying {
            self.save(cluster, self.phase)?;
            let original = |old: &PersistentVolume| PersistentVolume {
                metadata: inherited(&old.metadata),
                ..old.clone()
            };
            self.attach(cluster, &Vec::from_iter(self.objects.iter().map(original)))?;
            (self.objects, self.pods) = (Vec::new(), Vec::new());
        }
        self.save(cluster, Phase::Copying)
    }

    pub fn attach(&self, cluster: &Cluster, objects: &[PersistentVolume]) -> Result<()> {
        for (old, new) in self.objects.iter().zip(objects) {
            delete_volume(cluster, old)?;
            wait_until(&format!("volume {} is created", new.name()), TIMEOUT, || {
                match cluster.call(cluster.client.create(new)) {
                    Err(error) if !error.is_already_exists() => Err(error.into()),
                    _ => Ok(true),
                }
            })?;
            // The caller goes on to delete the other copy.
            let place =
                |volume: &PersistentVolume| volume.spec.clone().map(|it| (it.node_affinity, it.local));
            let present = cluster.get::<PersistentVolume>("", new.name())?;
            ensure!(present.is_some_and(|it| place(&it) == place(new)), TAKEN_OVER);
        }
        for old in &self.pods {
            let new = Pod { metadata: inherited(&old.metadata), ..old.clone() };
            let timeout = TIMEOUT + grace_period(old);
            wait_until(&format!("pod {} is created", client::key_of(old)), timeout, || {
                match cluster.get::<Pod>(old.namespace(), old.name())? {
                    Some(present) => Ok(present.metadata.deletion_timestamp.is_none()),
                    None => Ok(cluster.call(cluster.client.create(&new)).map(|_| true)?),
                }
            })?;
        }
        let claims =
            ordered::btree_set(self.volumes.iter().filter_map(|it| it.claim.as_ref()?.split_once('/')));
        claims.into_iter().try_for_each(|(namespace, name)| {
            wait_until(&format!("claim {namespace}/{name} is bound again"), TIMEOUT, || {
                let claim = cluster.get::<PersistentVolumeClaim>(namespace, name)?;
                Ok(claim.and_then(|claim| claim.status?.phase).as_deref() != Some("Lost"))
            })
        })?;
        self.annotate_claims(cluster, None);
        Ok(())
    }
}

/// Deletes this very object, and not its data: without its finalizer, no provisioner acts on it.
fn delete_volume(cluster: &Cluster, old: &PersistentVolume) -> Result<()> {
    let (name, uid) = (old.name(), old.metadata.uid.as_deref().unwrap_or_default());
    let patch = Patch::Merge(json!({"metadata": {"uid": uid, "finalizers": null}}));
    let options = client::with_uid(DeleteOptions::default(), uid);
    wait_until(&format!("volume {name} is deleted"), TIMEOUT, || {
        let is_gone = || {
            let present = cluster.get::<PersistentVolume>("", name)?;
            anyhow::Ok(present.is_none_or(|present| present.metadata.uid != old.metadata.uid))
        };
        if !is_gone()? {
            let release =
                || optional(cluster.call(cluster.client.patch::<PersistentVolume>("", name, &patch)));
            release()?;
            optional(cluster.call(cluster.client.delete::<PersistentVolume>("", name, &options)))?;
            // The protection controller may have put its own back.
            release()?;
        }
        is_gone()
    })
}

/// Without a grace period, the object goes before its containers do. A move that is resumed or undone would not wait
/// for those, and a StatefulSet's next pod would write beside them.
fn deletion_options(pod: &Pod, is_forced: bool) -> DeleteOptions {
    let options = client::with_uid(DeleteOptions::default(), pod.metadata.uid.as_deref().unwrap_or_default());
    match is_forced {
        true => client::with_grace(options, 0),
        false if grace_period(pod).is_zero() => client::with_grace(options, 1),
        false => options,
    }
}

fn delete_pod(cluster: &Cluster, pod: &Pod, is_forced: bool) -> Result<()> {
    let options = deletion_options(pod, is_forced);
    match cluster.call(cluster.client.delete::<Pod>(pod.namespace(), pod.name(), &options)) {
        Err(error) if !error.is_not_found() && !error.is_conflict() => {
            Err(error).with_context(|| format!("deleting pod {}", client::key_of(pod)))
        }
        _ => Ok(()),
    }
}

fn grace_period(pod: &Pod) -> Duration {
    let seconds = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    Duration::from_secs(seconds.unwrap_or(0).clamp(0, u32::MAX.into()).unsigned_abs())
}

/// If a user forces the deletion, the object goes before its containers do, so this waits for the kubelet too.
fn wait_until_gone(cluster: &Cluster, pod: &Pod) -> Result<()> {
    let path = format!("/api/v1/nodes/{}/proxy/runningpods", plan::node_of_pod(pod).unwrap_or_default());
    wait_until(&format!("pod {} has stopped", client::key_of(pod)), TIMEOUT + grace_period(pod), || {
        let present = cluster.get::<Pod>(pod.namespace(), pod.name())?;
        if present.is_some_and(|it| it.metadata.uid == pod.metadata.uid && !plan::has_finished(&it)) {
            return Ok(false);
        }
        let running: serde_json::Value = cluster.call(cluster.client.get_path(&path))?;
        let mut uids =
            running["items"].as_array().into_iter().flatten().map(|it| it["metadata"]["uid"].as_str());
        Ok(!uids.any(|uid| uid == pod.metadata.uid.as_deref()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_outlasts_its_containers_unless_its_node_is_lost() {
        for (own, is_forced, expect) in [(0, false, Some(1)), (30, false, None), (0, true, Some(0))] {
            let mut pod = Pod::default();
            pod.spec.get_or_insert_default().termination_grace_period_seconds = Some(own);
            assert_eq!(deletion_options(&pod, is_forced).grace_period_seconds, expect, "{own} {is_forced}");
        }
    }

    const GOLDEN: &str = include_str!("../tests/golden/volume-move-1.json");

    #[test]
    fn the_golden_sample_opens_and_its_volume_is_tied_to_the_new_node() {
        let record = Relocation::decode(GOLDEN).unwrap();
        assert_eq!((record.phase, record.pods[0].name()), (Phase::Stopping, "db"));
        assert!(record.uses_volumes(&record.pods[0]));
        Relocation::decode(&GOLDEN.replace(r#""format": 1"#, r#""format": 2"#)).unwrap_err();

        let new = pinned(&record.objects[0], "b", "/v/pvc-1".as_ref()).unwrap();
        let objects = plan::Objects { provisioner: kubelet::local_path::PROVISIONER, ..Default::default() };
        let expected = Volume { node: "b".into(), path: "/v/pvc-1".into(), ..record.volumes[0].clone() };
        assert_eq!(objects.local_volume(&new), Ok(Some(expected)));
        assert_eq!(
            (&new.metadata.uid, &new.metadata.finalizers),
            (&None, &record.objects[0].metadata.finalizers)
        );
        assert_eq!(new.spec.unwrap().claim_ref.unwrap().uid.as_deref(), Some("1"));
    }
}
