//! Encoding of `AdmissionReview` requests and decoding of responses (upstream's `plugin/webhook/request`).
//! Pure.

use std::collections::BTreeMap;

use apimachinery::{
    field::quote,
    gvk::{GroupVersionKind, GroupVersionResource},
    status::Status,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use ordered::CollectOrdered;
use serde::{Deserialize, Serialize};
use tree::Value;

use crate::admission_attributes::Operation;

const GROUP: &str = "admission.k8s.io";
const KIND: &str = "AdmissionReview";

/// The review versions. They differ in how strictly a response is validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    V1,
    V1beta1,
}

impl Version {
    /// The first supported version in a list.
    pub fn first_of<'a>(versions: impl IntoIterator<Item = &'a str>) -> Option<Version> {
        versions.into_iter().find_map(|version| match version {
            "v1" => Some(Version::V1),
            "v1beta1" => Some(Version::V1beta1),
            _ => None,
        })
    }

    fn api_version(self) -> &'static str {
        match self {
            Version::V1 => "admission.k8s.io/v1",
            Version::V1beta1 => "admission.k8s.io/v1beta1",
        }
    }
}

/// An admission request. Objects are in the version that the webhook matched, and `Null` if absent.
#[derive(Debug)]
pub struct AdmissionRequest<'a> {
    pub uid: &'a str,
    pub kind: &'a GroupVersionKind,
    pub resource: &'a GroupVersionResource,
    pub requested_kind: &'a GroupVersionKind,
    pub requested_resource: &'a GroupVersionResource,
    pub subresource: &'a str,
    pub name: &'a str,
    pub namespace: &'a str,
    pub operation: Operation,
    pub user: &'a Value,
    pub object: &'a Value,
    pub old: &'a Value,
    pub dry_run: bool,
    pub options: &'a Value,
}

#[derive(Serialize)]
struct Kind<'a> {
    group: &'a str,
    version: &'a str,
    kind: &'a str,
}

impl<'a> From<&'a GroupVersionKind> for Kind<'a> {
    fn from(it: &'a GroupVersionKind) -> Self {
        Self { group: &it.group, version: &it.version, kind: &it.kind }
    }
}

#[derive(Serialize)]
struct Resource<'a> {
    group: &'a str,
    version: &'a str,
    resource: &'a str,
}

impl<'a> From<&'a GroupVersionResource> for Resource<'a> {
    fn from(it: &'a GroupVersionResource) -> Self {
        Self { group: &it.group, version: &it.version, resource: &it.resource }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Review<'a> {
    kind: &'static str,
    api_version: &'static str,
    request: Request<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Request<'a> {
    uid: &'a str,
    kind: Kind<'a>,
    resource: Resource<'a>,
    #[serde(skip_serializing_if = "str::is_empty")]
    sub_resource: &'a str,
    request_kind: Kind<'a>,
    request_resource: Resource<'a>,
    #[serde(skip_serializing_if = "str::is_empty")]
    request_sub_resource: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    namespace: &'a str,
    operation: &'static str,
    user_info: &'a Value,
    object: &'a Value,
    old_object: &'a Value,
    dry_run: bool,
    options: &'a Value,
}

/// The review as JSON.
///
/// # Errors
/// None that a `Value` could cause.
pub fn write(version: Version, question: &AdmissionRequest<'_>) -> Result<Bytes, serde_json::Error> {
    let q = question;
    let request = Request {
        uid: q.uid,
        kind: q.kind.into(),
        resource: q.resource.into(),
        sub_resource: q.subresource,
        request_kind: q.requested_kind.into(),
        request_resource: q.requested_resource.into(),
        request_sub_resource: q.subresource,
        name: q.name,
        namespace: q.namespace,
        operation: q.operation.as_str(),
        user_info: q.user,
        object: q.object,
        old_object: q.old,
        dry_run: q.dry_run,
        options: q.options,
    };
    let review = Review { kind: KIND, api_version: version.api_version(), request };
    serde_json::to_vec(&review).map(Bytes::from)
}

