//! The configuration of extenders: external HTTP services that take part in scheduling.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use api::ByteString;
use apimachinery::field::{Error, ErrorList, Path};
use apimachinery::names::is_qualified_name;
use apimachinery::time::parse_duration;
use kinds::core::resources::is_extended;
use serde::{Deserialize, Deserializer};

/// An extender. An empty verb means that it does not implement that call.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Extender {
    pub url_prefix: String,
    pub filter_verb: String,
    pub preempt_verb: String,
    pub prioritize_verb: String,
    /// The weight of its scores.
    pub weight: i64,
    pub bind_verb: String,
    #[serde(rename = "enableHTTPS")]
    pub enable_https: bool,
    pub tls_config: Option<ExtenderTlsConfig>,
    /// The request timeout. Zero means 5 s.
    #[serde(deserialize_with = "duration")]
    pub http_timeout: Duration,
    /// The extender caches nodes, so it is sent only their names.
    pub node_cache_capable: bool,
    /// If this is not empty, the extender is called only for pods that request one of these resources.
    pub managed_resources: Vec<ExtenderManagedResource>,
    /// Pods are scheduled even if the extender fails.
    pub ignorable: bool,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ExtenderManagedResource {
    pub name: String,
    #[serde(default)]
    pub ignored_by_scheduler: bool,
}

/// TLS settings for verifying the server and authenticating the client. Inline data takes precedence over
/// files.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ExtenderTlsConfig {
    pub insecure: bool,
    pub server_name: String,
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    pub ca_file: PathBuf,
    pub cert_data: ByteString,
    pub key_data: ByteString,
    pub ca_data: ByteString,
}

pub(crate) fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(deserializer)?;
    let nanos = parse_duration(&text).map_err(serde::de::Error::custom)?;
    u64::try_from(nanos).map(Duration::from_nanos).map_err(serde::de::Error::custom)
}

pub(super) fn validate(extenders: &[Extender], path: &Path<'_>, errors: &mut ErrorList) {
    let mut managed = BTreeSet::new();
    for (index, extender) in extenders.iter().enumerate() {
        let path = path.index(index);
        if !extender.prioritize_verb.is_empty() && extender.weight <= 0 {
            let why = "must have a positive weight applied to it";
            errors.push(Error::invalid(&path.child("weight"), extender.weight, why));
        }
        let resources = path.child("managedResources");
        for (index, ExtenderManagedResource { name, .. }) in extender.managed_resources.iter().enumerate() {
            let path = resources.index(index);
            let path = path.child("name");
            let faults = is_qualified_name(name);
            if faults.is_empty() && !is_extended(name) {
                errors.push(Error::invalid(&path, name.as_str(), "is an invalid extended resource name"));
            }
            errors.extend(faults.into_iter().map(|fault| Error::invalid(&path, name.as_str(), fault)));
            if !managed.insert(name) {
                let why = "duplicate extender managed resource name";
                errors.push(Error::invalid(&path, name.as_str(), why));
            }
        }
    }
    let binders = extenders.iter().filter(|extender| !extender.bind_verb.is_empty()).count();
    if binders > 1 {
        let found = format!("found {binders} extenders implementing bind");
        errors.push(Error::invalid(path, found, "only one extender can implement bind"));
    }
}
