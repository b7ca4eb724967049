//! Decodes the object in a request body. Messages follow upstream's `handlers/rest.go`.

use apimachinery::{
    codec::{self, DecodedObject},
    field::{self, quote},
    gvk,
    schema::{Resource, TypeId},
    status::Status,
};
use bytes::Bytes;
use tree::{List, Value};

use super::Call;
use crate::body::Body;
use crate::crd::{self, CustomResource};
use crate::negotiation::{self, Format};
use crate::options::FieldValidation;
use crate::response;
use crate::state::scope::Warnings;

/// The kind that a body must have.
#[derive(Clone, Copy)]
pub(super) struct ExpectedKind<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub kind: &'a str,
    pub object: TypeId,
}

impl ExpectedKind<'_> {
    /// Whether this is the resource's own kind, rather than a subresource's.
    pub(super) fn is_of(&self, resource: &Resource) -> bool {
        self.kind == resource.kind && self.group == resource.group
    }
}

/// Reads the whole body, within the server's limit.
pub(super) async fn read(call: &Call<'_>, body: Body) -> Result<Bytes, Status> {
    response::read(body, call.server.settings.max_body).await
}

impl Call<'_> {
    /// The kind that this request's body must have.
    pub(super) fn expected(&self) -> Result<ExpectedKind<'_>, Status> {
        if let Some(sub) = self.subresource {
            let object = sub.object.ok_or_else(|| Status::internal("the subresource has no type"))?;
            return Ok(ExpectedKind {
                group: &sub.kind.group,
                version: &sub.kind.version,
                kind: &sub.kind.kind,
                object,
            });
        }
        Ok(ExpectedKind {
            group: &self.resource.group,
            version: &self.resource.version,
            kind: &self.resource.kind,
            object: self.resource.object,
        })
    }

    /// Applies the defaults that depend on a feature gate, after the others.
    pub(super) fn apply_gated_defaults(&self, expected: ExpectedKind<'_>, object: &mut Value) {
        if expected.is_of(self.resource) {
            (crate::strategy::of(self.resource).default_gated)(object, &self.server.gates);
        }
    }

    /// Decodes the body into normal form, and applies defaults.
    pub(super) fn decode(
        &self,
        bytes: &Bytes,
        expected: ExpectedKind<'_>,
        validation: FieldValidation,
    ) -> Result<Value, Status> {
        let format = negotiation::input(&self.headers)?;
        if let Some(custom) = crd::of(self.resource).filter(|_| expected.is_of(self.resource)) {
            let value = decode_custom(custom, bytes, format, expected, validation, &self.warnings)?;
            self.trail.iter().for_each(|trail| trail.decoded(&value));
            return Ok(value);
        }
        let mut value = decode(bytes, format, expected, validation, &self.warnings)?;
        crate::conversion::agree(expected.group, expected.kind, &mut value);
        kinds::defaults::apply(expected.object, &mut value);
        self.apply_gated_defaults(expected, &mut value);
        let may_reset = self.subresource.is_none() && self.resource.storage.is_some();
        if may_reset && value["metadata"].get("managedFields").is_none() && resets_owners(bytes, format) {
            crate::meta::set(&mut value, "managedFields", Some(Value::Array(List::new())));
        }
        self.trail.iter().for_each(|trail| trail.decoded(&value));
        Ok(value)
    }
}

/// Whether the body has an empty `managedFields` list, which asks to reset them. Normal form drops that list,
/// and protobuf cannot express it.
fn resets_owners(bytes: &[u8], format: Format) -> bool {
    let parsed = match format {
        Format::Json if memchr::memmem::find(bytes, b"managedFields").is_some() => {
            codec::json::parse(bytes).ok().map(|(value, _)| value)
        }
        Format::Yaml if codec::yaml::mentions(bytes, "managedFields") => {
            codec::yaml::parse(bytes).ok().map(|(value, _)| value)
        }
        _ => None,
    };
    parsed.is_some_and(|value| value["metadata"]["managedFields"].as_array().is_some_and(List::is_empty))
}

