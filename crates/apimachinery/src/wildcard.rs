//! Wildcard patterns, in which a trailing `*` matches any suffix.

/// Whether the pattern equals the text, or is a prefix of it followed by `*`. Any other `*` is literal.
pub fn covers(pattern: &str, text: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == text, |beginning| text.starts_with(beginning))
}
