//! PATCH with a JSON patch, merge patch or strategic merge patch. Apply patches are in [`super::apply`].
//! Messages follow upstream's `handlers/patch.go`.

use apimachinery::{
    codec,
    field::{self, Path},
    managed_fields,
    patch::{json, merge, strategic_merge},
    status::Status,
};
use bytes::Bytes;
use http::{Response, header};
use tree::{List, Value, json};

use super::{
    Call,
    body::{self, ExpectedKind},
    patch_result::{apply_defaults, check_name},
};
use crate::body::Body;
use crate::crd::{self, CustomResource};
use crate::options::{FieldValidation, WriteOptions};
use crate::state::scope::Warnings;
use crate::{meta, negotiation};

const MEDIA_TYPES: [&str; 4] = [
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];

pub(super) async fn patch(call: &Call<'_>, body: Body) -> Result<Response<Body>, Status> {
    let patch_type = patch_type(call)?;
    let output = call.output()?;
    let bytes = body::read(call, body).await?;
    let options = options(call, patch_type)?;
    let expected = call.expected()?;
    let (outcome, created) = if patch_type == PatchType::Apply {
        super::apply::apply(call, &bytes, &options, expected).await?
    } else {
        let exists = call.server.storage.get(call.resource, call.namespace(), &call.info.name)?;
        if exists.is_none() {
            check_syntax(&bytes)?;
            return Err(call.not_found());
        }
        let change = |old: Option<&Value>| {
            let old = old.ok_or_else(|| call.not_found())?;
            let validation = options.field_validation;
            let custom = crd::of(call.resource);
            let mut object = apply(patch_type, &bytes, old, expected, custom, validation, &call.warnings)?;
            call.apply_gated_defaults(expected, &mut object);
            check_name(call, object)
        };
        call.scope().update(&options, &change).await?
    };
    call.respond(if created { 201 } else { 200 }, outcome, output)
}

