//! Computes the desired Endpoints object of a Service.

use std::sync::Arc;

use api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};
use api::labels::HEADLESS;
use api::meta::v1::ObjectMeta;
use jiff::Timestamp;

use crate::cached_pod::Pod;
use crate::context::name;
use crate::pods;
use crate::service_pods::{self, LAST_CHANGE, annotate};
use crate::subsets::Subsets;

const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
/// The maximum number of addresses in one object.
const CAPACITY: usize = 1000;

/// The object to write, or `None` if `current` is up to date. `trigger` is the time of the change that caused
/// this sync.
pub(super) fn plan(
    service: &Service,
    pods: &[Arc<Pod>],
    current: Option<&Endpoints>,
    trigger: Option<Timestamp>,
) -> Option<Endpoints> {
    let (mut subsets, left_out) = subsets(service, pods).pack();
    let truncated = truncate(&mut subsets) || left_out > 0;
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS);
    if !service_pods::has_cluster_ip(service) {
        labels.insert(HEADLESS.into(), String::new());
    }
    labels.insert(MANAGED_BY.into(), "endpoint-controller".into());
    let mut updated = current.cloned().unwrap_or_else(|| Endpoints {
        metadata: ObjectMeta {
            name: Some(name(service).into()),
            namespace: service.metadata.namespace.clone(),
            ..ObjectMeta::default()
        },
        subsets: None,
    });
    updated.metadata.labels = Some(labels);
    annotate(&mut updated.metadata, OVER_CAPACITY, truncated.then(|| "truncated".into()));
    let same = current.is_some_and(|current| {
        let before = current.subsets.as_deref().unwrap_or_default();
        // Another client may have written the same content in a different order.
        current.metadata == updated.metadata
            && (before == subsets || Subsets::read(before).pack().0 == subsets)
    });
    if same {
        return None;
    }
    annotate(&mut updated.metadata, LAST_CHANGE, trigger.map(|time| time.to_string()));
    updated.subsets = (!subsets.is_empty()).then_some(subsets);
    Some(updated)
}

/// The address of a pod in the Service's first family.
fn address(service: &Service, pod: &Pod) -> Option<String> {
    let spec = service.spec.as_ref()?;
    let v6 = match (spec.ip_families.iter().flatten().next(), spec.cluster_ip.as_deref()) {
        (Some(family), _) => family == "IPv6",
        (None, Some(ip)) if !matches!(ip, "" | "None") => ip.contains(':'),
        _ => {
            let own = pod.status.as_ref().and_then(|status| status.pod_ip.as_deref());
            own.and_then(apimachinery::ip::parse).is_some_and(|ip| ip.is_ipv6())
        }
    };
    service_pods::addresses(pod, v6).into_iter().next()
}

fn subsets(service: &Service, pods: &[Arc<Pod>]) -> Subsets {
    let Some(spec) = &service.spec else { return Subsets::default() };
    let publish = service_pods::publishes_not_ready(service);
    let ports = spec.ports.as_deref().unwrap_or_default();
    let mut subsets = Subsets::default();
    for pod in pods.iter().filter(|pod| service_pods::belongs_in_endpoints(pod, publish)) {
        let Some(ip) = address(service, pod) else { continue };
        let address = EndpointAddress {
            ip,
            hostname: service_pods::hostname(pod, service),
            node_name: Some(pods::node_name(pod)).filter(|name| !name.is_empty()).map(Into::into),
            target_ref: service_pods::target(pod),
        };
        let ready = publish || pods::is_ready(pod);
        let served: Vec<EndpointPort> = ports
            .iter()
            .filter_map(|port| {
                Some(EndpointPort {
                    port: service_pods::find_port(pod, port)?,
                    name: port.name.clone(),
                    protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".into())),
                    app_protocol: port.app_protocol.clone(),
                })
            })
            .collect();
        if !served.is_empty() || ports.is_empty() && spec.cluster_ip.as_deref() == Some("None") {
            subsets.add(&address, &served, ready);
        }
    }
    subsets
}

