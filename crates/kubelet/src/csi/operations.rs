//! Stages, publishes, unpublishes and unstages a volume.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{Pod, Secret, SecretReference};
use api::meta::v1::Time;
use api::storage::v1::CSIDriverSpec;
use ordered::CollectOrdered;
use plugin_api::csi::{
    NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest,
};

use super::driver::{CallError, Capability, Driver};
use super::layout::{self, Layout, StagingArea, Target, VolumeId};
use super::plan::{Demand, Presence};
use super::request::Request;
use super::task::{Failure, Task, failed};
use crate::volumes::payload::TokenKey;
use crate::volumes::{program, setup};

/// How long after the kubelet's start a missing driver is no reason for an event: it has yet to be found.
const REGISTRATION_GRACE: Duration = Duration::from_secs(5);
const TOKENS_KEY: &str = "csi.storage.k8s.io/serviceAccount.tokens";
const DEFAULT_TOKEN_SECONDS: i64 = 3600;

pub fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

impl Task {
    pub fn driver(&self, step: &'static str) -> Result<Arc<Driver>, Failure> {
        let (csi, name) = (&self.context.csi, &self.id.driver);
        match csi.drivers.get(name) {
            Some(driver) => Ok(driver),
            None if csi.started.elapsed() < REGISTRATION_GRACE => Err(Failure::Pending),
            None => Err(failed(step)(format!(
                "driver name {name} not found in the list of registered CSI drivers"
            ))),
        }
    }

