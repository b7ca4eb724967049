//! Validation of object metadata, following upstream's `apimachinery/pkg/api/validation`. The rules that also
//! apply to embedded objects are in [`kinds::object_meta`].

use apimachinery::{
    field::{Error, ErrorList, Path},
    schema::Resource,
};
use kinds::{object_meta, strategy::NameRule};
use tree::Value;

use crate::{meta, strategy};

/// Validates metadata, on create and on update.
pub fn validate(resource: &Resource, object: &Value, rule: NameRule, errors: &mut ErrorList) {
    let (metadata, path) = (&object["metadata"], Path::new("metadata"));
    object_meta::validate(metadata, resource.namespaced, rule, &path, errors);
    object_meta::managers(metadata, &path.child("managedFields"), errors);
    if strategy::of(resource).qualified_finalizers {
        object_meta::qualified_finalizers(metadata, &path.child("finalizers"), errors);
    }
}

/// Checks the immutable fields.
pub fn validate_update(new: &Value, old: &Value, errors: &mut ErrorList) {
    let path = Path::new("metadata");
    if meta::is_being_deleted(old) {
        let before = ordered::btree_set(meta::finalizers(old));
        let added: Vec<&str> = meta::finalizers(new).into_iter().filter(|f| !before.contains(f)).collect();
        if !added.is_empty() {
            let shown: Vec<String> = added.iter().map(|f| format!("{f:?}")).collect();
            errors.push(Error::forbidden(
                &path.child("finalizers"),
                format!(
                    "no new finalizers can be added if the object is being deleted, found new finalizers \
                     []string{{{}}}",
                    shown.join(", ")
                ),
            ));
        }
    }
    let (metadata, earlier) = (&new["metadata"], &old["metadata"]);
    for key in
        ["name", "namespace", "uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"]
    {
        let (now, before) = (&metadata[key], &earlier[key]);
        if now != before {
            let shown = if now.is_null() && matches!(key, "name" | "namespace" | "uid") {
                Value::from("")
            } else {
                now.clone()
            };
            errors.push(Error::invalid(&path.child(key), shown, "field is immutable"));
        }
    }
    let generation = |o: &Value| o["metadata"]["generation"].as_i64().unwrap_or(0);
    if generation(new) < generation(old) {
        let field = path.child("generation");
        errors.push(Error::invalid(&field, generation(new), "must not be decremented"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    fn texts(errors: &ErrorList) -> Vec<String> {
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn metadata_of_a_new_object() {
        let check = |metadata: Value, namespaced: bool, expect: &[&str]| {
            let mut errors = ErrorList::new();
            let (group, plural) = if namespaced { ("", "configmaps") } else { ("", "nodes") };
            let resource = api::resource(group, "v1", plural).unwrap();
            validate(resource, &json!({ "metadata": metadata }), kinds::strategy::subdomain, &mut errors);
            assert_eq!(texts(&errors), expect, "{metadata}");
        };
        check(json!({"name": "a", "namespace": "n"}), true, &[]);
        check(json!({"name": "a"}), false, &[]);
        check(json!({}), false, &["metadata.name: Required value: name or generateName is required"]);
        check(json!({"name": "a"}), true, &["metadata.namespace: Required value"]);
        check(
            json!({"name": "a", "namespace": "n"}),
            false,
            &["metadata.namespace: Forbidden: not allowed on this type"],
        );
        check(
            json!({"name": "a", "finalizers": ["x"]}),
            false,
            &[
                r#"metadata.finalizers[0]: Invalid value: "x": name is neither a standard finalizer name nor is it fully qualified"#,
            ],
        );
        check(
            json!({"name": "a", "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "p"}]}),
            false,
            &[r#"metadata.ownerReferences[0].uid: Required value: must not be empty"#],
        );
    }

    #[test]
    fn what_may_not_change() {
        let old = json!({"metadata": {"name": "a", "uid": "1", "generation": 2, "deletionTimestamp": "t"}});
        let mut new = old.clone();
        let mut errors = ErrorList::new();
        validate_update(&new, &old, &mut errors);
        assert!(errors.is_empty());
        new["metadata"]["name"] = json!("b");
        new["metadata"]["finalizers"] = json!(["x/y"]);
        validate_update(&new, &old, &mut errors);
        assert_eq!(
            texts(&errors),
            [
                r#"metadata.finalizers: Forbidden: no new finalizers can be added if the object is being deleted, found new finalizers []string{"x/y"}"#,
                r#"metadata.name: Invalid value: "b": field is immutable"#,
            ]
        );
    }
}