/// The same for a custom object, whose schema defines the known fields.
fn decode_custom(
    custom: &CustomResource,
    bytes: &[u8],
    format: Format,
    expected: ExpectedKind<'_>,
    validation: FieldValidation,
    warnings: &Warnings,
) -> Result<Value, Status> {
    let ExpectedKind { group, version, kind, .. } = expected;
    let refuse = |why: &str| {
        Status::bad_request(format!(
            "{kind} in version {} cannot be handled as a {kind}: {why}",
            quote(version)
        ))
    };
    let unknown = |why: String| unrecognized(expected, bytes, own_kind(bytes, format).err().unwrap_or(why));
    let (mut value, strict) = match format {
        Format::Json => codec::json::parse(bytes).map_err(|e| unknown(e.to_string()))?,
        Format::Yaml => {
            let (value, duplicate) = codec::yaml::parse(bytes).map_err(|e| unknown(e.to_string()))?;
            (value, duplicate.into_iter().collect())
        }
        Format::Protobuf => {
            return Err(Status::unsupported_media_type(&["application/json", "application/yaml"]));
        }
    };
    let text = |field: &str| value[field].as_str().unwrap_or_default().to_owned();
    let (given_version, given_kind) = (text("apiVersion"), text("kind"));
    if given_kind.is_empty() {
        return Err(unknown(format!("Object 'Kind' is missing in '{}'", String::from_utf8_lossy(bytes))));
    }
    let ours = gvk::api_version(group, version);
    let given_group = gvk::split(&given_version).map_err(|e| unrecognized(expected, bytes, e))?.0;
    if given_group != group || given_version != ours {
        return Err(Status::bad_request(format!(
            "the API version in the data ({given_version}) does not match the expected API version ({ours})"
        )));
    }
    if given_kind != kind {
        let error =
            field::Error::invalid(&field::Path::new("kind"), given_kind.as_str(), format!("must be {kind}"));
        return Err(Status::invalid(
            group,
            &given_kind,
            value["metadata"]["name"].as_str().unwrap_or_default(),
            &[error],
        ));
    }
    let mut decoded = DecodedObject { strict, ..DecodedObject::default() };
    decoded.strict.extend(custom.coerce(&mut value).map_err(|why| refuse(&why))?);
    decoded.value = value;
    let mut value = self::strict(decoded, validation, warnings, |why| refuse(&why))?;
    custom.default(&mut value)?;
    Ok(value)
}

/// Decodes a body, and checks its kind and apiVersion.
pub(super) fn decode(
    bytes: &[u8],
    format: Format,
    expected: ExpectedKind<'_>,
    validation: FieldValidation,
    warnings: &Warnings,
) -> Result<Value, Status> {
    let schema = api::schema();
    // The wording of errors depends on the kind that the body declares.
    let (api_version, kind) = own_kind(bytes, format).map_err(|why| unrecognized(expected, bytes, why))?;
    let ours = gvk::api_version(expected.group, expected.version);
    let api_version = if api_version.is_empty() { ours.clone() } else { api_version };
    let kind = if kind.is_empty() { expected.kind.to_owned() } else { kind };
    let (group, version) = gvk::split(&api_version).map_err(|e| unrecognized(expected, bytes, e))?;
    let refuse = |why: &str| {
        Status::bad_request(format!(
            "{kind} in version {} cannot be handled as a {}: {why}",
            quote(version),
            expected.kind
        ))
    };
    let same = group == expected.group
        && kind == expected.kind
        && (version == expected.version || crate::registry::accepts(group, &kind, version));
    let ty = if same { Some(expected.object) } else { api::object_type(group, version, &kind) };
    let Some(ty) = ty else {
        return Err(refuse(&format!(
            "no kind {} is registered for version {} in scheme \"pkg/api/legacyscheme/scheme.go:30\"",
            quote(&kind),
            quote(&api_version)
        )));
    };
    let decoded = match format {
        Format::Json => codec::json::decode(schema, ty, bytes),
        Format::Yaml => codec::yaml::decode(schema, ty, bytes),
        Format::Protobuf => from_protobuf(ty, bytes),
    };
    let decoded = decoded.map_err(|e| refuse(&e.to_string()))?;
    if kind != expected.kind {
        let internal = match expected.group.split('.').next() {
            Some("") | None => "core",
            Some(first) => first,
        };
        return Err(refuse(&format!(
            "converting ({}) to ({internal}.{}): unknown conversion",
            schema[ty].go_name(),
            expected.kind
        )));
    }
    if !same {
        return Err(Status::bad_request(format!(
            "the API version in the data ({api_version}) does not match the expected API version ({ours})"
        )));
    }
    let mut value = strict(decoded, validation, warnings, |why| refuse(&why))?;
    crate::store_format::codec::set_type_meta(&mut value, &ours, expected.kind);
    Ok(value)
}

