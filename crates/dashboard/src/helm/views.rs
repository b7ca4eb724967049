//! What the page gets of a decoded record. A field of the wrong type reads as empty.

use apimachinery::codec::{documents, yaml};
use tree::{Value, json};

/// In characters, for a cell of the list.
const MAX_CELL: usize = 500;
/// In bytes, for notes, manifests and values.
const MAX_TEXT: usize = 16 << 20;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn bounded<T: AsRef<str>>(what: &str, text: T) -> Result<T, String> {
    match text.as_ref().len() > MAX_TEXT {
        true => Err(format!("{what} take more than {} MiB", MAX_TEXT >> 20)),
        false => Ok(text),
    }
}

/// A row of the list, or of a release's history.
pub fn summary(record: &Value) -> Result<Value, String> {
    let (chart, info) = (&record["chart"]["metadata"], &record["info"]);
    if !info.is_object() {
        return Err("it is not a release".into());
    }
    let cell = |value: &Value| text(value).chars().take(MAX_CELL).collect::<String>();
    Ok(json!({
        "chart": cell(&chart["name"]),
        "chartVersion": cell(&chart["version"]),
        "appVersion": cell(&chart["appVersion"]),
        "updated": cell(&info["last_deployed"]),
        "description": cell(&info["description"]),
    }))
}

/// The summary, and references to the objects. It has no values, and no notes, which often quote them.
pub fn details(record: &Value) -> Result<Value, String> {
    let (objects, error) = documents::parse(manifest(record)?.as_bytes());
    let mut references = Vec::new();
    for document in &objects {
        let list = text(&document["kind"]).ends_with("List").then(|| document["items"].as_array()).flatten();
        let members = list.map_or(std::slice::from_ref(document), |list| list.as_slice());
        references.extend(members.iter().filter(|object| object["kind"].is_string()).map(|object| {
            let metadata = &object["metadata"];
            json!({
                "apiVersion": text(&object["apiVersion"]),
                "kind": text(&object["kind"]),
                "namespace": text(&metadata["namespace"]),
                "name": text(&metadata["name"]),
                "hook": text(&metadata["annotations"]["helm.sh/hook"]),
            })
        }));
    }
    let mut details = summary(record)?;
    details["description"] = bounded("its messages", text(&record["info"]["description"]))?.into();
    details["hasNotes"] = (!text(&record["info"]["notes"]).is_empty()).into();
    details["objects"] = references.into_iter().collect();
    details["hasAllObjects"] = error.is_none().into();
    Ok(details)
}

pub fn notes(record: &Value) -> Result<Value, String> {
    Ok(bounded("its notes", text(&record["info"]["notes"]))?.into())
}

/// As `helm get manifest` and `helm get hooks` print it.
fn manifest(record: &Value) -> Result<String, String> {
    let mut manifest = format!("{}\n", text(&record["manifest"]).trim_end());
    for hook in items(&record["hooks"]) {
        manifest +=
            &format!("---\n# Source: {}\n{}\n", text(&hook["path"]), text(&hook["manifest"]).trim_end());
    }
    bounded("its manifests", manifest)
}

/// As YAML, which is empty for no values.
pub fn values(record: &Value) -> Result<Value, String> {
    let as_yaml = |values: &Value| match values.as_object() {
        Some(map) if !map.is_empty() => bounded("its values", yaml::to_string(values)),
        _ => Ok(String::new()),
    };
    let (supplied, computed) =
        (as_yaml(&record["config"])?, as_yaml(&helm_storage::computed_values(record))?);
    Ok(json!({"supplied": supplied, "computed": computed}))
}

/// What [`diff`] compares.
pub fn texts(record: &Value) -> Result<Value, String> {
    let mut texts = values(record)?;
    texts["manifest"] = manifest(record)?.into();
    Ok(texts)
}

pub fn diff(before: &Value, after: &Value) -> Value {
    let of = |part: &str| history::diff_lines(text(&before[part]), text(&after[part]));
    json!({"supplied": of("supplied"), "computed": of("computed"), "manifest": of("manifest")})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_name_the_objects_and_hold_no_values() {
        let manifest = "---\n# Source: empty\n---\nkind: Secret\nmetadata: {name: a}\nstringData: {key: hunter2}\n\
                        ---\nkind: List\nitems: [{kind: Service, metadata: {name: b}}]";
        let hook = json!({"manifest": "kind: Job\nmetadata: {name: c, annotations: {helm.sh/hook: test}}"});
        let record = json!({"info": {}, "config": {"key": "hunter2"}, "manifest": manifest, "hooks": [hook]});
        let details = details(&record).unwrap();
        let names =
            items(&details["objects"]).map(|it| format!("{}{}", text(&it["name"]), text(&it["hook"])));
        assert_eq!(Vec::from_iter(names), ["a", "b", "ctest"]);
        assert!(details["hasAllObjects"] == true && !details.to_string().contains("hunter2"));
    }

    #[test]
    fn a_record_of_another_shape_gives_empty_fields_or_an_error() {
        assert!(summary(&json!({})).is_err());
        let odd = json!({"info": {"notes": 1}, "chart": [], "config": "a", "manifest": "{", "hooks": [1]});
        assert_eq!(details(&odd).unwrap()["hasAllObjects"], false);
        assert_eq!(values(&odd).unwrap(), json!({"supplied": "", "computed": ""}));
        let huge = json!({"info": {"description": "é".repeat(9000)}, "manifest": "a".repeat(MAX_TEXT + 1)});
        assert_eq!(text(&summary(&huge).unwrap()["description"]).chars().count(), MAX_CELL);
        assert_eq!(details(&huge).unwrap_err(), "its manifests take more than 16 MiB");
    }
}
