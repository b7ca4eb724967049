//! Detects the features in an object that no component of Corten implements. Each rule returns one message
//! per feature, which says what happens instead and what to do.

use api::Read as _;
use api::storage::v1::StorageClass;
use kubelet::local_path;
use tree::Value;

const NO_TRAFFIC_SHAPING: &str = "the pod's bandwidth is not limited: limit it in the application";
const USE_SYSCTLS: &str = "no sysctl is set: use spec.securityContext.sysctls";
const USE_INIT_CONTAINERS: &str = "these containers do not run: use spec.initContainers";

/// An annotation that has no effect: its key, a JSON pointer to the field that replaces it (no warning if
/// that is set), and the advice.
type AnnotationRule = (&'static str, Option<&'static str>, &'static str);

const POD_ANNOTATIONS: [AnnotationRule; 14] = [
    ("kubernetes.io/ingress-bandwidth", None, NO_TRAFFIC_SHAPING),
    ("kubernetes.io/egress-bandwidth", None, NO_TRAFFIC_SHAPING),
    (
        "seccomp.security.alpha.kubernetes.io/pod",
        Some("/spec/securityContext/seccompProfile"),
        "this profile is not applied: use spec.securityContext.seccompProfile",
    ),
    ("security.alpha.kubernetes.io/sysctls", None, USE_SYSCTLS),
    ("security.alpha.kubernetes.io/unsafe-sysctls", None, USE_SYSCTLS),
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        Some("/spec/priorityClassName"),
        "the pod has no higher priority: use spec.priorityClassName",
    ),
    ("scheduler.alpha.kubernetes.io/tolerations", None, "the scheduler ignores it: use spec.tolerations"),
    (
        "scheduler.alpha.kubernetes.io/affinity",
        Some("/spec/affinity"),
        "the scheduler ignores it: use spec.affinity",
    ),
    ("pod.alpha.kubernetes.io/init-containers", Some("/spec/initContainers"), USE_INIT_CONTAINERS),
    ("pod.beta.kubernetes.io/init-containers", Some("/spec/initContainers"), USE_INIT_CONTAINERS),
    ("pod.beta.kubernetes.io/hostname", Some("/spec/hostname"), "it is ignored: use spec.hostname"),
    ("pod.beta.kubernetes.io/subdomain", Some("/spec/subdomain"), "it is ignored: use spec.subdomain"),
    (
        "kubectl.kubernetes.io/default-logs-container",
        Some("/metadata/annotations/kubectl.kubernetes.io~1default-container"),
        "kubectl ignores it: use kubectl.kubernetes.io/default-container",
    ),
    (
        "experimental.windows.kubernetes.io/isolation-type",
        None,
        "the pod is not isolated by a hypervisor: use spec.runtimeClassName",
    ),
];

const CONTAINER_SECCOMP: &str = "container.seccomp.security.alpha.kubernetes.io/";

const MOUNT_IT_YOURSELF: &str =
    "use its CSI driver, or mount the storage on the node and use a local or hostPath volume";

/// The volume types that the kubelet does not mount, other than `gitRepo`.
const STORAGE_TYPES: [&str; 18] = [
    "awsElasticBlockStore",
    "azureDisk",
    "azureFile",
    "cephfs",
    "cinder",
    "fc",
    "flexVolume",
    "flocker",
    "gcePersistentDisk",
    "glusterfs",
    "iscsi",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
];

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][key].as_str()
}

fn ignored(key: &str, advice: &str) -> String {
    format!("the annotation {key} is not supported, and {advice}")
}

fn annotations(object: &Value, rules: &[AnnotationRule]) -> Vec<String> {
    let is_set = |pointer: &str| object.pointer(pointer).is_some_and(|value| !value.is_null());
    let applies =
        |rule: &&AnnotationRule| annotation(object, rule.0).is_some() && !rule.1.is_some_and(is_set);
    rules.iter().filter(applies).map(|(key, _, advice)| ignored(key, advice)).collect()
}

fn storage_type(source: &Value) -> Option<&'static str> {
    STORAGE_TYPES.into_iter().find(|name| !source[*name].is_null())
}

pub fn pod(pod: &Value) -> Vec<String> {
    let (spec, mut found) = (&pod["spec"], annotations(pod, &POD_ANNOTATIONS));
    for key in pod["metadata"]["annotations"].as_object().into_iter().flat_map(|all| all.keys()) {
        let Some(name) = key.strip_prefix(CONTAINER_SECCOMP) else { continue };
        let mut containers = items(&spec["containers"]).chain(items(&spec["initContainers"]));
        if containers.any(|c| c["name"] == name && c["securityContext"]["seccompProfile"].is_null()) {
            let advice = "this profile is not applied: use the container's securityContext.seccompProfile";
            found.push(ignored(key, advice));
        }
    }
    for volume in items(&spec["volumes"]) {
        let (what, advice) = if let Some(name) = storage_type(volume) {
            (name, MOUNT_IT_YOURSELF)
        } else if !volume["gitRepo"].is_null() {
            ("gitRepo", "clone the repository into an emptyDir in an init container")
        } else {
            continue;
        };
        let name = volume["name"].as_str().unwrap_or_default();
        found.push(format!(
            "volume {name}: {what} is not supported, and the pod does not start if it mounts the volume: {advice}"
        ));
    }
    found
}

