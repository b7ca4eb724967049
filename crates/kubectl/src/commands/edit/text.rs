//! The text in the editor: its header of comments, and whether the user changed more than comments.

use crate::query::documents;

/// Why the editor opens again.
pub struct Problem {
    pub summary: String,
    pub causes: Vec<String>,
}

pub fn header(introduction: &str, problems: &[Problem]) -> String {
    let mut text = format!("{introduction}#\n");
    let mut comment =
        |line: String| text += &format!("# {}\n", line.trim_end_matches('\n').replace('\n', "\n# "));
    for Problem { summary, causes } in problems {
        comment(format!("{summary}{}", if causes.is_empty() { "" } else { ":" }));
        causes.iter().for_each(|cause| comment(format!("* {cause}")));
        comment(String::new());
    }
    text.replace("# \n", "#\n")
}

/// Removes the comments at the start. Later ones may be the user's, or lines of a script in a block of text.
pub fn without_header(text: &[u8]) -> &[u8] {
    let header = lines(text).take_while(|line| line.starts_with(b"#"));
    &text[header.map(<[u8]>::len).sum()..]
}

pub fn is_blank(text: &[u8]) -> bool {
    lines(text).all(|line| line.trim_ascii().first().is_none_or(|first| *first == b'#'))
}

/// Whether two texts differ at most in comments and layout. Texts that cannot be parsed may differ in the header.
pub fn is_same(before: &[u8], after: &[u8]) -> bool {
    match (documents::parse(before), documents::parse(after)) {
        ((before, None), (after, None)) => before == after,
        _ => without_header(before) == without_header(after),
    }
}

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'\n')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_of_a_problem_is_a_comment() {
        let problem = Problem { summary: "bad".to_owned(), causes: vec!["a: one\ntwo".to_owned()] };
        assert_eq!(header("# Edit.\n", &[problem]), "# Edit.\n#\n# bad:\n# * a: one\n# two\n#\n");
    }

    #[test]
    fn comments_in_the_user_s_text_survive_a_retry() {
        assert_eq!(without_header(b"# old\n#\nscript: |\n  # keep\n"), b"script: |\n  # keep\n");
    }

    #[test]
    fn only_data_counts_as_a_change() {
        for (before, after, expected) in [
            ("a: 1\n", "# note\na:   1\n", true),
            ("a: 1\n", "a: 2\n", false),
            ("a: |\n  # x\n", "a: |\n  # y\n", false),
            ("# one\na: [\n", "# two\na: [\n", true),
            ("a: [\n", "a: []\n", false),
        ] {
            assert_eq!(is_same(before.as_bytes(), after.as_bytes()), expected, "{before:?} {after:?}");
        }
    }
}