/// Decodes a protobuf envelope. Protobuf has no field names, so it reports no unknown or duplicate fields.
pub(super) fn from_protobuf(ty: TypeId, bytes: &[u8]) -> Result<DecodedObject, codec::Error> {
    let broken = |e: codec::protobuf::Error| codec::Error::Type(e.to_string());
    let envelope = codec::protobuf::envelope::unwrap(bytes).map_err(broken)?;
    let value = codec::protobuf::decode(api::schema(), ty, envelope.raw).map_err(broken)?;
    Ok(DecodedObject { value, ..DecodedObject::default() })
}

/// Applies `fieldValidation` to unknown and duplicate fields.
pub(super) fn strict(
    decoded: DecodedObject,
    validation: FieldValidation,
    warnings: &Warnings,
    refuse: impl FnOnce(String) -> Status,
) -> Result<Value, Status> {
    match validation {
        FieldValidation::Ignore => {}
        FieldValidation::Warn => {
            for text in decoded.strict.iter().flat_map(|warning| codec::yaml::as_warnings(warning)) {
                warnings.add(text);
            }
        }
        FieldValidation::Strict => {
            if let Some(why) = decoded.strict_error() {
                return Err(refuse(why));
            }
        }
    }
    Ok(decoded.value)
}

/// The body's `(apiVersion, kind)`; each is empty if absent.
fn own_kind(bytes: &[u8], format: Format) -> Result<(String, String), String> {
    let of_json = |json: &[u8]| {
        codec::json::type_meta(json)
            .map_err(|why| format!("couldn't get version/kind; json parse error: {why}"))
    };
    match format {
        Format::Json => of_json(bytes),
        Format::Protobuf if bytes.is_empty() => Err("empty data".into()),
        Format::Protobuf if bytes == codec::protobuf::envelope::MAGIC => Err("empty body".into()),
        Format::Protobuf => {
            let envelope = codec::protobuf::envelope::unwrap(bytes).map_err(|e| e.to_string())?;
            Ok((envelope.api_version.to_owned(), envelope.kind.to_owned()))
        }
        Format::Yaml => {
            let (value, _) = codec::yaml::parse(bytes).map_err(|e| e.to_string())?;
            match (value["apiVersion"].as_str(), value["kind"].as_str()) {
                (Some(api_version), Some(kind)) => Ok((api_version.to_owned(), kind.to_owned())),
                _ => of_json(value.to_string().as_bytes()),
            }
        }
    }
}

/// The error for a body whose kind cannot be determined.
fn unrecognized(expected: ExpectedKind<'_>, bytes: &[u8], why: impl std::fmt::Display) -> Status {
    let (kind, shown) = (expected.kind, summary(bytes));
    Status::bad_request(format!(
        "the object provided is unrecognized (must be of type {kind}): {why} ({shown})"
    ))
}

/// The first bytes of a body, for an error message.
fn summary(bytes: &[u8]) -> String {
    const LENGTH: usize = 30;
    let Some(first) = bytes.first() else { return "<empty>".into() };
    let (part, more) = if bytes.len() > LENGTH { (&bytes[..LENGTH], " ...") } else { (bytes, "") };
    let text = if *first == b'{' { String::from_utf8_lossy(part).into_owned() } else { hex::encode(part) };
    text + more
}

#[cfg(test)]
mod tests {
    use super::{Format, resets_owners};

    #[test]
    fn owners_are_reset_in_either_encoding_of_yaml() {
        for (list, expect) in [("[]", true), ("[{manager: m}]", false)] {
            let text = format!("\u{feff}metadata:\n  managedFields: {list}\n");
            let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            assert_eq!(resets_owners(text.as_bytes(), Format::Yaml), expect);
            assert_eq!(resets_owners(&wide, Format::Yaml), expect);
        }
    }
}
