//! Upstream's default values of the configuration fields that Corten does not implement. Tools write whole
//! configurations, so a field at its default must never stop a component.

use apimachinery::time::parse_duration;
use tree::Value;

use super::warnings::warn;

/// A field's dotted path, its default in JSON, and how Corten differs; that is empty if it behaves the same.
type FieldDefault = (&'static str, &'static str, &'static str);

const PROFILING: &str = "profiling is not supported";
const NO_CHAINS: &str = "the kubelet creates no iptables chains";
const PROTOBUF: &str = r#""application/vnd.kubernetes.protobuf""#;
const JSON_ONLY: &str = "requests are sent as JSON";

const CLIENT: &[FieldDefault] = &[("clientConnection.contentType", PROTOBUF, JSON_ONLY)];

const KUBELET: &[FieldDefault] = &[
    ("configMapAndSecretChangeDetectionStrategy", r#""Watch""#, ""),
    ("contentType", PROTOBUF, JSON_ONLY),
    ("enableDebugFlagsHandler", "true", "the log level cannot be changed at run time"),
    ("enableProfilingHandler", "true", PROFILING),
    ("failCgroupV1", "true", "the kubelet also runs on cgroup v1"),
    ("iptablesDropBit", "15", ""),
    ("iptablesMasqueradeBit", "14", ""),
    ("kernelMemcgNotification", "false", ""),
    ("localStorageCapacityIsolation", "true", ""),
    ("makeIPTablesUtilChains", "true", NO_CHAINS),
];

const PROXY: &[FieldDefault] = &[
    ("bindAddressHardFail", "false", ""),
    ("ipvs.syncPeriod", r#""30s""#, ""),
    ("windowsRunAsService", "false", ""),
    ("winkernel.enableDSR", "false", ""),
];

const SCHEDULER: &[FieldDefault] =
    &[("enableContentionProfiling", "true", PROFILING), ("enableProfiling", "true", PROFILING)];

/// Removes from a configuration of this kind the unsupported fields that have their default value, and warns
/// where Corten behaves differently.
pub fn remove(kind: &str, configuration: &mut Value) {
    let tables: &[&[FieldDefault]] = match kind {
        "KubeletConfiguration" => &[KUBELET],
        "KubeProxyConfiguration" => &[PROXY, CLIENT],
        "KubeSchedulerConfiguration" => &[SCHEDULER, CLIENT],
        _ => &[],
    };
    for (path, default, difference) in tables.iter().copied().flatten() {
        if remove_field(configuration, path, default) && !difference.is_empty() {
            warn(format!("{path} has no effect: {difference}"));
        }
    }
}

fn remove_field(value: &mut Value, path: &str, default: &str) -> bool {
    let Some(object) = value.as_object_mut() else { return false };
    match path.split_once('.') {
        Some((section, rest)) => object.get_mut(section).is_some_and(|it| remove_field(it, rest, default)),
        None => object.get(path).is_some_and(|it| is_same(it, default)) && object.remove(path).is_some(),
    }
}

/// Durations are compared by their length: `5m` is `5m0s`.
fn is_same(given: &Value, default: &str) -> bool {
    match given.as_str().map(parse_duration).zip(Some(parse_duration(default.trim_matches('"')))) {
        Some((Ok(given), Ok(default))) => given == default,
        _ => serde_json::to_string(given).is_ok_and(|given| given == default),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_default_is_removed() {
        for (given, left) in [
            ("bindAddressHardFail: false", "{}"),
            ("bindAddressHardFail: true", r#"{"bindAddressHardFail":true}"#),
            ("ipvs: {syncPeriod: 0m30s}", r#"{"ipvs":{}}"#),
            ("ipvs: {syncPeriod: 31s}", r#"{"ipvs":{"syncPeriod":"31s"}}"#),
            ("ipvs: 7", r#"{"ipvs":7}"#),
        ] {
            let mut value = apimachinery::codec::yaml::settings(given).unwrap();
            remove("KubeProxyConfiguration", &mut value);
            assert_eq!(serde_json::to_string(&value).unwrap(), left, "{given}");
        }
    }
}
