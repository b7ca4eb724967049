//! The identity of pod templates: the hash that a Deployment puts into names and labels, and template
//! equality.

mod dump;

use api::Read as _;
use api::core::v1::PodTemplateSpec;
use apimachinery::codec::normal_form;
use apimachinery::quantity::Quantity;
use apimachinery::schema::Shape;
use tree::{List, Map, Value};

/// The label with which a Deployment tells the pods of its ReplicaSets apart.
pub const TEMPLATE_HASH: &str = "pod-template-hash";

const TEMPLATE: &str = "io.k8s.api.core.v1.PodTemplateSpec";

/// A short hash of a template that is safe in names and labels. It matches upstream's, so a workload has the
/// same names under either implementation. A collision count changes the hash.
pub fn hash(template: &PodTemplateSpec, collision_count: Option<i32>) -> String {
    let mut value = template.to_tree().unwrap_or_default();
    let schema = api::schema();
    let text = schema.find(TEMPLATE).map(|ty| {
        // A typed template always matches its schema.
        let _ = normal_form::normalize(schema, ty, &mut value);
        dump::dump(schema, ty, &value)
    });
    let mut bytes = text.unwrap_or_default().into_bytes();
    if let Some(count) = collision_count {
        bytes.extend(u64::from(count.cast_unsigned()).to_le_bytes());
    }
    safe_encode(&go_compat::fnv32a(&bytes).to_string())
}

/// Whether two templates in JSON are semantically equal, ignoring [`TEMPLATE_HASH`].
pub fn equal_ignoring_hash(a: Value, b: Value) -> bool {
    api::schema().find(TEMPLATE).is_some_and(|ty| same(&Shape::Message(ty), &plain(a), &plain(b)))
}

/// Encodes a string in letters and digits that form no words and have no lookalikes (Go's
/// `rand.SafeEncodeString`).
pub fn safe_encode(text: &str) -> String {
    const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
    text.bytes().map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()])).collect()
}

fn plain(mut value: Value) -> Value {
    if let Some(labels) = value.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
        labels.remove(TEMPLATE_HASH);
    }
    value
}

