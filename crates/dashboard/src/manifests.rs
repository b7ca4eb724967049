//! Shows, edits and creates objects as YAML. This is not left to the page, where large integers would lose digits.

use std::collections::HashMap;

use apimachinery::codec::yaml;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::ApiResource;
use http::Method;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tree::{Value, json};

use crate::forward::{Api, escape};
use crate::response::{Error, Response, Result, json};

/// The object without what changes by itself.
fn editable(object: &Value) -> Value {
    let mut object = without_managed_fields(object);
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
        metadata.remove("generation");
    }
    object
}

fn without_managed_fields(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    object
}

/// Unknown fields are errors, not warnings.
fn write_path(path: &str, dry_run: bool) -> String {
    format!("{path}?fieldValidation=Strict{}", if dry_run { "&dryRun=All" } else { "" })
}

/// The objects in a user's text, with Lists flattened.
fn parse(text: &str) -> Result<Vec<Value>> {
    let (documents, syntax_error) = apimachinery::codec::documents::parse(text.as_bytes());
    if let Some(error) = syntax_error {
        return Err(Error::bad_request(error));
    }
    let mut objects = Vec::new();
    for (number, document) in (1..).zip(documents) {
        let items = document["items"].as_array().filter(|_| document["kind"] == "List");
        for object in items.map_or_else(|| vec![document.clone()], |items| items.iter().cloned().collect()) {
            if !object["apiVersion"].is_string()
                || !object["kind"].is_string()
                || !object["metadata"].is_object()
            {
                return Err(Error::bad_request(format!(
                    "document {number} needs apiVersion, kind and metadata"
                )));
            }
            objects.push(object);
        }
    }
    if objects.is_empty() {
        return Err(Error::bad_request("the text contains no object"));
    }
    Ok(objects)
}

/// Plain text under a Secret's `data` is often valid base64 too, and then decodes to bytes that are not text.
/// Values that `earlier` has already are not reported.
fn undecodable_values(object: &Value, earlier: &Value) -> Vec<String> {
    let is_secret = object["apiVersion"] == "v1" && object["kind"] == "Secret";
    let is_text = |value: &Value| {
        let bytes = STANDARD.decode(value.as_str().unwrap_or_default()).unwrap_or_default();
        String::from_utf8(bytes)
            .is_ok_and(|text| text.chars().all(|c| !c.is_control() || c.is_ascii_whitespace()))
    };
    let mut warnings = Vec::new();
    for (key, value) in object["data"].as_object().filter(|_| is_secret).into_iter().flatten() {
        if earlier["data"][key.as_str()] != *value && !is_text(value) {
            warnings.push(format!(
                "data.{key} is read as base64, and decodes to bytes that are not text. If it is plain text, put it \
                 under stringData instead."
            ));
        }
    }
    warnings
}

/// The object comes with its YAML, so that the page has both when the object is deleted.
pub async fn show(api: &Api, path: &str) -> Result<Response> {
    let (object, _) = api.call(Method::GET, path, &Value::Null).await?;
    let object = without_managed_fields(&object);
    let [whole, editable] = [&object, &editable(&object)].map(yaml::to_string);
    Ok(json(&json!({ "object": object, "whole": whole, "editable": editable })))
}

#[derive(Deserialize)]
pub struct Comparison {
    before: Value,
    after: Value,
}

