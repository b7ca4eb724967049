//! `--overrides` and `--override-type`, which patch a generated object before it is created.

use apimachinery::patch::{json, merge, strategic_merge};
use go_compat::quote;
use tree::Value;

use crate::cli::{Args, Flag};
use crate::object::{ValueExt as _, parse_json};
use crate::{Result, error, fail, typed};

pub const FLAGS: &[Flag] = &[
    Flag::string("overrides", "A patch, in JSON, for the generated object"),
    Flag::string("override-type", "The type of that patch: json, merge or strategic").default("merge"),
];

/// Returns the patched object, without fields that its kind does not have.
pub fn apply(args: &Args, object: Value) -> Result<Value> {
    match args.string("overrides") {
        "" => Ok(object),
        patch => apply_patch(&object, patch.as_bytes(), args.string("override-type")),
    }
}

fn apply_patch(object: &Value, patch: &[u8], patch_type: &str) -> Result<Value> {
    let original = typed::normalize(object)?;
    let patched = match patch_type {
        "json" => json::Patch::parse(patch).and_then(|patch| patch.apply(original)),
        "merge" | "" => merge::apply(original, parse_json(patch).map_err(|_| error!("Invalid JSON Patch"))?),
        "strategic" => {
            let patch = parse_json(patch).map_err(|_| error!("invalid JSON document"))?;
            strategic_merge::apply(api::schema(), require_builtin(object)?, original, patch)
        }
        other => fail!("invalid override type: {other}"),
    };
    let patched = patched.map_err(|error| error!("{error}"))?;
    require_builtin(&patched)?;
    typed::normalize(&patched)
}

/// Fails for a kind that upstream has no Go struct for.
pub fn require_builtin(object: &Value) -> Result<apimachinery::schema::TypeId> {
    typed::type_of(object).ok_or_else(|| {
        error!(
            "no kind {} is registered for version {} in scheme \"pkg/scheme/scheme.go:28\"",
            quote(object.kind()),
            quote(object["apiVersion"].text())
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_treats_lists_in_its_own_way() {
        let pod = tree::json!({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [{"name": "a"}]}});
        let second = r#"{"spec": {"containers": [{"name": "b", "unknown": 1}]}}"#;
        for (patch_type, patch, expected) in [
            ("merge", second, "b"),
            ("strategic", second, "b a"),
            ("json", r#"[{"op": "add", "path": "/spec/containers/-", "value": {"name": "b"}}]"#, "a b"),
            ("merge", "{", "Invalid JSON Patch"),
            ("yaml", "{}", "invalid override type: yaml"),
        ] {
            let names = apply_patch(&pod, patch.as_bytes(), patch_type).map(|pod| {
                let containers = pod["spec"]["containers"].items();
                assert!(containers.iter().all(|container| container["unknown"].is_null()));
                containers.iter().map(|container| container["name"].text()).collect::<Vec<_>>().join(" ")
            });
            assert_eq!(names.unwrap_or_else(|error| error.to_string()), expected);
        }
    }
}
