//! The kubelet's side of the protocol with the attach/detach controller. The kubelet first lists a volume in
//! the node's `volumesInUse`, and then checks that it is attached. The controller does the reverse, so no
//! volume is detached while it is being mounted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::core::v1::Node;
use api::storage::v1::{CSIDriverSpec, VolumeAttachment};
use client::Event;
use ordered::CollectOrdered;

use super::task::{Failure, Task, failed};
use super::{Csi, registration};
use crate::context::Context;

/// Whether a volume is in the node's `volumesInUse`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum InUse {
    #[default]
    No,
    /// The next status will list it.
    Marked,
    Reported,
}

impl Csi {
    /// For the node's `status.volumesInUse`.
    pub fn volumes_in_use(&self) -> Option<Vec<String>> {
        let volumes = self.volumes();
        Some(
            volumes.iter().filter(|(_, it)| it.in_use != InUse::No).map(|(id, _)| id.unique_name()).collect(),
        )
    }

    /// Called with the `volumesInUse` that the API server has accepted.
    pub fn confirm_in_use(&self, reported: &[String]) {
        for (id, volume) in self.volumes().iter_mut() {
            if volume.in_use == InUse::Marked && reported.contains(&id.unique_name()) {
                volume.in_use = InUse::Reported;
                volume.retry();
            }
        }
    }
}

fn attached(node: &Node) -> BTreeSet<&str> {
    let all = node.status.iter().flat_map(|status| status.volumes_attached.iter().flatten());
    all.map(|volume| volume.name.as_str()).collect_set()
}

/// Wakes a volume's task when the controller reports its attachment. A node may not watch VolumeAttachments.
pub fn follow_node(context: &Arc<Context>) {
    let weak = Arc::downgrade(context);
    context.node.add_handler(move |event| {
        let mut added = attached(event.object());
        if let Event::Updated { old, .. } = event {
            added = &added - &attached(old);
        }
        let Some(context) = weak.upgrade().filter(|_| !added.is_empty()) else { return };
        for (id, volume) in context.csi.volumes().iter_mut() {
            if added.contains(id.unique_name().as_str()) {
                volume.retry();
            }
        }
    });
}

/// A driver without a CSIDriver object needs attachments.
pub fn is_required(settings: Option<&CSIDriverSpec>) -> bool {
    settings.is_none_or(|settings| settings.attach_required != Some(false))
}

impl Task {
    /// Marks the volume as in use if its driver needs attachments, and is pending until it is attached.
    pub async fn wait_for_attachment(
        &self,
        settings: Option<&CSIDriverSpec>,
        step: &'static str,
    ) -> Result<(), Failure> {
        let context = &self.context;
        let (before, after) = self.update(|volume| {
            let before = volume.in_use;
            volume.in_use = match before {
                _ if !is_required(settings) => InUse::No,
                InUse::No => InUse::Marked,
                same => same,
            };
            (before, volume.in_use)
        });
        if before != after {
            context.node_changed.notify_one();
        }
        match after {
            InUse::No => return Ok(()),
            InUse::Marked => return Err(Failure::Pending),
            InUse::Reported => {}
        }
        // The cached Node may be older than our own write.
        let node: Node =
            context.client.get("", &context.config.node_name).await.map_err(|e| failed(step)(e.chain()))?;
        let is_attached = attached(&node).contains(self.id.unique_name().as_str());
        let tracks_limit = settings.is_some_and(|it| it.node_allocatable_update_period_seconds.is_some());
        let is_over_limit = !is_attached && tracks_limit && self.is_node_full().await;
        if is_over_limit {
            // The scheduler must see the real limit before the pod's replacement is created.
            registration::update_allocatable(context, &self.id.driver).await;
        }
        self.update(|volume| volume.is_over_limit = is_over_limit);
        if is_attached { Ok(()) } else { Err(Failure::Pending) }
    }

    async fn attachment(&self) -> Result<VolumeAttachment, String> {
        let name = self.id.attachment_name(&self.context.config.node_name);
        let found = self.context.client.get("", &name).await;
        found.map_err(|error| format!("reading the VolumeAttachment {name}: {}", error.chain()))
    }

    async fn is_node_full(&self) -> bool {
        let error = self.attachment().await.ok().and_then(|attachment| attachment.status?.attach_error);
        error.is_some_and(|error| error.error_code == Some(tonic::Code::ResourceExhausted as i32))
    }

    /// What the driver's controller has recorded about the attachment, such as the device.
    pub async fn publish_context(
        &self,
        settings: Option<&CSIDriverSpec>,
    ) -> Result<BTreeMap<String, String>, String> {
        if !is_required(settings) {
            return Ok(BTreeMap::new());
        }
        let attachment = self.attachment().await?;
        match attachment.status {
            _ if attachment.metadata.deletion_timestamp.is_some() => {
                Err("volume attachment is being deleted".into())
            }
            Some(status) if status.attached => Ok(status.attachment_metadata.unwrap_or_default()),
            _ => Err(format!(
                "volume {} is not attached for volume attachment {}",
                self.id.handle,
                attachment.metadata.name.unwrap_or_default()
            )),
        }
    }
}
