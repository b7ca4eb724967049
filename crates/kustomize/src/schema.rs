//! Which lists a patch merges, and which kinds have no namespace.
//!
//! Kustomize has the schema of Kubernetes v1.21 built in, and replaces any list that was added since. So the
//! tables in `api` would give other results.

use std::collections::HashMap;

use tree::Value;

use crate::resource::Gvk;

/// The fields of a built-in type that lead to merged lists.
type Type = &'static [(&'static str, Field)];

#[derive(Clone, Copy)]
pub enum Field {
    Object(Type),
    /// A merged list, with the keys of its items. A list of scalars has the key "".
    List(&'static [&'static str], Type),
}

use Field::{List, Object};

const BY_NAME: Field = List(&["name"], &[]);
const BY_TYPE: Field = List(&["type"], &[]);
const METADATA: (&str, Field) =
    ("metadata", Object(&[("finalizers", List(&[""], &[])), ("ownerReferences", List(&["uid"], &[]))]));
const STATUS: (&str, Field) = ("status", Object(&[("conditions", BY_TYPE)]));
const ENV: (&str, Field) = ("env", BY_NAME);
const MOUNTS: (&str, Field) = ("volumeMounts", List(&["mountPath"], &[]));
const DEVICES: (&str, Field) = ("volumeDevices", List(&["devicePath"], &[]));
const CONTAINERS: Field =
    List(&["name"], &[ENV, MOUNTS, DEVICES, ("ports", List(&["containerPort", "protocol"], &[]))]);
const POD_SPEC: Field = Object(&[
    ("containers", CONTAINERS),
    ("initContainers", CONTAINERS),
    ("ephemeralContainers", List(&["name"], &[ENV, MOUNTS, DEVICES])),
    ("hostAliases", List(&["ip"], &[])),
    ("imagePullSecrets", BY_NAME),
    ("topologySpreadConstraints", List(&["topologyKey", "whenUnsatisfiable"], &[])),
    ("volumes", BY_NAME),
]);
const TEMPLATE: (&str, Field) = ("template", Object(&[METADATA, ("spec", POD_SPEC)]));
const WORKLOAD: Type = &[METADATA, ("spec", Object(&[TEMPLATE])), STATUS];
const POD: Type = &[
    METADATA,
    ("spec", POD_SPEC),
    ("status", Object(&[("conditions", BY_TYPE), ("podIPs", List(&["ip"], &[]))])),
];
const NODE: Type = &[
    METADATA,
    ("spec", Object(&[("podCIDRs", List(&[""], &[]))])),
    ("status", Object(&[("conditions", BY_TYPE), ("addresses", BY_TYPE)])),
];
const OTHER: Type = &[METADATA];
const WITH_CONDITIONS: Type = &[METADATA, STATUS];

const V1: &[&str] = &["v1"];
const BETA: &[&str] = &["v1beta1"];
const BOTH: &[&str] = &["v1", "v1beta1"];

