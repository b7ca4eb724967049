//! The devices of device plugins and their allocations, and the decisions about them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::core::v1::Pod;
use kinds::core::resources::is_extended;
use ordered::CollectOrdered;
use plugin_api::devices::device_plugin::ContainerAllocateResponse;
use tokio::time::Instant;

use crate::pod::spec;

/// How long a resource keeps its capacity without a plugin, as upstream.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(300);
/// How long a new pod waits for a plugin to register again. After a restart of the kubelet, the node
/// advertises the devices of the checkpoint that long, so that pods that were just scheduled do not fail.
const RECONNECT_PERIOD: Duration = Duration::from_secs(30);
/// Stands for a device without topology, as in upstream's checkpoint.
pub const NO_NUMA_NODE: i64 = -1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    pub is_healthy: bool,
    /// Never empty.
    pub numa_nodes: Vec<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Connection {
    /// The resource was read from the checkpoint at this time, and its plugin has not listed devices since.
    Pending(Instant),
    Open,
    Closed(Instant),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resource {
    pub devices: BTreeMap<String, Device>,
    pub connection: Connection,
    /// Whether the plugin is known to want no `PreStartContainer`, so that containers can restart without it.
    pub skips_pre_start: bool,
}

impl Resource {
    /// How long there has been no plugin.
    fn downtime(&self, now: Instant) -> Option<Duration> {
        match self.connection {
            Connection::Open => None,
            Connection::Pending(since) | Connection::Closed(since) => Some(now.duration_since(since)),
        }
    }

    pub fn is_expired(&self, now: Instant) -> bool {
        self.downtime(now).is_some_and(|downtime| downtime > STOP_GRACE_PERIOD)
    }

    pub fn healthy(&self) -> impl Iterator<Item = (&String, &Device)> {
        self.devices.iter().filter(|(_, device)| device.is_healthy)
    }

    /// The node's capacity and allocatable.
    pub fn counts(&self, now: Instant) -> [usize; 2] {
        let is_usable = match self.connection {
            Connection::Open => true,
            Connection::Pending(since) => now.duration_since(since) <= RECONNECT_PERIOD,
            Connection::Closed(_) => false,
        };
        [
            if self.is_expired(now) { 0 } else { self.devices.len() },
            if is_usable { self.healthy().count() } else { 0 },
        ]
    }

    /// The health of an allocated device, for the pod's status.
    pub fn health(&self, id: &str) -> &'static str {
        match (self.connection, self.devices.get(id)) {
            (Connection::Open, Some(Device { is_healthy: true, .. })) => "Healthy",
            (Connection::Open, _) => "Unhealthy",
            _ => "Unknown",
        }
    }
}

/// The devices of one resource that one container has.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Allocation {
    pub pod: String,
    pub container: String,
    pub resource: String,
    /// Device IDs by NUMA node. A device may be on several.
    pub devices: BTreeMap<i64, Vec<String>>,
    pub response: ContainerAllocateResponse,
    /// False for an allocation from the checkpoint, until the devices are known to be there still: the machine
    /// may have restarted.
    pub is_confirmed: bool,
}

impl Allocation {
    pub fn ids(&self) -> BTreeSet<&String> {
        self.devices.values().flatten().collect_set()
    }
}

/// A container's limit for one extended resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceRequest {
    pub container: String,
    pub resource: String,
    pub count: usize,
}

/// A pod's requests in the order of its containers' start, without those that a DRA driver serves.
pub fn requests(pod: &Pod) -> Vec<DeviceRequest> {
    let mappings = spec::status(pod).extended_resource_claim_status.iter().flat_map(|s| &s.request_mappings);
    let mut requests = Vec::new();
    for container in spec::in_start_order(pod) {
        let limits = container.resources.as_ref().and_then(|resources| resources.limits.as_ref());
        let Some(limits) = limits.filter(|limits| limits.keys().any(|name| is_extended(name))) else {
            continue;
        };
        for (resource, amount) in kinds::pod::resources::parsed(limits) {
            let count = usize::try_from(amount.value()).unwrap_or_default();
            let is_claim =
                mappings.clone().any(|m| m.container_name == container.name && m.resource_name == resource);
            if count > 0 && is_extended(&resource) && !is_claim {
                requests.push(DeviceRequest { container: container.name.clone(), resource, count });
            }
        }
    }
    requests
}