/// A validated admission response.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AdmissionResponse {
    pub allowed: bool,
    /// JSON of a JSON patch; empty for none.
    pub patch: Vec<u8>,
    /// `JSONPatch`, or an unknown patch type.
    pub patch_type: String,
    /// The reason for a rejection, if the webhook gave one.
    pub status: Option<Status>,
    pub warnings: Vec<String>,
    pub audit_annotations: BTreeMap<String, String>,
}

/// Why a response is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It cannot be decoded as a review.
    #[error("failed to call webhook: {0}")]
    Syntax(String),
    /// It is a review with missing or forbidden fields.
    #[error("received invalid webhook response: {0}")]
    Content(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ReviewResponse {
    #[serde(default)]
    kind: Option<String>,
    #[serde(default)]
    api_version: Option<String>,
    #[serde(default)]
    response: Option<Response>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    #[serde(default)]
    uid: Option<String>,
    #[serde(default)]
    allowed: Option<bool>,
    #[serde(default)]
    status: Option<serde_json::Value>,
    #[serde(default)]
    patch: Option<String>,
    #[serde(default)]
    patch_type: Option<String>,
    #[serde(default)]
    audit_annotations: Option<BTreeMap<String, Option<String>>>,
    #[serde(default)]
    warnings: Option<Vec<Option<String>>>,
}

/// Decodes a `status` as Go does: `null` is absent, and numbers are signed. An unreadable rejection would
/// count as a failed call, which `failurePolicy: Ignore` admits.
fn status(mut status: serde_json::Value) -> Result<Status, serde_json::Error> {
    drop_nulls(&mut status);
    for (pointer, most) in
        [("/code", i64::from(u16::MAX)), ("/details/retryAfterSeconds", i64::from(u32::MAX))]
    {
        if let Some(place) = status.pointer_mut(pointer)
            && let Some(number) = place.as_i64()
        {
            *place = serde_json::Value::from(number.clamp(0, most));
        }
    }
    serde_json::from_value(status)
}

fn drop_nulls(value: &mut serde_json::Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, field| !field.is_null());
        fields.values_mut().for_each(drop_nulls);
    } else if let Some(items) = value.as_array_mut() {
        items.retain(|item| !item.is_null());
        items.iter_mut().for_each(drop_nulls);
    }
}

/// Decodes a response that only Go accepts: with duplicate keys, a lone surrogate, or invalid UTF-8.
fn lenient(body: &[u8]) -> Option<ReviewResponse> {
    let (value, _) = apimachinery::codec::json::parse(String::from_utf8_lossy(body).as_bytes()).ok()?;
    serde_json::from_str(&value.to_string()).ok()
}