pub fn diff(Comparison { before, after }: &Comparison) -> Response {
    json(&history::diff(before, after))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Edit {
    path: String,
    /// The text that the user started from.
    original: String,
    edited: String,
    dry_run: bool,
}

/// The object to write. A new status is no conflict, but any other change since the user started is.
fn plan_edit(edit: &Edit, live: &Value) -> Result<Value> {
    let [mut object] = <[Value; 1]>::try_from(parse(&edit.edited)?).map_err(|all| {
        Error::bad_request(format!("the text contains {} objects; an edit takes one", all.len()))
    })?;
    if let Ok((_, Some(duplicates))) = yaml::parse(edit.edited.as_bytes()) {
        return Err(Error::bad_request(duplicates));
    }
    if yaml::to_string(&editable(live)) != edit.original {
        let message =
            "The object has changed since you began to edit it. Copy your text, cancel, and edit again.";
        return Err(Error::new(409, "Conflict", message));
    }
    object["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
    // Without a status subresource, an update would delete the status.
    if object.get("status").is_none() && live.get("status").is_some() {
        object["status"] = live["status"].clone();
    }
    Ok(object)
}

pub async fn edit(api: &Api, edit: Edit) -> Result<Response> {
    let mut attempts = 0..5;
    loop {
        let (live, _) = api.call(Method::GET, &edit.path, &Value::Null).await?;
        let object = plan_edit(&edit, &live)?;
        match api.call(Method::PUT, &write_path(&edit.path, edit.dry_run), &object).await {
            Err(error) if error.code == 409 && attempts.next().is_some() => {}
            written => {
                let (written, mut warnings) = written?;
                warnings.extend(undecodable_values(&written, &live));
                let diff = history::diff(&editable(&live), &editable(&written));
                return Ok(json(&json!({ "diff": diff, "warnings": warnings })));
            }
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Create {
    text: String,
    /// For objects that name none.
    namespace: String,
    dry_run: bool,
    /// The names of the objects that earlier attempts have created, by their documents' fingerprints.
    #[serde(default)]
    created: HashMap<String, String>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Outcome {
    object: Value,
    fingerprint: String,
    was_created_earlier: bool,
    warnings: Vec<String>,
    error: Option<String>,
}

fn collection_path(resources: &[ApiResource], object: &Value, default_namespace: &str) -> Result<String> {
    let [api_version, kind] = ["apiVersion", "kind"].map(|field| object[field].as_str().unwrap_or_default());
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let resource = (resources.iter())
        .find(|resource| {
            resource.kind == kind && resource.gvr.group == group && resource.gvr.version == version
        })
        .ok_or_else(|| Error::bad_request(format!("the cluster has no kind {kind} in {api_version}")))?;
    let mut path = format!("/{}/{api_version}", if group.is_empty() { "api" } else { "apis" });
    if resource.namespaced {
        let namespace = object["metadata"]["namespace"].as_str().filter(|name| !name.is_empty());
        let namespace = namespace.unwrap_or(default_namespace);
        if namespace.is_empty() || namespace.contains('/') {
            return Err(Error::bad_request(format!("{namespace:?} is not a namespace's name")));
        }
        path += &format!("/namespaces/{}", escape(namespace));
    }
    Ok(format!("{path}/{}", resource.gvr.resource))
}

/// Identifies a document across attempts, wherever it is in the text and however it is formatted.
#[derive(Default)]
struct Fingerprints {
    /// Equal documents with a `generateName` are different objects.
    occurrences: HashMap<String, usize>,
}

impl Fingerprints {
    fn next(&mut self, collection: &str, object: &Value) -> String {
        let hash =
            STANDARD.encode(digest(&SHA256, format!("{collection} {}", yaml::to_string(object)).as_bytes()));
        let count = self.occurrences.entry(hash.clone()).or_default();
        *count += 1;
        format!("{hash} {count}")
    }
}

/// Creates the objects in order. As with kubectl, one that fails does not stop the others.
pub async fn create(api: &Api, create: Create) -> Result<Response> {
    let objects = parse(&create.text)?;
    let resources = api.client.discover().await?;
    let (mut outcomes, mut fingerprints) = (Vec::new(), Fingerprints::default());
    for object in objects {
        let outcome = async {
            let path = collection_path(&resources, &object, &create.namespace)?;
            create_one(api, &create, &path, &object, fingerprints.next(&path, &object)).await
        };
        outcomes.push(outcome.await.unwrap_or_else(|error| Outcome {
            object: reference(&object),
            error: Some(error.message),
            ..Outcome::default()
        }));
    }
    Ok(json(&outcomes))
}

async fn create_one(
    api: &Api,
    create: &Create,
    collection: &str,
    object: &Value,
    fingerprint: String,
) -> Result<Outcome> {
    if let Some(name) = create.created.get(&fingerprint) {
        // A user who may create an object need not be allowed to read it.
        let found = api.call(Method::GET, &format!("{collection}/{}", escape(name)), &Value::Null).await;
        if !found.as_ref().is_err_and(|error| error.code == 404) {
            let mut object = reference(found.as_ref().map_or(object, |(found, _)| found));
            object["name"] = json!(name.as_str());
            return Ok(Outcome { object, fingerprint, was_created_earlier: true, ..Outcome::default() });
        }
    }
    let (created, mut warnings) =
        api.call(Method::POST, &write_path(collection, create.dry_run), object).await?;
    warnings.extend(undecodable_values(&created, &Value::Null));
    Ok(Outcome { object: reference(&created), fingerprint, warnings, ..Outcome::default() })
}

fn reference(object: &Value) -> Value {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    json!({
        "apiVersion": text(&object["apiVersion"]), "kind": text(&object["kind"]),
        "namespace": text(&object["metadata"]["namespace"]), "name": text(&object["metadata"]["name"]),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: a\n";

    fn live(version: &str, size: u64) -> Value {
        json!({
            "apiVersion": "example.com/v1", "kind": "Widget", "spec": { "size": size }, "status": { "seen": version },
            "metadata": { "name": "a", "resourceVersion": version, "managedFields": [{ "manager": version }] },
        })
    }

    fn edit_of(object: &Value, from: &str, to: &str) -> Edit {
        let original = yaml::to_string(&editable(object));
        Edit { path: String::new(), edited: original.replace(from, to), original, dry_run: false }
    }

    #[test]
    fn an_edit_survives_a_new_status_and_keeps_large_integers() {
        let edit = edit_of(&live("1", 1), "size: 1", "size: 9007199254740993");
        let object = plan_edit(&edit, &live("2", 1)).unwrap();
        assert_eq!(object["spec"]["size"].as_u64(), Some(9_007_199_254_740_993));
        assert!(object["metadata"]["resourceVersion"] == "2" && object["status"]["seen"] == "2");
    }

    #[test]
    fn a_bad_edit_says_what_is_wrong() {
        for (replacement, live_size, expected) in [
            ("size: 2".to_owned(), 3, "has changed since"),
            ("size: [".to_owned(), 1, "line"),
            ("size: 2\n  size: 3".to_owned(), 1, "already set"),
            (format!("size: 2\n---\n{MAP}"), 1, "contains 2 objects"),
        ] {
            let error = plan_edit(&edit_of(&live("1", 1), "size: 1", &replacement), &live("2", live_size));
            let message = error.unwrap_err().message;
            assert!(message.contains(expected), "{replacement}: {message}");
        }
    }

    #[test]
    fn text_is_read_as_editors_save_it() {
        let list = r#"{"kind":"List","items":[{"apiVersion":"v1","kind":"Pod","metadata":{}}]}"#;
        for (text, expected) in [
            (format!("\u{feff}---\n{MAP}---\n# only a comment\n---\n{MAP}").replace('\n', "\r\n"), Ok(2)),
            (list.to_owned(), Ok(1)),
            (
                format!("{MAP}---\njust text"),
                Err("document 2 needs apiVersion, kind and metadata".to_owned()),
            ),
            ("# nothing".to_owned(), Err("the text contains no object".to_owned())),
        ] {
            assert_eq!(parse(&text).map(|all| all.len()).map_err(|error| error.message), expected, "{text}");
        }
    }
}