/// Semantic equality. Quantities are compared by value. Absent equals empty, except for Go pointers: an empty
/// selector selects everything, and an absent one does not.
fn same(shape: &Shape, a: &Value, b: &Value) -> bool {
    if a == b {
        return true;
    }
    match shape {
        Shape::Message(ty) => api::schema()[*ty].fields.iter().all(|field| {
            let (a, b) = (&a[&*field.name], &b[&*field.name]);
            (!field.pointer || a.is_null() == b.is_null()) && same(&field.shape, a, b)
        }),
        Shape::List(list) => {
            let length = |value: &Value| value.as_array().map_or(0, List::len);
            length(a) == length(b) && (0..length(a)).all(|at| same(&list.element, &a[at], &b[at]))
        }
        Shape::Map(map) => {
            let length = |value: &Value| value.as_object().map_or(0, Map::len);
            let mut entries = a.as_object().into_iter().flat_map(Map::iter);
            length(a) == length(b) && entries.all(|(key, value)| same(&map.value, value, &b[key]))
        }
        Shape::Quantity => {
            let amount = |value: &Value| Quantity::parse(value.as_str()?).ok();
            amount(a).is_some_and(|a| Some(a) == amount(b))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    fn template(value: Value) -> PodTemplateSpec {
        tree::from_value(value).unwrap()
    }

    #[test]
    fn sameness() {
        let check = |a: Value, b: Value, same: bool| {
            assert_eq!(equal_ignoring_hash(a, b), same);
        };
        let containers = json!([{"name": "c", "image": "i"}]);
        let spec = json!({"containers": containers});
        check(
            json!({"metadata": {"labels": {"a": "b"}}, "spec": spec}),
            json!({"metadata": {"labels": {"a": "b", TEMPLATE_HASH: "x"}}, "spec": spec}),
            true,
        );
        check(
            json!({"spec": spec}),
            json!({"metadata": {"labels": {TEMPLATE_HASH: "x"}}, "spec": spec}),
            true,
        );
        check(json!({"spec": spec}), json!({"spec": {"containers": containers, "volumes": []}}), true);
        check(json!({"spec": spec}), json!({"spec": {"containers": [{"name": "c", "image": "j"}]}}), false);
    }

    #[test]
    fn an_empty_selector_is_not_an_absent_one() {
        let with = |term: Value| {
            let apart = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
            json!({"spec": {"containers": [], "affinity": {"podAntiAffinity": apart}}})
        };
        let absent = with(json!({"topologyKey": "z"}));
        let empty = with(json!({"topologyKey": "z", "namespaceSelector": {}}));
        assert!(
            !equal_ignoring_hash(absent.clone(), empty.clone())
                && !equal_ignoring_hash(empty.clone(), absent)
        );
        let spelt = with(json!({"topologyKey": "z", "namespaceSelector": {"matchLabels": {}}}));
        assert!(equal_ignoring_hash(empty, spelt));
    }

    #[test]
    fn quantities_are_the_same_by_their_amounts() {
        let with =
            |limits: Value| json!({"spec": {"containers": [{"name": "c", "resources": {"limits": limits}}]}});
        let check = |limits: Value| equal_ignoring_hash(with(json!({"memory": "1Gi"})), with(limits));
        assert!(check(json!({"memory": "1073741824"})));
        assert!(!check(json!({"memory": "1G"})));
        assert!(!check(json!({"cpu": "1Gi"})));
        assert!(!check(json!({"cpu": "1", "memory": "1Gi"})));
    }

    /// The results of upstream's `ComputeHash`, without and with a collision.
    #[test]
    fn hashes() {
        let check = |value: Value, expect: &str, collided: &str| {
            let template = template(value);
            assert_eq!((hash(&template, None), hash(&template, Some(1))), (expect.into(), collided.into()));
        };
        check(json!({}), "54f4c57dcb", "6554565b97");
        check(
            json!({"spec": {"containers": [{"name": "c", "image": "i"}]}, "metadata": {"labels": {"b": "1", "a": "2"}}}),
            "68d78ddf5f",
            "5dccd9796b",
        );
        check(
            json!({"spec": {"containers": [{"name": "c", "image": "i", "command": ["sh", "-c", "a && b <c>"], "args": [""], "ports": [{"containerPort": 80, "protocol": "TCP"}], "tty": true}]}}),
            "554c7d8555",
            "766489f68b",
        );
        check(
            json!({"spec": {"containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "1500m", "memory": "64Mi", "x/y": "0.5"}, "limits": {"cpu": "2", "memory": "200Ti", "z": "3k", "n": "0"}}}]}}),
            "85b96549cb",
            "847b665bd5",
        );
        check(
            json!({"spec": {"containers": [{"name": "c", "image": "i", "livenessProbe": {"httpGet": {"path": "/", "port": 80, "scheme": "HTTP"}, "timeoutSeconds": 1}, "readinessProbe": {"tcpSocket": {"port": "http"}, "terminationGracePeriodSeconds": 0}}]}}),
            "7bcf5c6844",
            "68dd5f64d5",
        );
        check(
            json!({"spec": {"containers": [{"name": "c", "image": "i", "env": [{"name": "A", "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "status.podIP"}}}, {"name": "S", "valueFrom": {"secretKeyRef": {"name": "n", "key": "k", "optional": true}}}], "securityContext": {"capabilities": {"add": ["A"]}, "privileged": true, "seLinuxOptions": {"level": "l"}}}]}}),
            "786999d9d4",
            "67bdf459df",
        );
        check(
            json!({"spec": {"containers": [{"name": "c", "image": "i"}], "volumes": [{"name": "v", "emptyDir": {"sizeLimit": "1Gi"}}, {"name": "s", "secret": {"secretName": "z", "defaultMode": 420}}, {"name": "r", "rbd": {"monitors": ["m"], "image": "i", "pool": "p", "user": "u"}}, {"name": "p", "projected": {"sources": [{"configMap": {"name": "c", "items": [{"key": "k", "path": "p"}]}}]}}]}}),
            "5d5cb894d4",
            "5f9c7dbd4f",
        );
        check(
            json!({"spec": {"containers": [{"name": "c", "image": "i"}], "nodeSelector": {"x": "y"}, "restartPolicy": "Always", "terminationGracePeriodSeconds": 30, "hostNetwork": true, "serviceAccount": "sa", "dnsPolicy": "ClusterFirst", "tolerations": [{"operator": "Exists"}], "securityContext": {"fsGroup": 1, "supplementalGroups": [1, 2]}, "os": {"name": "linux"}, "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "k", "operator": "In", "values": ["v"]}]}]}}}}}),
            "65db85cd9c",
            "6c5855fdc6",
        );
        check(
            json!({"spec": {"containers": [{"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/", "bindMountOptions": ["noexec"]}], "livenessProbe": {"grpc": {"port": 1, "mode": "TLS"}}, "startupProbe": {"httpGet": {"port": 1, "protocol": "HTTP2"}}}], "evictionResponders": [{"name": "a.b/c", "priority": 1000}], "volumes": [{"name": "v", "emptyDir": {"mode": 1}}, {"name": "w", "configMap": {"defaultUser": 1, "items": [{"key": "k", "path": "p", "user": 2}]}}]}}),
            "7f8f99456d",
            "5cddc6c565",
        );
        assert_eq!(safe_encode("0123456789"), "456789bcdf");
    }
}
