//! Checks a pod's claims against a node. It is pure, because all objects were looked up beforehand.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim, TopologySelectorTerm};
use apimachinery::labels::Selector;
use kinds::volume_binding::{SELECTED_NODE, Search, annotation, find, reachable_from};

use crate::framework::{Code, Rejection};
use crate::node::Node;

const HOSTNAME: &str = "kubernetes.io/hostname";

/// All claims of a pod.
#[derive(Default)]
pub(super) struct PodVolumeClaims {
    /// The volumes of those that are bound; `None` for one that does not exist.
    pub bound: Vec<Option<Arc<PersistentVolume>>>,
    /// The claims that wait for their first consumer, smallest first.
    pub delayed: Vec<DelayedClaim>,
}

/// A claim that is bound once its pod has a node.
pub(super) struct DelayedClaim {
    pub claim: Arc<PersistentVolumeClaim>,
    pub candidates: Candidates,
    /// `None` if its class has no provisioner.
    pub provision: Option<Provision>,
}

/// The volumes that could serve a claim. Local volumes are indexed by host name, so that a node does not
/// check the disks of all others.
#[derive(Default)]
pub(super) struct Candidates {
    anywhere: Vec<Arc<PersistentVolume>>,
    by_host: BTreeMap<String, Vec<Arc<PersistentVolume>>>,
}

/// The conditions for provisioning a volume for a node.
pub(super) struct Provision {
    /// The class's `allowedTopologies`.
    pub topologies: Vec<TopologySelectorTerm>,
    /// The nodes with enough storage capacity, and their free bytes, largest first. `None` if the driver does
    /// not report it.
    pub room: Option<Vec<(Selector, i64)>>,
}

/// How a pod's unbound claims are served on a node.
#[derive(Default)]
pub(super) struct Plan {
    pub bindings: Vec<(Arc<PersistentVolume>, Arc<PersistentVolumeClaim>)>,
    pub provisions: Vec<Arc<PersistentVolumeClaim>>,
    /// The provisioned claims whose driver reports its capacity, each with the free bytes on the node.
    pub free_bytes: Vec<(Arc<PersistentVolumeClaim>, i64)>,
}

/// The single host that a volume is on.
fn host(volume: &PersistentVolume) -> Option<&str> {
    let required = volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?;
    let [term] = required.node_selector_terms.as_slice() else { return None };
    let hosts =
        term.match_expressions.iter().flatten().find(|it| it.key == HOSTNAME && it.operator == "In")?;
    match hosts.values.as_deref() {
        Some([host]) => Some(host),
        _ => None,
    }
}

impl Candidates {
    pub fn new(volumes: impl Iterator<Item = Arc<PersistentVolume>>) -> Candidates {
        let mut all = Candidates::default();
        for volume in volumes {
            // A volume that is pre-bound to the claim decides the outcome on every node.
            let reserved = volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_some());
            match host(&volume).filter(|_| !reserved).map(str::to_owned) {
                Some(host) => all.by_host.entry(host).or_default().push(volume),
                None => all.anywhere.push(volume),
            }
        }
        all
    }

    fn best(
        &self,
        claim: &PersistentVolumeClaim,
        node: &Node,
        taken: &BTreeSet<String>,
    ) -> Option<Arc<PersistentVolume>> {
        let search = Search::Node { labels: node.labels(), taken };
        let near = node.label(HOSTNAME).and_then(|host| self.by_host.get(host));
        match near {
            None => find(claim, &self.anywhere, search).cloned(),
            Some(near) if self.anywhere.is_empty() => find(claim, near, search).cloned(),
            Some(near) => find(claim, &[near.as_slice(), &self.anywhere].concat(), search).cloned(),
        }
    }
}

/// Whether a node is within a class's allowed topologies.
fn allows(topologies: &[TopologySelectorTerm], node: &Node) -> bool {
    topologies.is_empty()
        || topologies.iter().any(|term| {
            let mut all = term.match_label_expressions.iter().flatten().peekable();
            all.peek().is_some()
                && all.all(|it| node.label(&it.key).is_some_and(|value| it.values.iter().any(|v| v == value)))
        })
}

impl PodVolumeClaims {
    /// How the claims are served on a node.
    ///
    /// # Errors
    /// When they cannot be, with upstream's reasons.
    pub fn on(&self, node: &Node, plugin: &'static str) -> Result<Plan, Rejection> {
        let mut reasons = Vec::new();
        let mut missing = false;
        for volume in &self.bound {
            match volume {
                Some(volume) if reachable_from(volume, node.labels()) => continue,
                Some(_) => reasons.push("node(s) didn't match PersistentVolume's node affinity"),
                None => missing = true,
            }
            break;
        }
        let plan = self.plan(node).map_err(|reason| reasons.push(reason));
        if missing {
            reasons.push("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)");
        }
        match plan {
            Ok(plan) if reasons.is_empty() => Ok(plan),
            _ if reasons.len() == 1 => Err(Rejection::unresolvable(plugin, reasons[0])),
            _ => {
                let reasons = reasons.into_iter().map(Into::into).collect();
                Err(Rejection::several(plugin, Code::Unresolvable, reasons))
            }
        }
    }

    pub fn plan(&self, node: &Node) -> Result<Plan, &'static str> {
        const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";
        const NO_CAPACITY: &str = "node(s) did not have enough free storage";
        let mut plan = Plan::default();
        if self.delayed.is_empty() {
            return Ok(plan);
        }
        let selected =
            |it: &DelayedClaim| annotation(&it.claim.metadata, SELECTED_NODE).map(|name| name == node.name());
        if self.delayed.iter().any(|it| selected(it) == Some(false)) {
            return Err(NO_VOLUME);
        }
        let mut taken = BTreeSet::new();
        for it in &self.delayed {
            // A claim whose volume is being provisioned for this node gets no other.
            let found = match selected(it) {
                Some(_) => None,
                None => it.candidates.best(&it.claim, node, &taken),
            };
            if let Some(volume) = found {
                taken.extend(volume.metadata.name.clone());
                plan.bindings.push((volume, it.claim.clone()));
                continue;
            }
            let Some(provision) = &it.provision else { return Err(NO_VOLUME) };
            if !allows(&provision.topologies, node) {
                return Err(NO_VOLUME);
            }
            if let Some(room) = &provision.room {
                let (_, free) =
                    room.iter().find(|(nodes, _)| nodes.matches_map(node.labels())).ok_or(NO_CAPACITY)?;
                plan.free_bytes.push((it.claim.clone(), *free));
            }
            plan.provisions.push(it.claim.clone());
        }
        Ok(plan)
    }
}
