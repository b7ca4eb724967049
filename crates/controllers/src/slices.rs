//! Code shared by the controllers that write EndpointSlices: the identity of endpoints and ports, and the API
//! writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};
pub(crate) use api::labels::SERVICE_NAME;
use api::meta::v1::DeleteOptions;
use apimachinery::names::BASE_MAX;
use client::{Client, Event, Key, Store, key_of};
use ordered::{CollectOrdered, StableSort};

use crate::context::{name, namespace};
use crate::error::ErrorContext;
use crate::metrics::Metric;
use crate::write_tracker::WriteTracker;
use crate::{Error, Metrics, Result};

/// The label that names the controller of a slice.
pub(crate) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";

/// Slices to be written.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) create: Vec<EndpointSlice>,
    pub(crate) update: Vec<EndpointSlice>,
    pub(crate) delete: Vec<Arc<EndpointSlice>>,
}

impl Changes {
    /// Replaces a deletion and a creation of the same address type with one update, where `may` allows it.
    pub(crate) fn recycle(&mut self, may: impl Fn(&EndpointSlice) -> bool) {
        let mut kept = Vec::new();
        for old in std::mem::take(&mut self.delete) {
            let same = self.create.iter().rposition(|new| new.address_type == old.address_type && may(&old));
            let Some(place) = same else {
                kept.push(old);
                continue;
            };
            let mut slice = self.create.remove(place);
            slice.metadata.name = old.metadata.name.clone();
            slice.metadata.generate_name = old.metadata.generate_name.clone();
            slice.metadata.resource_version = old.metadata.resource_version.clone();
            self.update.push(slice);
        }
        self.delete = kept;
    }

    pub(crate) fn len(&self) -> usize {
        self.create.len() + self.update.len() + self.delete.len()
    }

    /// Writes the changes and counts them in the metric. `of` names their owner in errors.
    pub(crate) async fn write(
        self,
        client: &Client,
        written: &WriteTracker,
        of: &str,
        (metrics, changes): (&Metrics, &'static Metric),
    ) -> Result<()> {
        let count = |operation| metrics.add(changes, &[("operation", operation)], 1);
        for slice in self.create {
            match client.create_brief(&slice).await {
                Ok(made) => {
                    written.note(&made);
                    count("create");
                }
                // Every creation will fail until the namespace is gone.
                Err(error) if error.is_namespace_terminating() => return Ok(()),
                Err(error) => return Err(error).doing(|| format!("failed to create EndpointSlice for {of}")),
            }
        }
        for slice in self.update {
            let doing = || format!("failed to update {} EndpointSlice for {of}", name(&slice));
            written.note(&client.update_brief(&slice).await.doing(doing)?);
            count("update");
        }
        for slice in self.delete {
            let options = DeleteOptions::default();
            match client.delete::<EndpointSlice>(namespace(&*slice), name(&*slice), &options).await {
                Err(error) if !error.is_not_found() => {
                    let doing = || format!("failed to delete {} EndpointSlice for {of}", name(&*slice));
                    return Err(error).doing(doing);
                }
                _ => {
                    written.gone(&key_of(&*slice));
                    count("delete");
                }
            }
        }
        Ok(())
    }
}

/// The sorted ports that identify a group of slices.
pub(crate) type Ports = Vec<(Option<String>, Option<String>, Option<i32>, Option<String>)>;

pub(crate) fn port_key(ports: Option<&[EndpointPort]>) -> Ports {
    let one = |p: &EndpointPort| (p.name.clone(), p.protocol.clone(), p.port, p.app_protocol.clone());
    let mut key: Ports = ports.unwrap_or_default().iter().map(one).collect();
    key.stable_sort();
    key
}

/// The identity of an endpoint: its addresses, hostname, and pod namespace and name. Everything else can be
/// updated in place.
pub(crate) type EndpointKey = (Vec<String>, Option<String>, Option<(Option<String>, Option<String>)>);

pub(crate) fn endpoint_key(endpoint: &Endpoint) -> EndpointKey {
    let mut addresses = endpoint.addresses.clone();
    addresses.sort();
    let target = endpoint.target_ref.as_ref().map(|target| (target.namespace.clone(), target.name.clone()));
    (addresses, endpoint.hostname.clone(), target)
}

/// Whether two endpoints with the same key are equal, ignoring hints, which are computed later.
pub(crate) fn same(a: &Endpoint, b: &Endpoint) -> bool {
    let target = |endpoint: &Endpoint| {
        let target = endpoint.target_ref.clone();
        target.map(|target| api::core::v1::ObjectReference { resource_version: None, ..target })
    };
    (&a.node_name, &a.zone, &a.conditions) == (&b.node_name, &b.zone, &b.conditions) && target(a) == target(b)
}

/// How many endpoints are new, changed and gone once these changes of `existing` slices are written.
pub(crate) fn difference(existing: &[Arc<EndpointSlice>], changes: &[Changes]) -> [usize; 3] {
    // Ports are stored once per group of endpoints, because there may be thousands of both.
    type EndpointsByPorts<'a> = BTreeMap<(&'a str, Ports), BTreeMap<EndpointKey, &'a Endpoint>>;
    fn all<'a>(slices: impl Iterator<Item = &'a EndpointSlice>) -> EndpointsByPorts<'a> {
        let mut all = EndpointsByPorts::new();
        for slice in slices {
            let group =
                all.entry((slice.address_type.as_str(), port_key(slice.ports.as_deref()))).or_default();
            group.extend(slice.endpoints.iter().flatten().map(|one| (endpoint_key(one), one)));
        }
        all
    }
    let names = changes.iter().flat_map(|changes| {
        let updated = changes.update.iter().map(name::<EndpointSlice>);
        updated.chain(changes.delete.iter().map(|slice| name(&**slice)))
    });
    let names: BTreeSet<&str> = names.collect_set();
    let before = all(existing.iter().map(|slice| &**slice).filter(|slice| names.contains(name(*slice))));
    let after = all(changes.iter().flat_map(|changes| changes.create.iter().chain(&changes.update)));
    let (mut kept, mut changed) = (0_usize, 0_usize);
    for (group, endpoints) in &after {
        let Some(earlier) = before.get(group) else { continue };
        for (key, one) in endpoints {
            let Some(old) = earlier.get(key) else { continue };
            kept += 1;
            changed += usize::from(!same(old, one));
        }
    }
    let [was, is] = [&before, &after].map(|all| all.values().map(BTreeMap::len).sum::<usize>());
    [is - kept, changed, was - kept]
}

