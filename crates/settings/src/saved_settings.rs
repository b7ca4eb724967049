//! Reads and resets the settings in `D/cluster.json` by flag name.

use anyhow::{Result, bail};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Role, SECURE_PORT, Settings, s3_secrets};

/// Chosen at the first start, and fixed for the life of the cluster.
pub const FIXED: [&str; 5] =
    ["cluster-cidr", "service-cluster-ip-range", "cluster-dns", "node-name", "cluster-domain"];

/// These and the external etcd's locate the cluster's data and pods, so they stay set when removed from the
/// configuration file.
const STICKY: [&str; 2] = ["encryption-provider-config", "container-runtime-endpoint"];

/// These decide what a new machine becomes, and nothing later.
const OF_FIRST_START: [&str; 4] = ["server", "control-plane", "witness", "cluster-init"];

/// Whether a key returns to its default when it is removed from the configuration file. `runtime` does not,
/// because that would restart the pods.
pub fn follows_the_file(key: &str) -> bool {
    if OF_FIRST_START.contains(&key) {
        return false;
    }
    key != "runtime" && !FIXED.contains(&key) && !STICKY.contains(&key) && !is_of_external_etcd(key)
}

pub fn is_of_external_etcd(key: &str) -> bool {
    key.starts_with("etcd-") && !is_s3(key) && key != "etcd-expose-metrics"
}

/// These keys have k3s's names, but nothing to do with the external etcd.
fn is_s3(key: &str) -> bool {
    key.starts_with("etcd-s3")
}

/// The JSON pointer to a flag's value in [`Settings`].
fn pointer(key: &str) -> String {
    let mut words = key.split('-');
    let mut name = words.next().unwrap_or_default().to_owned();
    for word in words {
        let mut letters = word.chars();
        name.extend(letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters));
    }
    match key {
        "cluster-cidr" => "/ranges/pods".to_owned(),
        "service-cluster-ip-range" => "/ranges/services".to_owned(),
        "advertise-address" => "/apiServerAddress".to_owned(),
        "write-kubeconfig" => "/kubeconfig".to_owned(),
        "registry-mirror" => "/registryMirrors".to_owned(),
        "certificate-validity-period" => "/certificateValidity".to_owned(),
        _ if key.starts_with("eviction-") => format!("/eviction/{name}"),
        _ if is_s3(key) => format!("/s3/{name}"),
        _ if is_of_external_etcd(key) => format!("/etcd/{name}"),
        _ => format!("/{name}"),
    }
}

/// The saved values of a flag, in command-line syntax. Secrets are hidden.
pub fn values(settings: &Settings, key: &str) -> Option<Vec<String>> {
    if let Some(secret) = settings.s3.secrets.clone().by_key(key) {
        return secret.as_ref().map(|_| vec![s3_secrets::HIDDEN.to_owned()]);
    }
    if let Some(token) = settings.tokens.clone().by_key(key).filter(|_| s3_secrets::is_secret(key)) {
        return token.as_ref().map(|_| vec![s3_secrets::HIDDEN.to_owned()]);
    }
    if key == "node-ip" {
        return Some(vec![settings.node_ips().to_string()]);
    }
    if key == "cluster-dns" {
        return Some(vec![settings.ranges.dns_address().to_string()]);
    }
    if key == "pod-network" {
        return Some(vec![settings.pod_network().to_string()]);
    }
    let text = |value: &Value| match value {
        Value::String(text) => text.clone(),
        Value::Object(duration) => format!("{}s", duration.get("secs").unwrap_or(&Value::Null)),
        _ if key == "certificate-validity-period" => format!("{value}s"),
        _ => value.to_string(),
    };
    match serde_json::to_value(settings).ok()?.pointer(&pointer(key))? {
        Value::Null => None,
        Value::Array(items) => Some(items.iter().map(text).collect()),
        value => Some(vec![text(value)]),
    }
}

/// The settings with this flag back at its default.
pub fn forget(mut settings: Settings, key: &str) -> Result<Settings> {
    if let Some(secret) = settings.s3.secrets.by_key(key).or(settings.tokens.by_key(key)) {
        *secret = None;
        return Ok(settings);
    }
    // These two have chosen the node IP.
    settings.address_given &= !["bind-address", "flannel-iface"].contains(&key);
    match key {
        _ if FIXED.contains(&key) => bail!("--reset {key}: it cannot change in an existing cluster"),
        _ if OF_FIRST_START.contains(&key) => {}
        "data-dir" => {}
        // Its join has decided these.
        "secure-port" | "pod-network" if settings.role() == Role::Worker => {}
        "secure-port" => settings.secure_port = SECURE_PORT,
        "node-ip" => settings.address_given = false,
        "etcd-servers" => settings.etcd = None,
        _ if is_of_external_etcd(key) => {
            bail!("--reset {key}: give --etcd-servers again, without it")
        }
        _ => {
            let (mut json, pointer) = (serde_json::to_value(&settings)?, pointer(key));
            if let Some((parent, name)) = pointer.rsplit_once('/')
                && let Some(Value::Object(fields)) = json.pointer_mut(parent)
            {
                fields.remove(name);
            }
            let secrets = (settings.s3.secrets, settings.tokens);
            settings = serde_json::from_value(json)?;
            (settings.s3.secrets, settings.tokens) = secrets;
        }
    }
    Ok(settings)
}

/// `settings` with the cluster's settings of `earlier`, and with its values for these flags.
pub fn restore<'a>(
    settings: &Settings,
    earlier: &Settings,
    keys: impl Iterator<Item = &'a String>,
) -> Result<Settings> {
    let (mut json, before) = (serde_json::to_value(settings)?, serde_json::to_value(earlier)?);
    // Each of these two takes items out of the other.
    for key in keys.map(String::as_str).chain(["disable", "enable", "cluster-settings"]) {
        let pointer = pointer(key);
        let Some((parent, name)) = pointer.rsplit_once('/') else { continue };
        let parent = parent.split('/').skip(1).fold(&mut json, |object, name| &mut object[name]);
        if parent.is_null() {
            *parent = Value::Object(serde_json::Map::new());
        }
        match (before.pointer(&pointer), parent) {
            (Some(value), parent) => parent[name] = value.clone(),
            (None, Value::Object(fields)) => drop(fields.remove(name)),
            (None, _) => {}
        }
    }
    let mut restored: Settings = serde_json::from_value(json)?;
    restored.s3.secrets = settings.s3.secrets.clone();
    restored.tokens = settings.tokens.clone();
    Ok(restored)
}

/// The fields of `given` that are set, and those of `kept` for the rest. An empty string unsets a field.
pub fn overlay<T: Serialize + DeserializeOwned>(kept: &T, given: &T) -> Result<T> {
    let mut all = serde_json::Map::new();
    for layer in [kept, given] {
        if let Value::Object(fields) = serde_json::to_value(layer)? {
            all.extend(fields);
        }
    }
    all.retain(|_, value| *value != "");
    for list in all.values_mut().filter_map(Value::as_array_mut) {
        list.retain(|item| *item != "");
    }
    Ok(serde_json::from_value(Value::Object(all))?)
}
