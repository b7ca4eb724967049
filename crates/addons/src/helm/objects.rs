//! HelmChart and HelmChartConfig, and the names that k3s's controller uses on them.

use std::collections::BTreeMap;

use api::core::v1::ObjectReference;
use api::meta::v1::ObjectMeta;
use client::{Gvr, Key};
use serde::Deserialize;
use tree::Value;

use super::release::{Driver, Location};
use super::status::Status;

/// k3s's finalizers: the present one, and that of its early releases.
pub const FINALIZERS: [&str; 2] =
    ["wrangler.cattle.io/on-helm-chart-remove", "wrangler.cattle.io/helm-controller"];
/// Names the controller that has claimed a HelmChart. A cluster can have several, as with Rancher.
pub const MANAGED_BY: &str = "helmcharts.cattle.io/managed-by";
pub const CONTROLLER_NAME: &str = "helm-controller";
pub const UNMANAGED: &str = "helmcharts.helm.cattle.io/unmanaged";
/// On Jobs and their pods.
pub const CHART_LABEL: &str = "helmcharts.helm.cattle.io/chart";

pub fn charts() -> Gvr {
    Gvr::new("helm.cattle.io", "v1", "helmcharts")
}

pub fn configs() -> Gvr {
    Gvr::new("helm.cattle.io", "v1", "helmchartconfigs")
}

/// One of Kubernetes' own resources.
pub fn built_in(group: &'static str, plural: &'static str) -> Gvr {
    Gvr::new(group, "v1", plural)
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct HelmChart {
    pub metadata: ObjectMeta,
    pub spec: Spec,
    pub status: Status,
}

/// Also the spec of a HelmChartConfig, which has some of these fields.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Spec {
    pub chart: String,
    pub chart_content: String,
    pub repo: String,
    pub version: String,
    pub target_namespace: String,
    pub create_namespace: bool,
    pub set: BTreeMap<String, Value>,
    pub values_content: String,
    pub values: Value,
    pub values_secrets: Vec<ValuesSecret>,
    pub failure_policy: String,
    pub server_side: String,
    pub force_conflicts: Option<bool>,
    pub take_ownership: bool,
    pub timeout: String,
    pub back_off_limit: Option<i64>,
    pub auth_secret: Reference,
    pub auth_pass_credentials: bool,
    pub docker_registry_secret: Reference,
    #[serde(rename = "repoCA")]
    pub repo_ca: String,
    #[serde(rename = "repoCAConfigMap")]
    pub repo_ca_config_map: Reference,
    #[serde(rename = "insecureSkipTLSVerify")]
    pub insecure_skip_tls_verify: bool,
    #[serde(rename = "plainHTTP")]
    pub plain_http: bool,
    pub driver: Driver,
    pub helm_version: String,
    pub bootstrap: bool,
    pub job_image: String,
    pub pod_security_context: Value,
    pub security_context: Value,
}

/// An object in the HelmChart's namespace; none if the name is empty.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct Reference {
    pub name: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ValuesSecret {
    pub name: String,
    pub keys: Vec<String>,
    pub ignore_updates: bool,
}

impl HelmChart {
    pub fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// Also the name of the release.
    pub fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    pub fn key(&self) -> Key {
        Key::new(self.namespace(), self.name())
    }

    pub fn is_deleted(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.metadata.annotations.as_ref()?.get(name).map(String::as_str)
    }

    pub fn belongs_to_another_controller(&self) -> bool {
        self.annotation(MANAGED_BY).is_some_and(|controller| controller != CONTROLLER_NAME)
    }

    pub fn is_unmanaged(&self) -> bool {
        self.annotation(UNMANAGED).is_some()
    }

    /// Whether Helm may have run for it.
    pub fn has_finalizer(&self) -> bool {
        self.metadata.finalizers.iter().flatten().any(|finalizer| FINALIZERS.contains(&finalizer.as_str()))
    }

    /// Where the spec wants the release.
    pub fn desired_location(&self) -> Location {
        let namespace = Some(self.spec.target_namespace.as_str()).filter(|name| !name.is_empty());
        Location { namespace: namespace.unwrap_or(self.namespace()).to_owned(), driver: self.spec.driver }
    }

    /// Where Helm last ran for it.
    pub fn current_location(&self) -> Location {
        let recorded = self.status.progress.as_ref().map(|progress| progress.location.clone());
        recorded.unwrap_or_else(|| self.desired_location())
    }

    pub fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some("helm.cattle.io/v1".into()),
            kind: Some("HelmChart".into()),
            namespace: self.metadata.namespace.clone(),
            name: self.metadata.name.clone(),
            uid: self.metadata.uid.clone(),
            ..ObjectReference::default()
        }
    }
}

/// The HelmChart `kube-system/web` with this spec.
#[cfg(test)]
pub fn example(spec: Value) -> HelmChart {
    let metadata = tree::json!({"namespace": "kube-system", "name": "web", "uid": "u", "generation": 1});
    tree::from_value(tree::json!({"metadata": metadata, "spec": spec})).unwrap()
}