/// Decodes and validates the response to the request `uid`.
///
/// # Errors
/// An invalid response, in upstream's wording.
pub fn read(version: Version, mutating: bool, uid: &str, body: &[u8]) -> Result<AdmissionResponse, Error> {
    let content = |why: String| Error::Content(why);
    let syntax = |why: &dyn std::fmt::Display| {
        Error::Syntax(format!("couldn't get version/kind; json parse error: {why}"))
    };
    // A JSON array would be decoded as an empty object.
    if body.trim_ascii_start().first() == Some(&b'[') {
        return Err(syntax(&"json: cannot unmarshal array into Go value of type struct"));
    }
    let review: ReviewResponse =
        serde_json::from_slice(body).or_else(|e| lenient(body).ok_or_else(|| syntax(&e)))?;
    let kind = review.kind.unwrap_or_default();
    let api_version = review.api_version.unwrap_or_default();
    let other_version = match version {
        Version::V1 => Version::V1beta1,
        Version::V1beta1 => Version::V1,
    };
    if !matches!(&*kind, "" | KIND) {
        return Err(Error::Syntax(format!(
            "no kind {} is registered for version {} in scheme",
            quote(&kind),
            quote(&api_version)
        )));
    }
    if kind == KIND && api_version == other_version.api_version() {
        let name = |version: Version| version.api_version().rsplit('/').next().unwrap_or_default();
        return Err(Error::Syntax(format!(
            "converting ({}.{KIND}) to ({}.{KIND}): unknown conversion",
            name(other_version),
            name(version)
        )));
    }
    let response = review.response.ok_or_else(|| content("webhook response was absent".to_owned()))?;
    let status = response.status.map(status).transpose().map_err(|e| syntax(&e))?;
    let annotations = response.audit_annotations.into_iter().flatten();
    let mut patch = response.patch.unwrap_or_default();
    // Ruby's encoder and the `base64` command insert line breaks.
    if memchr::memchr2(b'\r', b'\n', patch.as_bytes()).is_some() {
        patch.retain(|c| !matches!(c, '\r' | '\n'));
    }
    let patch = STANDARD.decode(patch.as_bytes()).map_err(|e| Error::Syntax(e.to_string()))?;
    let mut patch_type = response.patch_type;
    if version == Version::V1 {
        let given = response.uid.unwrap_or_default();
        if given != uid {
            return Err(content(format!("expected response.uid={}, got {}", quote(uid), quote(&given))));
        }
        if api_version != version.api_version() || kind != KIND {
            let expected = GroupVersionKind::new(GROUP, "v1", KIND);
            let got = match GroupVersionKind::parse(&api_version, &kind) {
                Ok(got) if got.version.is_empty() => format!("/, Kind={kind}"),
                Ok(got) if got.group.is_empty() => format!("/{}, Kind={kind}", got.version),
                Ok(got) => got.to_string(),
                Err(_) => format!("{api_version}, Kind={kind}"),
            };
            return Err(content(format!("expected webhook response of {expected}, got {got}")));
        }
        let wrong = match (mutating, patch.is_empty(), &patch_type) {
            (true, false, None) => Some("webhook returned response.patch but not response.patchType"),
            (true, true, Some(_)) => Some("webhook returned response.patchType but not response.patch"),
            (true, false, Some(kind)) if kind.is_empty() => {
                Some("webhook returned invalid response.patchType of \"\"")
            }
            (false, false, _) => Some("validating webhook may not return response.patch"),
            (false, true, Some(_)) => Some("validating webhook may not return response.patchType"),
            _ => None,
        };
        if let Some(wrong) = wrong {
            return Err(content(wrong.to_owned()));
        }
    } else {
        // The patch type of an older review version is ignored.
        patch_type = Some("JSONPatch".to_owned());
    }
    Ok(AdmissionResponse {
        allowed: response.allowed.unwrap_or(false),
        patch: if mutating { patch } else { Vec::new() },
        patch_type: patch_type.unwrap_or_default(),
        status,
        warnings: response.warnings.into_iter().flatten().flatten().collect(),
        audit_annotations: annotations.map(|(key, text)| (key, text.unwrap_or_default())).collect_map(),
    })
}

