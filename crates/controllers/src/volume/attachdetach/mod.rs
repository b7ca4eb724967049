//! The attach/detach controller. It attaches CSI volumes to the nodes whose pods need them, and detaches them
//! afterwards. It does so by creating and deleting VolumeAttachments. Each driver's external attacher does
//! the work and reports the result there.
//!
//! A node that still uses a volume keeps it. The node's status lists the volumes that it may mount, and a
//! volume is removed from that list before it is detached.
//!
//! The unit of attachment is a *disk*: a driver's volume handle, named by [`plan::unique_name`]. Several
//! PersistentVolumes may refer to the same disk.

mod metrics;
mod plan;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::core::v1::{CSIPersistentVolumeSource, Node, PersistentVolume, PersistentVolumeClaim};
use api::meta::v1::{DeleteOptions, ObjectMeta};
use api::storage::v1::{CSIDriver, VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec};
use client::{Client, Event, EventType, Patch, Recorder, Store, WorkQueue};
use kinds::volume_binding::annotation;
use ordered::CollectOrdered;
use tokio::time::Instant;
use tree::json;

use super::{BY_CLAIM, claim_of, claims, index_by_claim, is_terminated};
use crate::cached_pod::Pod;
use crate::context::{Context, name, uid};
use crate::error::ErrorContext;
use crate::pacing::Pacer;
use crate::{Error, Metrics, Result, pods};
use plan::{DiskUsers, Step, VolumeState};
use volumes::Volumes;

/// The node annotation that lets this controller attach its volumes.
const MANAGED: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
const BY_VOLUME: &str = "volume";
const BY_NODE: &str = "node";
/// The longest delay before retrying a detach when the node turns out to still use the volume.
const RETRY_DELAY: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Item {
    /// A disk, with all the volumes that name it.
    Disk(String),
    /// The volume list in a node's status.
    Node(String),
}

pub(crate) fn start(context: &Context) {
    let (all_pods, nodes) = (context.informers.get::<Pod>(), crate::nodes::informer(&context.informers));
    let all_claims = context.informers.get::<PersistentVolumeClaim>();
    let volumes = context.informers.get::<PersistentVolume>();
    let (attachments, drivers) =
        (context.informers.get::<VolumeAttachment>(), context.informers.get::<CSIDriver>());
    index_by_claim(&all_pods);
    pods::index_by_node(&all_pods);
    attachments
        .store()
        .add_index(BY_VOLUME, |a| a.spec.source.persistent_volume_name.iter().cloned().collect());
    attachments.store().add_index(BY_NODE, |a| vec![a.spec.node_name.clone()]);
    let queue = WorkQueue::new();
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        recorder: context.recorder("attachdetach-controller"),
        pods: all_pods.store().clone(),
        nodes: nodes.store().clone(),
        claims: all_claims.store().clone(),
        volumes: Mutex::new(Volumes::new()),
        attachments: attachments.store().clone(),
        drivers: drivers.store().clone(),
        queue: queue.clone(),
        pacer: Pacer::new(&queue),
        state: Mutex::default(),
        metrics: context.metrics.clone(),
        forces: !context.config.disable_force_detach_on_timeout,
    });
    metrics::show(&controller);
    let this = controller.clone();
    all_pods.add_handler(move |event| {
        let same = matches!(event, Event::Updated { old, new }
            if is_terminated(old) == is_terminated(new) && pods::node_name(old) == pods::node_name(new));
        if !same {
            this.pod(event.object());
        }
    });
    let this = controller.clone();
    all_claims.add_handler(move |event| this.claim(event.object()));
    let this = controller.clone();
    volumes.add_handler(move |event| {
        this.volumes().show(event);
        this.volume(event.object());
    });
    let this = controller.clone();
    attachments.add_handler(move |event| {
        let attachment = event.object();
        if matches!(event, Event::Deleted(_)) {
            this.state().forget(name(&**attachment));
        }
        this.queue.add(Item::Node(attachment.spec.node_name.clone()));
        this.attachment(attachment);
    });
    let this = controller.clone();
    nodes.add_handler(move |event| {
        fn shows(node: &Node) -> impl PartialEq + '_ {
            let volumes =
                node.status.as_ref().map(|status| (&status.volumes_in_use, &status.volumes_attached));
            (volumes, crate::nodes::is_ready(node), node.spec.as_ref().and_then(|spec| spec.taints.as_ref()))
        }
        if !matches!(event, Event::Updated { old, new } if shows(old) == shows(new)) {
            this.node(name(&**event.object()));
        }
        // The node's pods may have been observed before the node.
        if !matches!(event, Event::Updated { old, new } if is_managed(old) == is_managed(new)) {
            this.pods.by_index(pods::BY_NODE, name(&**event.object())).iter().for_each(|pod| this.pod(pod));
        }
    });
    let this = controller.clone();
    drivers.add_handler(move |event| {
        if !matches!(event, Event::Updated { old, new } if old.spec == new.spec) {
            let stored = this.volumes().stored();
            stored.iter().for_each(|volume| this.volume(volume));
        }
    });
    context.work("attachdetach", &queue, 1, move |item| {
        let controller = controller.clone();
        async move {
            match item {
                Item::Disk(name) => controller.sync(&name).await,
                Item::Node(name) => controller.report(&name).await,
            }
        }
    });
}

