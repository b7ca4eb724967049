//! The device plugins' part in the choice of NUMA nodes. Pure.

use std::collections::BTreeSet;

use api::core::v1::{Container, Pod};
use ordered::StableSort;

use super::plan::{self, Allocation, DeviceRequest, NO_NUMA_NODE, Resource, State};
use crate::cm::numa::hints::{Hint, Nodes, Units};
use crate::cm::numa::{Draft, Scope};
use crate::pod::status::Verdict;
use crate::pod::{admission, spec};

impl Resource {
    /// Empty for a device without topology.
    fn nodes_of(&self, id: &str) -> Nodes {
        Nodes::of(self.devices.get(id).into_iter().flat_map(|device| device.numa_nodes.iter().copied()))
    }

    /// If more than enough of the `free` devices are on these nodes, only they stay. Otherwise all of them are moved to
    /// those that are `taken`, and devices without topology are the last choice.
    pub fn align(&self, affinity: Nodes, count: usize, taken: &mut Vec<String>, free: &mut Vec<String>) {
        let aligned = Vec::from_iter(free.extract_if(.., |id| self.nodes_of(id).overlaps(affinity)));
        if taken.len() + aligned.len() > count {
            *free = aligned;
        } else {
            taken.extend(aligned);
            free.stable_sort_by_key(|id| self.nodes_of(id).count() == 0);
        }
    }
}

impl State {
    pub fn draft<'a>(&self, pod: &'a Pod) -> DeviceDraft<'a> {
        let mut state = self.clone();
        state.allocations.retain(|allocation| allocation.pod != spec::uid(pod));
        DeviceDraft { state, pod, requests: plan::requests(pod) }
    }
}

/// A plugin may prefer other devices than this takes, but not others than the aligned ones.
pub struct DeviceDraft<'a> {
    state: State,
    pod: &'a Pod,
    requests: Vec<DeviceRequest>,
}

impl DeviceDraft<'_> {
    /// Frees the devices of all pods but those with these UIDs.
    pub fn keep_only(&mut self, pods: &BTreeSet<String>) {
        self.state.allocations.retain(|allocation| pods.contains(&allocation.pod));
    }
}

impl Draft for DeviceDraft<'_> {
    fn hints(&self, all: Nodes, scope: Scope) -> Vec<Vec<Hint>> {
        let hints = |(name, resource): (&String, &Resource)| {
            let of = |container: &Container| {
                let own =
                    self.requests.iter().find(|it| it.container == container.name && it.resource == *name);
                own.map_or(0, |request| i64::try_from(request.count).unwrap_or(i64::MAX))
            };
            let count = usize::try_from(scope.amount(&of)).ok().filter(|count| *count > 0)?;
            let (reusable, free) = self.state.supply(self.pod, name);
            let nodes = |ids: Vec<String>| Vec::from_iter(ids.iter().map(|id| resource.nodes_of(id)));
            let units = Units {
                all: nodes(resource.devices.keys().cloned().collect()),
                free: nodes(free),
                reusable: nodes(reusable),
            };
            units.all.iter().any(|nodes| nodes.count() > 0).then(|| units.hints(all, count))
        };
        self.state.resources.iter().filter_map(hints).collect()
    }

    fn allocate(&mut self, container: &Container, affinity: Option<Nodes>) -> Result<(), Verdict> {
        for request in self.requests.iter().filter(|request| request.container == container.name) {
            let (mut taken, mut free) = self.state.supply(self.pod, &request.resource);
            taken.truncate(request.count);
            let Some(resource) = self.state.resources.get(&request.resource) else { continue };
            if taken.len() + free.len() < request.count {
                let why = plan::too_few(&request.resource, request.count - taken.len(), free.len());
                let message = format!("Allocate failed due to {why}, which is unexpected");
                return Err(Verdict { reason: admission::UNEXPECTED_ERROR.into(), message });
            }
            if let Some(affinity) = affinity {
                resource.align(affinity, request.count, &mut taken, &mut free);
            }
            self.state.allocations.push(Allocation {
                pod: spec::uid(self.pod).to_owned(),
                container: container.name.clone(),
                resource: request.resource.clone(),
                devices: ordered::btree_map([(
                    NO_NUMA_NODE,
                    plan::choose(request.count, &taken, &free, &[]),
                )]),
                ..Allocation::default()
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::plan::{Connection, Device};
    use super::*;

    #[test]
    fn aligned_devices_are_taken_first() {
        let devices = [("a", NO_NUMA_NODE), ("b", 0), ("c", 1), ("d", 1)];
        let device =
            |(id, node): (&str, i64)| (id.to_owned(), Device { is_healthy: true, numa_nodes: vec![node] });
        let resource = Resource {
            devices: devices.map(device).into(),
            connection: Connection::Open,
            skips_pre_start: false,
        };
        for (count, expect) in [(1, ("", "cd")), (2, ("cd", "ba")), (3, ("cd", "ba"))] {
            let (mut taken, mut free) = (Vec::new(), resource.devices.keys().cloned().collect());
            resource.align(Nodes::of([1]), count, &mut taken, &mut free);
            assert_eq!((&*taken.concat(), &*free.concat()), expect, "{count}");
        }
    }
}