/// Truncates the subsets proportionally to the capacity, dropping not-ready addresses first.
fn truncate(subsets: &mut [EndpointSubset]) -> bool {
    let count = |list: &Option<Vec<EndpointAddress>>| list.as_ref().map_or(0, Vec::len);
    let ready: usize = subsets.iter().map(|subset| count(&subset.addresses)).sum();
    let others: usize = subsets.iter().map(|subset| count(&subset.not_ready_addresses)).sum();
    if ready + others <= CAPACITY {
        return false;
    }
    let cuts_ready = ready > CAPACITY;
    let (room, total) = if cuts_ready { (CAPACITY, ready) } else { (CAPACITY - ready, others) };
    let mut left = room;
    for subset in subsets {
        let list = if cuts_ready { &mut subset.addresses } else { &mut subset.not_ready_addresses };
        let share = (count(list) * room).div_ceil(total).min(left);
        if let Some(addresses) = list {
            addresses.truncate(share);
            left -= addresses.len();
        }
        *list = list.take().filter(|addresses| !addresses.is_empty());
        if cuts_ready {
            subset.not_ready_addresses = None;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    fn service() -> Service {
        tree::from_value(json!({"metadata": {"name": "s", "namespace": "n", "labels": {"x": "y"}},
            "spec": {"clusterIP": "10.0.0.1", "selector": {"a": "b"}, "ports": [
                {"name": "http", "port": 80, "targetPort": "web"}, {"name": "dbg", "port": 81, "targetPort": 81}]}}))
        .unwrap()
    }

    fn pod(number: usize, ready: bool, named: bool) -> Arc<Pod> {
        let ports = if named { json!([{"name": "web", "containerPort": 8080}]) } else { json!([]) };
        Arc::new(
            tree::from_value(json!({
                "metadata": {"name": format!("p{number}"), "namespace": "n", "uid": format!("u{number}")},
                "spec": {"nodeName": "node", "containers": [{"name": "c", "ports": ports}]},
                "status": {"phase": "Running", "podIP": format!("10.1.{}.{}", number / 250, number % 250),
                    "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]},
            }))
            .unwrap(),
        )
    }

    fn brief(endpoints: &Endpoints) -> Value {
        let ips = |list: &Option<Vec<EndpointAddress>>| -> Vec<String> {
            list.iter().flatten().map(|a| a.ip.clone()).collect()
        };
        let subsets = endpoints.subsets.iter().flatten().map(|subset| {
            let ports: Vec<_> = subset
                .ports
                .iter()
                .flatten()
                .map(|p| format!("{}:{}", p.name.clone().unwrap(), p.port))
                .collect();
            json!([ports, ips(&subset.addresses), ips(&subset.not_ready_addresses)])
        });
        subsets.collect()
    }

    #[test]
    fn subsets_by_ports() {
        let pods = [pod(1, true, true), pod(2, false, true), pod(3, true, false)];
        let made = plan(&service(), &pods, None, None).unwrap();
        assert_eq!(
            brief(&made),
            json!([
                [["http:8080"], ["10.1.0.1"], ["10.1.0.2"]],
                [["dbg:81"], ["10.1.0.1", "10.1.0.3"], ["10.1.0.2"]]
            ])
        );
        assert_eq!(
            tree::to_value(&made.metadata.labels).unwrap(),
            json!({"x": "y", "endpoints.kubernetes.io/managed-by": "endpoint-controller"})
        );
        assert!(plan(&service(), &pods, Some(&made), None).is_none());
        // The trigger time is written along with a change, but does not cause a write by itself.
        let at = Some(Timestamp::UNIX_EPOCH);
        assert!(plan(&service(), &pods, Some(&made), at).is_none());
        let changed = plan(&service(), &pods[1..], Some(&made), at).unwrap();
        assert_eq!(changed.metadata.annotations.as_ref().unwrap()[LAST_CHANGE], "1970-01-01T00:00:00Z");
        assert!(plan(&service(), &pods[1..], Some(&changed), None).is_none());
        let mut turned = made.clone();
        turned.subsets.as_mut().unwrap().reverse();
        assert!(plan(&service(), &pods, Some(&turned), None).is_none());
    }

    #[test]
    fn capacity() {
        let mut pods: Vec<_> = (0..1005).map(|n| pod(n, true, true)).collect();
        pods.push(pod(2000, false, true));
        let made = plan(&service(), &pods, None, None).unwrap();
        let subset = &made.subsets.as_ref().unwrap()[0];
        assert_eq!(subset.addresses.as_ref().unwrap().len(), 1000);
        assert_eq!(subset.not_ready_addresses, None);
        assert_eq!(made.metadata.annotations.as_ref().unwrap()[OVER_CAPACITY], "truncated");
        let fewer = plan(&service(), &pods[..9], Some(&made), None).unwrap();
        assert_eq!(fewer.metadata.annotations, None);
    }

    #[test]
    fn too_many_pairs_are_over_the_capacity_too() {
        let mut service = service();
        let ports = service.spec.as_mut().unwrap().ports.as_mut().unwrap();
        *ports = vec![ports[1].clone(); 2000];
        let pods: Vec<_> = (0..501).map(|n| pod(n, true, true)).collect();
        let made = plan(&service, &pods, None, None).unwrap();
        assert_eq!(made.subsets.unwrap()[0].addresses.as_ref().unwrap().len(), 500);
        assert_eq!(made.metadata.annotations.unwrap()[OVER_CAPACITY], "truncated");
    }

    /// `TestTruncateEndpoints`, on ready and other addresses of each subset.
    #[test]
    fn shares_of_the_capacity() {
        let check = |sizes: &[(usize, usize)], expect: &[(usize, usize)]| {
            let list = |n: usize| (n > 0).then(|| vec![EndpointAddress::default(); n]);
            let subset = |(ready, others): &(usize, usize)| EndpointSubset {
                addresses: list(*ready),
                not_ready_addresses: list(*others),
                ports: None,
            };
            let mut subsets: Vec<_> = sizes.iter().map(subset).collect();
            assert_eq!(truncate(&mut subsets), sizes != expect);
            let count = |list: &Option<Vec<EndpointAddress>>| list.as_ref().map_or(0, Vec::len);
            let got: Vec<_> =
                subsets.iter().map(|s| (count(&s.addresses), count(&s.not_ready_addresses))).collect();
            assert_eq!(got, expect, "{sizes:?}");
        };
        check(&[(500, 500)], &[(500, 500)]);
        check(&[(501, 500)], &[(501, 499)]);
        check(&[(600, 600)], &[(600, 400)]);
        check(&[(1500, 10)], &[(1000, 0)]);
        check(&[(300, 300), (300, 600)], &[(300, 134), (300, 266)]);
        check(&[(1000, 3), (3000, 0)], &[(250, 0), (750, 0)]);
    }
}