fn source(volume: &PersistentVolume) -> Option<&CSIPersistentVolumeSource> {
    volume.spec.as_ref()?.csi.as_ref()
}

fn is_managed(node: &Node) -> bool {
    annotation(&node.metadata, MANAGED).is_some()
}

struct Controller {
    client: Client,
    recorder: Recorder,
    pods: Store<Pod>,
    nodes: Store<Node>,
    claims: Store<PersistentVolumeClaim>,
    volumes: Mutex<Volumes>,
    attachments: Store<VolumeAttachment>,
    drivers: Store<CSIDriver>,
    queue: WorkQueue<Item>,
    pacer: Pacer<Item>,
    state: Mutex<State>,
    metrics: Metrics,
    forces: bool,
}

#[derive(Default)]
struct State {
    /// When each attachment stopped being needed.
    idle: BTreeMap<String, Instant>,
    /// Attachments that are about to be deleted. Their nodes may no longer mount the volumes.
    going: BTreeSet<String>,
    /// The last event recorded on pods, by pending attachment or, for multi-attach errors, by `disk uid`.
    reported: BTreeMap<String, String>,
    /// The last attachment created for each disk, until the store shows it.
    requested: BTreeMap<String, String>,
}

impl State {
    fn forget(&mut self, attachment: &str) {
        self.idle.remove(attachment);
        self.going.remove(attachment);
    }
}

impl Controller {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn volumes(&self) -> MutexGuard<'_, Volumes> {
        self.volumes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks up a volume, including one that was removed while it was attached.
    fn find(&self, volume: &str) -> Option<Arc<PersistentVolume>> {
        self.volumes().get(volume)
    }

    fn volume(&self, volume: &PersistentVolume) {
        if let Some(source) = source(volume) {
            self.pacer.add(Item::Disk(plan::unique_name(source)));
        }
    }

    fn attachment(&self, attachment: &VolumeAttachment) {
        let named = attachment.spec.source.persistent_volume_name.as_deref().unwrap_or_default();
        self.find(named).iter().for_each(|volume| self.volume(volume));
    }

    fn claim(&self, claim: &PersistentVolumeClaim) {
        let volume_name =
            claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
        self.find(volume_name).iter().for_each(|volume| self.volume(volume));
    }

    fn pod(&self, pod: &Pod) {
        for key in claims(pod) {
            match self.claims.get_key(&key) {
                Some(claim) => self.claim(&claim),
                None => self.attached_to(pods::node_name(pod)),
            }
        }
    }

    fn node(&self, name: &str) {
        self.queue.add(Item::Node(name.to_owned()));
        self.attached_to(name);
    }

    fn attached_to(&self, node: &str) {
        self.attachments.by_index(BY_NODE, node).iter().for_each(|attachment| self.attachment(attachment));
    }

    /// Collects the cached state of a volume.
    fn observe(&self, volume: Arc<PersistentVolume>) -> VolumeState {
        VolumeState {
            is_stored: self.volumes().is_stored(name(&*volume)),
            claim: claim_of(&volume).and_then(|key| self.claims.get_key(&key)),
            attachments: self.attachments.by_index(BY_VOLUME, name(&*volume)),
            volume,
        }
    }

    /// The pods that need a volume, on nodes that this controller manages. This is separate from `observe`,
    /// because thousands of pods may share a volume that is never attached, and each triggers a sync.
    fn pods_needing_volume(&self, one: &VolumeState) -> BTreeMap<String, Vec<Arc<Pod>>> {
        let Some(claim) = claim_of(&one.volume) else { return BTreeMap::new() };
        let mut pods = plan::by_node(self.pods.by_index(BY_CLAIM, &claim.to_string()));
        pods.retain(|node, _| self.nodes.get("", node).is_some_and(|node| is_managed(&node)));
        one.pods_needing_volume(pods)
    }

    /// Fails while the store lacks a created attachment. Otherwise the volume could be attached to a second
    /// node.
    async fn caught_up(&self, disk: &str) -> Result<()> {
        let requested = self.state().requested.get(disk).cloned();
        if let Some(requested) = requested.filter(|requested| self.attachments.get("", requested).is_none()) {
            match self.client.get::<VolumeAttachment>("", &requested).await {
                Ok(_) => return Err(Error::Behind(format!("attachment {requested}"))),
                Err(error) if error.is_not_found() => {}
                result => drop(result.doing(|| format!("getting VolumeAttachment {requested}"))?),
            }
        }
        self.state().requested.remove(disk);
        Ok(())
    }

