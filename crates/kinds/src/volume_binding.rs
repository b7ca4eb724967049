//! Matches PersistentVolumes to claims, and finds a pod's claims (upstream's `component-helpers/storage`).
//! Shared by the scheduler, the controllers and the kubelet.

use std::collections::{BTreeMap, BTreeSet};

use api::Read as _;
use api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim, Volume};
use api::meta::v1::ObjectMeta;
use apimachinery::labels::Selector;
use apimachinery::quantity::Quantity;
use ordered::CollectOrdered;

use crate::pod::AnyPod;
use crate::pod::scheduling::{Labels, selector_matches};

/// An in-tree volume plugin that has been migrated to CSI (KEP-625).
pub struct MigratedPlugin {
    /// Its field in a volume.
    pub source: &'static str,
    pub provisioner: &'static str,
    /// The CSI driver that has taken its place.
    pub driver: &'static str,
}

/// All plugins that have a CSI replacement.
pub const MIGRATED: [MigratedPlugin; 7] = {
    const fn of(source: &'static str, provisioner: &'static str, driver: &'static str) -> MigratedPlugin {
        MigratedPlugin { source, provisioner, driver }
    }
    [
        of("awsElasticBlockStore", "kubernetes.io/aws-ebs", "ebs.csi.aws.com"),
        of("azureDisk", "kubernetes.io/azure-disk", "disk.csi.azure.com"),
        of("azureFile", "kubernetes.io/azure-file", "file.csi.azure.com"),
        of("cinder", "kubernetes.io/cinder", "cinder.csi.openstack.org"),
        of("gcePersistentDisk", "kubernetes.io/gce-pd", "pd.csi.storage.gke.io"),
        of("portworxVolume", "kubernetes.io/portworx-volume", "pxd.portworx.com"),
        of("vsphereVolume", "kubernetes.io/vsphere-volume", "csi.vsphere.vmware.com"),
    ]
};

/// On a claim: it has been bound. The value is ignored, here and for the next annotation.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// On a claim or volume: the controller, not the user, set its side of the binding.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// On a claim: the node that the scheduler selected for its volume.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// On a claim: the provisioner that is to create its volume.
pub const STORAGE_PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// The same under its older name.
pub const BETA_STORAGE_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// On a volume: the provisioner that created it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Keeps a volume until its provisioner has deleted the backing storage.
pub const PROVISIONER_FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
/// Keeps a claim until no pod uses it.
pub const CLAIM_FINALIZER: &str = "kubernetes.io/pvc-protection";

const CLASS: &str = "volume.beta.kubernetes.io/storage-class";
type Quantities = BTreeMap<String, api::resource::Quantity>;

/// The value of an annotation.
pub fn annotation<'a>(meta: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    meta.annotations.as_ref()?.get(key).map(String::as_str)
}

/// A claim's storage class: `None` if it is unset, and empty if the claim wants no class.
pub fn claim_class(claim: &PersistentVolumeClaim) -> Option<&str> {
    let field = || claim.spec.as_ref()?.storage_class_name.as_deref();
    annotation(&claim.metadata, CLASS).or_else(field)
}

/// The storage class of a volume, empty if it has none.
pub fn volume_class(volume: &PersistentVolume) -> &str {
    let field = || volume.spec.as_ref()?.storage_class_name.as_deref();
    annotation(&volume.metadata, CLASS).or_else(field).unwrap_or_default()
}

/// The storage quantity in a resource list, or zero.
pub fn storage(resources: Option<&Quantities>) -> Quantity {
    let text = resources.and_then(|all| all.get("storage"));
    text.and_then(|text| Quantity::parse(&text.0).ok()).unwrap_or_default()
}

/// The storage that a claim requests.
pub fn requested(claim: &PersistentVolumeClaim) -> Quantity {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    storage(resources.and_then(|resources| resources.requests.as_ref()))
}

/// How much a volume holds.
pub fn capacity(volume: &PersistentVolume) -> Quantity {
    storage(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

/// Whether one is a block device and the other a file system.
pub fn modes_differ(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    let block = |mode: Option<&String>| mode.is_some_and(|mode| mode == "Block");
    block(claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_ref()))
        != block(volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_ref()))
}

/// Whether a volume supports all of a claim's access modes.
pub fn offers_access(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    let offered = access_modes(volume);
    claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).all(|mode| offered.contains(mode))
}

fn access_modes(volume: &PersistentVolume) -> BTreeSet<&String> {
    volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).collect_set()
}

/// Whether the volume is reserved for the claim, by its name at least.
pub fn is_reserved_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let Some(of) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return false };
    let meta = &claim.metadata;
    of.name == meta.name
        && of.namespace == meta.namespace
        && of.uid.as_ref().is_none_or(|uid| uid.is_empty() || Some(uid) == meta.uid.as_ref())
}

/// Whether a volume can be reached from a node with these labels.
pub fn reachable_from(volume: &PersistentVolume, labels: Option<&Labels>) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    affinity.and_then(|a| a.required.as_ref()).is_none_or(|required| selector_matches(required, labels, ""))
}

/// The component that searches for a volume.
#[derive(Clone, Copy, Debug)]
pub enum Search<'a> {
    /// The controller. With `delayed` it takes only a volume reserved for the claim, and leaves the rest to
    /// the scheduler.
    Controller { delayed: bool },
    /// The scheduler, for a node with these labels. Volumes `taken` for the pod's other claims are
    /// unavailable.
    Node { labels: Option<&'a Labels>, taken: &'a BTreeSet<String> },
}