    /// Runs `work` on a blocking thread, because a driver's mount can hang.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Layout, &VolumeId) -> T + Send + 'static,
    ) -> T {
        let (layout, id) = (self.context.csi.layout.clone(), self.id.clone());
        linux::run_blocking(move || work(&layout, &id)).await
    }

    pub async fn secrets(
        &self,
        reference: Option<&SecretReference>,
    ) -> Result<BTreeMap<String, String>, String> {
        let Some(SecretReference { name: Some(name), namespace: Some(namespace) }) = reference else {
            return Ok(BTreeMap::new());
        };
        let failed = |why: String| format!("fetching the secret {namespace}/{name} failed: {why}");
        let secret: Secret = self.context.client.get(namespace, name).await.map_err(|e| failed(e.chain()))?;
        let entries =
            secret.data.into_iter().flatten().map(|(key, value)| match String::from_utf8(value.0) {
                Ok(value) => Ok((key, value)),
                Err(_) => Err(failed(format!("its key {key} is not UTF-8, which CSI requires"))),
            });
        entries.try_collect_map()
    }

    pub async fn stage(&self, request: &Request) -> Result<(), Failure> {
        let (wait_step, step) = match request.target.is_block {
            true => ("MapVolume.WaitForAttach", "MapVolume.SetUpDevice"),
            false => ("MountVolume.WaitForAttach", "MountVolume.MountDevice"),
        };
        let csi = &self.context.csi;
        let settings = csi.drivers.settings(&self.context, &self.id.driver).await.map_err(failed(step))?;
        let settings = settings.as_ref().map(|object| &object.spec);
        self.wait_for_attachment(settings, wait_step).await?;
        let driver = self.driver(step)?;
        let (area, stages) = (request.target.staging_area(), driver.can(Capability::StageUnstageVolume));
        let mut message = None;
        if stages {
            message = Some(NodeStageVolumeRequest {
                volume_id: self.id.handle.clone(),
                publish_context: self.publish_context(settings).await.map_err(failed(wait_step))?,
                staging_target_path: text(&csi.layout.staging_path(&self.id, &area)),
                volume_capability: Some(capability(&driver, request)),
                secrets: self.secrets(request.stage_secret.as_ref()).await.map_err(failed(step))?,
                volume_context: request.attributes.clone(),
            });
        }
        let presence = self.update(|volume| {
            if area == StagingArea::Filesystem {
                volume.state.staging_label.clone_from(&request.mount_label);
            }
            let presence = volume.state.staging.entry(area.clone()).or_default();
            *presence = presence.attempt();
            *presence
        });
        let (recorded, label) = (area.clone(), request.mount_label.clone());
        let record =
            move |layout: &Layout, id: &VolumeId| layout.record_staging(id, &recorded, stages, &label);
        self.on_disk(record).await.map_err(failed(step))?;
        if let Some(message) = message
            && let Err(error) = driver
                .call("NodeStageVolume", message, |mut client, it| async move {
                    client.node_stage_volume(it).await
                })
                .await
        {
            if is_undone(presence, &error) {
                // If something is mounted after all, the record stays and the driver must unstage it.
                let _ = self.forget_staging(&area).await;
            }
            return Err(failed(step)(error));
        }
        self.update(|volume| volume.state.staging.insert(area, Presence::Present));
        Ok(())
    }

    async fn forget_staging(&self, area: &StagingArea) -> Result<(), String> {
        let removed = area.clone();
        self.on_disk(move |layout, id| layout.remove_staging(id, &removed)).await?;
        self.update(|volume| volume.state.staging.remove(area));
        Ok(())
    }

    pub async fn unstage(&self, area: &StagingArea) -> Result<(), Failure> {
        let step = "UnmountDevice";
        let (checked, path) = (area.clone(), self.context.csi.layout.staging_path(&self.id, area));
        let message =
            NodeUnstageVolumeRequest { volume_id: self.id.handle.clone(), staging_target_path: text(&path) };
        let observe = move |layout: &Layout, id: &VolumeId| match layout.has_staging(id, &checked) {
            true => layout.check_unreferenced(&path).map(|()| true),
            false => Ok(false),
        };
        let has_staging = self.on_disk(observe).await.map_err(failed(step))?;
        self.update(|volume| volume.state.staging.insert(area.clone(), Presence::Unconfirmed));
        if has_staging {
            let driver = self.driver(step)?;
            if driver.can(Capability::StageUnstageVolume) {
                driver
                    .call("NodeUnstageVolume", message, |mut client, it| async move {
                        client.node_unstage_volume(it).await
                    })
                    .await
                    .map_err(failed(step))?;
            }
        }
        self.forget_staging(area).await.map_err(failed(step))
    }

    pub async fn publish(&mut self, request: &Request) -> Result<(), Failure> {
        let target = &request.target;
        let step = if target.is_block { "MapVolume.MapPodDevice" } else { "MountVolume.SetUp" };
        let driver = self.driver(step)?;
        let settings = self.context.csi.drivers.settings(&self.context, &self.id.driver).await;
        let settings = settings.map_err(failed(step))?;
        let settings = settings.as_ref().map(|object| &object.spec);
        let message = self.publish_request(&driver, settings, request).await.map_err(failed(step))?;
        // From here on, the pod's directory stays until the target is unpublished.
        let attempt = self.update(|volume| {
            let publication =
                volume.state.publications.get_mut(target).filter(|it| it.demand == Demand::Required)?;
            publication.presence = publication.presence.attempt();
            publication.label.clone_from(&request.mount_label);
            Some((publication.presence, publication.is_ready))
        });
        let Some((presence, was_ready)) = attempt else { return Ok(()) };
        let (recorded, is_inline, label) = (target.clone(), request.is_inline(), request.mount_label.clone());
        let record =
            move |layout: &Layout, id: &VolumeId| layout.record_target(id, &recorded, is_inline, &label);
        self.on_disk(record).await.map_err(failed(step))?;
        let reply = driver
            .call("NodePublishVolume", message, |mut client, it| async move {
                client.node_publish_volume(it).await
            })
            .await;
        if let Err(error) = reply {
            if is_undone(presence, &error) {
                // If something is mounted after all, the record stays and the driver must unpublish it.
                let _ = self.forget_target(target).await;
            }
            return Err(failed(step)(error));
        }
        self.mark_unconfirmed(target);
        // A pod that is running already has its group, unless the driver writes new files.
        let has_new_files = !was_ready || settings.is_some_and(|it| it.requires_republish == Some(true));
        let changes_owner =
            has_new_files && !driver.can(Capability::VolumeMountGroup) && request.allows_fs_group(settings);
        let (published, pod) = (target.clone(), request.pod.clone());
        let finish = move |layout: &Layout, _: &VolumeId| {
            layout.verify_target(&published)?;
            if changes_owner { setup::give_to_pod(&pod, &layout.target_path(&published)) } else { Ok(()) }
        };
        self.on_disk(finish).await.map_err(failed(step))?;
        let expands = driver.can(Capability::ExpandVolume) && !is_inline;
        self.update(|volume| {
            let Some(publication) = volume.state.publications.get_mut(target) else { return };
            publication.presence = Presence::Present;
            publication.needs_republish = false;
            // A volume that was resized while it was unused is expanded before the pod starts.
            publication.needs_size_check = expands;
            publication.is_ready |= !expands && publication.demand == Demand::Required;
        });
        if !was_ready {
            self.expansions.is_refused_online = false;
            if target.is_block {
                let message = format!("{step} succeeded for volume {:?}", target.name);
                self.context.events.pod(&request.pod, false, "SuccessfulMountVolume", &message);
            }
        }
        Ok(())
    }

    async fn publish_request(
        &self,
        driver: &Driver,
        settings: Option<&CSIDriverSpec>,
        request: &Request,
    ) -> Result<NodePublishVolumeRequest, String> {
        request.check_lifecycle_mode(settings)?;
        let layout = &self.context.csi.layout;
        let mut message = NodePublishVolumeRequest {
            volume_id: self.id.handle.clone(),
            publish_context: if request.is_inline() {
                BTreeMap::new()
            } else {
                self.publish_context(settings).await?
            },
            staging_target_path: staging_path(layout, driver, request),
            target_path: text(&layout.target_path(&request.target)),
            volume_capability: Some(capability(driver, request)),
            readonly: request.read_only,
            secrets: self.secrets(request.publish_secret.as_ref()).await?,
            volume_context: request.publish_attributes(settings),
        };
        if let Some(settings) = settings.filter(|it| it.token_requests.iter().flatten().next().is_some()) {
            let is_secret = settings.service_account_token_in_secrets == Some(true);
            let place = if is_secret { &mut message.secrets } else { &mut message.volume_context };
            place.insert(TOKENS_KEY.to_owned(), self.tokens(&request.pod, settings).await?);
        }
        Ok(message)
    }

    /// The pod's tokens as JSON, by audience.
    async fn tokens(&self, pod: &Pod, settings: &CSIDriverSpec) -> Result<String, String> {
        let mut all = BTreeMap::new();
        for token_request in settings.token_requests.iter().flatten() {
            let seconds = token_request.expiration_seconds.unwrap_or(DEFAULT_TOKEN_SECONDS);
            let key = TokenKey { audience: token_request.audience.clone(), seconds };
            let (token, expires) = self.context.tokens.get_with_expiry(pod, &key).await?;
            all.insert(
                key.audience,
                serde_json::json!({"token": token, "expirationTimestamp": Time(expires)}),
            );
        }
        serde_json::to_string(&all).map_err(|error| error.to_string())
    }

    fn mark_unconfirmed(&self, target: &Target) {
        self.update(|volume| {
            if let Some(publication) = volume.state.publications.get_mut(target) {
                publication.presence = Presence::Unconfirmed;
            }
        });
    }

    async fn forget_target(&self, target: &Target) -> Result<(), String> {
        let removed = target.clone();
        self.on_disk(move |layout, _| layout.remove_target(&removed)).await?;
        self.update(|volume| volume.state.mark_absent(target));
        Ok(())
    }

    pub async fn unpublish(&self, target: &Target) -> Result<(), Failure> {
        let step = if target.is_block { "UnmapVolume.UnmapPodDevice" } else { "UnmountVolume.TearDown" };
        let (driver, layout) = (self.driver(step)?, &self.context.csi.layout);
        self.mark_unconfirmed(target);
        if target.is_block {
            remove_device_lock(layout.upstream_device_lock(target)).await.map_err(failed(step))?;
        }
        let target_path = text(&layout.target_path(target));
        let message = NodeUnpublishVolumeRequest { volume_id: self.id.handle.clone(), target_path };
        driver
            .call("NodeUnpublishVolume", message, |mut client, it| async move {
                client.node_unpublish_volume(it).await
            })
            .await
            .map_err(failed(step))?;
        self.forget_target(target).await.map_err(failed(step))
    }
}