    async fn sync(&self, disk: &str) -> Result<()> {
        self.caught_up(disk).await?;
        let [stored, removed] = self.volumes().of_disk(disk);
        let observe = |volume| self.observe(volume);
        let (volumes, spent) = plan::volumes(
            stored.into_iter().map(observe).collect(),
            removed.into_iter().map(observe).collect(),
        );
        spent.iter().for_each(|volume| self.volumes().forget(volume));
        let Some(source) = volumes.first().and_then(|first| source(&first.volume)) else { return Ok(()) };
        let driver = self.drivers.get("", &source.driver);
        let needs = match driver.and_then(|driver| driver.spec.attach_required) {
            Some(false) => DiskUsers::default(),
            _ => plan::needs(volumes.iter().map(|one| (one.volume.clone(), self.pods_needing_volume(one)))),
        };
        let pods_by_node = &needs.pods;
        let attachments: Vec<Arc<VolumeAttachment>> =
            volumes.iter().flat_map(|one| one.attachments.iter().cloned()).collect();
        let idle = self.idle(&attachments, pods_by_node);
        let on = |a: &Arc<VolumeAttachment>| {
            Some((a.spec.node_name.clone(), self.nodes.get("", &a.spec.node_name)?))
        };
        let seen = plan::DiskState {
            source,
            needs: &needs,
            attachments: &attachments,
            nodes: &attachments.iter().filter_map(on).collect_map(),
            idle: &idle,
            forces: self.forces,
        };
        let pods: BTreeSet<&str> = pods_by_node.values().flatten().map(|pod| uid(&**pod)).collect_set();
        self.pacer.pause(&Item::Disk(disk.to_owned()), pods.len() + attachments.len());
        let is_over = |key: &String, _: &mut String| {
            key.rsplit_once(' ').is_some_and(|(of, pod)| of == disk && !pods.contains(pod))
        };
        // `!` is the character after the space.
        self.state().reported.extract_if(format!("{disk} ")..format!("{disk}!"), is_over).for_each(drop);
        for attachment in &attachments {
            let node = &attachment.spec.node_name;
            self.record_event(needs.volume(node), attachment, pods_by_node.get(node));
        }
        for step in plan::plan(&seen) {
            match step {
                Step::Wait(left) => self.queue.add_after(Item::Disk(disk.to_owned()), left),
                Step::Busy(node) => self.busy(disk, &node, &needs),
                Step::Attach(node) => {
                    let volume = needs.volume(&node);
                    let attachment = VolumeAttachment {
                        metadata: ObjectMeta {
                            name: Some(plan::attachment_name(source, &node)),
                            ..ObjectMeta::default()
                        },
                        spec: VolumeAttachmentSpec {
                            attacher: source.driver.clone(),
                            node_name: node,
                            source: VolumeAttachmentSource {
                                persistent_volume_name: Some(volume.to_owned()),
                                inline_volume_spec: None,
                            },
                        },
                        status: None,
                    };
                    self.state().reported.insert(name(&attachment).to_owned(), String::new());
                    self.state().requested.insert(disk.to_owned(), name(&attachment).to_owned());
                    match self.client.create(&attachment).await {
                        Err(error) if error.is_already_exists() => {}
                        result => drop(result.doing(|| format!("attaching volume {volume}"))?),
                    }
                }
                Step::Detach(node) => {
                    let attachment = attachments.iter().find(|a| a.spec.node_name == node);
                    let Some(attachment) = attachment.map(|a| name(&**a)) else { continue };
                    let forced = self.nodes.get("", &node).and_then(|node| plan::forced(&node, source));
                    if let Some(why) = forced {
                        self.metrics.add(&metrics::FORCED, &[("reason", why)], 1);
                    }
                    if !self.mark_going(attachment) {
                        continue;
                    }
                    self.report(&node).await?;
                    if forced.is_none() && self.is_in_use(&node, source).await? {
                        self.state().going.remove(attachment);
                        self.queue.add_after(Item::Disk(disk.to_owned()), RETRY_DELAY);
                        continue;
                    }
                    let none = DeleteOptions::default();
                    match self.client.delete::<VolumeAttachment>("", attachment, &none).await {
                        Err(error) if error.is_not_found() => {}
                        result => result.doing(|| format!("detaching {disk} from {node}"))?,
                    }
                    self.state().reported.remove(attachment);
                }
            }
        }
        Ok(())
    }

    /// Returns false if the attachment is gone. Its handler may have run then, and nothing would remove the mark.
    fn mark_going(&self, attachment: &str) -> bool {
        let mut state = self.state();
        let exists = self.attachments.get("", attachment).is_some();
        state.going.extend(exists.then(|| attachment.to_owned()));
        exists
    }

