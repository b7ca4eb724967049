//! Reads every document of a file that Corten takes from its user: manifests and configuration.

use super::cursor::ends_word;
use super::document::{self, Document, Options, Scalars};
use super::with_last_break;
use crate::codec::Error;

/// The documents that are not empty. Errors name the line and column in the file.
///
/// Unlike upstream, this refuses text after a document's value. It is usually a part with too little indentation,
/// or an object without `---` before it, and would be left out unnoticed.
pub fn documents(text: &str, scalars: Scalars) -> Result<Vec<Document>, Error> {
    let mut documents = Vec::new();
    // go-yaml v3 adds no line break to a `|` scalar at the end.
    let text = if scalars == Scalars::Styled { text.into() } else { with_last_break(text) };
    for (lines_before, text) in split(&text) {
        let options = Options { lines_before, is_file: true, scalars, is_whole: true };
        documents.extend(Some(document::read(text, options)?).filter(|document| !document.value.is_null()));
    }
    Ok(documents)
}

/// The text of each document, with the number of lines before it. YAML allows neither `---` nor `...` at the
/// start of a line within a document.
fn split(text: &str) -> Vec<(usize, &str)> {
    let mut documents = Vec::new();
    let (mut start, mut lines_before, mut end, mut has_directive) = (0, 0, 0, false);
    for (index, line) in text.split_inclusive('\n').enumerate() {
        let line_start = end;
        end += line.len();
        // Files that were joined have byte order marks in the middle.
        let line = line.trim_start_matches('\u{feff}');
        let is_marker = |marker| line.strip_prefix(marker).is_some_and(ends_word);
        // As for kubectl, a comment after it needs no space.
        let is_separator = line
            .strip_prefix("---")
            .map(str::trim)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('#'));
        if (is_separator || is_marker("---")) && std::mem::take(&mut has_directive) {
            // The directives belong to the document that starts here.
        } else if is_separator || is_marker("...") {
            documents.push((lines_before, &text[start..if is_separator { line_start } else { end }]));
            (start, lines_before) = (end, index + 1);
        } else if is_marker("---")
            || (!has_directive && (line.starts_with("%YAML ") || line.starts_with("%TAG ")))
        {
            documents.push((lines_before, &text[start..line_start]));
            (start, lines_before, has_directive) = (line_start, index, line.starts_with('%'));
        }
    }
    documents.push((lines_before, &text[start..]));
    documents
}
