//! The resources that the rules read.

use std::borrow::Cow;

use client::{ApiResource, Gvr};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Resource {
    pub plural: Cow<'static, str>,
    pub api_version: Cow<'static, str>,
    pub kind: Cow<'static, str>,
}

const fn resource(api_version: &'static str, kind: &'static str, plural: &'static str) -> Resource {
    Resource {
        plural: Cow::Borrowed(plural),
        api_version: Cow::Borrowed(api_version),
        kind: Cow::Borrowed(kind),
    }
}

pub static API_SERVICES: Resource = resource("apiregistration.k8s.io/v1", "APIService", "apiservices");
pub static AUTOSCALERS: Resource =
    resource("autoscaling/v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers");
pub static BUDGETS: Resource = resource("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets");
pub static CLAIMS: Resource = resource("v1", "PersistentVolumeClaim", "persistentvolumeclaims");
pub static CONFIG_MAPS: Resource = resource("v1", "ConfigMap", "configmaps");
pub static CRON_JOBS: Resource = resource("batch/v1", "CronJob", "cronjobs");
pub static DAEMON_SETS: Resource = resource("apps/v1", "DaemonSet", "daemonsets");
pub static DEPLOYMENTS: Resource = resource("apps/v1", "Deployment", "deployments");
pub static ENDPOINT_SLICES: Resource = resource("discovery.k8s.io/v1", "EndpointSlice", "endpointslices");
/// Only those of type Warning are listed.
pub static EVENTS: Resource = resource("v1", "Event", "events");
pub static GATEWAYS: Resource = resource("gateway.networking.k8s.io/v1", "Gateway", "gateways");
pub static HELM_CHARTS: Resource = resource("helm.cattle.io/v1", "HelmChart", "helmcharts");
pub static HTTP_ROUTES: Resource = resource("gateway.networking.k8s.io/v1", "HTTPRoute", "httproutes");
pub static INGRESSES: Resource = resource("networking.k8s.io/v1", "Ingress", "ingresses");
pub static INGRESS_CLASSES: Resource = resource("networking.k8s.io/v1", "IngressClass", "ingressclasses");
pub static JOBS: Resource = resource("batch/v1", "Job", "jobs");
pub static NAMESPACES: Resource = resource("v1", "Namespace", "namespaces");
pub static NETWORK_POLICIES: Resource = resource("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies");
pub static NODES: Resource = resource("v1", "Node", "nodes");
pub static PODS: Resource = resource("v1", "Pod", "pods");
pub static QUOTAS: Resource = resource("v1", "ResourceQuota", "resourcequotas");
pub static REPLICA_SETS: Resource = resource("apps/v1", "ReplicaSet", "replicasets");
pub static SECRETS: Resource = resource("v1", "Secret", "secrets");
pub static SERVICES: Resource = resource("v1", "Service", "services");
pub static STATEFUL_SETS: Resource = resource("apps/v1", "StatefulSet", "statefulsets");
pub static STORAGE_CLASSES: Resource = resource("storage.k8s.io/v1", "StorageClass", "storageclasses");
pub static VOLUMES: Resource = resource("v1", "PersistentVolume", "persistentvolumes");

/// The group of an `apiVersion`.
pub fn group(api_version: &str) -> &str {
    api_version.split_once('/').unwrap_or_default().0
}

impl Resource {
    pub fn gvr(&self) -> Gvr {
        let (group, version) = self.api_version.split_once('/').unwrap_or(("", &self.api_version));
        Gvr::new(group.to_owned(), version.to_owned(), self.plural.to_string())
    }

    /// Whether it has values that must not be kept.
    pub fn has_private_data(&self) -> bool {
        *self == SECRETS || *self == CONFIG_MAPS
    }
}

impl From<&ApiResource> for Resource {
    fn from(found: &ApiResource) -> Resource {
        Resource {
            plural: found.gvr.resource.to_string().into(),
            api_version: apimachinery::gvk::api_version(&found.gvr.group, &found.gvr.version).into(),
            kind: found.kind.clone().into(),
        }
    }
}
