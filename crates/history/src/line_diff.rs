//! The unified diff of two texts.
//!
//! `similar::TextDiff` chooses among six algorithms at run time, and would put each into the program several times.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use similar::DiffTag;
use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::udiff::UnifiedHunkHeader;

/// After this, a diff is still correct, but may be longer than needed.
const TIMEOUT: Duration = Duration::from_millis(200);
const USUAL_CONTEXT_LINES: usize = 3;

/// The unified diff of two texts, as hunks without file headers.
pub fn diff_lines(before: &str, after: &str) -> String {
    diff_lines_with_context(before, after, USUAL_CONTEXT_LINES)
}

/// As [`diff_lines`], with so many unchanged lines around each change.
pub fn diff_lines_with_context(before: &str, after: &str, context_lines: usize) -> String {
    let [old, new] = [before, after].map(|text| Vec::from_iter(text.split_inclusive('\n')));
    let mut changes = Compact::new(Replace::new(Capture::new()), &old, &new);
    #[expect(clippy::disallowed_methods, reason = "the library reads the same clock")]
    let deadline = Instant::now() + TIMEOUT;
    let Ok(()) = myers::diff_deadline(&mut changes, &old, 0..old.len(), &new, 0..new.len(), Some(deadline));

    let mut out = String::new();
    for hunk in similar::group_diff_ops(changes.into_inner().into_inner().into_ops(), context_lines) {
        let _ = writeln!(out, "{}", UnifiedHunkHeader::new(&hunk));
        for change in &hunk {
            let (tag, old_range, new_range) = change.as_tag_tuple();
            if tag == DiffTag::Equal {
                push_lines(&mut out, ' ', &old[old_range]);
            } else {
                push_lines(&mut out, '-', &old[old_range]);
                push_lines(&mut out, '+', &new[new_range]);
            }
        }
    }
    out
}

fn push_lines(out: &mut String, mark: char, lines: &[&str]) {
    for line in lines {
        out.push(mark);
        out.push_str(line);
        if !line.ends_with('\n') {
            out.push_str("\n\\ No newline at end of file\n");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diffs_have_the_unified_format() {
        let cases = [
            ("a\n", "a\n", ""),
            ("", "", ""),
            ("", "a\nb\n", "@@ -0,0 +1,2 @@\n+a\n+b\n"),
            ("a\n", "", "@@ -1 +0,0 @@\n-a\n"),
            ("a\n", "a", "@@ -1 +1 @@\n-a\n+a\n\\ No newline at end of file\n"),
            (
                "a\nb\nc\nd\ne\nf\n",
                "A\nb\nc\nd\ne\nf\ng\n",
                "@@ -1,2 +1,2 @@\n-a\n+A\n b\n@@ -6 +6,2 @@\n f\n+g\n",
            ),
        ];
        for (before, after, expected) in cases {
            assert_eq!(diff_lines_with_context(before, after, 1), expected);
        }
    }
}
