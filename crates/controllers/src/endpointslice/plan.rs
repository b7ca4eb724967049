//! Computes the desired EndpointSlices of a Service from its pods and its existing slices.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::core::v1::{Node, Service};
use api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use api::labels::HEADLESS;
use api::meta::v1::ObjectMeta;
use jiff::Timestamp;
use ordered::{CollectOrdered, StableSort};

use super::hints::Slices;
use crate::cached_pod::Pod;
use crate::context::{name, uid};
use crate::service_pods::{self, LAST_CHANGE};
use crate::slices::{Changes, EndpointKey, MANAGED_BY, Ports, SERVICE_NAME, endpoint_key, port_key, same};
use crate::{nodes, owners, pods};

/// The value of the managed-by label on this controller's slices.
pub(super) const MANAGER: &str = "endpointslice-controller.k8s.io";

/// The slices of one address family.
#[derive(Debug)]
pub(super) struct Family {
    pub(super) name: &'static str,
    /// Hints are still to be set on them.
    pub(super) slices: Slices,
    delete: Vec<Arc<EndpointSlice>>,
}

/// The desired slices of a Service.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) families: Vec<Family>,
    /// Slices of address families that the Service no longer has.
    pub(super) delete: Vec<Arc<EndpointSlice>>,
    /// Pods that were left out because their node is not known (yet), and those nodes.
    pub(super) left_out: Vec<(String, String)>,
}

/// Endpoints by their identity.
type Endpoints = BTreeMap<EndpointKey, Endpoint>;

/// `existing` are the slices of this Service that this controller manages; `max` endpoints fit into one.
pub(super) fn plan(
    service: &Service,
    pods: &[Arc<Pod>],
    node: impl Fn(&str) -> Option<Arc<Node>>,
    existing: &[Arc<EndpointSlice>],
    max: usize,
) -> Plan {
    let mut plan = Plan::default();
    let families = families(service);
    // Ignore slices that are being deleted.
    let existing: Vec<_> =
        existing.iter().filter(|slice| slice.metadata.deletion_timestamp.is_none()).cloned().collect();
    let gone = existing.iter().filter(|slice| !families.contains(slice.address_type.as_str()));
    plan.delete = gone.cloned().collect();
    let placed: Vec<(&Arc<Pod>, Option<Arc<Node>>)> = pods
        .iter()
        .filter(|pod| service_pods::belongs_in_endpoints(pod, true))
        .map(|pod| (pod, node(pods::node_name(pod))))
        .collect();
    let unknown = |(pod, node): &&(&Arc<Pod>, Option<Arc<Node>>)| node.is_none() && needs_node(service, pod);
    let left_out = placed.iter().filter(unknown);
    plan.left_out = left_out.map(|(pod, _)| (name(&***pod).into(), pods::node_name(pod).into())).collect();
    for family in families {
        let of_family: Vec<_> = existing.iter().filter(|s| s.address_type == family).cloned().collect();
        let group = Group { service, family, max, ports: Vec::new() };
        plan.families.push(group.family(&placed, &of_family));
    }
    plan
}

/// The writes for an address family once its hints are set. `trigger` is the time of the change that caused
/// this sync.
pub(super) fn changes(service: &Service, family: Family, trigger: Option<Timestamp>) -> Changes {
    let Slices { create, update, .. } = family.slices;
    let mut changes = Changes { create, update, delete: family.delete };
    changes.recycle(|slice| is_owned(slice, service));
    if service.metadata.deletion_timestamp.is_some() {
        // The garbage collector is about to remove them all.
        changes.create.clear();
    }
    for slice in changes.create.iter_mut().chain(&mut changes.update) {
        service_pods::annotate(&mut slice.metadata, LAST_CHANGE, trigger.map(|time| time.to_string()));
    }
    changes
}

/// Whether a pod is left out while its node is unknown.
fn needs_node(service: &Service, pod: &Pod) -> bool {
    !service_pods::publishes_not_ready(service) && !service_pods::is_stand_in(pod)
}

fn is_owned(slice: &EndpointSlice, service: &Service) -> bool {
    let mut owners = slice.metadata.owner_references.iter().flatten();
    owners.any(|owner| owner.uid == uid(service) && owner.kind == "Service" && owner.api_version == "v1")
}

