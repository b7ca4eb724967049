//! Memory QoS (KEP-2570): protects requested memory from reclaim, and throttles a container before it reaches
//! its limit. It needs cgroup v2. Both parts are off unless they are configured.

use std::collections::BTreeMap;
use std::path::Path;

use api::core::v1::{Container, Pod};
use api::feature_gates::Gates;
use ordered::CollectOrdered;

use crate::pod::{resources, spec};

pub const GATE: &str = "MemoryQoS";
pub const HIGH: &str = "memory.high";
pub const UNLIMITED: &str = "max";
const MIN: &str = "memory.min";
const LOW: &str = "memory.low";
/// Files that were written for v1.36 have this factor, so it is accepted without the gate.
const FORMER_DEFAULT_FACTOR: f64 = 0.9;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct MemoryQosSettings {
    /// `memoryThrottlingFactor`: where throttling starts, from the request (0) to the limit (1).
    pub throttling_factor: Option<f64>,
    /// `memoryReservationPolicy: TieredReservation`.
    pub reserves_requests: bool,
}

/// The values of one cgroup, in bytes. The default is the kernel's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryThresholds {
    /// Never reclaimed.
    pub min: i64,
    /// Reclaimed only if nothing else can be.
    pub low: i64,
    /// `None` leaves the cgroup's value, which an administrator may have set. `i64::MAX` is no limit.
    pub high: Option<i64>,
}

impl MemoryQosSettings {
    pub fn set_policy(&mut self, name: &str) -> Result<(), String> {
        self.reserves_requests = match name {
            "" => self.reserves_requests,
            "None" => false,
            "TieredReservation" => true,
            _ => return Err(format!("memoryReservationPolicy {name:?}: give None or TieredReservation")),
        };
        Ok(())
    }

    pub fn check(&self, gates: &Gates) -> Result<(), String> {
        let needs_gate = |field: &str| Err(format!("{field} needs the feature gate {GATE}"));
        match self.throttling_factor {
            Some(factor) if !(factor > 0.0 && factor <= 1.0) => {
                Err(format!("memoryThrottlingFactor {factor}: give a number above 0, and at most 1"))
            }
            _ if gates.enabled(GATE) => Ok(()),
            Some(factor) if factor != FORMER_DEFAULT_FACTOR => needs_gate("memoryThrottlingFactor"),
            _ if self.reserves_requests => needs_gate("memoryReservationPolicy: TieredReservation"),
            _ => Ok(()),
        }
    }

    fn protection(&self, pod: &Pod, request: i64) -> MemoryThresholds {
        let none = MemoryThresholds::default();
        match resources::qos_class(pod) {
            _ if !self.reserves_requests => none,
            "Guaranteed" => MemoryThresholds { min: request, ..none },
            _ => MemoryThresholds { low: request, ..none },
        }
    }

    /// Whole pages. There is no threshold unless it is above the request.
    fn throttle(&self, request: i64, limit: i64, page_size: i64) -> Option<i64> {
        let exact = request as f64 + (limit as f64 - request as f64) * self.throttling_factor?;
        Some(exact as i64 / page_size * page_size).filter(|high| *high > request && limit > request)
    }

    /// `allocatable` is the node's memory, which stands in for a missing limit.
    pub fn of_container(
        &self,
        pod: &Pod,
        container: &Container,
        allocatable: i64,
        page_size: i64,
    ) -> MemoryThresholds {
        let request = resources::request(container, "memory");
        let of_pod = spec::spec(pod).resources.as_ref().and_then(|it| it.limits.as_ref());
        let high = match resources::limit(container, "memory") {
            // The pod's cgroup throttles it.
            0 if resources::amount(of_pod, "memory") != 0 => None,
            0 => self.throttle(request, allocatable, page_size),
            limit => self.throttle(request, limit, page_size),
        };
        MemoryThresholds { high, ..self.protection(pod, request) }
    }

    /// Only a pod with pod-level resources is throttled as a whole.
    pub fn of_pod(&self, pod: &Pod, page_size: i64) -> MemoryThresholds {
        let total = resources::total(pod);
        let limit = total.memory_limit.filter(|_| kinds::pod::resources::has_pod_level(spec::spec(pod)));
        let high = limit.and_then(|limit| self.throttle(total.memory_request, limit, page_size));
        MemoryThresholds { high, ..self.protection(pod, total.memory_request) }
    }

    /// Those of `kubepods` and of the Burstable class. A cgroup is protected only as far as its parents are.
    pub fn of_classes<'a>(&self, pods: impl Iterator<Item = &'a Pod>) -> [MemoryThresholds; 2] {
        let (mut all, mut burstable) = (0_i64, 0_i64);
        for pod in pods.filter(|_| self.reserves_requests) {
            if resources::qos_class(pod) != "BestEffort" {
                let own = self.protection(pod, resources::total(pod).memory_request);
                (all, burstable) = (all.saturating_add(own.min + own.low), burstable.saturating_add(own.low));
            }
        }
        [all, 0].map(|min| MemoryThresholds { min, low: burstable, high: None })
    }
}

impl MemoryThresholds {
    /// Lifts a `memory.high` that an earlier size or configuration may have set.
    pub fn after_resize(self) -> MemoryThresholds {
        MemoryThresholds { high: self.high.or(Some(i64::MAX)), ..self }
    }

    /// The content of each file, as in a container's `unified` resources.
    pub fn unified(&self) -> BTreeMap<String, String> {
        let text = |bytes: i64| if bytes == i64::MAX { UNLIMITED.to_owned() } else { bytes.to_string() };
        let all = [(MIN, Some(self.min)), (LOW, Some(self.low)), (HIGH, self.high)];
        all.into_iter().filter_map(|(file, bytes)| Some((file.to_owned(), text(bytes?)))).collect_map()
    }