/// Exposes a controller's [`sizes`] as these gauges, in order.
pub(crate) fn show_sizes(
    metrics: &Metrics,
    gauges: [&'static Metric; 3],
    all: &Store<EndpointSlice>,
    manager: &'static str,
    max: usize,
) {
    for (place, gauge) in gauges.into_iter().enumerate() {
        let all = all.clone();
        metrics.read(gauge, move || {
            let sizes = sizes(&all.list(), manager, max);
            sizes.get(place).map(|size| (String::new(), *size)).into_iter().collect()
        });
    }
}

/// A controller's number of slices, its number of endpoints, and the fewest slices of `max` endpoints that
/// would hold them.
fn sizes(all: &[Arc<EndpointSlice>], manager: &str, max: usize) -> [f64; 3] {
    let mut services: BTreeMap<Key, BTreeMap<(&str, Ports), usize>> = BTreeMap::new();
    let (mut slices, mut endpoints) = (0, 0);
    for slice in all {
        let Some(service) = service_of(slice, manager) else { continue };
        let here = slice.endpoints.as_ref().map_or(0, Vec::len);
        let group = (&*slice.address_type, port_key(slice.ports.as_deref()));
        *services.entry(service).or_default().entry(group).or_default() += here;
        slices += 1;
        endpoints += here;
    }
    // A Service without endpoints has one empty slice.
    let desired = |groups: &BTreeMap<_, usize>| {
        groups.values().map(|endpoints| endpoints.div_ceil(max.max(1))).sum::<usize>().max(1)
    };
    [slices, endpoints, services.values().map(desired).sum()].map(|count| count as f64)
}

/// Fails while the store lags behind a write of a slice whose name could have been generated for this Service.
pub(crate) fn check_current(
    written: &WriteTracker,
    slices: &Store<EndpointSlice>,
    service: &Key,
) -> Result<()> {
    let mut prefix = format!("{}-", service.name);
    // The API server truncates long prefixes.
    prefix.truncate(prefix.floor_char_boundary(BASE_MAX));
    if written.behind_any(slices, &Key::new(&service.namespace, &prefix), |_| true) {
        return Err(Error::Behind(format!("EndpointSlices of {service}")));
    }
    Ok(())
}

/// The Service that a slice of this controller belongs to.
pub(crate) fn service_of(slice: &EndpointSlice, manager: &str) -> Option<Key> {
    let labels = slice.metadata.labels.as_ref()?;
    let managed = labels.get(MANAGED_BY).is_some_and(|by| by == manager);
    managed.then(|| Some(Key::new(namespace(slice), labels.get(SERVICE_NAME)?))).flatten()
}

/// The Services to sync after a slice event. The controller's own writes are ignored.
pub(crate) fn affected(event: &Event<EndpointSlice>, written: &WriteTracker, manager: &str) -> Vec<Key> {
    let slice = event.object();
    if matches!(event, Event::Deleted(_)) {
        written.gone(&key_of(&**slice));
    } else if written.is_own(&**slice) {
        return Vec::new();
    }
    let before = match event {
        Event::Updated { old, .. } => service_of(old, manager),
        _ => None,
    };
    let mut all: Vec<Key> = before.into_iter().chain(service_of(slice, manager)).collect();
    all.dedup();
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    #[test]
    fn endpoints_are_counted_by_their_ports() {
        let slice = |name: &str, port: i32, endpoints: &[(&str, bool)]| -> EndpointSlice {
            let one =
                |&(ip, ready): &(&str, bool)| json!({"addresses": [ip], "conditions": {"ready": ready}});
            let endpoints: Value = endpoints.iter().map(one).collect();
            tree::from_value(json!({"metadata": {"name": name}, "addressType": "IPv4",
                "ports": [{"port": port}], "endpoints": endpoints}))
            .unwrap()
        };
        let existing = [
            Arc::new(slice("a", 80, &[("1", true), ("2", true), ("3", true)])),
            Arc::new(slice("untouched", 80, &[("9", true)])),
        ];
        let changes = Changes {
            create: vec![slice("b", 81, &[("1", true), ("3", true)]), slice("c", 80, &[("4", true)])],
            update: vec![slice("a", 80, &[("1", true), ("2", false)])],
            delete: Vec::new(),
        };
        assert_eq!(difference(&existing, &[changes]), [3, 1, 1]);
    }
}