pub fn service(service: &Value) -> Vec<String> {
    let (spec, mut found) = (&service["spec"], Vec::new());
    let key = "service.alpha.kubernetes.io/tolerate-unready-endpoints";
    let is_true = |value: &str| ["1", "t", "true"].iter().any(|word| value.eq_ignore_ascii_case(word));
    if annotation(service, key).is_some_and(is_true) && spec["publishNotReadyAddresses"] != true {
        found.push(ignored(key, "only ready pods are published: set spec.publishNotReadyAddresses"));
    }
    let key = "service.beta.kubernetes.io/external-traffic";
    if annotation(service, key) == Some("OnlyLocal") && spec["externalTrafficPolicy"] != "Local" {
        found
            .push(ignored(key, "traffic goes to pods on all nodes: set spec.externalTrafficPolicy to Local"));
    }
    for key in ["service.kubernetes.io/topology-mode", "service.kubernetes.io/topology-aware-hints"] {
        let is_known = |value: &&str| ["Auto", "auto", "Disabled", "disabled", ""].contains(value);
        if let Some(value) = annotation(service, key).filter(|value| !is_known(value)) {
            let advice = "it has no effect: set it to Auto or Disabled, or use spec.trafficDistribution";
            found.push(ignored(&format!("{key}: {value}"), advice));
        }
    }
    found
}

pub fn persistent_volume(volume: &Value) -> Vec<String> {
    let spec = &volume["spec"];
    let group = ("pv.beta.kubernetes.io/gid", None, "pods do not get this group: use supplementalGroups");
    let mut found = annotations(volume, &[group]);
    if let Some(name) = storage_type(spec) {
        found.push(format!(
            "{name} is not supported, and pods that use this volume do not start: {MOUNT_IT_YOURSELF}"
        ));
    }
    found
}

