//! Converts requests and limits to kernel settings: QoS class, CPU shares, CPU quotas and OOM scores.

use std::collections::BTreeMap;

use api::core::v1::{Container, Pod};
use api::resource::Quantity;
use apimachinery::quantity::Quantity as Number;
pub use kinds::core::pod::qos_class_of as qos_class;

use super::spec;

/// In microseconds. It is the kernel's and systemd's too.
pub const DEFAULT_CPU_PERIOD: u64 = 100_000;
const MIN_SHARES: u64 = 2;
const MAX_SHARES: u64 = 262_144;
const MIN_QUOTA: i64 = 1_000;

type List = BTreeMap<String, Quantity>;

fn number(list: Option<&List>, name: &str) -> Option<Number> {
    list.and_then(|l| l.get(name)).and_then(|q| Number::parse(&q.0).ok())
}

/// A container's limit, in millicores for `cpu` and whole units otherwise; 0 if it has none.
pub fn limit(container: &Container, name: &str) -> i64 {
    amount(container.resources.as_ref().and_then(|r| r.limits.as_ref()), name)
}

/// A container's request, which defaults to its limit.
pub fn request(container: &Container, name: &str) -> i64 {
    let requests = container.resources.as_ref().and_then(|r| r.requests.as_ref());
    if requests.is_some_and(|r| r.contains_key(name)) {
        amount(requests, name)
    } else {
        limit(container, name)
    }
}

/// A container's effective limit: its own, or else the pod-level one. An ephemeral container is limited only
/// by the pod's cgroup, because it is never resized.
pub fn limit_in(pod: &Pod, container: &Container, name: &str) -> i64 {
    let pod_spec = spec::spec(pod);
    let ephemeral = pod_spec.ephemeral_containers.iter().flatten().any(|c| c.name == container.name);
    match limit(container, name) {
        0 if !ephemeral => amount(pod_spec.resources.as_ref().and_then(|r| r.limits.as_ref()), name),
        own => own,
    }
}

/// A container's effective request, which defaults to its effective limit.
pub fn request_in(pod: &Pod, container: &Container, name: &str) -> i64 {
    let requests = container.resources.as_ref().and_then(|r| r.requests.as_ref());
    if requests.is_some_and(|r| r.contains_key(name)) {
        amount(requests, name)
    } else {
        limit_in(pod, container, name)
    }
}

/// An amount in millicores for `cpu` and whole units otherwise; 0 if it is absent.
pub fn amount(list: Option<&List>, name: &str) -> i64 {
    let number = number(list, name);
    number.map(|n| if name == "cpu" { n.milli_value() } else { n.value() }).unwrap_or_default()
}

/// Whether the static policies of the CPU and memory managers apply to a pod.
pub fn has_exclusive_resources(pod: &Pod) -> bool {
    qos_class(pod) == "Guaranteed" && !kinds::pod::resources::has_pod_level(spec::spec(pod))
}

/// Whether a resize changes a container's request in a Guaranteed pod. As upstream, the static policies forbid
/// that even for fractions of a CPU, because they could become whole ones.
pub fn resizes_guaranteed(allocated: &Pod, desired: &Pod, name: &str) -> bool {
    let requests = |pod| spec::in_start_order(pod).map(|container| request(container, name));
    qos_class(desired) == "Guaranteed" && !requests(allocated).eq(requests(desired))
}

/// Converts millicores to CPU shares.
pub fn shares(milli: i64) -> u64 {
    let shares = u64::try_from(milli).unwrap_or_default().saturating_mul(1024) / 1000;
    shares.clamp(MIN_SHARES, MAX_SHARES)
}

/// Converts millicores to a CFS quota in microseconds per period; 0 means no limit.
pub fn quota(milli: i64, period: u64) -> i64 {
    if milli == 0 { 0 } else { (milli.saturating_mul(period.cast_signed()) / 1000).max(MIN_QUOTA) }
}

