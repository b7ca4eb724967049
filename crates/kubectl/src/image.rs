//! The syntax of container image references, for commands that check `--image` before they send it.

use std::sync::LazyLock;

use regex::Regex;

static REFERENCE: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let label = "[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?";
    let registry = format!(r"(?:{label}(?:\.{label})*|\[[a-fA-F0-9:]+\])(?::[0-9]+)?");
    let component = "[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*";
    let tag = "[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,127}";
    let digest = "[A-Za-z][A-Za-z0-9]*(?:[-_+.][A-Za-z][A-Za-z0-9]*)*:[0-9a-fA-F]{32,}";
    Regex::new(&format!("^(?:{registry}/)?{component}(?:/{component})*(?::{tag})?(?:@{digest})?$")).ok()
});

/// Whether the text is `[REGISTRY/]PATH[:TAG][@DIGEST]`.
pub fn is_reference(text: &str) -> bool {
    REFERENCE.as_ref().is_some_and(|pattern| pattern.is_match(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_recognized() {
        let digest = format!("a@sha256:{}", "0".repeat(64));
        for valid in ["busybox", "Example.com:5000/a/b__c:v1.2", "[::1]:5000/a", &digest] {
            assert!(is_reference(valid), "{valid}");
        }
        for invalid in ["", "Busybox", "a:", "a b", "a@sha256:00", "a//b"] {
            assert!(!is_reference(invalid), "{invalid}");
        }
    }
}