    /// Reads the live node after the volume was removed from its status, because it may have just started to
    /// mount it.
    async fn is_in_use(&self, node: &str, source: &CSIPersistentVolumeSource) -> Result<bool> {
        match self.client.get::<Node>("", node).await {
            Err(error) if error.is_not_found() => Ok(false),
            result => {
                let found = result.doing(|| format!("getting the volumes in use on node {node}"))?;
                Ok(plan::forced(&found, source).is_some())
            }
        }
    }

    /// How long each attachment has not been needed.
    fn idle(
        &self,
        attachments: &[Arc<VolumeAttachment>],
        pods_by_node: &BTreeMap<String, Vec<Arc<Pod>>>,
    ) -> BTreeMap<String, Duration> {
        let mut state = self.state();
        let mut idle = BTreeMap::new();
        for attachment in attachments {
            let (name, node) = (name(&**attachment), &attachment.spec.node_name);
            // Its handler may have run since it was read, and nothing would remove its entries.
            if self
                .attachments
                .get("", name)
                .is_none_or(|current| current.metadata.uid != attachment.metadata.uid)
            {
                continue;
            }
            if pods_by_node.contains_key(node) {
                state.idle.remove(name);
                // Cancel a partly completed detach, so that the node may mount the volume again.
                if state.going.remove(name) {
                    self.queue.add(Item::Node(node.clone()));
                }
            } else {
                let since = state.idle.entry(name.to_owned()).or_insert_with(Instant::now);
                idle.insert(node.clone(), since.elapsed());
            }
        }
        idle
    }

    /// Records events on the pods with the result of an attach that this controller requested.
    fn record_event(&self, volume: &str, attachment: &VolumeAttachment, pods: Option<&Vec<Arc<Pod>>>) {
        let status = attachment.status.clone().unwrap_or_default();
        let error = status.attach_error.and_then(|error| error.message).unwrap_or_default();
        let (event, reason, message) = if status.attached {
            let message = format!("AttachVolume.Attach succeeded for volume {volume:?} ");
            (EventType::Normal, "SuccessfulAttachVolume", message)
        } else if error.is_empty() {
            return;
        } else {
            let message = format!("AttachVolume.Attach failed for volume {volume:?} : {error}");
            (EventType::Warning, "FailedAttachVolume", message)
        };
        let mut state = self.state();
        let key = name(attachment);
        if state.reported.get(key).is_none_or(|before| *before == message) {
            return;
        }
        if status.attached {
            state.reported.remove(key);
        } else {
            state.reported.insert(key.to_owned(), message.clone());
        }
        for pod in pods.into_iter().flatten() {
            self.recorder.event(&**pod, event, reason, message.clone());
        }
    }

    /// Records a multi-attach event, once, on the pods of a node whose volume is attached elsewhere.
    fn busy(&self, disk: &str, node: &str, needs: &DiskUsers) {
        let (volume, pods_by_node) = (needs.volume(node), &needs.pods);
        let others: Vec<Arc<Pod>> = pods_by_node
            .iter()
            .filter(|(other, _)| *other != node)
            .flat_map(|(_, pods)| pods.iter().cloned())
            .collect();
        for pod in pods_by_node.get(node).into_iter().flatten() {
            let message = plan::busy(volume, pod, &others);
            let before = self.state().reported.insert(format!("{disk} {}", uid(&**pod)), message.clone());
            if before.as_ref() != Some(&message) {
                self.recorder.event(&**pod, EventType::Warning, "FailedAttachVolume", message);
            }
        }
    }

    /// Writes the volumes that a node may mount: those that are attached and not about to be detached.
    async fn report(&self, node: &str) -> Result<()> {
        let Some(found) = self.nodes.get("", node) else { return Ok(()) };
        let before =
            found.status.as_ref().and_then(|status| status.volumes_attached.clone()).unwrap_or_default();
        let mut staying = self.attachments.by_index(BY_NODE, node);
        staying.retain(|attachment| !self.state().going.contains(name(&**attachment)));
        let plan::Report { attached, recalled } = plan::report(&staying, &before, |volume| self.find(volume));
        for volume in recalled {
            self.volumes().recall(&volume);
            self.volume(&volume);
        }
        if before == attached {
            return Ok(());
        }
        let list = if attached.is_empty() { json!(null) } else { json!(attached) };
        let change =
            Patch::Merge(json!({"metadata": {"uid": uid(&*found)}, "status": {"volumesAttached": list}}));
        match self.client.patch_status::<Node>("", node, &change).await {
            Err(error) if error.is_not_found() => Ok(()),
            result => result
                .map(|_| ())
                .doing(|| format!("writing the attached volumes to the status of node {node}")),
        }
    }
}
