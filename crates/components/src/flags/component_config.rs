//! Decodes the components' configuration files, and rejects unsupported fields.

use anyhow::{Context, Result, bail};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tree::Value;

use super::unsupported::NO_RATE_LIMIT;
use super::warnings::warn;

/// Decodes a file with this `apiVersion` and `kind`. `unsupported` lists upstream's unsupported fields. Tools
/// write them with zero values (`null`, `""`, `0s`, or objects of only those), which are accepted, as are
/// their defaults. Any other value is an error, and so is a field that neither `T` nor upstream knows.
pub fn decode<T: DeserializeOwned>(
    text: &str,
    api_version: &str,
    kind: &str,
    unsupported: &[&str],
) -> Result<T> {
    decode_with(text, api_version, kind, unsupported, &[], &[])
}

/// Like [`decode`]. `accepted` gives, for some of the `unsupported` fields, the one JSON value that matches
/// Corten's behaviour and is accepted. `ignored` fields are ignored, with a warning that gives the reason.
pub fn decode_with<T: DeserializeOwned>(
    text: &str,
    api_version: &str,
    kind: &str,
    unsupported: &[&str],
    accepted: &[(&str, &str)],
    ignored: &[(&str, &str)],
) -> Result<T> {
    let mut value = apimachinery::codec::yaml::settings(text).context("decoding it")?;
    super::upstream_defaults::remove(kind, &mut value);
    let object = value.as_object_mut().context("the file is not a YAML or JSON object")?;
    let (version, is) = (object.remove("apiVersion"), object.remove("kind"));
    if version != Some(api_version.into()) || is != Some(kind.into()) {
        bail!("the file is not a {kind} of {api_version}");
    }
    for field in unsupported {
        if let Some(given) = object.remove(*field)
            && is_set(&given)
        {
            match accepted.iter().find(|(name, _)| name == field) {
                Some((_, only)) if serde_json::to_string(&given)? == *only => {}
                Some((_, only)) => bail!("{field} is not supported: it can only be {only}"),
                None => bail!("{field} is not supported"),
            }
        }
    }
    for (field, why) in ignored {
        if object.remove(*field).as_ref().is_some_and(is_set) {
            warn(format!("{field} has no effect: {why}"));
        }
    }
    tree::from_value(value).context("decoding it")
}

/// Whether a field has a non-zero value. Tools write zero values for fields that the user has not set.
pub fn is_set(value: &Value) -> bool {
    !unset(value, false)
}

/// Nested numbers and booleans cannot be omitted, so zero and `false` count as unset there.
fn unset(value: &Value, within: bool) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(given) => within && !given,
        Value::Number(number) => within && number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty() || text == "0s" || (within && text == "0"),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(|value| unset(value, true)),
    }
}

/// The `clientConnection` section. There is no client-side rate limit: the API server has priority and
/// fairness.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ClientConnection {
    pub kubeconfig: String,
    accept_content_types: String,
    content_type: String,
    qps: f64,
    burst: i64,
}

impl ClientConnection {
    pub fn check(&self) -> Result<()> {
        for text in [&self.accept_content_types, &self.content_type] {
            if !matches!(text.as_str(), "" | "application/json") {
                bail!("clientConnection: {text:?} is not supported, only application/json");
            }
        }
        if self.burst < 0 {
            bail!("clientConnection.burst: Invalid value: {}: must be non-negative", self.burst);
        }
        if self.qps != 0.0 || self.burst != 0 {
            warn(format!("clientConnection: qps and burst have no effect: {NO_RATE_LIMIT}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unbuilt_fields() {
        let check = |body: &str, expect: Result<(), &str>| {
            let text = format!("apiVersion: v\nkind: K\n{body}");
            match (decode::<ClientConnection>(&text, "v", "K", &["logging", "tracing"]), expect) {
                (Ok(_), Ok(())) => {}
                (Err(error), Err(words)) => {
                    assert!(format!("{error:#}").contains(words), "{body}: {error:#}")
                }
                (got, _) => panic!("{body}: {got:?}"),
            }
        };
        check("kubeconfig: /a", Ok(()));
        check("kubeconfig: /a\nqps:\n---\n", Ok(()));
        check("logging: {verbosity: 0, options: {json: {infoBufferSize: '0'}}}\ntracing: null", Ok(()));
        check("logging: {verbosity: 3}", Err("logging is not supported"));
        check("tracing: 0", Err("tracing is not supported"));
        check("kubeconfg: /a", Err("kubeconfg"));
        assert!(decode::<ClientConnection>("kind: K\napiVersion: w\n", "v", "K", &[]).is_err());
        for (burst, is_taken) in [(10, true), (-1, false)] {
            let limited = ClientConnection { qps: 5.0, burst, ..ClientConnection::default() };
            assert_eq!(limited.check().is_ok(), is_taken, "{burst}");
        }
    }
}
