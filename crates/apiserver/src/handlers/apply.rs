//! Server-side apply: a PATCH whose body is an applied configuration.

use std::sync::{Arc, OnceLock};

use apimachinery::{
    codec::{self, json::Parts},
    status::Status,
};
use tree::{Value, json};

use super::{
    Call,
    body::ExpectedKind,
    patch_result::{apply_defaults, check_name},
};
use crate::options::{FieldValidation, WriteOptions};
use crate::registry::{generic::Outcome, managed_fields::ApplyResult};
use crate::state::scope::Warnings;
use crate::storage::{LastApply, uses_write_cache};
use crate::{crd, meta, strategy};

/// Returns the outcome, and whether the object was created.
pub(super) async fn apply(
    call: &Call<'_>,
    bytes: &[u8],
    options: &WriteOptions,
    expected: ExpectedKind<'_>,
) -> Result<(Outcome, bool), Status> {
    let (scope, storage) = (call.scope(), &call.server.storage);
    let live = storage.get(call.resource, call.namespace(), &call.info.name).ok().flatten();
    let repeated = live.as_ref().and_then(|live| scope.repeated(options, bytes, live));
    if let Some(outcome) = repeated.as_ref().and_then(|apply| scope.cached_outcome(apply)) {
        return Ok((outcome, false));
    }
    // A new object shares no memory with its configuration, so caching that would double its size.
    let keeps = live.is_some() && uses_write_cache(call.resource);
    let last = live.as_ref().and_then(|live| storage.known(call.resource, live).applied).unwrap_or_default();
    let (text, fields) = (keeps.then_some(&last.text), last.fields.as_ref());
    let this = OnceLock::new();
    let change = |old: Option<&Value>| {
        let config = Configuration::parse(bytes, old, text)?;
        let ApplyResult { mut object, changed, configured } =
            scope.apply_to(old, &config.value, fields, options)?;
        config.complain(options.field_validation, &call.warnings)?;
        let uid = meta::text(&object, "uid");
        if old.is_none() && !uid.is_empty() {
            return Err(scope.conflict(format_args!(
                "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
            )));
        }
        let mut defaulted = &last.defaulted;
        if changed {
            apply_defaults(crd::of(call.resource), expected, &mut object, defaulted)?;
            call.apply_gated_defaults(expected, &mut object);
            let spec = strategy::of(call.resource).pod_spec.and_then(|pointer| object.pointer(pointer));
            defaulted = spec.unwrap_or(&Value::Null);
        }
        if keeps {
            this.get_or_init(|| {
                Arc::new(LastApply { text: config.parts, fields: configured, defaulted: defaulted.clone() })
            });
        }
        check_name(call, object)
    };
    let (outcome, created) = scope.apply(options, &change).await?;
    if let (Outcome::Stored(kv), Some(this)) = (&outcome, this.into_inner()) {
        storage.note_applied(kv, this);
    }
    if let Some(apply) = repeated {
        scope.remember(&apply, &outcome);
    }
    Ok((outcome, created))
}

/// An applied configuration, as the client sent it.
pub(super) struct Configuration {
    pub value: Value,
    /// The error for a duplicate key.
    duplicate: Option<String>,
    /// Speeds up parsing of the next configuration.
    parts: Parts,
}

impl Configuration {
    /// Parses YAML or JSON. Parts that equal the `live` object or an `earlier` configuration are shared with
    /// them: see [`codec::json::parse_like`].
    pub(super) fn parse(bytes: &[u8], live: Option<&Value>, earlier: Option<&Parts>) -> Result<Self, Status> {
        let looks_like_json = bytes.trim_ascii_start().starts_with(b"{");
        let json = looks_like_json.then(|| codec::json::parse_like(bytes, live, earlier).ok()).flatten();
        let bad = |why: &str| Status::bad_request(format!("error decoding patch: {why}"));
        let (mut value, duplicate, may_have_doubles, parts) = match json
            .filter(|json| json.duplicates.is_empty())
        {
            Some(json) => (json.value, None, json.has_doubles, json.parts),
            None => {
                let (value, duplicate) = codec::yaml::parse(bytes).map_err(|e| match looks_like_json {
                    true => bad(&format!("error converting YAML to JSON: {e}")),
                    // Upstream first converts YAML for the audit log.
                    false => Status::bad_request(format!("error encoding patch: {e}")),
                })?;
                (value, duplicate, true, Parts::default())
            }
        };
        match &value {
            Value::Object(_) => {}
            Value::Null => value = json!({}),
            other => {
                return Err(bad(&format!(
                    "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {} into Go value of type \
                     map[string]interface {{}}",
                    codec::normal_form::kind_of(other)
                )));
            }
        }
        if may_have_doubles {
            codec::whole_numbers::numbers(&mut value, live.unwrap_or(&Value::Null));
        }
        Ok(Self { value, duplicate, parts })
    }

    pub(super) fn complain(&self, validation: FieldValidation, warnings: &Warnings) -> Result<(), Status> {
        let Some(duplicate) = &self.duplicate else { return Ok(()) };
        match validation {
            FieldValidation::Ignore => Ok(()),
            FieldValidation::Warn => {
                codec::yaml::as_warnings(duplicate).into_iter().for_each(|text| warnings.add(text));
                Ok(())
            }
            FieldValidation::Strict => Err(Status::bad_request(format!(
                "error strict decoding patch: error converting YAML to JSON: {duplicate}"
            ))),
        }
    }
}