fn is_undone(presence: Presence, error: &CallError) -> bool {
    error.is_final && presence.is_undone_by_refusal()
}

fn capability(driver: &Driver, request: &Request) -> plugin_api::csi::VolumeCapability {
    request
        .capability(driver.can(Capability::SingleNodeMultiWriter), driver.can(Capability::VolumeMountGroup))
}

/// Empty if the volume is not staged.
pub fn staging_path(layout: &Layout, driver: &Driver, request: &Request) -> String {
    let is_staged = driver.can(Capability::StageUnstageVolume) && !request.is_inline();
    if is_staged {
        text(&layout.staging_path(&request.id, &request.target.staging_area()))
    } else {
        String::new()
    }
}

/// Removes the loop device and the bind mount with which upstream's kubelet keeps a pod's device open.
async fn remove_device_lock(path: PathBuf) -> Result<(), String> {
    if path.symlink_metadata().is_err() {
        return Ok(());
    }
    let real = setup::resolve_parent(&path);
    for device in std::fs::read_dir("/sys/block").into_iter().flatten().flatten() {
        let backing_file =
            std::fs::read_to_string(device.path().join("loop/backing_file")).unwrap_or_default();
        if Path::new(backing_file.trim_end()) == real {
            let device = text(&Path::new("/dev").join(device.file_name()));
            program::run("losetup", &["-d", &device], super::driver::TIMEOUT)
                .await
                .map_err(|e| e.to_string())?;
        }
    }
    linux::mount::unmount_below(&path).map_err(|e| e.chain())?;
    layout::remove_unmounted(&path)
}