/// A container's `oom_score_adj`, from -997 to 1000.
pub fn oom_score_adj(pod: &Pod, container: &Container, memory_capacity: i64) -> i64 {
    if spec::spec(pod).priority_class_name.as_deref() == Some("system-node-critical") {
        return -997;
    }
    match qos_class(pod) {
        "Guaranteed" => return -997,
        "BestEffort" => return 1000,
        _ => {}
    }
    let spare = spare_memory(pod);
    let score_of = |requested: i64| {
        let thousandths = requested.saturating_add(spare).saturating_mul(1000) / memory_capacity.max(1);
        1000_i64.saturating_sub(thousandths)
    };
    let mut score = score_of(request(container, "memory"));
    if spec::is_sidecar(container) {
        let least = spec::spec(pod).containers.iter().map(|c| request(c, "memory")).min().unwrap_or_default();
        score = score.min(score_of(least));
    }
    score.clamp(3, 999)
}

/// Each container's equal share of the pod-level memory request that exceeds the containers' requests.
fn spare_memory(pod: &Pod) -> i64 {
    let pod_spec = spec::spec(pod);
    let count = pod_spec.containers.len() + spec::init_containers(pod).len();
    match amount(pod_spec.resources.as_ref().and_then(|r| r.requests.as_ref()), "memory") {
        0 => 0,
        all => (all - sum(pod, &|c| request(c, "memory"))).max(0) / count.max(1) as i64,
    }
}

/// The pod's total. Regular containers are summed, an init container counts if it needs more, and sidecars
/// add to both.
pub fn sum(pod: &Pod, of: &dyn Fn(&Container) -> i64) -> i64 {
    let mut running = spec::spec(pod).containers.iter().map(of).fold(0, i64::saturating_add);
    let (mut sidecars, mut peak) = (0_i64, 0_i64);
    for init in spec::init_containers(pod) {
        if spec::is_sidecar(init) {
            running = running.saturating_add(of(init));
            sidecars = sidecars.saturating_add(of(init));
            peak = peak.max(sidecars);
        } else {
            peak = peak.max(sidecars.saturating_add(of(init)));
        }
    }
    running.max(peak)
}

/// A pod's total requests and limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Total {
    pub cpu_request: i64,
    pub memory_request: i64,
    /// `None` when a container has no limit.
    pub cpu_limit: Option<i64>,
    pub memory_limit: Option<i64>,
}

/// The pod-level amounts, or else the sums over the containers, plus the overhead (upstream's `PodRequests`
/// and `PodLimits`). This differs from the sums in `kinds`. There a container without a limit adds nothing,
/// while here it leaves the pod unlimited. And here each container counts with its kernel values: rounded,
/// and with its limit where it has no request.
pub fn total(pod: &Pod) -> Total {
    let pod_spec = spec::spec(pod);
    let pod_level = |limits: bool, name: &str| {
        let resources = pod_spec.resources.as_ref()?;
        let list = if limits { resources.limits.as_ref() } else { resources.requests.as_ref() };
        list?.contains_key(name).then(|| amount(list, name))
    };
    let overhead = |name: &str| amount(pod_spec.overhead.as_ref(), name);
    let request_of = |name: &'static str| {
        pod_level(false, name)
            .unwrap_or_else(|| sum(pod, &|c| request(c, name)))
            .saturating_add(overhead(name))
    };
    let limit_of = |name: &'static str| {
        if let Some(limit) = pod_level(true, name) {
            return Some(limit.saturating_add(overhead(name)));
        }
        let mut all = pod_spec.containers.iter().chain(spec::init_containers(pod));
        let declared = all.all(|c| limit(c, name) != 0);
        declared.then(|| sum(pod, &|c| limit(c, name)).saturating_add(overhead(name)))
    };
    Total {
        cpu_request: request_of("cpu"),
        memory_request: request_of("memory"),
        cpu_limit: limit_of("cpu"),
        memory_limit: limit_of("memory"),
    }
}

#[cfg(test)]
mod tests {
    use api::core::v1::ResourceRequirements;

    use super::*;

    fn container(requests: &[(&str, &str)], limits: &[(&str, &str)]) -> Container {
        let list = |l: &[(&str, &str)]| {
            (!l.is_empty()).then(|| l.iter().map(|(k, v)| ((*k).into(), Quantity((*v).into()))).collect())
        };
        let resources =
            ResourceRequirements { requests: list(requests), limits: list(limits), ..Default::default() };
        Container { resources: Some(resources), ..Container::default() }
    }

    fn pod(containers: Vec<Container>) -> Pod {
        let mut pod = Pod::default();
        pod.spec.get_or_insert_default().containers = containers;
        pod
    }

