//! Decodes, defaults and validates the files of a static manifest directory, by the rules of upstream's
//! `plugin/{webhook,policy}/manifest/loader`. Pure.
//!
//! Static objects must work without the store. So they cannot name a Service, parameters or a stored policy.

use std::collections::BTreeMap;

use apimachinery::{
    codec::{normal_form, text, yaml},
    field::{self, ErrorList, Path},
};
use kinds::admissionregistration::STATIC_SUFFIX;
use tree::Value;

use crate::admission::{policy, webhook};
use crate::meta;

const GROUP: &str = "admissionregistration.k8s.io";
const API_VERSION: &str = "admissionregistration.k8s.io/v1";

pub(super) struct ManifestFile {
    pub path: String,
    pub bytes: Vec<u8>,
}

/// The objects so far, each with its file, by kind and name.
type LoadedObjects<'a> = BTreeMap<(&'static str, String), (&'a str, Value)>;

/// The kinds that a plugin's directory may have.
fn kinds_of(plugin: &str) -> &'static [&'static str] {
    match plugin {
        webhook::MUTATING => &["MutatingWebhookConfiguration"],
        webhook::VALIDATING => &["ValidatingWebhookConfiguration"],
        policy::mutating::NAME => &["MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding"],
        _ => &["ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"],
    }
}

/// The objects in a plugin's files, with defaults, ordered by kind and name.
///
/// # Errors
/// The first error, with its file.
pub(super) fn objects(plugin: &str, files: &[ManifestFile]) -> Result<Vec<Value>, String> {
    let mut loaded = LoadedObjects::new();
    for file in files {
        load_file(kinds_of(plugin), file, &mut loaded).map_err(|why| format!("{}: {why}", file.path))?;
    }
    for ((kind, name), (path, binding)) in &loaded {
        if let Some(policy_kind) = kind.strip_suffix("Binding")
            && let Some(policy) = binding["spec"]["policyName"].as_str()
            && !loaded.contains_key(&(policy_kind, policy.to_owned()))
        {
            return Err(format!(
                "{path}: binding {name:?} references policy {policy:?}, which does not exist in the manifest directory"
            ));
        }
    }
    Ok(loaded.into_values().map(|(_, object)| object).collect())
}

fn load_file<'a>(
    kinds: &[&'static str],
    file: &'a ManifestFile,
    loaded: &mut LoadedObjects<'a>,
) -> Result<(), String> {
    let text = text::decode(&file.bytes).map_err(|error| format!("{error}; save the file as UTF-8"))?;
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    for document in yaml::documents(&text, yaml::Scalars::Resolved).map_err(|error| error.to_string())? {
        // Two objects without `---` between them would otherwise load as the second alone.
        if let Some(duplicates) = document.duplicates {
            return Err(duplicates);
        }
        let mut pending = vec![document.value];
        while let Some(object) = pending.pop() {
            if let Some(items) = list_items(&object)? {
                pending.extend(items.into_iter().rev());
                continue;
            }
            let (kind, object) = decode(kinds, object)?;
            let name = meta::name(&object).to_owned();
            validate(kind, &object).map_err(|why| format!("{kind} {name:?}: {why}"))?;
            if let Some((other, _)) = loaded.insert((kind, name.clone()), (&file.path, object)) {
                return Err(format!("duplicate name {name:?}: {other} has such a {kind} too"));
            }
        }
    }
    Ok(())
}

/// The items, if the object is a list. Those of a typed list need not state their kind.
fn list_items(object: &Value) -> Result<Option<Vec<Value>>, String> {
    let Some(item_kind) = object["kind"].as_str().and_then(|kind| kind.strip_suffix("List")) else {
        return Ok(None);
    };
    let is_known = |field: &str| matches!(field, "apiVersion" | "kind" | "metadata" | "items");
    if let Some((unknown, _)) = object.as_object().into_iter().flatten().find(|(field, _)| !is_known(field)) {
        return Err(format!("strict decoding error: unknown field {:?}", unknown.as_str()));
    }
    let mut items: Vec<Value> = match &object["items"] {
        Value::Null => Vec::new(),
        Value::Array(items) => items.iter().cloned().collect(),
        _ => return Err("the items of a list must be a sequence".to_owned()),
    };
    for item in items.iter_mut().filter(|item| item.is_object() && !item_kind.is_empty()) {
        for (field, implied) in [("apiVersion", object["apiVersion"].clone()), ("kind", item_kind.into())] {
            if item[field].is_null() {
                item[field] = implied;
            }
        }
    }
    Ok(Some(items))
}

