//! Admission configuration: `--admission-control-config-file` and a few flags. The file is an
//! `AdmissionConfiguration` with one configuration per plugin, inline or in another file (upstream
//! `apiserver/pkg/admission/config.go`).

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use kinds::quota::LimitedResource;
use serde::Deserialize;
use tree::Value;

use super::{
    event_rate_limit, image_policy_webhook, names, pod_node_selector, pod_security,
    pod_toleration_restriction, policy, resource_quota, webhook,
};
use crate::config_file::{GROUP, parse};
use crate::webhook::credentials::Credentials;

/// The settings of the plugins.
#[derive(Clone, Debug)]
pub struct Configuration {
    pub pod_security: pod_security::Configuration,
    /// Resources that may only be consumed if a quota covers them.
    pub limited_resources: Vec<LimitedResource>,
    pub node_selectors: pod_node_selector::Configuration,
    pub tolerations: pod_toleration_restriction::Configuration,
    pub event_limits: Arc<[event_rate_limit::Limit]>,
    pub image_policy: Option<Arc<image_policy_webhook::Backend>>,
    /// This server's client credentials for mutating and for validating webhooks.
    pub mutating_credentials: Credentials,
    pub validating_credentials: Credentials,
    /// By plugin. [`super::Chain::with_static_manifests`] loads them.
    pub static_manifests_dirs: BTreeMap<&'static str, PathBuf>,
    /// `--default-not-ready-toleration-seconds`.
    pub not_ready_seconds: i64,
    /// `--default-unreachable-toleration-seconds`.
    pub unreachable_seconds: i64,
}

impl Default for Configuration {
    fn default() -> Self {
        Self {
            pod_security: pod_security::Configuration::default(),
            limited_resources: Vec::new(),
            node_selectors: pod_node_selector::Configuration::default(),
            tolerations: pod_toleration_restriction::Configuration::default(),
            event_limits: Arc::default(),
            image_policy: None,
            mutating_credentials: Credentials::default(),
            validating_credentials: Credentials::default(),
            static_manifests_dirs: BTreeMap::new(),
            not_ready_seconds: 300,
            unreachable_seconds: 300,
        }
    }
}

/// Why a configuration is rejected.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("reading the admission configuration: {0}")]
    Syntax(String),
    #[error(
        "the admission configuration is of kind {kind} in {api_version}; expected AdmissionConfiguration in \
             apiserver.config.k8s.io/v1"
    )]
    Kind { kind: String, api_version: String },
    #[error("the admission configuration names the plugin {0:?}, which is unknown")]
    Plugin(String),
    #[error("reading the configuration of the admission plugin {plugin}: {why}")]
    OfPlugin { plugin: String, why: String },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    plugins: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    name: String,
    #[serde(default)]
    path: String,
    #[serde(default)]
    configuration: Option<Value>,
}

impl Configuration {
    /// This server's client credentials for mutating or for validating webhooks.
    pub fn credentials(&self, mutating: bool) -> &Credentials {
        if mutating { &self.mutating_credentials } else { &self.validating_credentials }
    }

    /// Whether a plugin lacks configuration that it needs.
    pub fn lacks(&self, plugin: &str) -> bool {
        match plugin {
            event_rate_limit::NAME => self.event_limits.is_empty(),
            image_policy_webhook::NAME => self.image_policy.is_none(),
            _ => false,
        }
    }

    /// Reads an `AdmissionConfiguration`, in YAML or JSON. `open` reads the files that it names, relative to
    /// itself. Entries for disabled plugins are ignored.
    ///
    /// # Errors
    /// The first error, with the plugin's name.
    pub fn read(
        &mut self,
        text: &str,
        is_on: impl Fn(&str) -> bool,
        open: impl Fn(&str) -> Result<String, String>,
    ) -> Result<(), Error> {
        let value = parse(text).map_err(Error::Syntax)?;
        // Legacy format: before this kind existed, the file configured these two plugins directly.
        let sections = [
            (image_policy_webhook::NAME, image_policy_webhook::SECTION),
            (pod_node_selector::NAME, pod_node_selector::SECTION),
        ];
        let mut sections =
            sections.into_iter().filter(|(_, section)| value.get(*section).is_some()).peekable();
        if value.get("kind").is_none() && sections.peek().is_some() {
            return sections
                .filter(|(plugin, _)| is_on(plugin))
                .try_for_each(|(plugin, _)| self.of_plugin(plugin, &value, &open));
        }
        let document = Document::deserialize(&value).map_err(|e| Error::Syntax(e.to_string()))?;
        let known =
            matches!(&*document.api_version, "apiserver.config.k8s.io/v1" | "apiserver.k8s.io/v1alpha1");
        if !known || document.kind != "AdmissionConfiguration" {
            return Err(Error::Kind { kind: document.kind, api_version: document.api_version });
        }
        let mut seen = BTreeSet::new();
        for entry in document.plugins {
            let Some(plugin) = names().find(|name| *name == entry.name) else {
                return Err(Error::Plugin(entry.name));
            };
            if !is_on(&entry.name) {
                tracing::warn!(plugin = %entry.name, "an admission plugin is off; its configuration has no effect");
                continue;
            }
            // The first entry for a plugin wins.
            if !seen.insert(entry.name.clone()) {
                continue;
            }
            let broken = |why: String| Error::OfPlugin { plugin: entry.name.clone(), why };
            let given = match entry.configuration {
                Some(given) => given,
                None if entry.path.is_empty() => continue,
                None => parse(&open(&entry.path).map_err(broken)?).map_err(broken)?,
            };
            self.of_plugin(plugin, &given, &open)?;
        }
        Ok(())
    }

