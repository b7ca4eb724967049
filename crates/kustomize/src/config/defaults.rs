//! The field specs that Kustomize has built in. The gaps are upstream's: a ReplicaSet's service account, for one,
//! is not renamed.

use super::Config;
use crate::field_spec::FieldSpec;
use crate::resource::Gvk;

const RBAC: &str = "rbac.authorization.k8s.io";
const ADMISSION: &str = "admissionregistration.k8s.io";
const CREATE: bool = true;

/// `Kind`, `group/Kind` or `group/version/Kind`.
fn gvk(text: &str) -> Gvk {
    let (rest, kind) = text.rsplit_once('/').unwrap_or(("", text));
    let (group, version) = rest.split_once('/').unwrap_or((rest, ""));
    Gvk { group: group.into(), version: version.into(), kind: kind.into() }
}

/// Each of the paths in each of the kinds.
fn specs(kinds: &[&str], paths: &[&str], creates: bool) -> Vec<FieldSpec> {
    kinds.iter().flat_map(|kind| paths.iter().map(|path| FieldSpec::new(gvk(kind), path, creates))).collect()
}

fn fields(kinds: &[&str], paths: &[&str]) -> Vec<FieldSpec> {
    specs(kinds, paths, false)
}

/// Like [`fields`], with paths within the spec of the kind's pods. `*` stands for both lists of containers.
fn in_pods(kinds: &[&str], paths: &[&str]) -> Vec<FieldSpec> {
    let mut specs = Vec::new();
    for gvk in kinds.iter().map(|kind| gvk(kind)) {
        let prefix = match gvk.kind.as_str() {
            "Pod" => "spec/",
            "PodTemplate" => "template/spec/",
            "CronJob" => "spec/jobTemplate/spec/template/spec/",
            _ => "spec/template/spec/",
        };
        for path in paths {
            let (lists, rest) = path
                .strip_prefix('*')
                .map_or((&[""][..], *path), |rest| (&["containers", "initContainers"], rest));
            specs.extend(
                lists.iter().map(|list| FieldSpec::new(gvk.clone(), &[prefix, list, rest].concat(), false)),
            );
        }
    }
    specs
}

/// `field` is `labels` or `annotations`.
fn metadata(field: &str, stateful_set: &str) -> Vec<FieldSpec> {
    let at = |prefix: &str, kinds: &[&str]| specs(kinds, &[&format!("{prefix}metadata/{field}")], CREATE);
    let workloads =
        ["/v1/ReplicationController", "Deployment", "ReplicaSet", "DaemonSet", stateful_set, "batch/Job"];
    [
        at("", &[""]),
        at("spec/template/", &workloads),
        at("spec/jobTemplate/", &["batch/CronJob"]),
        at("spec/jobTemplate/spec/template/", &["batch/CronJob"]),
    ]
    .concat()
}

fn selectors() -> Vec<FieldSpec> {
    let scheduling = [
        "affinity/podAffinity/preferredDuringSchedulingIgnoredDuringExecution/podAffinityTerm/labelSelector/matchLabels",
        "affinity/podAffinity/requiredDuringSchedulingIgnoredDuringExecution/labelSelector/matchLabels",
        "affinity/podAntiAffinity/preferredDuringSchedulingIgnoredDuringExecution/podAffinityTerm/labelSelector/matchLabels",
        "affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution/labelSelector/matchLabels",
        "topologySpreadConstraints/labelSelector/matchLabels",
    ];
    let peers = [
        "spec/podSelector/matchLabels",
        "spec/ingress/from/podSelector/matchLabels",
        "spec/egress/to/podSelector/matchLabels",
    ];
    [
        specs(&["/v1/Service", "/v1/ReplicationController"], &["spec/selector"], CREATE),
        specs(
            &["Deployment", "ReplicaSet", "DaemonSet", "apps/StatefulSet"],
            &["spec/selector/matchLabels"],
            CREATE,
        ),
        in_pods(&["apps/Deployment", "apps/StatefulSet"], &scheduling),
        fields(&["batch/Job", "policy/PodDisruptionBudget"], &["spec/selector/matchLabels"]),
        fields(&["batch/CronJob"], &["spec/jobTemplate/spec/selector/matchLabels"]),
        fields(&["networking.k8s.io/NetworkPolicy"], &peers),
    ]
    .concat()
}

