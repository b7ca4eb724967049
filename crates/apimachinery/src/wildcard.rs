//! Patterns in which a `*` at the end stands for any rest.

/// Whether the pattern is the text, or its beginning and a `*`. Any other `*` stands for itself.
pub fn covers(pattern: &str, text: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == text, |beginning| text.starts_with(beginning))
}
