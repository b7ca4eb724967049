//! The house rule for wording: source files, help texts and docs use the field's terms.

use std::collections::HashMap;

use anyhow::{Context, Result};

use crate::run::{command, output, root};

/// The refused words with their inflections, and what to write instead.
const REFUSED: &[(&[&str], &str)] = &[
    (&["mend", "mends", "mended", "mending"], "fix"),
    (&["processor", "processors"], "CPU"),
    (&["not built"], "not supported"),
    (&["stranger", "strangers"], "unauthenticated client"),
    (&["deed", "deeds"], "action"),
    (&["somebody", "whoever"], "the caller, the client or the user"),
    (&["believe", "believes", "believed", "believing"], "trust or verify"),
];

/// Data that is not our prose: recorded from upstream, generated, or this list.
const EXEMPT: &[&str] = &[
    ":!xtask/src/house/words.rs",
    ":!THIRD-PARTY.md",
    ":!fuzz/corpus",
    ":!crates/api/tables",
    ":!*.jsonl",
    ":!crates/dashboard/web/vendor",
];

/// Names that other projects chose. They are removed before words are counted.
const FOREIGN_NAMES: [&str; 3] = ["running_processor_seconds", "tracing.processor.v1", "stream_processors"];

/// One message for each use of a refused word in the repository's text files.
pub fn violations() -> Result<Vec<String>> {
    // git finds the few files that can hold one; reading every word of all files would take seconds.
    let mut search = command("git", &["grep", "--untracked", "-I", "-i", "-l", "-F"]);
    for form in REFUSED.iter().flat_map(|(forms, _)| *forms) {
        search.args(["-e", form.rsplit(' ').next().unwrap_or(form)]);
    }
    let mut found = Vec::new();
    for path in output(search.arg("--").args(EXEMPT).current_dir(root()))?.lines() {
        let text = std::fs::read(root().join(path)).with_context(|| format!("reading {path}"))?;
        for (line, word, better) in refused_words(&String::from_utf8_lossy(&text)) {
            found.push(format!("{path}:{line} says {word:?}; write {better}"));
        }
    }
    Ok(found)
}

/// The line number, the word and its replacement. A phrase counts even if a line break or `_` separates its words.
fn refused_words(text: &str) -> Vec<(usize, &'static str, &'static str)> {
    let refused = HashMap::<_, _>::from_iter(
        REFUSED.iter().flat_map(|(forms, better)| forms.iter().map(move |form| (*form, *better))),
    );
    let text = FOREIGN_NAMES.iter().fold(text.to_ascii_lowercase(), |text, name| text.replace(name, ""));
    let (mut found, mut previous) = (Vec::new(), "");
    for (index, line) in text.lines().enumerate() {
        for word in line.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()) {
            let phrase = format!("{previous} {word}");
            if let Some((form, better)) =
                refused.get_key_value(word).or(refused.get_key_value(phrase.as_str()))
            {
                found.push((index + 1, *form, *better));
            }
            previous = word;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    #[test]
    fn whole_words_are_refused_in_any_case_and_across_lines() {
        let text = "// Somebody recommended it, indeed.\n/// IPVS is not\n/// built.\nfn is_believed() {}\n";
        let found =
            Vec::from_iter(super::refused_words(text).into_iter().map(|(line, word, _)| (line, word)));
        assert_eq!(found, [(1, "somebody"), (3, "not built"), (4, "believed")]);
    }
}
