//! The worker's volume operations, from setup to teardown. Disks can hang and trees can be large, so they run
//! on blocking threads, one operation per pod at a time.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{Container, PersistentVolume, Pod, Volume};
use cri::v1;
use kinds::volume_binding::claim_name;

use super::Worker;
use crate::csi;
use crate::pod::env_file::EnvFiles;
use crate::pod::spec;
use crate::volumes::local::LocalMount;
use crate::volumes::stats::{self, Source};
use crate::volumes::usage::VolumeUsage;
use crate::volumes::{self, atomic_writer, claims, mounts, nfs, payload, release, selinux, setup};

/// How long a terminated pod's worker waits for CSI drivers before it looks at other work, such as a shutdown.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Upstream's names of volume plugins.
const NFS: &str = "kubernetes.io/nfs";
const LOCAL: &str = "kubernetes.io/local-volume";
const HOST_PATH: &str = "kubernetes.io/host-path";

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

    /// Adopts the volumes that an earlier kubelet set up for a pod that is still running.
    pub(super) fn adopt_files(&mut self, pod: &Pod) {
        self.context.csi.adopt(spec::uid(pod));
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
        self.volumes_requested.get_or_insert_with(tokio::time::Instant::now);
        let sources = self.context.objects.resolve(pod).await;
        let (facts, budget, used) = (self.context.facts(ips), payload::budget(), VolumeUsage::by(pod));
        let (mut missing, mut stale) = (self.find_claims(pod, &used).await.err(), None);
        self.request_certificates(pod, &used);
        let mut of_drivers = Vec::new();
        for volume in spec::spec(pod).volumes.iter().flatten().filter(|volume| used.has(&volume.name)) {
            let name = &volume.name;
            let is_made = self.volumes.contains_key(name);
            let made = if let Some(request) = csi::Request::of(pod, volume, self.claims.get(name)) {
                let requested = csi::want(&self.context, request, name).await;
                requested.map(|request| of_drivers.push((volume, request))).map(|()| None)
            } else if volumes::volume_type(volume).is_some_and(volumes::VolumeType::is_files) {
                self.projections(pod, volume).await.and_then(|projections| {
                    let resolved = payload::ResolvedSources {
                        sources: &sources,
                        facts: &facts,
                        projections: &projections,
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
        missing.map_or(Ok(()), Err)?;
        self.wait_for_drivers(pod, of_drivers).await.map(|()| stale)
    }

    /// Waits for the pod's CSI volumes. Their tasks report their own failures.
    async fn wait_for_drivers(
        &mut self,
        pod: &Pod,
        mut desired: Vec<(&Volume, Arc<csi::Request>)>,
    ) -> Result<(), String> {
        desired.retain(|(volume, _)| !self.volumes.contains_key(&volume.name));
        if desired.is_empty() {
            return Ok(());
        }
        let context = self.context.clone();
        let waited = context.csi.wait_until_ready(&Vec::from_iter(desired.iter().map(|(_, it)| &**it))).await;
        let mut unmounted = Vec::new();
        for (volume, request) in desired {
            let Some(path) = context.csi.path(&request) else {
                unmounted.push(volume.name.as_str());
                continue;
            };
            self.volumes.insert(volume.name.clone(), path);
            self.observe_mount(&request.id.plugin_name());
            context.volume_stats.add(pod, volume, Source::Driver(request));
        }
        let unmounted = format!("unmounted volumes=[{}]", unmounted.join(" "));
        match waited {
            Ok(()) => Ok(()),
            Err(csi::WaitError::Timeout) => Err(format!(
                "Unable to attach or mount volumes: {unmounted}: timed out waiting for the condition"
            )),
            Err(csi::WaitError::AttachmentLimit) => {
                let message =
                    format!("Node has reached its volume attachment limit, rejecting pod. {unmounted}");
                self.reject(pod, "VolumeAttachmentLimitExceeded", &message);
                self.wake.notify_one();
                Err(message)
            }
        }
    }

    fn observe_mount(&self, plugin: &str) {
        if let Some(requested) = self.volumes_requested {
            self.context
                .metrics
                .volume_operations
                .observe([plugin, "overall_volume_mount"], requested.elapsed());
        }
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
        let (bound, started) = (self.claims.get(&volume.name), tokio::time::Instant::now());
        let (plugin, path) = if let Some(bound) = bound {
            let plugin = match &bound.spec {
                Some(spec) if spec.nfs.is_some() => NFS,
                Some(spec) if spec.local.is_some() => LOCAL,
                _ => HOST_PATH,
            };
            (plugin, self.set_up_claim(pod, volume, bound).await)
        } else if let Some(source) = &volume.nfs {
            let options = Vec::from_iter(claims::is_read_only(volume).then(|| "ro".to_owned()));
            (NFS, nfs::mount(&self.context.pod_dir(spec::uid(pod)), &volume.name, source, &options).await)
        } else if let Some(source) = volume.host_path.clone() {
            (HOST_PATH, self.on_disk(move || setup::host_path(&source).map(|()| source.path.into())).await)
        } else if claim_name(&**pod, volume).is_some() || volume.image.is_some() {
            return Ok(None);
        } else {
            return self.directory(pod, volume).map(Some);
        };
        stats::observe_operation(&self.context, plugin, "volume_mount", path.is_ok(), started);
        let path = path?;
        self.observe_mount(plugin);
        if plugin != HOST_PATH && !bound.is_some_and(claims::is_device) {
            self.context.volume_stats.add(pod, volume, Source::FileSystem(path.clone()));
        }
        Ok(Some(path))
    }

    async fn set_up_claim(
        &self,
        pod: &Arc<Pod>,
        volume: &Volume,
        bound: &PersistentVolume,
    ) -> Result<PathBuf, String> {
        let (root, read_only) =
            (self.context.config.root_dir.clone(), claims::is_read_only_in_pod(pod, volume));
        let name = bound.metadata.name.as_deref().unwrap_or_default();
        if let Some(source) = bound.spec.as_ref().and_then(|spec| spec.nfs.as_ref()) {
            let options = claims::mount_options(bound, read_only);
            return nfs::mount(&self.context.pod_dir(spec::uid(pod)), name, source, &options).await;
        }
        let (inspected, below) = (bound.clone(), root.clone());
        let Some(mount) = self.on_disk(move || LocalMount::of(&below, &inspected)).await else {
            let (pod, bound) = (pod.clone(), bound.clone());
            return self.on_disk(move || claims::set_up(&root, &pod, &bound, read_only)).await;
        };
        if !mount.ignored_options.is_empty() {
            let message = format!(
                "The mount options {} of volume {name:?} are ignored, because it is a directory: mount its file \
                 system with them",
                mount.ignored_options.join(",")
            );
            self.context.events.pod(pod, true, "MountOptionsIgnored", &message);
        }
        // The pod's deletion must not interrupt mkfs or fsck.
        let (turn, mounting) =
            (self.disk_turn.clone().lock_owned().await, mount.set_up(root, pod.clone(), read_only));
        tokio::spawn(async move { (mounting.await, turn).0 }).await.map_err(|error| error.to_string())?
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
        let root = self.context.config.root_dir.clone();
        self.on_disk(move || {
            let mut claimed =
                container.volume_mounts.iter().flatten().filter_map(|mount| found.get(&mount.name));
            claimed.try_for_each(|volume| {
                claims::check_disk(&dir, volume).and_then(|()| selinux::label_if_shared(&root, volume))
            })?;
            let mut all =
                mounts::volume_mounts(&pod, &container, &dir, &paths, &images, &variables, can_recurse)?;
            selinux::mark(&mut all, &pod, &container, &found, &paths);
            Ok(all)
        })
        .await
    }

    /// Removes the volumes of a pod whose containers have exited. Called until it succeeds.
    pub(super) async fn release_volumes(&mut self, pod: &Pod) -> Result<(), String> {
        self.volumes.clear();
        self.claims.clear();
        release::all(&self.context, spec::uid(pod), &self.disk_turn, RELEASE_TIMEOUT).await
    }

    /// See [`setup::teardown`].
    pub(super) async fn teardown(&self, dir: PathBuf) -> Result<(), String> {
        release::teardown(&self.disk_turn, dir).await
    }
}