fn is_placeholder(slice: &EndpointSlice, empty: &EndpointSlice) -> bool {
    let owned = slice.metadata.owner_references == empty.metadata.owner_references;
    owned
        && slice.endpoints.iter().flatten().next().is_none()
        && slice.ports.iter().flatten().next().is_none()
        && slice.metadata.labels == empty.metadata.labels
}

/// Slices of one Service, address family and set of ports.
struct Group<'a> {
    service: &'a Service,
    family: &'static str,
    max: usize,
    ports: Vec<EndpointPort>,
}

impl Group<'_> {
    fn family(&self, placed: &[(&Arc<Pod>, Option<Arc<Node>>)], existing: &[Arc<EndpointSlice>]) -> Family {
        let service = self.service;
        let mut own: BTreeMap<Ports, Vec<Arc<EndpointSlice>>> = BTreeMap::new();
        let (mut slices, mut delete) = (Slices::default(), Vec::new());
        for slice in existing {
            match is_owned(slice, service) {
                true => own.entry(port_key(slice.ports.as_deref())).or_default().push(slice.clone()),
                false => delete.push(slice.clone()),
            }
        }
        let mut desired: BTreeMap<Ports, (Vec<EndpointPort>, Endpoints)> = BTreeMap::new();
        for (pod, node) in placed {
            let ports = ports(service, pod);
            let group = desired.entry(port_key(Some(&ports))).or_insert_with(|| (ports, Endpoints::new()));
            if node.is_none() && needs_node(service, pod) {
                continue;
            }
            let endpoint = endpoint(service, pod, node.as_deref(), self.family);
            if !endpoint.addresses.is_empty() {
                group.1.insert(endpoint_key(&endpoint), endpoint);
            }
        }
        for (key, (ports, endpoints)) in desired {
            let there = own.remove(&key).unwrap_or_default();
            Group { ports, ..*self }.fill(there, endpoints, &mut slices, &mut delete);
        }
        delete.extend(own.into_values().flatten());
        if existing.len() == delete.len() && slices.create.is_empty() {
            // A Service without endpoints keeps one empty slice, so that consumers know that there are none.
            let empty = self.fresh();
            match delete.as_slice() {
                [one] if is_placeholder(one, &empty) => slices.unchanged.append(&mut delete),
                _ => slices.create.push(empty),
            }
        }
        Family { name: self.family, slices, delete }
    }

    /// Changes as few slices as possible. First, existing endpoints are removed or updated. New endpoints
    /// then go into slices that are written anyway, then into one slice that fits them all, then into new
    /// slices.
    fn fill(
        &self,
        there: Vec<Arc<EndpointSlice>>,
        mut desired: Endpoints,
        slices: &mut Slices,
        delete: &mut Vec<Arc<EndpointSlice>>,
    ) {
        let (mut changed, mut unchanged): (Vec<EndpointSlice>, Vec<Arc<EndpointSlice>>) = Default::default();
        let labels = labels(self.service);
        for slice in there {
            let before = slice.endpoints.as_deref().unwrap_or_default();
            let kept: Vec<Endpoint> =
                before.iter().filter_map(|endpoint| desired.remove(&endpoint_key(endpoint))).collect();
            let differs = kept.len() != before.len() || kept.iter().zip(before).any(|(a, b)| !same(a, b));
            if kept.is_empty() && !before.is_empty() {
                delete.push(slice);
            } else if differs || !has_labels(&slice, &labels) {
                let mut next = EndpointSlice::clone(&slice);
                next.endpoints = Some(kept);
                next.metadata.labels = Some(labels.clone());
                changed.push(next);
            } else {
                unchanged.push(slice);
            }
        }
        let mut desired: Vec<Endpoint> = desired.into_values().rev().collect();
        let count = |slice: &EndpointSlice| slice.endpoints.as_ref().map_or(0, Vec::len);
        let fill = |slice: &mut EndpointSlice, desired: &mut Vec<Endpoint>| {
            let endpoints = slice.endpoints.get_or_insert_default();
            while endpoints.len() < self.max
                && let Some(endpoint) = desired.pop()
            {
                endpoints.push(endpoint);
            }
        };
        changed.stable_sort_by_key(|slice| std::cmp::Reverse(count(slice)));
        changed.iter_mut().for_each(|slice| fill(slice, &mut desired));
        while !desired.is_empty() {
            let fits = |slice: &Arc<EndpointSlice>| {
                desired.len() < self.max && count(slice) + desired.len() <= self.max
            };
            let places = unchanged.iter().enumerate().filter(|(_, slice)| fits(slice));
            let fullest = places.max_by_key(|(_, slice)| count(slice)).map(|(place, _)| place);
            match fullest {
                Some(place) => {
                    let mut next = EndpointSlice::clone(&unchanged.remove(place));
                    fill(&mut next, &mut desired);
                    changed.push(next);
                }
                None => {
                    let mut slice = self.fresh();
                    fill(&mut slice, &mut desired);
                    slices.create.push(slice);
                }
            }
        }
        slices.update.append(&mut changed);
        slices.unchanged.append(&mut unchanged);
    }

    fn fresh(&self) -> EndpointSlice {
        EndpointSlice {
            metadata: ObjectMeta {
                generate_name: Some(format!("{}-", name(self.service))),
                namespace: self.service.metadata.namespace.clone(),
                labels: Some(labels(self.service)),
                owner_references: Some(vec![owners::controller_ref(self.service)]),
                ..ObjectMeta::default()
            },
            address_type: self.family.to_owned(),
            ports: Some(self.ports.clone()),
            endpoints: Some(Vec::new()),
        }
    }
}

