//! Code shared by the Endpoints and EndpointSlice controllers: a Service's pods, with their addresses and
//! ports.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::core::v1::{Node, ObjectReference, Service, ServicePort};
use api::intstr::IntOrString;
use api::meta::v1::ObjectMeta;
use client::{ByLabels, BySelector, Event, Informer, Key, Store, WorkQueue, key_of, service_selector};
use jiff::Timestamp;
use ordered::StableSort;

use crate::cached_pod::{HasLabels as _, Pod};
use crate::context::{name, namespace, uid};
use crate::pacing::Pacer;
use crate::{built_in_components, pods};

/// The annotation with the time of the pod or Service change that triggered the last update.
pub(crate) const LAST_CHANGE: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// Flags of the Endpoints and EndpointSlice controllers. `default` has upstream's values.
#[derive(Clone, Debug)]
pub struct EndpointsConfig {
    /// The number of concurrent Endpoints syncs.
    pub concurrent_endpoint_syncs: usize,
    /// How long pod changes are batched before Endpoints are updated.
    pub endpoint_updates_batch_period: Duration,
    /// The number of concurrent EndpointSlice syncs.
    pub concurrent_service_endpoint_syncs: usize,
    /// How long pod changes are batched before EndpointSlices are updated.
    pub endpointslice_updates_batch_period: Duration,
    /// The maximum number of endpoints in one slice.
    pub max_endpoints_per_slice: usize,
    /// The number of concurrent mirroring syncs.
    pub mirroring_concurrent_service_endpoint_syncs: usize,
    /// How long changes of mirrored slices are batched.
    pub mirroring_endpointslice_updates_batch_period: Duration,
    /// The maximum number of mirrored addresses per subset.
    pub mirroring_max_endpoints_per_subset: usize,
}

impl Default for EndpointsConfig {
    fn default() -> EndpointsConfig {
        EndpointsConfig {
            concurrent_endpoint_syncs: 5,
            endpoint_updates_batch_period: Duration::ZERO,
            concurrent_service_endpoint_syncs: 5,
            endpointslice_updates_batch_period: Duration::ZERO,
            max_endpoints_per_slice: 100,
            mirroring_concurrent_service_endpoint_syncs: 5,
            mirroring_endpointslice_updates_batch_period: Duration::ZERO,
            mirroring_max_endpoints_per_subset: 1000,
        }
    }
}

/// Sets or removes an annotation.
pub(crate) fn annotate(meta: &mut ObjectMeta, key: &str, value: Option<String>) {
    let mut annotations = meta.annotations.take().unwrap_or_default();
    match value {
        Some(value) => annotations.insert(key.to_owned(), value),
        None => annotations.remove(key),
    };
    meta.annotations = (!annotations.is_empty()).then_some(annotations);
}

/// The last observed change times of Services and their pods, used to find what triggered the next update
/// (upstream's `TriggerTimeTracker`).
#[derive(Default)]
pub(crate) struct TriggerTimes {
    seen: Mutex<HashMap<Key, TransitionTimes>>,
}

/// The second of the last readiness transition of each pod of a Service, sorted by the hash of the pod's name.
type TransitionTimes = Box<[(u64, i64)]>;

impl TriggerTimes {
    /// The earliest change since the last call for this Service; at the first call, the Service's creation.
    pub(crate) fn next(&self, service: &Service, pods: &[Arc<Pod>]) -> Option<Timestamp> {
        let ready = |pod: &Pod| pods::condition(pod.status.as_ref(), "Ready")?.last_transition_time.clone();
        let hash = |pod: &Pod| BuildHasherDefault::<DefaultHasher>::new().hash_one(name(pod));
        let mut now: TransitionTimes =
            pods.iter().filter_map(|pod| Some((hash(pod), ready(pod)?.0.as_second()))).collect();
        now.stable_sort();
        let before =
            self.seen.lock().unwrap_or_else(PoisonError::into_inner).insert(key_of(service), now.clone());
        let Some(before) = before else {
            return service.metadata.creation_timestamp.as_ref().map(|time| time.0);
        };
        let is_new = |(pod, at): &&(u64, i64)| {
            !before.binary_search_by_key(pod, |(pod, _)| *pod).is_ok_and(|place| *at <= before[place].1)
        };
        Timestamp::from_second(now.iter().filter(is_new).map(|(_, at)| *at).min()?).ok()
    }

    pub(crate) fn forget(&self, service: &Key) {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).remove(service);
    }
}

/// The pods that a Service selects, and stand-ins for built-in components. `None` if its endpoints are not
/// managed by a selector.
pub(crate) fn selected(
    service: &Service,
    pods: &ByLabels<Pod>,
    nodes: &Store<Node>,
    services: &Store<Service>,
) -> Option<Vec<Arc<Pod>>> {
    let spec = service.spec.as_ref()?;
    if spec.type_.as_deref() == Some("ExternalName") {
        return None;
    }
    spec.selector.as_ref()?;
    let mut all = pods.matching(namespace(service), &service_selector(service));
    all.extend(built_in_components::selected(service, nodes, services));
    Some(all)
}

/// Whether a pod should be listed in the endpoints.
pub(crate) fn belongs_in_endpoints(pod: &Pod, while_terminating: bool) -> bool {
    let addressed = pod.status.as_ref().is_some_and(|status| {
        status.pod_ip.as_deref().is_some_and(|ip| !ip.is_empty())
            || status.pod_ips.iter().flatten().count() > 0
    });
    !pods::is_terminal(pod) && addressed && (while_terminating || pod.metadata.deletion_timestamp.is_none())
}

