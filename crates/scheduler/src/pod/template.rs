//! The parts that the pods of a workload have in common, stored once.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use api::Read as _;
use api::core::v1::{
    Affinity, Container, PodResourceClaim, PodSpec, Toleration, TopologySpreadConstraint, Volume as Source,
};
use api::meta::v1::OwnerReference;
use kinds::pod::resources;

use crate::resources::Resources;

/// The parts of a pod's spec that affect scheduling. The pods of a workload share one template, so results
/// for one pod hold for the others. Compare templates with [`Arc::ptr_eq`].
///
/// A template's identity is its text: the spec without the fields that do not affect scheduling (environment,
/// mounts, probes, …). The parts are parsed from that text on first use.
#[derive(Debug)]
pub struct Template {
    text: Box<str>,
    parts: OnceLock<Parts>,
}

/// The parts of a [`Template`], which dereferences to them.
#[derive(Debug, Default)]
pub struct Parts {
    pub priority: i32,
    pub preemption_policy: Option<Box<str>>,
    pub scheduler_name: Box<str>,
    /// The name of its PodGroup.
    pub pod_group: Option<Box<str>>,
    /// The total requests of containers, sidecars and overhead.
    pub requests: Resources,
    /// The requests for scoring. Containers without a CPU or memory request count with a default.
    pub ranked: Resources,
    /// The requests for scoring the incoming pod. As in upstream's NodeResourcesFit, they come from its
    /// containers only, even if it has pod-level requests.
    pub ranked_new: Resources,
    pub host_ports: Vec<HostPort>,
    /// The image references of containers, init containers and image volumes, as written.
    pub images: Vec<Box<str>>,
    pub node_selector: BTreeMap<String, String>,
    pub affinity: Option<Box<Affinity>>,
    /// Its pod affinity and anti-affinity as JSON, if it has either. Templates with the same text repel and
    /// attract other pods alike.
    pub pod_terms: Option<Arc<str>>,
    pub tolerations: Vec<Toleration>,
    pub topology_spread_constraints: Vec<TopologySpreadConstraint>,
    /// Only the volumes that not every node can mount: claims and inline disks.
    pub volumes: Vec<Volume>,
    pub resource_claims: Vec<PodResourceClaim>,
    /// Names of the scheduling gates.
    pub gates: Vec<Box<str>>,
    /// The features that a node must declare to run it.
    pub features: Vec<&'static str>,
}

/// A host port that a container uses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    pub protocol: Box<str>,
    /// `0.0.0.0` for all.
    pub address: Box<str>,
    pub port: i32,
}

/// A volume that affects where its pod may run.
#[derive(Clone, Debug, PartialEq)]
pub enum Volume {
    /// A PersistentVolumeClaim of this name.
    Claim { name: Box<str>, read_only: bool },
    /// A claim that is generated for the pod, named `<pod>-<volume>`.
    Ephemeral { volume: Box<str> },
    /// An inline disk.
    Inline(Box<Source>),
}

/// The default requests for scoring, so that containers without requests are spread too (upstream's
/// `util.DefaultMilliCPURequest` and `DefaultMemoryRequest`).
const DEFAULTS: &[(&str, &str)] = &[("cpu", "100m"), ("memory", "200Mi")];

impl Template {
    /// From the text of a spec. Equal texts are shared by [`super::Interner`].
    pub(super) fn new(text: String) -> Template {
        Template { text: text.into(), parts: OnceLock::new() }
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// The retained parts of the spec, including the containers with their resources and restart policies.
    pub(crate) fn spec(&self) -> PodSpec {
        PodSpec::read_exactly(&self.text).unwrap_or_default()
    }
}

impl Deref for Template {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        // The text was serialized from a parsed spec, so it parses again.
        self.parts.get_or_init(|| Parts::new(self.spec()))
    }
}

impl Parts {
    fn new(spec: PodSpec) -> Parts {
        let containers = || spec.init_containers.iter().flatten().chain(&spec.containers);
        let volumes = || spec.volumes.iter().flatten();
        let mounted = volumes().filter_map(|volume| volume.image.as_ref()?.reference.as_deref());
        let images = containers().filter_map(|container| container.image.as_deref()).chain(mounted);
        let requests = resources::requests(&spec);
        Parts {
            features: features(&spec),
            pod_terms: spec.affinity.as_ref().and_then(pod_terms),
            ranked: Resources::new(&resources::requests(&with_defaults(&spec, missing(&spec, &requests)))),
            ranked_new: Resources::new(&resources::requests(&PodSpec {
                resources: None,
                ..with_defaults(&spec, DEFAULTS)
            })),
            requests: Resources::new(&requests),
            host_ports: host_ports(&spec),
            images: images.map(Into::into).collect(),
            priority: spec.priority.unwrap_or(0),
            preemption_policy: spec.preemption_policy.map(Into::into),
            scheduler_name: spec.scheduler_name.unwrap_or_else(|| "default-scheduler".to_owned()).into(),
            pod_group: spec.scheduling_group.and_then(|group| group.pod_group_name).map(Into::into),
            node_selector: spec.node_selector.unwrap_or_default(),
            affinity: spec.affinity.map(Box::new),
            tolerations: spec.tolerations.unwrap_or_default(),
            topology_spread_constraints: spec.topology_spread_constraints.unwrap_or_default(),
            volumes: spec
                .volumes
                .into_iter()
                .flatten()
                .filter(|it| it.image.is_none())
                .map(Volume::new)
                .collect(),
            resource_claims: spec.resource_claims.unwrap_or_default(),
            gates: spec.scheduling_gates.into_iter().flatten().map(|gate| gate.name.into()).collect(),
        }
    }
}