pub(super) fn options(call: &Call<'_>, patch_type: PatchType) -> Result<WriteOptions, Status> {
    match patch_type {
        PatchType::Apply => WriteOptions::parse_apply(call.query),
        _ => WriteOptions::parse(call.query, "PatchOptions"),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PatchType {
    Json,
    Merge,
    Strategic,
    Apply,
}

/// The patch type, from `Content-Type`.
///
/// # Errors
/// 415, with the supported media types.
pub(super) fn patch_type(call: &Call<'_>) -> Result<PatchType, Status> {
    let raw = call.headers.get(header::CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let given = negotiation::media_type(raw);
    match MEDIA_TYPES.iter().position(|t| *t == given) {
        Some(0) => Ok(PatchType::Json),
        Some(1) => Ok(PatchType::Merge),
        Some(2) if crd::of(call.resource).is_some() => {
            Err(Status::unsupported_media_type(&[MEDIA_TYPES[0], MEDIA_TYPES[1], MEDIA_TYPES[3]]))
        }
        Some(2) => Ok(PatchType::Strategic),
        Some(_) => Ok(PatchType::Apply),
        None => Err(Status::generic_server_response(
            415,
            "",
            ("", "", ""),
            "415: Unsupported Media Type",
            0,
            false,
        )),
    }
}

/// Upstream checks this first. Here only a patch that has failed is read once more.
fn check_syntax(bytes: &[u8]) -> Result<(), Status> {
    let parsed = serde_json::from_slice::<serde::de::IgnoredAny>(bytes);
    parsed.map(drop).map_err(|_| Status::bad_request("invalid JSON patch"))
}

/// Parses a patch that is a JSON object. Also returns its strict decoding errors.
fn object_patch(bytes: &[u8], prefix: &str) -> Result<(Value, Vec<String>), Status> {
    let bad = |why: String| Status::bad_request(format!("{prefix}{why}"));
    let (value, duplicates) = codec::json::parse(bytes).map_err(|e| bad(e.to_string()))?;
    match value {
        Value::Object(_) | Value::Null => Ok((value, duplicates)),
        other => Err(bad(format!(
            "json: cannot unmarshal {} into Go value of type map[string]interface {{}}",
            codec::normal_form::kind_of(&other)
        ))),
    }
}

/// The strict decoding errors of a JSON patch.
fn json_patch_complaints(bytes: &[u8], patch: &json::Patch) -> Vec<String> {
    let duplicates = codec::json::parse(bytes).map(|(_, duplicates)| duplicates).unwrap_or_default();
    let duplicates = duplicates.into_iter().map(|text| format!("json patch {text}"));
    patch.unknown_fields().into_iter().chain(duplicates).collect()
}

/// Applies the patch, then normalizes and defaults the result.
pub(super) fn apply(
    patch_type: PatchType,
    bytes: &Bytes,
    old: &Value,
    expected: ExpectedKind<'_>,
    custom: Option<&CustomResource>,
    validation: FieldValidation,
    warnings: &Warnings,
) -> Result<Value, Status> {
    let schema = api::schema();
    let lenient = validation == FieldValidation::Ignore;
    let (patched, mut complaints) = patched(patch_type, bytes, old, expected, lenient)
        .or_else(|status| check_syntax(bytes).and(Err(status)))?;
    // For custom objects, upstream drops an empty list before it reads the managed fields, so only `[{}]`
    // resets them.
    let resets =
        custom.is_none() && patched["metadata"]["managedFields"].as_array().is_some_and(List::is_empty);
    let invalid = |why: String| {
        // Recomputed rather than kept, since errors are rare.
        let shown = if patch_type == PatchType::Strategic {
            object_patch(bytes, "").map(|(patch, _)| strategic_merge::go_print(&patch))
        } else {
            self::patched(patch_type, bytes, old, expected, lenient).map(|(mut object, _)| {
                managed_fields::unfold(&mut object);
                object.to_string()
            })
        };
        let error = field::Error::invalid(&Path::new("patch"), shown.unwrap_or_default(), why);
        Status::invalid("", "", "", &[error])
    };
    let mut decoded = match custom {
        Some(custom) => {
            let mut value = patched;
            let strict = custom.coerce(&mut value).map_err(invalid)?;
            codec::DecodedObject { value, strict, ..codec::DecodedObject::default() }
        }
        None => codec::normal_form::conform_changed(schema, expected.object, patched, old)
            .map_err(|e| invalid(mismatch(patch_type, &e)))?,
    };
    complaints.append(&mut decoded.strict);
    decoded.strict = complaints;
    let mut value = body::strict(decoded, validation, warnings, invalid)?;
    let api_version = apimachinery::gvk::api_version(expected.group, expected.version);
    let top = |key: &str| value[key].as_str().unwrap_or_default();
    let (given, kind) = (top("apiVersion"), top("kind"));
    let same = given == api_version && kind == expected.kind;
    // For built-in kinds, upstream ignores the kind after a strategic patch, and fills in a missing one after
    // other patches.
    let is_unspecified = kind.is_empty() && (given.is_empty() || given == api_version);
    let is_known = custom.is_none() && (patch_type == PatchType::Strategic || is_unspecified);
    if !same && is_known {
        value["apiVersion"] = json!(api_version);
        value["kind"] = json!(expected.kind);
    } else if !same {
        // Upstream decodes the result as the kind that it declares.
        return Err(invalid(match kind == expected.kind {
            true => format!("no kind {kind:?} is registered for version {given:?}"),
            false => format!("{given}, Kind={kind} is not {api_version}, Kind={}", expected.kind),
        }));
    }
    apply_defaults(custom, expected, &mut value, &Value::Null)?;
    if resets {
        meta::set(&mut value, "managedFields", Some(json!([])));
    }
    Ok(value)
}

/// The error for a value of the wrong type. For a strategic patch, upstream says only that it "cannot
/// restore" a map or a slice; we add the field's name after that.
fn mismatch(patch_type: PatchType, error: &codec::Error) -> String {
    let (PatchType::Strategic, codec::Error::Mismatch { found, target, .. }) = (patch_type, error) else {
        return error.to_string();
    };
    let requested = match target {
        map if map.starts_with("map[") => "map",
        list if list.starts_with("[]") => "slice",
        _ => return error.to_string(),
    };
    let found = match &**found {
        "object" => "map",
        "array" => "slice",
        "number" => "int64",
        same => same,
    };
    format!("cannot restore {requested} from {found}: {error}")
}

/// Returns the raw result of the patch, and the patch's strict decoding errors.
fn patched(
    patch_type: PatchType,
    bytes: &Bytes,
    old: &Value,
    expected: ExpectedKind<'_>,
    lenient: bool,
) -> Result<(Value, Vec<String>), Status> {
    let mut complaints = Vec::new();
    let fault = |e: apimachinery::patch::Error| e.to_status();
    let patched = match patch_type {
        PatchType::Json => {
            let patch = json::Patch::parse(bytes).map_err(|e| match (lenient, e) {
                (false, apimachinery::patch::Error::BadRequest(why)) => {
                    Status::bad_request(format!("error decoding patch: {why}"))
                }
                (_, e) => fault(e),
            })?;
            if !lenient {
                complaints = json_patch_complaints(bytes, &patch);
            }
            let mut target = old.clone();
            if memchr::memmem::find(bytes, b"fieldsV1").is_some() {
                managed_fields::unfold(&mut target);
            }
            patch.apply(target).map_err(fault)?
        }
        PatchType::Merge if lenient => merge::apply_bytes(old.clone(), bytes).map_err(fault)?,
        PatchType::Merge => {
            let patch;
            (patch, complaints) = object_patch(bytes, "error decoding patch: ")?;
            merge::apply(old.clone(), patch).map_err(fault)?
        }
        PatchType::Strategic => {
            let (patch, duplicates) = object_patch(bytes, "")?;
            if !lenient {
                complaints = duplicates;
            }
            let mut patch = if patch.is_null() { json!({}) } else { patch };
            // Upstream converts the result to its types without going through JSON, and accepts `2.0` as an
            // integer there.
            codec::whole_numbers::numbers(&mut patch, &Value::Null);
            strategic_merge::apply(api::schema(), expected.object, old.clone(), patch).map_err(fault)?
        }
        PatchType::Apply => return Err(Status::internal("an apply patch is not supported here")),
    };
    Ok((patched, complaints))
}