fn vars() -> Vec<FieldSpec> {
    let workloads = ["DaemonSet", "Deployment", "Job", "Pod", "ReplicaSet"];
    let in_containers = ["*/args", "*/command", "*/env/value", "*/volumeMounts/mountPath"];
    [
        in_pods(&workloads, &in_containers),
        in_pods(&["CronJob", "StatefulSet"], &in_containers),
        in_pods(&workloads, &["volumes/nfs/server"]),
        fields(&["CronJob"], &["spec/jobTemplate/spec/template/volumes/nfs/server"]),
        fields(&["StatefulSet"], &["spec/volumeClaimTemplates/spec/nfs/server"]),
        fields(&["PersistentVolume"], &["spec/nfs/server"]),
        fields(&["Deployment"], &["spec/template/metadata/annotations"]),
        fields(&["Ingress"], &["spec/rules/host", "spec/tls/hosts", "spec/tls/secretName"]),
        fields(&["Service"], &["spec/ports/port", "spec/ports/targetPort"]),
        fields(&[""], &["metadata/labels", "metadata/annotations"]),
    ]
    .concat()
}

const WITH_CONFIGURATION: [&str; 8] =
    ["/v1/Pod", "PodTemplate", "Deployment", "ReplicaSet", "DaemonSet", "StatefulSet", "Job", "CronJob"];

fn config_map_references() -> Vec<FieldSpec> {
    let paths = [
        "volumes/configMap/name",
        "volumes/projected/sources/configMap/name",
        "*/env/valueFrom/configMapKeyRef/name",
        "*/envFrom/configMapRef/name",
    ];
    [
        in_pods(&WITH_CONFIGURATION, &paths),
        fields(&["Node"], &["spec/configSource/configMap"]),
        fields(&["Role", "ClusterRole"], &["rules/resourceNames"]),
        fields(
            &["Ingress"],
            &[r"metadata/annotations/nginx.ingress.kubernetes.io\/fastcgi-params-configmap"],
        ),
    ]
    .concat()
}

fn secret_references() -> Vec<FieldSpec> {
    let paths = [
        "volumes/secret/secretName",
        "volumes/projected/sources/secret/name",
        "imagePullSecrets/name",
        "*/env/valueFrom/secretKeyRef/name",
        "*/envFrom/secretRef/name",
    ];
    let in_ingress = [
        "spec/tls/secretName",
        r"metadata/annotations/ingress.kubernetes.io\/auth-secret",
        r"metadata/annotations/nginx.ingress.kubernetes.io\/auth-secret",
        r"metadata/annotations/nginx.ingress.kubernetes.io\/auth-tls-secret",
    ];
    let parameters = [
        "parameters/secretName",
        "parameters/adminSecretName",
        "parameters/userSecretName",
        "parameters/secretRef",
    ];
    [
        in_pods(&WITH_CONFIGURATION, &paths),
        fields(&["Ingress"], &in_ingress),
        fields(&["ServiceAccount"], &["imagePullSecrets/name"]),
        fields(&["StorageClass"], &parameters),
        fields(&["Role", "ClusterRole"], &["rules/resourceNames"]),
        in_pods(&["serving.knative.dev/v1/Service"], &["containers/env/valueFrom/secretKeyRef/name"]),
        fields(&["PersistentVolume"], &["spec/azureFile/secretName"]),
    ]
    .concat()
}

fn service_references() -> Vec<FieldSpec> {
    let backends = [
        "spec/rules/http/paths/backend/serviceName",
        "spec/backend/serviceName",
        "spec/rules/http/paths/backend/service/name",
        "spec/defaultBackend/service/name",
    ];
    let webhooks = ["Validating", "Mutating"].map(|kind| format!("{ADMISSION}/{kind}WebhookConfiguration"));
    [
        fields(&["apps/StatefulSet"], &["spec/serviceName"]),
        fields(&["Ingress"], &backends),
        fields(&["apiregistration.k8s.io/APIService"], &["spec/service/name"]),
        fields(&[&webhooks[0], &webhooks[1]], &["webhooks/clientConfig/service"]),
    ]
    .concat()
}

