//! The Container Device Interface. The kubelet only passes device names on, and the runtime resolves them.

use cri::{RuntimeKind, v1};

use crate::context::Context;
use crate::plugins::rpc;

const MAX_NAME_BYTES: usize = 1024;

/// Checks that a name has the form `vendor/class=device`.
pub fn check_name(name: &str) -> Result<(), String> {
    let parts = name.split_once('/').and_then(|(vendor, rest)| Some((vendor, rest.split_once('=')?)));
    let is_whole = parts.is_some_and(|(vendor, (class, device))| ![vendor, class, device].contains(&""));
    if is_whole && name.len() <= MAX_NAME_BYTES {
        return Ok(());
    }
    Err(format!("the CDI device {:?} does not have the form vendor/class=name", rpc::shorten(name)))
}

/// Adds devices to a container, each once.
pub fn add<'a>(config: &mut v1::ContainerConfig, names: impl IntoIterator<Item = &'a String>) {
    let mut known = ordered::btree_set(config.cdi_devices.iter().map(|d| d.name.clone()));
    let new = names.into_iter().filter(|name| known.insert((*name).clone()));
    config.cdi_devices.extend(new.map(|name| v1::CdiDevice { name: name.clone() }));
}

/// Why the container must not start, if it has CDI devices that the runtime would ignore in silence.
pub async fn refusal(context: &Context, config: &v1::ContainerConfig) -> Option<String> {
    let annotated = config.annotations.iter().filter(|(key, _)| key.starts_with("cdi.k8s.io/"));
    let names = config.cdi_devices.iter().map(|device| &device.name).chain(annotated.map(|(_, value)| value));
    let names = Vec::from_iter(names.map(String::as_str));
    if names.is_empty() {
        return None;
    }
    let client = &context.runtime.client;
    let version = client.version().await.ok()?;
    let settings = client.info().await.unwrap_or_default().remove("config").unwrap_or_default();
    let why = lack_of_support(RuntimeKind::of(&version.runtime_name), &version.runtime_version, &settings)?;
    let (name, version, names) =
        (version.runtime_name, version.runtime_version, rpc::shorten(&names.join(", ")));
    Some(format!("{name} {version} {why}. The container needs these devices: {names}"))
}

/// `settings` is containerd's configuration in JSON.
fn lack_of_support(kind: RuntimeKind, version: &str, settings: &str) -> Option<&'static str> {
    let mut numbers = version.trim_start_matches('v').split('.').map(|number| number.parse::<u32>().ok());
    let version = numbers.next().flatten().zip(numbers.next().flatten());
    let is_older = |than| version.is_some_and(|version| version < than);
    let settings: serde_json::Value = serde_json::from_str(settings).unwrap_or_default();
    match kind {
        RuntimeKind::Containerd if is_older((1, 7)) => {
            Some("does not support CDI, which needs containerd 1.7 or later")
        }
        RuntimeKind::Containerd if settings["enableCDI"] == false => {
            Some("has CDI turned off: set enable_cdi = true in its configuration")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_qualified() {
        assert_eq!(check_name("nvidia.com/gpu=0:1"), Ok(()));
        for name in ["", "/dev/null", "a/b", "a=b", "a/=c", "a/b=", &format!("a/b={}", "c".repeat(2000))] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn runtimes_without_cdi_are_recognized() {
        for (kind, version, settings, lacks) in [
            (RuntimeKind::Containerd, "1.6.20~ds1", "{}", true),
            (RuntimeKind::Containerd, "v1.7.24", r#"{"enableCDI": false}"#, true),
            (RuntimeKind::Containerd, "v1.7.24", r#"{"enableCDI": true}"#, false),
            (RuntimeKind::Containerd, "2.1.9", "", false),
            (RuntimeKind::Containerd, "unknown", "", false),
            (RuntimeKind::Other, "0.1.0", "", false),
        ] {
            assert_eq!(lack_of_support(kind, version, settings).is_some(), lacks, "{version} {settings}");
        }
    }
}