    fn of_plugin(
        &mut self,
        plugin: &'static str,
        given: &Value,
        open: &dyn Fn(&str) -> Result<String, String>,
    ) -> Result<(), Error> {
        let broken = |why: String| Error::OfPlugin { plugin: plugin.to_owned(), why };
        match plugin {
            "PodSecurity" => {
                let versions = ["v1", "v1beta1", "v1alpha1"];
                check(given, "pod-security.admission.config.k8s.io", &versions, "PodSecurityConfiguration")
                    .map_err(broken)?;
                self.pod_security = pod_security::Configuration::read(given).map_err(broken)?;
            }
            resource_quota::NAME => {
                let kind = match given["kind"].as_str() {
                    Some("Configuration") => "Configuration",
                    _ => "ResourceQuotaConfiguration",
                };
                check(given, "apiserver.config.k8s.io", &["v1"], kind)
                    .or_else(|why| {
                        let versions = ["v1alpha1", "v1beta1"];
                        check(given, "resourcequota.admission.k8s.io", &versions, kind).map_err(|_| why)
                    })
                    .map_err(broken)?;
                self.limited_resources = match given.get("limitedResources") {
                    Some(list) => Vec::deserialize(list).map_err(|e| broken(e.to_string()))?,
                    None => Vec::new(),
                };
            }
            pod_node_selector::NAME => {
                self.node_selectors = pod_node_selector::Configuration::read(given).map_err(broken)?;
            }
            pod_toleration_restriction::NAME => {
                check(given, "podtolerationrestriction.admission.k8s.io", &["v1alpha1"], "Configuration")
                    .map_err(broken)?;
                self.tolerations = pod_toleration_restriction::Configuration::read(given).map_err(broken)?;
            }
            event_rate_limit::NAME => {
                check(given, "eventratelimit.admission.k8s.io", &["v1alpha1"], "Configuration")
                    .map_err(broken)?;
                self.event_limits = event_rate_limit::read(given).map_err(broken)?.into();
            }
            image_policy_webhook::NAME => {
                self.image_policy = Some(image_policy_webhook::Backend::read(given).map_err(broken)?.into());
            }
            webhook::MUTATING | webhook::VALIDATING => {
                check(given, GROUP, &["v1"], "WebhookAdmissionConfiguration").map_err(broken)?;
                self.read_static_manifests_dir(plugin, given, &["kubeConfigFile"]).map_err(broken)?;
                let credentials = credentials(given, open).map_err(broken)?;
                match plugin {
                    webhook::MUTATING => self.mutating_credentials = credentials,
                    _ => self.validating_credentials = credentials,
                }
            }
            policy::mutating::NAME | policy::validating::NAME => {
                check(given, GROUP, &["v1"], &format!("{plugin}Configuration")).map_err(broken)?;
                self.read_static_manifests_dir(plugin, given, &[]).map_err(broken)?;
            }
            _ => {
                tracing::warn!(plugin, "an admission plugin takes no configuration; its entry has no effect")
            }
        }
        Ok(())
    }

    /// Rejects unknown fields, as upstream does: a misspelled one would leave the manifests unenforced.
    fn read_static_manifests_dir(
        &mut self,
        plugin: &'static str,
        given: &Value,
        other_fields: &[&str],
    ) -> Result<(), String> {
        const FIELD: &str = "staticManifestsDir";
        let is_known =
            |field: &str| ["apiVersion", "kind", FIELD].contains(&field) || other_fields.contains(&field);
        if let Some((unknown, _)) =
            given.as_object().into_iter().flatten().find(|(field, _)| !is_known(field))
        {
            return Err(format!("strict decoding error: unknown field {:?}", unknown.as_str()));
        }
        let Some(value) = given.get(FIELD).filter(|value| **value != "") else { return Ok(()) };
        let path = value.as_str().map(Path::new).filter(|path| path.is_absolute());
        let path =
            path.ok_or_else(|| format!("{FIELD}: Invalid value: {value}: must be an absolute file path"))?;
        self.static_manifests_dirs.insert(plugin, path.to_owned());
        Ok(())
    }
}

/// Reads the credentials of a `WebhookAdmissionConfiguration`.
fn credentials(given: &Value, open: &dyn Fn(&str) -> Result<String, String>) -> Result<Credentials, String> {
    let path = given["kubeConfigFile"].as_str().unwrap_or_default();
    if path.is_empty() {
        return Ok(Credentials::default());
    }
    let file = Path::new(path);
    if !file.is_absolute() {
        return Err(format!("kubeConfigFile: Invalid value: {path:?}: must be an absolute file path"));
    }
    Credentials::read(&open(path)?, file.parent().unwrap_or(file))
}

fn check(given: &Value, group: &str, versions: &[&str], kind: &str) -> Result<(), String> {
    let (own_version, own_kind) =
        (given["apiVersion"].as_str().unwrap_or_default(), given["kind"].as_str().unwrap_or_default());
    let of_group = versions.iter().any(|version| own_version == format!("{group}/{version}"));
    match of_group && own_kind == kind {
        true => Ok(()),
        false => Err(format!("it is of kind {own_kind:?} in {own_version:?}; expected {kind} in {group}")),
    }
}