fn name_references() -> Vec<(Gvk, Vec<FieldSpec>)> {
    let workloads =
        ["Pod", "StatefulSet", "Deployment", "ReplicationController", "CronJob", "Job", "DaemonSet"];
    let [role, cluster_role, binding, cluster_binding] =
        &["Role", "ClusterRole", "RoleBinding", "ClusterRoleBinding"].map(|kind| format!("{RBAC}/{kind}"));
    let accounts =
        [fields(&[binding, cluster_binding], &["subjects"]), in_pods(&workloads, &["serviceAccountName"])];
    let volumes = [
        fields(&["PersistentVolumeClaim"], &["spec/volumeName"]),
        fields(&["ClusterRole"], &["rules/resourceNames"]),
    ];
    let classes = [
        fields(&["PersistentVolume", "PersistentVolumeClaim"], &["spec/storageClassName"]),
        fields(&["StatefulSet"], &["spec/volumeClaimTemplates/spec/storageClassName"]),
    ];
    let policy = format!("{ADMISSION}/ValidatingAdmissionPolicy");
    let scaled = ["Deployment", "ReplicationController", "ReplicaSet", "StatefulSet"]
        .map(|kind| (kind, fields(&["HorizontalPodAutoscaler"], &["spec/scaleTargetRef/name"])));
    let others = [
        ("/v1/ConfigMap", config_map_references()),
        ("/v1/Secret", secret_references()),
        ("/v1/Service", service_references()),
        (role, fields(&[binding], &["roleRef/name"])),
        (cluster_role, fields(&[binding, cluster_binding], &["roleRef/name"])),
        ("/v1/ServiceAccount", accounts.concat()),
        ("/v1/PersistentVolumeClaim", in_pods(&workloads, &["volumes/persistentVolumeClaim/claimName"])),
        ("/v1/PersistentVolume", volumes.concat()),
        ("storage.k8s.io/v1/StorageClass", classes.concat()),
        ("scheduling.k8s.io/v1/PriorityClass", in_pods(&workloads, &["priorityClassName"])),
        (&policy, fields(&[&format!("{policy}Binding")], &["spec/policyName"])),
    ];
    scaled.into_iter().chain(others).map(|(kind, specs)| (gvk(kind), specs)).collect()
}

pub fn config() -> Config {
    let claims = specs(&["apps/StatefulSet"], &["spec/volumeClaimTemplates[]/metadata/labels"], CREATE);
    let template_labels = [metadata("labels", "apps/StatefulSet"), claims].concat();
    let namespace = [
        specs(&["Namespace"], &["metadata/name"], CREATE),
        specs(&["apiregistration.k8s.io/APIService"], &["spec/service/namespace"], CREATE),
        fields(
            &["apiextensions.k8s.io/CustomResourceDefinition"],
            &["spec/conversion/webhook/clientConfig/service/namespace"],
        ),
    ];
    let images = ["spec", "spec/template/spec"].into_iter().flat_map(|spec| {
        let paths = ["containers[]/image", "initContainers[]/image", "volumes[]/image/reference"];
        paths.map(|path| FieldSpec::new(Gvk::default(), &format!("{spec}/{path}"), CREATE))
    });
    Config {
        name_prefix: fields(&[""], &["metadata/name"]),
        name_suffix: fields(&[""], &["metadata/name"]),
        namespace: namespace.concat(),
        common_labels: [selectors(), template_labels.clone()].concat(),
        labels: Vec::new(),
        template_labels,
        annotations: metadata("annotations", "StatefulSet"),
        vars: vars(),
        images: images.collect(),
        replicas: specs(
            &["Deployment", "ReplicationController", "ReplicaSet", "StatefulSet"],
            &["spec/replicas"],
            CREATE,
        ),
        name_references: name_references(),
    }
}