    #[test]
    fn classes_and_scores() {
        let gi = 1 << 30;
        for (requests, limits, class, score) in [
            (&[][..], &[][..], "BestEffort", 1000),
            (&[("cpu", "100m")], &[], "Burstable", 999),
            (&[("memory", "512Mi")], &[], "Burstable", 500),
            (&[("memory", "1Gi")], &[], "Burstable", 3),
            (&[], &[("cpu", "1"), ("memory", "1Gi")], "Guaranteed", -997),
            (
                &[("cpu", "1"), ("memory", "1Gi")],
                &[("cpu", "1000m"), ("memory", "1024Mi")],
                "Guaranteed",
                -997,
            ),
            (&[("cpu", "500m"), ("memory", "1Gi")], &[("cpu", "1"), ("memory", "1Gi")], "Burstable", 3),
            (&[("cpu", "0"), ("memory", "1Gi")], &[("cpu", "1"), ("memory", "1Gi")], "Burstable", 3),
            (&[], &[("cpu", "1")], "Burstable", 999),
        ] {
            let c = container(requests, limits);
            let pod = pod(vec![c.clone()]);
            assert_eq!(qos_class(&pod), class, "{requests:?} {limits:?}");
            assert_eq!(oom_score_adj(&pod, &c, gi), score, "{requests:?} {limits:?}");
        }
    }

    #[test]
    fn containers_have_their_part_of_the_pods_resources() {
        let (bare, own) = (container(&[], &[]), container(&[("memory", "256Mi")], &[("cpu", "1")]));
        let mut pod = pod(vec![bare.clone(), own.clone()]);
        pod.spec.get_or_insert_default().resources =
            container(&[("memory", "768Mi")], &[("cpu", "2")]).resources;
        pod.status.get_or_insert_default().qos_class = Some("Burstable".into());
        let got = |c: &Container| {
            let has = crate::pod::container::linux_resources(&pod, c, Some(DEFAULT_CPU_PERIOD), 1 << 30);
            (has.cpu_quota, has.cpu_shares, has.oom_score_adj)
        };
        assert_eq!([got(&bare), got(&own)], [(200_000, 2048, 750), (100_000, 1024, 500)]);
    }

    #[test]
    fn the_class_in_the_status_stands() {
        let mut pod = pod(vec![container(&[("cpu", "1")], &[])]);
        pod.status.get_or_insert_default().qos_class = Some("BestEffort".into());
        assert_eq!(qos_class(&pod), "BestEffort");
    }

    #[test]
    fn shares_and_quotas() {
        for (milli, expect_shares, expect_quota) in [
            (0, 2, 0),
            (1, 2, 1000),
            (5, 5, 1000),
            (100, 102, 10_000),
            (1000, 1024, 100_000),
            (1_000_000, 262_144, 100_000_000),
        ] {
            assert_eq!(
                (shares(milli), quota(milli, DEFAULT_CPU_PERIOD)),
                (expect_shares, expect_quota),
                "{milli}"
            );
        }
    }

    #[test]
    fn a_pod_is_the_sum_or_its_greatest_init_container() {
        let mut p =
            pod(vec![container(&[("cpu", "100m")], &[("cpu", "200m")]), container(&[("cpu", "1")], &[])]);
        assert_eq!((total(&p).cpu_request, total(&p).cpu_limit), (1100, None));
        p.spec.get_or_insert_default().init_containers = Some(vec![container(&[("cpu", "2")], &[])]);
        assert_eq!(total(&p).cpu_request, 2000);
    }

    #[test]
    fn huge_amounts_stay_huge() {
        let huge = container(&[("cpu", "9000000000000000"), ("memory", "7Ei")], &[("memory", "7Ei")]);
        let p = pod(vec![huge.clone(), huge.clone()]);
        assert_eq!((total(&p).cpu_request, total(&p).memory_limit), (i64::MAX, Some(i64::MAX)));
        assert_eq!(oom_score_adj(&p, &huge, 1 << 30), 3);
        assert_eq!(quota(i64::MAX, DEFAULT_CPU_PERIOD), i64::MAX / 1000);
        assert_eq!(crate::cm::cgroups::class_shares("Burstable", [&p, &p].into_iter()), MAX_SHARES);
    }
}