/// The error that is returned to the client (upstream's `ToStatusErr`).
pub fn refusal(webhook: &str, status: Option<Status>) -> Status {
    let mut status = status.unwrap_or_else(|| Status::failure(0, "", ""));
    let by = format!("admission webhook {} denied the request", quote(webhook));
    // A rejection needs a valid HTTP error code.
    status.code = match status.code {
        0..400 => 400,
        1000.. => 500,
        code => code,
    };
    if matches!(&*status.status, "" | "Success") {
        status.status = "Failure".into();
    }
    (status.kind, status.api_version) = ("Status".into(), "v1".into());
    status.message = match (&*status.message, &*status.reason) {
        ("", "") => format!("{by} without explanation"),
        ("", reason) => format!("{by}: {reason}"),
        (message, _) => format!("{by}: {message}"),
    };
    status
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn questions() {
        let kind = GroupVersionKind::new("autoscaling", "v2", "HorizontalPodAutoscaler");
        let old_kind = GroupVersionKind::new("autoscaling", "v1", "HorizontalPodAutoscaler");
        let resource = kind.group_version().with_resource("horizontalpodautoscalers");
        let old_resource = old_kind.group_version().with_resource("horizontalpodautoscalers");
        let question = AdmissionRequest {
            uid: "u",
            kind: &kind,
            resource: &resource,
            requested_kind: &old_kind,
            requested_resource: &old_resource,
            subresource: "status",
            name: "h",
            namespace: "ns",
            operation: Operation::Update,
            user: &json!({"username": "jane"}),
            object: &json!({"a": 1}),
            old: &Value::Null,
            dry_run: true,
            options: &json!({"kind": "UpdateOptions"}),
        };
        let written: Value = serde_json::from_slice(&write(Version::V1beta1, &question).unwrap()).unwrap();
        assert_eq!(
            written,
            json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1beta1", "request": {
                "uid": "u",
                "kind": {"group": "autoscaling", "version": "v2", "kind": "HorizontalPodAutoscaler"},
                "resource": {"group": "autoscaling", "version": "v2", "resource": "horizontalpodautoscalers"},
                "subResource": "status",
                "requestKind": {"group": "autoscaling", "version": "v1", "kind": "HorizontalPodAutoscaler"},
                "requestResource": {"group": "autoscaling", "version": "v1", "resource": "horizontalpodautoscalers"},
                "requestSubResource": "status",
                "name": "h",
                "namespace": "ns",
                "operation": "UPDATE",
                "userInfo": {"username": "jane"},
                "object": {"a": 1},
                "oldObject": null,
                "dryRun": true,
                "options": {"kind": "UpdateOptions"},
            }})
        );
    }

    #[test]
    fn responses() {
        let check = |version: Version, mutating: bool, body: Value, expect: Result<&str, &str>| {
            let got = read(version, mutating, "u", body.to_string().as_bytes());
            let got = got
                .map(|reply| {
                    format!(
                        "{} {} {}",
                        reply.allowed,
                        reply.patch_type,
                        String::from_utf8_lossy(&reply.patch)
                    )
                })
                .map_err(|e| e.to_string());
            assert_eq!(got, expect.map(str::to_owned).map_err(str::to_owned), "{body}");
        };
        let review = |version: &str, response: Value| json!({"kind": KIND, "apiVersion": version, "response": response});
        let v1 = |response: Value| review("admission.k8s.io/v1", response);
        let beta = |response: Value| review("admission.k8s.io/v1beta1", response);
        use Version::{V1, V1beta1};
        check(V1, true, v1(json!({"uid": "u", "allowed": true})), Ok("true  "));
        check(V1, true, v1(json!({"uid": "u"})), Ok("false  "));
        check(
            V1,
            true,
            v1(json!({"uid": "u", "allowed": true, "patch": "W10=", "patchType": "JSONPatch"})),
            Ok("true JSONPatch []"),
        );
        check(V1beta1, true, beta(json!({"allowed": true, "patch": "W10="})), Ok("true JSONPatch []"));
        check(
            V1beta1,
            false,
            beta(json!({"uid": "other", "allowed": true, "patch": "W10="})),
            Ok("true JSONPatch "),
        );
        check(V1beta1, false, json!({"response": {"allowed": true}}), Ok("true JSONPatch "));
        check(
            V1,
            true,
            v1(Value::Null),
            Err("received invalid webhook response: webhook response was absent"),
        );
        check(V1, true, json!({}), Err("received invalid webhook response: webhook response was absent"));
        check(
            V1,
            true,
            v1(json!({"uid": "x"})),
            Err("received invalid webhook response: expected response.uid=\"u\", got \"x\""),
        );
        check(
            V1,
            true,
            json!({"response": {"uid": "u"}}),
            Err(
                "received invalid webhook response: expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got /, Kind=",
            ),
        );
        check(
            V1,
            true,
            beta(json!({"uid": "u"})),
            Err(
                "failed to call webhook: converting (v1beta1.AdmissionReview) to (v1.AdmissionReview): unknown conversion",
            ),
        );
        check(
            V1,
            true,
            json!({"kind": "Pod", "apiVersion": "v1"}),
            Err("failed to call webhook: no kind \"Pod\" is registered for version \"v1\" in scheme"),
        );
        for (mutating, response, why) in [
            (true, json!({"patch": "W10="}), "webhook returned response.patch but not response.patchType"),
            (
                true,
                json!({"patchType": "JSONPatch"}),
                "webhook returned response.patchType but not response.patch",
            ),
            (
                true,
                json!({"patch": "W10=", "patchType": ""}),
                "webhook returned invalid response.patchType of \"\"",
            ),
            (false, json!({"patch": "W10="}), "validating webhook may not return response.patch"),
            (
                false,
                json!({"patchType": "JSONPatch"}),
                "validating webhook may not return response.patchType",
            ),
        ] {
            let mut response = response;
            response["uid"] = json!("u");
            check(V1, mutating, v1(response), Err(&format!("received invalid webhook response: {why}")));
        }
        for garbage in
            ["", "[", "7", "[]", r#"{"response":7}"#, r#"{"response":{"uid":"u","status":{"code":"x"}}}"#]
        {
            assert!(matches!(read(V1, true, "u", garbage.as_bytes()), Err(Error::Syntax(_))), "{garbage}");
        }
    }

    #[test]
    fn a_refusal_that_go_reads_is_a_refusal() {
        for (more, code) in [
            (r#""status":{"code":429,"details":{"retryAfterSeconds":-1}}"#, 429),
            (r#""status":{"code":-1}"#, 400),
            (r#""status":{"code":70000}"#, 500),
            (r#""status":{"code":403,"message":null,"metadata":null,"details":{"causes":[null]}}"#, 403),
            (r#""status":null,"warnings":[null],"auditAnnotations":{"a":null}"#, 400),
        ] {
            let body = format!(r#"{{"response":{{"allowed":false,{more}}}}}"#);
            let review = read(Version::V1beta1, false, "u", body.as_bytes()).unwrap();
            assert!(!review.allowed, "{more}");
            let refused = refusal("w", review.status);
            assert_eq!((refused.code, refused.retry_after_seconds()), (code, None), "{more}");
        }
    }

    #[test]
    fn what_other_languages_write() {
        let review = |fields: &[u8]| {
            let body = [br#"{"response":{"#.as_slice(), fields, b"}}".as_slice()].concat();
            read(Version::V1beta1, true, "u", &body).unwrap()
        };
        assert_eq!(review(br#""patch":"W1\r\n0=\n""#).patch, b"[]");
        assert!(!review(br#""allowed":true,"allowed":false"#).allowed);
        assert_eq!(review(br#""status":{"message":"a\ud83d"}"#).status.unwrap().message, "a\u{fffd}");
        assert_eq!(review(b"\"status\":{\"message\":\"\xe9\"}").status.unwrap().message, "\u{fffd}");
    }

    #[test]
    fn refusals() {
        let status = |value: Value| tree::from_value::<Status>(value).unwrap();
        let check = |given: Option<Status>, code: u16, message: &str| {
            let got = refusal("w", given);
            assert_eq!((got.code, &*got.message, &*got.status), (code, message, "Failure"));
        };
        check(None, 400, "admission webhook \"w\" denied the request without explanation");
        check(
            Some(status(json!({"code": 200, "status": "Success"}))),
            400,
            "admission webhook \"w\" denied the request without explanation",
        );
        check(
            Some(status(json!({"message": "no", "code": 418}))),
            418,
            "admission webhook \"w\" denied the request: no",
        );
        check(
            Some(status(json!({"reason": "NotFound"}))),
            400,
            "admission webhook \"w\" denied the request: NotFound",
        );
        check(
            Some(status(json!({"code": 60000}))),
            500,
            "admission webhook \"w\" denied the request without explanation",
        );
    }
}