pub fn storage_class(class: &Value) -> Vec<String> {
    match class["provisioner"].as_str() {
        Some(local_path::PROVISIONER) => {
            let class = StorageClass::read(&class.to_string());
            class.map(|class| local_path::unsupported_in_class(&class)).unwrap_or_default()
        }
        Some("rancher.io/local-path") => vec![format!(
            "the provisioner rancher.io/local-path is not part of Corten, and claims stay Pending unless you have installed \
             it: create the class with the provisioner {}",
            local_path::PROVISIONER
        )],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use api::core::v1::Volume;
    use tree::json;

    use super::*;

    /// Each row: an annotation as `key=value` or nothing, the spec, and a part of the one message or nothing.
    fn check(rule: fn(&Value) -> Vec<String>, table: Vec<(&str, Value, &str)>) {
        for (annotation, spec, expect) in table {
            let annotations: Value = annotation.split_once('=').into_iter().collect();
            let found = rule(&json!({"metadata": {"annotations": annotations}, "spec": spec.clone()}));
            assert_eq!(found.len(), usize::from(!expect.is_empty()), "{annotation} {spec}: {found:?}");
            assert!(found.concat().contains(expect), "{annotation} {spec}: {found:?}");
        }
    }

    #[test]
    fn pod_annotations() {
        let profile = || json!({"seccompProfile": {"type": "RuntimeDefault"}});
        let of_pod = "seccomp.security.alpha.kubernetes.io/pod=runtime/default";
        let of_container = "container.seccomp.security.alpha.kubernetes.io/c=runtime/default";
        let critical = "scheduler.alpha.kubernetes.io/critical-pod=";
        let table = vec![
            ("", json!({}), ""),
            ("kubernetes.io/ingress-bandwidth=1M", json!({}), "ingress-bandwidth is not supported"),
            ("kubernetes.io/egress-bandwidth=1M", json!({}), "egress-bandwidth is not supported"),
            (of_pod, json!({}), "spec.securityContext.seccompProfile"),
            (of_pod, json!({"securityContext": profile()}), ""),
            (of_container, json!({"initContainers": [{"name": "c"}]}), "container's securityContext"),
            (of_container, json!({"containers": [{"name": "c", "securityContext": profile()}]}), ""),
            (critical, json!({}), "priorityClassName"),
            (critical, json!({"priorityClassName": "system-node-critical"}), ""),
            ("security.alpha.kubernetes.io/sysctls=a", json!({}), "securityContext.sysctls"),
            ("kubectl.kubernetes.io/default-logs-container=c", json!({}), "default-container"),
            ("container.apparmor.security.beta.kubernetes.io/c=unconfined", json!({}), ""),
            ("controller.kubernetes.io/pod-deletion-cost=1", json!({}), ""),
        ];
        check(pod, table);
    }

    #[test]
    fn pod_volumes() {
        let with = |mut volume: Value| {
            volume["name"] = json!("v");
            json!({"volumes": [volume]})
        };
        let projected = |source: Value| with(json!({"projected": {"sources": [source]}}));
        let table = vec![
            ("", with(json!({"emptyDir": {"medium": "Memory"}})), ""),
            ("", with(json!({"emptyDir": {"medium": "HugePages-2Mi"}})), ""),
            ("", with(json!({"gitRepo": {}})), "init container"),
            ("", with(json!({"iscsi": {}})), "volume v: iscsi is not supported"),
            ("", projected(json!({"serviceAccountToken": {}})), ""),
            ("", projected(json!({"clusterTrustBundle": {}})), ""),
            ("", projected(json!({"podCertificate": {}})), ""),
        ];
        check(pod, table);
    }

    /// Fails when a new version of Kubernetes adds a volume type.
    #[test]
    fn every_volume_type_is_mounted_or_has_a_warning() {
        let fields = serde_fields::<Volume>();
        let handled_elsewhere = ["name", "persistentVolumeClaim", "ephemeral", "image", "csi", "nfs"];
        let mounted = ["emptyDir", "hostPath", "configMap", "secret", "downwardAPI", "projected"];
        assert!(fields.len() > 30, "{fields:?}");
        for field in fields.iter().filter(|field| !handled_elsewhere.contains(field)) {
            let volume: Value = [(*field, json!({}))].into_iter().collect();
            let warns = !pod(&json!({"spec": {"volumes": [volume]}})).is_empty();
            assert_eq!(warns, !mounted.contains(field), "{field}");
        }
    }

    /// The names of a struct's fields, which it passes to its deserializer.
    fn serde_fields<T: serde::de::DeserializeOwned>() -> &'static [&'static str] {
        use serde::de::value::Error;
        use serde::de::{Deserializer, Error as _, Visitor};

        struct Fields<'a>(&'a mut &'static [&'static str]);
        impl<'de> Deserializer<'de> for Fields<'_> {
            type Error = Error;

            fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
                Err(Error::custom("only the names are wanted"))
            }

            fn deserialize_struct<V: Visitor<'de>>(
                self,
                _: &'static str,
                fields: &'static [&'static str],
                visitor: V,
            ) -> Result<V::Value, Error> {
                *self.0 = fields;
                self.deserialize_any(visitor)
            }

            serde::forward_to_deserialize_any! {
                bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
                unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
            }
        }
        let mut fields: &[&str] = &[];
        let _ = T::deserialize(Fields(&mut fields));
        fields
    }

    #[test]
    fn services() {
        let unready = "service.alpha.kubernetes.io/tolerate-unready-endpoints=true";
        let local = "service.beta.kubernetes.io/external-traffic=OnlyLocal";
        let table = vec![
            (unready, json!({}), "publishNotReadyAddresses"),
            (unready, json!({"publishNotReadyAddresses": true}), ""),
            ("service.alpha.kubernetes.io/tolerate-unready-endpoints=false", json!({}), ""),
            (local, json!({"externalTrafficPolicy": "Cluster"}), "externalTrafficPolicy"),
            (local, json!({"externalTrafficPolicy": "Local"}), ""),
            ("service.kubernetes.io/topology-mode=Auto", json!({}), ""),
            ("service.kubernetes.io/topology-mode=PreferZone", json!({}), "topology-mode: PreferZone"),
            ("service.kubernetes.io/topology-aware-hints=on", json!({}), "Auto or Disabled"),
        ];
        check(service, table);
    }

    #[test]
    fn persistent_volumes_and_classes() {
        let table = vec![
            ("", json!({"local": {}}), ""),
            ("", json!({"hostPath": {}}), ""),
            ("", json!({"awsElasticBlockStore": {}}), "awsElasticBlockStore is not supported"),
            ("", json!({"local": {}, "mountOptions": ["ro"]}), ""),
            ("pv.beta.kubernetes.io/gid=5", json!({"local": {}}), "supplementalGroups"),
        ];
        check(persistent_volume, table);
        for (provisioner, expect) in
            [(local_path::PROVISIONER, "pathPattern"), ("rancher.io/local-path", "corten.dev"), ("other", "")]
        {
            let found =
                storage_class(&json!({"provisioner": provisioner, "parameters": {"pathPattern": "x"}}));
            assert!(found.concat().contains(expect) && found.is_empty() == expect.is_empty(), "{found:?}");
        }
    }
}