/// The best volume for a claim: one that is reserved for it, else the smallest available one that is large
/// enough. The controller prefers volumes with the fewest extra access modes.
pub fn find<'a, V: AsRef<PersistentVolume>>(
    claim: &PersistentVolumeClaim,
    volumes: &'a [V],
    search: Search,
) -> Option<&'a V> {
    // Filter first, because most volumes belong to other claims.
    let volumes = volumes.iter().filter(|volume| {
        let volume = (*volume).as_ref();
        volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none()) || is_reserved_for(volume, claim)
    });
    if matches!(search, Search::Node { .. }) {
        return best(claim, volumes, search);
    }
    let mut by_modes: BTreeMap<(usize, BTreeSet<&String>), Vec<&V>> = BTreeMap::new();
    for volume in volumes.filter(|volume| offers_access(claim, (*volume).as_ref())) {
        let modes = access_modes(volume.as_ref());
        by_modes.entry((modes.len(), modes)).or_default().push(volume);
    }
    by_modes.into_values().find_map(|volumes| best(claim, volumes.into_iter(), search))
}

fn best<'a, V: AsRef<PersistentVolume>>(
    claim: &PersistentVolumeClaim,
    volumes: impl Iterator<Item = &'a V>,
    search: Search,
) -> Option<&'a V> {
    let desired = requested(claim);
    let spec = claim.spec.as_ref();
    let selector = spec.and_then(|spec| spec.selector.as_ref()).map(|selector| {
        let value = selector.to_tree().unwrap_or_default();
        Selector::of_value(&value).unwrap_or(Selector::nothing())
    });
    let attributes = spec.and_then(|spec| spec.volume_attributes_class_name.as_deref()).unwrap_or_default();
    let mut smallest: Option<(Quantity, &V)> = None;
    for candidate in volumes {
        let volume = candidate.as_ref();
        let Some(spec) = &volume.spec else { continue };
        let size = capacity(volume);
        let taken =
            |taken: &BTreeSet<String>| volume.metadata.name.as_ref().is_some_and(|n| taken.contains(n));
        let reserved = is_reserved_for(volume, claim);
        if matches!(search, Search::Node { taken: names, .. } if taken(names))
            || size < desired
            || modes_differ(claim, volume)
            || spec.volume_attributes_class_name.as_deref().unwrap_or_default() != attributes
            || volume.metadata.deletion_timestamp.is_some()
        {
            continue;
        }
        let reachable = match search {
            Search::Node { labels, .. } => reachable_from(volume, labels),
            Search::Controller { .. } => true,
        };
        if reserved {
            // An unreachable reserved volume also ends the search, because no other is acceptable.
            return reachable.then_some(candidate);
        }
        let free = match search {
            Search::Controller { delayed } => !delayed,
            Search::Node { .. } => reachable && offers_access(claim, volume),
        };
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        if free
            && phase == Some("Available")
            && selector.as_ref().is_none_or(|s| s.matches_map(volume.metadata.labels.as_ref()))
            && volume_class(volume) == claim_class(claim).unwrap_or_default()
            && smallest.as_ref().is_none_or(|(least, _)| size < *least)
        {
            smallest = Some((size, candidate));
        }
    }
    smallest.map(|(_, volume)| volume)
}

/// The volume with its side of the binding set; `None` if it is already set.
pub fn bind_volume(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<PersistentVolume> {
    let meta = &claim.metadata;
    let mut bound = volume.clone();
    let spec = bound.spec.get_or_insert_default();
    let of = spec.claim_ref.as_ref();
    if of.is_none_or(|of| of.name != meta.name || of.namespace != meta.namespace || of.uid != meta.uid) {
        spec.claim_ref = Some(ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("PersistentVolumeClaim".into()),
            namespace: meta.namespace.clone(),
            name: meta.name.clone(),
            uid: meta.uid.clone(),
            resource_version: meta.resource_version.clone(),
            field_path: None,
        });
    }
    if !is_reserved_for(volume, claim) {
        let annotations = bound.metadata.annotations.get_or_insert_default();
        annotations.entry(BOUND_BY_CONTROLLER.into()).or_insert_with(|| "yes".into());
    }
    (bound != *volume).then_some(bound)
}

/// The name of the claim behind a pod's volume, whether it is referenced or created for the pod (a generic
/// ephemeral volume).
pub fn claim_name(pod: &impl AnyPod, volume: &Volume) -> Option<String> {
    claim_name_by(pod, &volume.name, volume.persistent_volume_claim.as_ref(), volume.ephemeral.is_some())
}

/// Like [`claim_name`], for callers that keep only parts of a volume.
pub fn claim_name_by(
    pod: &impl AnyPod,
    volume: &str,
    named: Option<&api::core::v1::PersistentVolumeClaimVolumeSource>,
    is_ephemeral: bool,
) -> Option<String> {
    let made = || format!("{}-{volume}", pod.meta().name.as_deref().unwrap_or_default());
    named.map(|source| source.claim_name.clone()).or_else(|| is_ephemeral.then(made))
}

/// Checks that a claim was created for this pod, because an unrelated claim may have the same name.
///
/// # Errors
/// Upstream's message if it was not.
pub fn is_made_for(pod: &impl AnyPod, claim: &PersistentVolumeClaim) -> Result<(), String> {
    let (pod, claim) = (pod.meta(), &claim.metadata);
    let owner = claim.owner_references.iter().flatten().find(|owner| owner.controller == Some(true));
    if claim.namespace == pod.namespace && owner.is_some_and(|owner| Some(&owner.uid) == pod.uid.as_ref()) {
        return Ok(());
    }
    let full = |meta: &ObjectMeta| {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        format!("{}/{}", text(&meta.namespace), text(&meta.name))
    };
    Err(format!("PVC {} was not created for pod {} (pod is not owner)", full(claim), full(pod)))
}

#[cfg(test)]
mod tests;