/// The pod's first address of a family.
pub(crate) fn addresses(pod: &Pod, v6: bool) -> Vec<String> {
    let Some(status) = &pod.status else { return Vec::new() };
    let many = status.pod_ips.iter().flatten().map(|ip| ip.ip.as_str());
    let mut all: Vec<&str> = many.collect();
    if all.is_empty() {
        all.extend(status.pod_ip.as_deref());
    }
    let parsed = all.into_iter().filter_map(apimachinery::ip::parse);
    parsed.filter(|ip| ip.is_ipv6() == v6).map(|ip| ip.to_string()).collect()
}

/// The pod's port that a Service port targets. `None` if the pod has no port of that name.
pub(crate) fn find_port(pod: &Pod, port: &ServicePort) -> Option<i32> {
    let target_port = match &port.target_port {
        None => return Some(port.port),
        Some(IntOrString::Int(number)) => return Some(*number),
        Some(IntOrString::String(name)) => name,
    };
    let spec = pod.spec.as_ref()?;
    let sidecars = spec.init_containers.iter().flatten();
    let sidecars = sidecars.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let protocol = |text: &Option<String>| text.clone().unwrap_or_else(|| "TCP".into());
    spec.containers
        .iter()
        .chain(sidecars)
        .flat_map(|container| container.ports.iter().flatten())
        .find(|p| p.name.as_ref() == Some(target_port) && protocol(&p.protocol) == protocol(&port.protocol))
        .map(|p| p.container_port)
}

/// The pod's DNS hostname within this Service.
pub(crate) fn hostname(pod: &Pod, service: &Service) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let hostname = spec.hostname.clone().filter(|hostname| !hostname.is_empty())?;
    (spec.subdomain.as_deref() == Some(name(service)) && namespace(pod) == namespace(service))
        .then_some(hostname)
}

/// Whether it stands in for a built-in component.
pub(crate) fn is_stand_in(pod: &Pod) -> bool {
    pod.metadata.name.is_none()
}

/// A reference to the pod behind an address. A stand-in has none.
pub(crate) fn target(pod: &Pod) -> Option<ObjectReference> {
    (!is_stand_in(pod)).then(|| ObjectReference {
        kind: Some("Pod".into()),
        namespace: pod.metadata.namespace.clone(),
        name: Some(name(pod).into()),
        uid: Some(uid(pod).into()),
        ..ObjectReference::default()
    })
}

/// Whether a Service has a cluster IP.
pub(crate) fn has_cluster_ip(service: &Service) -> bool {
    let ip = service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref()).unwrap_or_default();
    !matches!(ip, "" | "None")
}

/// Whether pods that are not ready count as ready.
pub(crate) fn publishes_not_ready(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.publish_not_ready_addresses) == Some(true)
}

/// Queues Services when they change, and `batch` or a pause after a pod change that affects their endpoints.
pub(crate) fn follow(
    services: &Informer<Service>,
    pods: &Informer<Pod>,
    queue: &WorkQueue<Key>,
    pacer: &Pacer<Key>,
    batch: Duration,
) {
    let into = queue.clone();
    services.add_handler(move |event| into.add(key_of(&**event.object())));
    let (known, pacer) = (BySelector::new(services.store(), service_selector), pacer.clone());
    pods.add_handler(move |event| {
        for pod in pods::relabelled(event)
            .into_iter()
            .chain([&**event.object()])
            .filter(|_| affects_endpoints(event))
        {
            for service in known.selecting(namespace(pod), pod.labels()) {
                pacer.add_after(key_of(&*service), batch);
            }
        }
    });
}

/// A pod's creation and binding do not, because it has no address yet.
fn affects_endpoints(event: &Event<Pod>) -> bool {
    let is_listed = |pod: &Pod| belongs_in_endpoints(pod, true);
    match event {
        Event::Added(pod) => is_listed(pod),
        Event::Updated { old, new } => (is_listed(old) || is_listed(new)) && relevant(old) != relevant(new),
        Event::Deleted(_) => true,
    }
}

/// The parts of a pod that appear in endpoints.
fn relevant(pod: &Pod) -> impl PartialEq + '_ {
    let spec = pod.spec.as_ref();
    let status = pod.status.as_ref();
    (
        (pod.metadata.labels.as_deref(), pod.metadata.deletion_timestamp.is_some(), uid(pod)),
        (pods::is_ready(pod), pods::is_terminal(pod), pods::node_name(pod)),
        (status.map(|s| (&s.pod_ip, &s.pod_ips)), spec.map(|s| (&s.hostname, &s.subdomain))),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    /// `TestNewServiceNoPods` and the others of `trigger_time_tracker_test.go`.
    #[test]
    fn triggers() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let service: Service = tree::from_value(
            json!({"metadata": {"name": "s", "namespace": "n", "creationTimestamp": at(10).to_string()}}),
        )
        .unwrap();
        let times = TriggerTimes::default();
        let check = |pods: &[(&str, i64)], expect: Option<i64>| {
            let pod = |(name, since): &(&str, i64)| {
                let ready =
                    json!({"type": "Ready", "status": "True", "lastTransitionTime": at(*since).to_string()});
                let pod = json!({"metadata": {"name": name}, "status": {"conditions": [ready]}});
                Arc::new(tree::from_value(pod).unwrap())
            };
            let pods: Vec<Arc<Pod>> = pods.iter().map(pod).collect();
            assert_eq!(times.next(&service, &pods).map(|time| time.as_second()), expect, "{pods:?}");
        };
        check(&[("a", 20)], Some(10));
        check(&[("a", 20)], None);
        check(&[("a", 20), ("b", 30), ("c", 25)], Some(25));
        check(&[("a", 40), ("b", 30), ("c", 25)], Some(40));
        // A deleted pod provides no trigger time.
        check(&[("b", 30), ("c", 25)], None);
        times.forget(&Key::new("n", "s"));
        check(&[("b", 30)], Some(10));
    }
}