    /// The files of a cgroup's directory that have another value, with the right one.
    pub fn changes(&self, directory: &Path) -> BTreeMap<String, String> {
        let mut files = self.unified();
        files.retain(|file, value| {
            !std::fs::read_to_string(directory.join(file)).is_ok_and(|current| current.trim() == value)
        });
        files
    }

    pub fn systemd_properties(&self) -> Vec<systemd::SliceLimit> {
        let number = |bytes: i64| if bytes == i64::MAX { u64::MAX } else { bytes.unsigned_abs() };
        let all = [("MemoryMin", Some(self.min)), ("MemoryLow", Some(self.low)), ("MemoryHigh", self.high)];
        all.into_iter().filter_map(|(name, bytes)| Some((name, number(bytes?)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    const PAGE: i64 = 10;
    const BOTH: MemoryQosSettings =
        MemoryQosSettings { throttling_factor: Some(0.5), reserves_requests: true };

    /// An amount of 0 is left out.
    fn memory(request: i64, limit: i64) -> Value {
        let list = |bytes: i64| if bytes == 0 { Value::Null } else { json!({"memory": bytes.to_string()}) };
        json!({"requests": list(request), "limits": list(limit)})
    }

    fn pod(class: &str, of_container: Value, of_pod: Value) -> Pod {
        let spec = json!({"containers": [{"name": "c", "resources": of_container}], "resources": of_pod});
        tree::from_value(json!({"spec": spec, "status": {"qosClass": class}})).expect("a pod")
    }

    fn numbers(thresholds: MemoryThresholds) -> [i64; 3] {
        [thresholds.min, thresholds.low, thresholds.high.unwrap_or(-1)]
    }

    #[test]
    fn requests_are_protected_by_class_and_throttling_starts_above_them() {
        for (class, container, level, of_container, of_pod) in [
            ("Guaranteed", memory(100, 100), Value::Null, [100, 0, -1], [100, 0, -1]),
            ("Burstable", memory(100, 100), Value::Null, [0, 100, -1], [0, 100, -1]),
            ("Burstable", memory(100, 215), Value::Null, [0, 100, 150], [0, 100, -1]),
            ("Burstable", memory(100, 110), Value::Null, [0, 100, -1], [0, 100, -1]),
            ("Burstable", memory(100, 0), Value::Null, [0, 100, 550], [0, 100, -1]),
            ("BestEffort", memory(0, 0), Value::Null, [0, 0, 500], [0, 0, -1]),
            ("Burstable", memory(0, 0), memory(200, 400), [0, 0, -1], [0, 200, 300]),
            ("Burstable", memory(100, 300), memory(200, 0), [0, 100, 200], [0, 200, 250]),
            ("Guaranteed", memory(0, 0), memory(200, 200), [0, 0, -1], [200, 0, -1]),
        ] {
            let pod = pod(class, container, level);
            let both = |settings: MemoryQosSettings| {
                let container = settings.of_container(&pod, &spec::spec(&pod).containers[0], 1000, PAGE);
                [container, settings.of_pod(&pod, PAGE)].map(numbers)
            };
            assert_eq!(both(BOTH), [of_container, of_pod], "{:?}", pod.spec);
            assert_eq!(both(MemoryQosSettings::default()), [[0, 0, -1]; 2]);
        }
    }

    #[test]
    fn the_classes_cover_their_pods() {
        let pods = [("Guaranteed", 100), ("Burstable", 20), ("Burstable", 3), ("BestEffort", 0)]
            .map(|(class, request)| pod(class, memory(request, 0), Value::Null));
        assert_eq!(BOTH.of_classes(pods.iter()).map(numbers), [[123, 23, -1], [0, 23, -1]]);
        assert_eq!(MemoryQosSettings::default().of_classes(pods.iter()), [MemoryThresholds::default(); 2]);
    }

    #[test]
    fn only_what_differs_is_written() {
        let dir = tempfile::tempdir().expect("tempdir");
        for (file, value) in [(MIN, "0\n"), (LOW, "4096\n"), (HIGH, "8192\n")] {
            std::fs::write(dir.path().join(file), value).expect("write");
        }
        let (none, same) =
            (MemoryThresholds::default(), MemoryThresholds { min: 0, low: 4096, high: Some(8192) });
        assert_eq!(format!("{:?}", none.changes(dir.path())), r#"{"memory.low": "0"}"#);
        let resized = none.after_resize();
        assert_eq!(
            format!("{:?}", resized.changes(dir.path())),
            r#"{"memory.high": "max", "memory.low": "0"}"#
        );
        assert!(same.after_resize().changes(dir.path()).is_empty());
        assert_eq!(format!("{:?}", none.unified()), r#"{"memory.low": "0", "memory.min": "0"}"#);
        assert_eq!(
            resized.systemd_properties(),
            [("MemoryMin", 0), ("MemoryLow", 0), ("MemoryHigh", u64::MAX)]
        );
    }

    #[test]
    fn settings_need_the_gate() {
        let off = Gates::parse("MemoryQoS=false").expect("gates");
        for (throttling_factor, reserves_requests, expect) in [
            (None, false, [true, true]),
            (Some(0.9), false, [true, true]),
            (Some(1.0), false, [true, false]),
            (None, true, [true, false]),
            (Some(0.0), false, [false, false]),
            (Some(1.1), false, [false, false]),
            (Some(f64::NAN), false, [false, false]),
        ] {
            let settings = MemoryQosSettings { throttling_factor, reserves_requests };
            assert_eq!(
                [&Gates::default(), &off].map(|gates| settings.check(gates).is_ok()),
                expect,
                "{settings:?}"
            );
        }
    }
}
