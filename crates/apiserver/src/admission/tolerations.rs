//! Comparison and merging of tolerations.

use tree::{List, Value};

/// Removes tolerations that another one includes. Of equal ones, the first is kept.
pub(super) fn merged(all: &[Value]) -> List {
    // Merging is quadratic, and redundant tolerations are harmless, so its size is capped.
    const MAX_TOLERATIONS: usize = 256;
    if all.len() > MAX_TOLERATIONS {
        return all.iter().cloned().collect();
    }
    let mut kept = List::new();
    for (i, toleration) in all.iter().enumerate() {
        let before = kept.iter().any(|other| includes(other, toleration));
        let after = all.iter().skip(i + 1).any(|other| other != toleration && includes(other, toleration));
        if !before && !after {
            kept.push(toleration.clone());
        }
    }
    kept
}

/// Whether `wide` tolerates all that `narrow` does (upstream `pkg/util/tolerations`).
pub(super) fn includes(wide: &Value, narrow: &Value) -> bool {
    let text = |toleration: &'_ Value, field: &str| toleration[field].as_str().unwrap_or_default().to_owned();
    let exists = text(wide, "operator") == "Exists";
    let key = text(wide, "key");
    let effect = text(wide, "effect");
    if wide == narrow {
        return true;
    }
    if text(narrow, "key") != key && !(key.is_empty() && exists)
        || text(narrow, "effect") != effect && !effect.is_empty()
    {
        return false;
    }
    if effect == "NoExecute"
        && let Some(seconds) = wide["tolerationSeconds"].as_i64()
        && narrow["tolerationSeconds"].as_i64().is_none_or(|other| other > seconds)
    {
        return false;
    }
    match &*text(wide, "operator") {
        "" | "Equal" => text(narrow, "operator") == "Equal" && text(narrow, "value") == text(wide, "value"),
        "Exists" => true,
        _ => false,
    }
}