const RESERVED: [&str; 3] = [SERVICE_NAME, MANAGED_BY, HEADLESS];

/// Whether the slice has the Service's labels. Reserved labels are ignored, since they do not change by
/// themselves.
fn has_labels(slice: &EndpointSlice, labels: &BTreeMap<String, String>) -> bool {
    let free = |labels: &BTreeMap<String, String>| {
        labels
            .iter()
            .filter(|(key, _)| !RESERVED.contains(&key.as_str()))
            .map(|(k, v)| (k.clone(), v.clone()))
            .collect()
    };
    let (a, b): (Vec<_>, Vec<_>) =
        (slice.metadata.labels.as_ref().map(free).unwrap_or_default(), free(labels));
    a == b
}

/// The Service's labels plus the reserved labels that identify the slice.
fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS);
    if !service_pods::has_cluster_ip(service) {
        labels.insert(HEADLESS.into(), String::new());
    }
    labels.insert(SERVICE_NAME.into(), name(service).into());
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    labels
}

fn families(service: &Service) -> BTreeSet<&'static str> {
    let spec = service.spec.as_ref();
    let named = spec.and_then(|spec| spec.ip_families.clone()).unwrap_or_default();
    let families: BTreeSet<_> = named
        .iter()
        .filter(|f| matches!(f.as_str(), "IPv4" | "IPv6"))
        .map(|f| if f == "IPv6" { "IPv6" } else { "IPv4" })
        .collect_set();
    if !families.is_empty() {
        return families;
    }
    match spec.and_then(|spec| spec.cluster_ip.as_deref()).unwrap_or_default() {
        "" | "None" => ordered::btree_set(["IPv4", "IPv6"]),
        ip if ip.contains(':') => ordered::btree_set(["IPv6"]),
        _ => ordered::btree_set(["IPv4"]),
    }
}

fn ports(service: &Service, pod: &Pod) -> Vec<EndpointPort> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports
        .filter_map(|port| {
            Some(EndpointPort {
                name: Some(port.name.clone().unwrap_or_default()),
                port: Some(service_pods::find_port(pod, port)?),
                protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".into())),
                app_protocol: port.app_protocol.clone(),
            })
        })
        .collect()
}

fn endpoint(service: &Service, pod: &Pod, node: Option<&Node>, family: &str) -> Endpoint {
    let serving = pods::is_ready(pod);
    let terminating = pod.metadata.deletion_timestamp.is_some();
    Endpoint {
        addresses: service_pods::addresses(pod, family == "IPv6"),
        conditions: Some(EndpointConditions {
            ready: Some(service_pods::publishes_not_ready(service) || (serving && !terminating)),
            serving: Some(serving),
            terminating: Some(terminating),
        }),
        hostname: service_pods::hostname(pod, service),
        node_name: Some(pods::node_name(pod)).filter(|name| !name.is_empty()).map(Into::into),
        target_ref: service_pods::target(pod),
        zone: node.and_then(nodes::zone).map(Into::into),
        ..Endpoint::default()
    }
}

#[cfg(test)]
mod tests;
