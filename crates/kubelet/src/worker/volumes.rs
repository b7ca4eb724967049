//! The worker's volume operations, from setup to teardown. Disks can hang and trees can be large, so they run
//! on blocking threads, one operation per pod at a time.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use api::core::v1::{Container, Pod, Volume};
use cri::v1;
use kinds::volume_binding::claim_name;

use super::Worker;
use crate::pod::env_file::EnvFiles;
use crate::pod::spec;
use crate::volumes::usage::VolumeUsage;
use crate::volumes::{self, atomic_writer, claims, mounts, payload, setup};

impl Worker {
    /// Runs `work` on a blocking thread. It is for all access to the user's disks or to files that containers
    /// wrote, which may hang or take minutes. Calls are serialized, so that a pod's teardown does not
    /// overtake its setup.
    async fn on_disk<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let turn = self.disk_turn.clone().lock_owned().await;
        linux::run_blocking(move || (work(), turn).0).await
    }

    pub(super) async fn env_files(&self, container: &Container) -> Result<EnvFiles, String> {
        let (container, all) = (container.clone(), self.volumes.clone());
        self.on_disk(move || volumes::env_files::read(&container, &all)).await
    }

    /// Adopts the volume files that an earlier kubelet wrote for a pod that is still running.
    pub(super) fn adopt_files(&mut self, pod: &Pod) {
        let all = spec::spec(pod).volumes.iter().flatten();
        for volume in
            all.filter(|volume| volumes::volume_type(volume).is_some_and(volumes::VolumeType::is_files))
        {
            let path = volumes::path(&self.context.config.root_dir, pod, volume);
            if let Some(path) = path.filter(|path| atomic_writer::is_written(path)) {
                self.volumes.insert(volume.name.clone(), path);
            }
        }
    }

    /// Sets up and refreshes the pod's volumes. One failing volume does not block the others: a token is
    /// renewed even if a ConfigMap is gone. If files that were already written cannot be updated, the pod
    /// keeps running with them, and the `Ok` value has the error. Volumes on the user's disks are set up only
    /// once.
    pub(super) async fn sync_volumes(
        &mut self,
        pod: &Arc<Pod>,
        ips: Vec<String>,
    ) -> Result<Option<String>, String> {
        let sources = self.context.objects.resolve(pod).await;
        let (facts, budget, used) = (self.context.facts(ips), payload::budget(), VolumeUsage::by(pod));
        let (mut missing, mut stale) = (self.find_claims(pod, &used).await.err(), None);
        for volume in spec::spec(pod).volumes.iter().flatten().filter(|volume| used.has(&volume.name)) {
            let name = &volume.name;
            let is_made = self.volumes.contains_key(name);
            let made = if volumes::volume_type(volume).is_some_and(volumes::VolumeType::is_files) {
                self.tokens(pod, volume).await.and_then(|tokens| {
                    let resolved = payload::ResolvedSources {
                        sources: &sources,
                        facts: &facts,
                        tokens: &tokens,
                        budget: &budget,
                    };
                    self.write_files(pod, volume, &resolved, &used).map(Some)
                })
            } else if is_made && volume.empty_dir.is_none() {
                continue;
            } else {
                self.set_up(pod, volume).await
            };
            match made {
                Ok(path) => self.volumes.extend(path.map(|path| (name.clone(), path))),
                Err(error) => {
                    let first = if is_made { &mut stale } else { &mut missing };
                    first.get_or_insert_with(|| {
                        format!("MountVolume.SetUp failed for volume {name:?} : {error}")
                    });
                }
            }
        }
        missing.map_or(Ok(stale), Err)
    }

    /// Gets the tokens of a projected volume, and schedules a sync for the earliest renewal.
    async fn tokens(
        &mut self,
        pod: &Pod,
        volume: &Volume,
    ) -> Result<BTreeMap<payload::TokenKey, String>, String> {
        let mut tokens = BTreeMap::new();
        for key in payload::token_keys(volume) {
            let (token, renew) = self.context.tokens.get(pod, &key).await?;
            self.sync_at(renew);
            tokens.insert(key, token);
        }
        Ok(tokens)
    }

    fn write_files(
        &self,
        pod: &Pod,
        volume: &Volume,
        resolved: &payload::ResolvedSources,
        used: &VolumeUsage,
    ) -> Result<PathBuf, String> {
        let files = payload::payload(pod, volume, resolved)?.unwrap_or_default();
        let path = self.directory(pod, volume)?;
        if let Some(nested) = used.nested.get(&volume.name) {
            setup::mount_points(&path, nested)?;
        }
        let now = self.context.clock.now();
        let stamp = format!("{}.{}", now.strftime("%Y_%m_%d_%H_%M_%S"), now.subsec_nanosecond());
        atomic_writer::write(&path, &files, &stamp, setup::fs_group(pod))
            .map_err(|e| format!("writing the volume {}: {e}", path.display()))?;
        Ok(path)
    }

    /// Sets up a volume and returns its path; `None` for an image volume or an unresolved claim.
    async fn set_up(&self, pod: &Arc<Pod>, volume: &Volume) -> Result<Option<PathBuf>, String> {
        let path = if let Some(found) = self.claims.get(&volume.name).cloned() {
            let (context, pod, read_only) = (self.context.clone(), pod.clone(), claims::is_read_only(volume));
            self.on_disk(move || claims::set_up(&context.config.root_dir, &pod, &found, read_only)).await
        } else if let Some(source) = volume.host_path.clone() {
            self.on_disk(move || setup::host_path(&source).map(|()| source.path.into())).await
        } else if claim_name(&**pod, volume).is_some() || volume.image.is_some() {
            return Ok(None);
        } else {
            self.directory(pod, volume)
        };
        path.map(Some)
    }

    fn directory(&self, pod: &Pod, volume: &Volume) -> Result<PathBuf, String> {
        let known =
            volumes::volume_type(volume).zip(volumes::path(&self.context.config.root_dir, pod, volume));
        let (sort, path) = known.ok_or("this kubelet does not support this volume type")?;
        let [_, memory, _] = self.context.allocatable;
        setup::directory(pod, volume, sort, &path, memory).map(|()| path)
    }

    /// See [`mounts::volume_mounts`].
    pub(super) async fn volume_mounts(
        &self,
        pod: &Arc<Pod>,
        container: &Container,
        images: BTreeMap<String, v1::ImageSpec>,
        variables: BTreeMap<String, String>,
        can_recurse: bool,
    ) -> Result<Vec<v1::Mount>, String> {
        let (dir, paths) = (self.context.pod_dir(spec::uid(pod)), self.volumes.clone());
        let (pod, container, found) = (pod.clone(), container.clone(), self.claims.clone());
        self.on_disk(move || {
            let mut claimed =
                container.volume_mounts.iter().flatten().filter_map(|mount| found.get(&mount.name));
            claimed.try_for_each(|volume| claims::check_disk(&dir, volume))?;
            mounts::volume_mounts(&pod, &container, &dir, &paths, &images, &variables, can_recurse)
        })
        .await
    }

    /// Removes the volumes of a pod whose containers have exited. Called until it succeeds.
    pub(super) async fn release_volumes(&mut self, pod: &Pod) -> Result<(), String> {
        self.volumes.clear();
        self.claims.clear();
        let dir = self.context.pod_dir(spec::uid(pod));
        for part in ["volume-subpaths", "volumes"] {
            self.teardown(dir.join(part)).await?;
        }
        Ok(())
    }

    /// See [`setup::teardown`].
    pub(super) async fn teardown(&self, dir: PathBuf) -> Result<(), String> {
        self.on_disk(move || setup::teardown(&dir)).await
    }
}