/// What to do about a request. The messages of `Reject` are upstream's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Plan {
    /// The container has its devices, or no device plugin serves the resource.
    Nothing,
    /// Take all of `reused`, and the rest from `free`.
    Allocate {
        reused: Vec<String>,
        free: Vec<String>,
    },
    Wait(String),
    Reject(String),
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct State {
    pub resources: BTreeMap<String, Resource>,
    pub allocations: Vec<Allocation>,
}

impl State {
    pub fn of_container<'a>(
        &'a self,
        pod: &'a str,
        container: &'a str,
    ) -> impl Iterator<Item = &'a Allocation> {
        self.allocations.iter().filter(move |a| a.pod == pod && a.container == container)
    }

    fn held(&self, resource: &str, by: impl Fn(&Allocation) -> bool) -> BTreeSet<&String> {
        self.allocations
            .iter()
            .filter(|a| a.resource == resource && by(a))
            .flat_map(Allocation::ids)
            .collect_set()
    }

    /// The devices that the pod's next container can reuse, and those that are free.
    pub fn supply(&self, pod: &Pod, resource: &str) -> (Vec<String>, Vec<String>) {
        // An init container has exited by the time that a later container starts, unless it is a sidecar.
        let [of_init, of_others] = [true, false].map(|is_init| {
            self.held(resource, |a| {
                a.pod == spec::uid(pod) && spec::is_plain_init(pod, &a.container) == is_init
            })
        });
        let (held, healthy) = (
            self.held(resource, |_| true),
            self.resources.get(resource).into_iter().flat_map(Resource::healthy),
        );
        let free = healthy.map(|(id, _)| id).filter(|id| !held.contains(id));
        (of_init.difference(&of_others).copied().cloned().collect(), free.cloned().collect())
    }

    /// `lasting` has the UIDs of the pods that are not about to release their devices.
    pub fn plan(&self, pod: &Pod, request: &DeviceRequest, lasting: &BTreeSet<String>, now: Instant) -> Plan {
        let (uid, name) = (spec::uid(pod), &request.resource);
        let allocations = self.allocations.iter().filter(|allocation| allocation.resource == *name);
        let own = self.of_container(uid, &request.container).find(|allocation| allocation.resource == *name);
        if own.is_some_and(|own| own.is_confirmed) {
            return Plan::Nothing;
        }
        let Some(resource) = self.resources.get(name) else {
            let is_plugins = allocations.count() > 0;
            return if is_plugins {
                Plan::Reject(format!("cannot allocate unregistered device {name}"))
            } else {
                Plan::Nothing
            };
        };
        // After a restart of the machine, the plugin's own pod has to start first.
        let timeout = if own.is_some() { STOP_GRACE_PERIOD } else { RECONNECT_PERIOD };
        if resource.downtime(now).is_some_and(|downtime| downtime <= timeout) {
            return Plan::Wait(format!("the device plugin of {name} has not registered"));
        }
        let healthy = ordered::btree_set(resource.healthy().map(|(id, _)| id));
        if healthy.is_empty() || resource.connection != Connection::Open {
            return Plan::Reject(format!(
                "no healthy devices present; cannot allocate unhealthy devices {name}"
            ));
        }
        match own {
            Some(own) if own.ids().is_subset(&healthy) => return Plan::Nothing,
            Some(_) => {
                return Plan::Reject(format!(
                    "previously allocated devices are no longer healthy; cannot allocate unhealthy devices {name}"
                ));
            }
            None => {}
        }

        let (mut reused, free) = self.supply(pod, name);
        reused.truncate(request.count);
        let needed = request.count - reused.len();
        if free.len() >= needed {
            return Plan::Allocate { reused, free };
        }
        if healthy.difference(&self.held(name, |a| a.pod == uid || lasting.contains(&a.pod))).count()
            >= needed
        {
            return Plan::Wait(format!("a terminating pod still has the devices of {name}"));
        }
        Plan::Reject(too_few(name, needed, free.len()))
    }
}

pub fn too_few(resource: &str, needed: usize, available: usize) -> String {
    format!(
        "requested number of devices unavailable for {resource}. Requested: {needed}, Available: {available}"
    )
}

/// Picks `count` devices. The plugin's preference counts only as far as the devices are free.
pub fn choose(count: usize, reused: &[String], free: &[String], preferred: &[String]) -> Vec<String> {
    let is_free = ordered::btree_set(free);
    let candidates = reused.iter().chain(preferred.iter().filter(|id| is_free.contains(id))).chain(free);
    let mut seen = BTreeSet::new();
    candidates.filter(|id| seen.insert(*id)).take(count).cloned().collect()
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
