//! Parsing that the API server's configuration files share: YAML with an `apiVersion` and a `kind`.

use tree::Value;

/// Parses YAML or JSON and drops null fields.
pub(crate) fn parse(text: &str) -> Result<Value, String> {
    apimachinery::codec::yaml::settings(text).map_err(|e| e.to_string())
}

/// The group of configuration files.
pub(crate) const GROUP: &str = "apiserver.config.k8s.io";

/// Parses a YAML or JSON document of this group and kind. Removes `apiVersion`, `kind` and null fields.
///
/// # Errors
/// If the text is invalid or of another kind.
pub(crate) fn document(text: &str, group: &str, kind: &str, versions: &[&str]) -> Result<Value, String> {
    let mut value = parse(text)?;
    let object = value.as_object_mut().ok_or_else(|| format!("expected {kind}"))?;
    let mut take = |key: &str| match object.remove(key) {
        Some(Value::String(text)) => text,
        _ => String::new().into(),
    };
    let (version, found) = (take("apiVersion"), take("kind"));
    if found.is_empty() || version.is_empty() {
        let missing = if found.is_empty() { "Kind" } else { "apiVersion" };
        return Err(format!("Object '{missing}' is missing in the configuration"));
    }
    let known = version.split_once('/').is_some_and(|(g, v)| g == group && versions.contains(&v));
    if !known || found != kind {
        return Err(format!("no kind {found:?} is registered for version {version:?}: expected {kind}"));
    }
    Ok(value)
}