/// Group, versions, kinds, and whether they are cluster-scoped.
type Kinds = (&'static str, &'static [&'static str], &'static [&'static str], bool, Type);

const KINDS: &[Kinds] = &[
    ("", V1, &["ConfigMap", "Secret", "Endpoints", "Event", "LimitRange", "ResourceQuota"], false, OTHER),
    (
        "",
        V1,
        &["Service"],
        false,
        &[METADATA, ("spec", Object(&[("ports", List(&["port", "protocol"], &[]))])), STATUS],
    ),
    ("", V1, &["ServiceAccount"], false, &[METADATA, ("secrets", BY_NAME)]),
    ("", V1, &["Pod"], false, POD),
    ("", V1, &["PodTemplate"], false, &[METADATA, TEMPLATE]),
    ("", V1, &["ReplicationController"], false, WORKLOAD),
    ("", V1, &["PersistentVolumeClaim"], false, WITH_CONDITIONS),
    ("", V1, &["PersistentVolume", "ComponentStatus"], true, OTHER),
    ("", V1, &["Namespace"], true, WITH_CONDITIONS),
    ("", V1, &["Node"], true, NODE),
    ("apps", V1, &["Deployment", "DaemonSet", "ReplicaSet", "StatefulSet"], false, WORKLOAD),
    ("apps", V1, &["ControllerRevision"], false, OTHER),
    ("batch", V1, &["Job"], false, WORKLOAD),
    ("batch", BOTH, &["CronJob"], false, &[METADATA, ("spec", Object(&[("jobTemplate", Object(WORKLOAD))]))]),
    ("rbac.authorization.k8s.io", BOTH, &["Role", "RoleBinding"], false, OTHER),
    ("rbac.authorization.k8s.io", BOTH, &["ClusterRole", "ClusterRoleBinding"], true, OTHER),
    (
        "admissionregistration.k8s.io",
        BOTH,
        &["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"],
        true,
        &[METADATA, ("webhooks", BY_NAME)],
    ),
    ("apiextensions.k8s.io", BOTH, &["CustomResourceDefinition"], true, OTHER),
    ("apiregistration.k8s.io", BOTH, &["APIService"], true, WITH_CONDITIONS),
    ("autoscaling", &["v1", "v2beta1", "v2beta2"], &["HorizontalPodAutoscaler"], false, OTHER),
    ("certificates.k8s.io", BOTH, &["CertificateSigningRequest"], true, OTHER),
    ("coordination.k8s.io", BOTH, &["Lease"], false, OTHER),
    ("discovery.k8s.io", BOTH, &["EndpointSlice"], false, OTHER),
    ("events.k8s.io", BOTH, &["Event"], false, OTHER),
    ("extensions", BETA, &["Ingress"], false, OTHER),
    ("flowcontrol.apiserver.k8s.io", BETA, &["FlowSchema", "PriorityLevelConfiguration"], true, OTHER),
    ("networking.k8s.io", BOTH, &["Ingress"], false, OTHER),
    ("networking.k8s.io", BOTH, &["IngressClass"], true, OTHER),
    ("networking.k8s.io", V1, &["NetworkPolicy"], false, OTHER),
    ("node.k8s.io", BOTH, &["RuntimeClass"], true, OTHER),
    ("policy", BOTH, &["PodDisruptionBudget"], false, WITH_CONDITIONS),
    ("policy", BETA, &["PodSecurityPolicy"], true, OTHER),
    ("scheduling.k8s.io", BOTH, &["PriorityClass"], true, OTHER),
    ("storage.k8s.io", BOTH, &["CSIDriver", "StorageClass", "VolumeAttachment"], true, OTHER),
    ("storage.k8s.io", BOTH, &["CSINode"], true, &[METADATA, ("spec", Object(&[("drivers", BY_NAME)]))]),
    ("storage.k8s.io", BETA, &["CSIStorageCapacity"], false, OTHER),
];

fn built_in(gvk: &Gvk) -> Option<(bool, Type)> {
    let found = KINDS.iter().find(|(group, versions, kinds, ..)| {
        gvk.group == *group && kinds.contains(&gvk.kind.as_str()) && versions.contains(&gvk.version.as_str())
    });
    found.map(|(.., is_cluster_scoped, fields)| (*is_cluster_scoped, *fields))
}

/// The built-in schemas, and those of a kustomization's `openapi`.
#[derive(Default)]
pub struct Schemas {
    definitions: Value,
    kinds: HashMap<Gvk, Value>,
    is_namespaced: HashMap<Gvk, bool>,
    /// The outermost kustomization's `openapi` takes the place of the built-in merge keys.
    hides_built_in: bool,
}

#[derive(Clone, Copy)]
pub enum Schema<'a> {
    BuiltIn(Field),
    Custom(&'a Value),
}

impl Schemas {
    /// From an OpenAPI v2 document.
    pub fn custom(document: &Value, hides_built_in: bool) -> Schemas {
        const GVK: &str = "x-kubernetes-group-version-kind";
        let gvk = |value: &Value| {
            let part = |name| value[name].as_str().unwrap_or_default().into();
            Gvk { group: part("group"), version: part("version"), kind: part("kind") }
        };
        let mut schemas =
            Schemas { definitions: document["definitions"].clone(), hides_built_in, ..Schemas::default() };
        for (_, definition) in document["definitions"].as_object().into_iter().flatten() {
            let kinds = definition[GVK].as_array().into_iter().flatten();
            schemas.kinds.extend(kinds.map(|kind| (gvk(kind), definition.clone())));
        }
        for (path, item) in document["paths"].as_object().into_iter().flatten() {
            if let Some(kind) = item["get"].get(GVK) {
                *schemas.is_namespaced.entry(gvk(kind)).or_default() |=
                    path.contains("namespaces/{namespace}");
            }
        }
        schemas
    }

    pub fn is_cluster_scoped(&self, gvk: &Gvk) -> bool {
        built_in(gvk).map_or_else(
            || self.is_namespaced.get(gvk) == Some(&false),
            |(is_cluster_scoped, _)| is_cluster_scoped,
        )
    }

    pub fn of_kind(&self, gvk: &Gvk) -> Option<Schema<'_>> {
        let built_in = || {
            built_in(gvk).filter(|_| !self.hides_built_in).map(|(_, fields)| Schema::BuiltIn(Object(fields)))
        };
        self.kinds.get(gvk).map(Schema::Custom).or_else(built_in)
    }

    pub fn field<'a>(&'a self, schema: Schema<'a>, name: &str) -> Option<Schema<'a>> {
        match schema {
            Schema::BuiltIn(Object(fields)) => {
                fields.iter().find(|(own, _)| *own == name).map(|(_, field)| Schema::BuiltIn(*field))
            }
            Schema::BuiltIn(List(..)) => None,
            Schema::Custom(schema) => {
                self.resolve(schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]))
            }
        }
    }

    /// The keys and the schema of the items, if the list is merged.
    pub fn merged_list<'a>(&'a self, schema: Schema<'a>) -> Option<(Vec<&'a str>, Option<Schema<'a>>)> {
        match schema {
            Schema::BuiltIn(List(keys, fields)) => {
                Some((keys.to_vec(), Some(Schema::BuiltIn(Object(fields)))))
            }
            Schema::BuiltIn(Object(_)) => None,
            Schema::Custom(schema) => {
                schema["x-kubernetes-patch-strategy"]
                    .as_str()?
                    .split(',')
                    .find(|strategy| *strategy == "merge")?;
                let keys = schema["x-kubernetes-list-map-keys"].as_array().into_iter().flatten();
                let mut keys: Vec<&str> = keys.filter_map(Value::as_str).collect();
                if keys.is_empty() {
                    keys.push(schema["x-kubernetes-patch-merge-key"].as_str().unwrap_or_default());
                }
                Some((keys, self.resolve(&schema["items"])))
            }
        }
    }

    fn resolve<'a>(&'a self, mut schema: &'a Value) -> Option<Schema<'a>> {
        // References may form a cycle.
        for _ in 0..16 {
            let Some(reference) = schema["$ref"].as_str() else {
                return schema.is_object().then_some(Schema::Custom(schema));
            };
            let name = reference.strip_prefix("#/definitions/")?;
            schema = match (self.definitions.get(name), name) {
                (Some(definition), _) => definition,
                (None, _) if self.hides_built_in => return None,
                (None, "io.k8s.api.core.v1.PodTemplateSpec") => return Some(Schema::BuiltIn(TEMPLATE.1)),
                (None, "io.k8s.api.core.v1.PodSpec") => return Some(Schema::BuiltIn(POD_SPEC)),
                (None, "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta") => {
                    return Some(Schema::BuiltIn(METADATA.1));
                }
                (None, _) => return None,
            };
        }
        None
    }
}
