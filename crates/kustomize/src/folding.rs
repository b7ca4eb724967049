//! Upstream writes a `>` scalar once more and reads it back, which changes its text.
//!
//! In that style, a line break between two lines that are not indented must be doubled. go-yaml looks at the first
//! line of the text where it should look at the next one.

/// The text of a `>` scalar in upstream's output.
pub fn rewritten(text: &str) -> String {
    let is_special =
        |c: char| (c.is_control() && c != '\n' && c != '\t') || c > '\u{fffd}' || c == '\u{feff}';
    // Such a text is written in double quotes.
    if text.ends_with(' ') || text.contains(" \n") || text.contains(is_special) {
        return text.to_owned();
    }
    let is_indented = |line: &str| line.starts_with([' ', '\t']);
    let added = usize::from(!is_indented(text.trim_start_matches('\n')));
    let (mut result, mut rest) = (String::new(), text);
    while let Some((line, after)) = rest.split_once('\n') {
        let next = after.trim_start_matches('\n');
        let breaks = 1 + after.len() - next.len();
        let breaks = match next {
            _ if line.is_empty() || is_indented(line) => breaks,
            "" if breaks == 1 => 1,
            _ if next.is_empty() || is_indented(next) => breaks + added,
            _ => breaks + added - 1,
        };
        result.extend([line, &if breaks == 0 { " ".to_owned() } else { "\n".repeat(breaks) }]);
        rest = next;
    }
    result + rest
}