fn pod_terms(affinity: &Affinity) -> Option<Arc<str>> {
    match (&affinity.pod_affinity, &affinity.pod_anti_affinity) {
        (None, None) => None,
        // Serializing API types cannot fail.
        terms => Some(serde_json::to_string(&terms).unwrap_or_default().into()),
    }
}

impl Volume {
    fn new(volume: Source) -> Volume {
        match (&volume.persistent_volume_claim, &volume.ephemeral) {
            (Some(claim), _) => Volume::Claim {
                name: claim.claim_name.as_str().into(),
                read_only: claim.read_only.unwrap_or(false),
            },
            (None, Some(_)) => Volume::Ephemeral { volume: volume.name.into() },
            _ => Volume::Inline(Box::new(volume)),
        }
    }
}

/// The default requests that apply to a placed pod. With pod-level requests, they apply only to resources
/// that it does not request at all (upstream's `getNonMissingContainerRequests`).
pub(super) fn missing(
    spec: &PodSpec,
    requests: &resources::Amounts,
) -> &'static [(&'static str, &'static str)] {
    let whole = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    if !whole.into_iter().flatten().any(|(name, _)| resources::is_pod_level(name)) {
        return DEFAULTS;
    }
    match (requests.contains_key("cpu"), requests.contains_key("memory")) {
        (false, false) => DEFAULTS,
        (false, true) => &DEFAULTS[..1],
        (true, false) => &DEFAULTS[1..],
        (true, true) => &[],
    }
}

/// The spec with default requests filled in.
pub(super) fn with_defaults(spec: &PodSpec, defaults: &[(&str, &str)]) -> PodSpec {
    let mut spec = spec.clone();
    let fill = |container: &mut Container| {
        let requests = container.resources.get_or_insert_default().requests.get_or_insert_default();
        for (name, amount) in defaults {
            requests
                .entry((*name).to_owned())
                .or_insert_with(|| api::resource::Quantity((*amount).to_owned()));
        }
    };
    spec.containers.iter_mut().for_each(fill);
    spec.init_containers.iter_mut().flatten().for_each(fill);
    spec
}

/// Features that kubelets of this version may lack (upstream's `nodedeclaredfeatures`).
fn features(spec: &PodSpec) -> Vec<&'static str> {
    let mut all = Vec::new();
    let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let restarts_all = |container: &Container| {
        container.restart_policy_rules.iter().flatten().any(|rule| rule.action == "RestartAllContainers")
    };
    if containers.any(restarts_all) {
        all.push("RestartAllContainersOnContainerExits");
    }
    if spec.host_network == Some(true) && spec.host_users == Some(false) {
        all.push("UserNamespacesHostNetworkSupport");
    }
    all
}

fn host_ports(spec: &PodSpec) -> Vec<HostPort> {
    let sidecars = spec.init_containers.iter().flatten().filter(|container| resources::is_sidecar(container));
    let ports = spec.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten());
    ports
        .filter_map(|port| {
            Some(HostPort {
                port: port.host_port.filter(|number| *number > 0)?,
                protocol: port.protocol.as_deref().filter(|name| !name.is_empty()).unwrap_or("TCP").into(),
                address: port.host_ip.as_deref().filter(|ip| !ip.is_empty()).unwrap_or("0.0.0.0").into(),
            })
        })
        .collect()
}

/// The metadata that selectors and default constraints match on. The pods of a workload share it, unless each
/// has its own labels.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
pub struct Group {
    pub namespace: String,
    pub labels: BTreeMap<String, String>,
    pub controller: Option<Controller>,
}

/// The owner that controls a pod.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Controller {
    pub api_version: String,
    pub kind: String,
    pub name: String,
}

impl Group {
    pub(super) fn new(
        namespace: String,
        labels: BTreeMap<String, String>,
        owners: Vec<OwnerReference>,
    ) -> Arc<Group> {
        let controller = owners
            .into_iter()
            .find(|owner| owner.controller == Some(true))
            .map(|owner| Controller { api_version: owner.api_version, kind: owner.kind, name: owner.name });
        Arc::new(Group { namespace, labels, controller })
    }
}
