//! Moves the fields of client-side apply to a server-side manager, as client-go's `csaupgrade` does.

use apimachinery::managed_fields::FieldSet;
use tree::Value;

use crate::object::{ValueExt as _, parse_json, to_json};
use crate::{Result, error, last_applied};

/// The managers that own the last-applied annotation by this operation, `Apply` or `Update`.
pub fn annotation_owners(entries: &[Value], operation: &str) -> Vec<String> {
    let field = format!("f:{}", last_applied::ANNOTATION);
    let owns = |entry: &&Value| {
        entry["operation"].text() == operation
            && entry["fieldsV1"]["f:metadata"]["f:annotations"][&field].is_object()
    };
    entries.iter().filter(owns).map(|entry| entry["manager"].text().to_owned()).collect()
}

/// The `managedFields` in which `new_manager` has applied what `old_managers` had updated.
pub fn migrate(entries: &[Value], old_managers: &[String], new_manager: &str) -> Result<Vec<Value>> {
    let is = |entry: &Value, manager: &str, operation: &str| {
        entry["manager"].text() == manager
            && entry["operation"].text() == operation
            && entry["subresource"].text().is_empty()
    };
    let mut entries = entries.to_vec();
    for old_manager in old_managers {
        let is_old = |entry: &Value| is(entry, old_manager, "Update");
        let applied = entries.iter().position(|entry| is(entry, new_manager, "Apply"));
        let Some(target) = applied.or_else(|| entries.iter().position(is_old)) else { continue };
        entries[target]["manager"] = new_manager.into();
        entries[target]["operation"] = "Apply".into();
        // Field paths of another API version cannot be merged, and are dropped.
        let version = &entries[target]["apiVersion"];
        if let Some(old) = entries.iter().find(|entry| is_old(entry) && entry["apiVersion"] == *version) {
            let union = fields_of(&entries[target])?.union(fields_of(old)?);
            entries[target]["fieldsV1"] = parse_json(union.to_json().as_bytes())?;
        }
        entries.retain(|entry| !is_old(entry));
    }
    Ok(entries)
}

fn fields_of(entry: &Value) -> Result<FieldSet> {
    FieldSet::from_json(&to_json(&entry["fieldsV1"])).ok_or_else(|| {
        error!("failed to convert fields to set: invalid fieldsV1 of manager {}", entry["manager"])
    })
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn the_new_manager_gets_the_old_manager_s_fields() {
        let entry = |manager: &str, operation: &str, data: Value| json!({"manager": manager, "operation": operation, "apiVersion": "v1", "fieldsV1": {"f:data": data}});
        let old = entry("old", "Update", json!({".": {}, "f:a": {}}));
        let new = entry("new", "Apply", json!({"f:b": {}}));
        let other = entry("other", "Update", json!({"f:c": {}}));
        for (before, after) in [
            (
                vec![new.clone(), old.clone(), other.clone()],
                vec![entry("new", "Apply", json!({".": {}, "f:a": {}, "f:b": {}})), other.clone()],
            ),
            (vec![old], vec![entry("new", "Apply", json!({".": {}, "f:a": {}}))]),
            (vec![new.clone(), other.clone()], vec![new, other]),
        ] {
            assert_eq!(migrate(&before, &["old".to_owned()], "new").unwrap(), after);
        }
    }
}