fn decode(kinds: &[&'static str], object: Value) -> Result<(&'static str, Value), String> {
    let [api_version, given] = ["apiVersion", "kind"].map(|field| object[field].as_str().unwrap_or_default());
    let kind = kinds.iter().find(|kind| **kind == given && api_version == API_VERSION);
    let Some((kind, ty)) = kind.and_then(|kind| Some((*kind, api::object_type(GROUP, "v1", kind)?))) else {
        let expected = kinds.join(" or ");
        return Err(format!("found kind {given:?} in {api_version:?}; expected {expected} in {API_VERSION}"));
    };
    let mut decoded = normal_form::conform(api::schema(), ty, object).map_err(|error| error.to_string())?;
    if let Some(why) = decoded.strict_error() {
        return Err(why);
    }
    kinds::defaults::apply(ty, &mut decoded.value);
    Ok((kind, decoded.value))
}

fn validate(kind: &str, object: &Value) -> Result<(), String> {
    let (strategy, mut errors) = (kinds::strategy(GROUP, kind), ErrorList::new());
    kinds::object_meta::validate(
        &object["metadata"],
        false,
        strategy.name,
        &Path::new("metadata"),
        &mut errors,
    );
    (strategy.validate)(object, &mut errors);
    if let Some(why) = field::aggregate(&errors) {
        return Err(why);
    }
    if !meta::name(object).ends_with(STATIC_SUFFIX) {
        return Err(format!("must have a name ending with {STATIC_SUFFIX:?}"));
    }
    if let Some(field) = ["paramKind", "paramRef"].into_iter().find(|field| !object["spec"][*field].is_null())
    {
        return Err(format!("spec.{field} is not supported for static manifests"));
    }
    let mut webhooks = object["webhooks"].as_array().into_iter().flatten();
    match webhooks.find(|webhook| !webhook["clientConfig"]["service"].is_null()) {
        Some(webhook) => Err(format!(
            "webhook {}: clientConfig.service is not supported for static manifests; use clientConfig.url instead",
            webhook["name"]
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    const POLICY: &str = "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: p.static.k8s.io
spec:
  matchConstraints:
    resourceRules:
    - {apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [configmaps]}
  validations:
  - message: né
    expression: |
      has(object.data) &&
      size(object.data) > 0
";
    const BINDING: &str = "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: p.static.k8s.io
spec:
  policyName: p.static.k8s.io
  validationActions: [Deny]
";

    fn load(plugin: &str, contents: &[&[u8]]) -> Result<Vec<Value>, String> {
        let file = |(index, bytes): (usize, &&[u8])| ManifestFile {
            path: format!("{index}.yaml"),
            bytes: bytes.to_vec(),
        };
        objects(plugin, &Vec::from_iter(contents.iter().enumerate().map(file)))
    }

    fn load_policies(bytes: impl AsRef<[u8]>) -> Result<Vec<Value>, String> {
        load(policy::validating::NAME, &[bytes.as_ref()])
    }

    #[test]
    fn every_way_to_save_the_files_gives_the_same_objects() {
        let plain = format!("{POLICY}---\n{BINDING}");
        let expected = load_policies(&plain).unwrap();
        assert_eq!((expected.len(), &expected[0]["spec"]["failurePolicy"]), (2, &json!("Fail")));
        let windows = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
        let list = json!({"apiVersion": "v1", "kind": "List", "items": [expected[1], expected[0]]});
        let untyped = json!({"metadata": expected[0]["metadata"], "spec": expected[0]["spec"]});
        let typed =
            json!({"apiVersion": API_VERSION, "kind": "ValidatingAdmissionPolicyList", "items": [untyped]});
        let variants: [Vec<u8>; 9] = [
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            windows.into(),
            plain.replace('\n', "\r").into(),
            plain.trim_end().into(),
            format!("# Rules\n---\n\u{feff}{BINDING}--- # next\n\n{POLICY}---\n# end\n").into(),
            list.to_string().into(),
            serde_json::to_string_pretty(&list).unwrap().replace("\n  ", "\n\t").into(),
            format!("{typed}\n---\n{BINDING}").into(),
        ];
        for variant in variants {
            assert_eq!(load_policies(&variant).as_ref(), Ok(&expected), "{}", variant.escape_ascii());
        }
        let files = [BINDING.as_bytes(), b"", POLICY.as_bytes()];
        assert_eq!(load(policy::validating::NAME, &files), Ok(expected));
    }

    #[test]
    fn an_error_names_the_file_and_the_cause() {
        for (text, cause) in [
            (POLICY.replace(".static.k8s.io", ""), "\"p\": must have a name ending with \".static.k8s.io\""),
            (POLICY.replace("validations:", "validation:"), "unknown field \"spec.validation\""),
            (POLICY.replace("&&", "&"), "spec.validations[0].expression: Invalid value"),
            (POLICY.replace("io/v1", "io/v1beta1"), "in \"admissionregistration.k8s.io/v1beta1\"; expected"),
            (POLICY.replace("kind: Validating", "kind: Mutating"), "found kind \"MutatingAdmissionPolicy\""),
            (POLICY.replace("  name", "\tname"), "line 4"),
            (POLICY.replace("  name", "  namespace: ns\n  name"), "metadata.namespace: Forbidden"),
            (
                format!("{POLICY}  paramKind: {{apiVersion: v1, kind: Secret}}"),
                "spec.paramKind is not supported",
            ),
            (
                format!("{BINDING}  paramRef: {{name: a, parameterNotFoundAction: Deny}}"),
                "spec.paramRef is not",
            ),
            (format!("{POLICY}{POLICY}"), "key \"apiVersion\" already set"),
            (format!("{POLICY}---\n{POLICY}"), "duplicate name \"p.static.k8s.io\""),
            (BINDING.to_owned(), "references policy \"p.static.k8s.io\", which does not exist"),
            ("{apiVersion: v1, kind: List, item: []}".to_owned(), "unknown field \"item\""),
            ("- a".to_owned(), "found kind \"\""),
        ] {
            let why = load_policies(&text).unwrap_err();
            assert!(why.starts_with("0.yaml: ") && why.contains(cause), "{text}: {why}");
        }
        let latin1 = Vec::from_iter(POLICY.chars().map(|letter| letter as u8));
        assert_eq!(
            load_policies(latin1).unwrap_err(),
            "0.yaml: line 10 is not UTF-8; save the file as UTF-8"
        );
        let by_service = json!({"apiVersion": API_VERSION, "kind": "MutatingWebhookConfiguration",
            "metadata": {"name": "w.static.k8s.io"}, "webhooks": [{"name": "w.example.com", "sideEffects": "None",
                "admissionReviewVersions": ["v1"], "clientConfig": {"service": {"namespace": "n", "name": "s"}}}]});
        let why = load(webhook::MUTATING, &[by_service.to_string().as_bytes()]).unwrap_err();
        assert!(why.contains("webhook \"w.example.com\": clientConfig.service is not supported"), "{why}");
    }

    /// A damaged file is rejected by name, or else its objects are valid enough to be loaded again.
    #[test]
    fn damaged_files() {
        let mut seed = 0x2545_f491_4f6c_dd1d_u64;
        let mut below = |limit: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) as usize % limit
        };
        for _ in 0..2000 {
            let mut bytes = format!("{POLICY}---\n{BINDING}").into_bytes();
            let (at, noise) = (below(bytes.len()), b"\n\t -:[]{}#&*'\"\0\xffx");
            bytes.splice(at..bytes.len().min(at + below(12)), [noise[below(noise.len())]]);
            match load_policies(&bytes) {
                Ok(objects) => {
                    let list = json!({"apiVersion": "v1", "kind": "List", "items": tree::List::from(objects.clone())});
                    assert_eq!(load_policies(list.to_string()), Ok(objects));
                }
                Err(why) => assert!(why.starts_with("0.yaml: "), "{why}"),
            }
        }
    }
}
