//! Tests of the documentation: links resolve, pages describe the present (no commit hashes, dates or earlier
//! versions), and the entry pages stay short.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::run::root;

/// Each file must have fewer bytes than this.
const SIZE_LIMITS: [(&str, u64); 2] = [("README.md", 6_000), ("ARCHITECTURE.md", 16_000)];

/// Generated from the dependencies' manifests, whose versions may contain dates and hashes.
const LICENCES: &str = "THIRD-PARTY.md";

/// Words that compare Corten with its own past. That belongs in the changelog.
const DIARY_PHRASES: [&str; 12] = [
    "the first version",
    "development build",
    "early build",
    "earlier build",
    "earlier release",
    "earlier version",
    "older build",
    "older corten",
    "older release",
    "older version",
    "previous release",
    "fixed",
];

/// The directories whose pages, with the README, are the manual.
const MANUAL_DIRECTORIES: [&str; 3] = ["docs", "docs/compatibility", "docs/reference"];

/// The Markdown files of the repository, relative to its root.
fn markdown_files() -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root().join(&directory)).unwrap().map(Result::unwrap) {
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = directory.join(&name);
            if name.starts_with('.')
                || name == "target"
                || name == "node_modules"
                || path == Path::new("data")
            {
                continue;
            }
            if entry.file_type().unwrap().is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                files.push(path);
            }
        }
    }
    assert!(files.contains(&PathBuf::from("docs/upgrade.md")), "{files:?}");
    files.sort();
    files
}

/// The lines outside fenced code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut in_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// The targets of inline links, except those with a scheme.
fn relative_links(text: &str) -> Vec<&str> {
    prose(text)
        // Every second part is a code span.
        .flat_map(|line| line.split('`').step_by(2))
        .flat_map(|part| part.split("](").skip(1))
        .filter_map(|rest| Some(rest.split_once(')')?.0))
        .filter(|target| !target.contains(':'))
        .collect()
}

/// The anchors of the headings, by GitHub's rules: lower case, no punctuation, and a number after a repeated one.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose(text).filter(|line| line.starts_with('#')) {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let slug: String = title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect();
        let (mut anchor, mut repeats) = (slug.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    anchors
}

fn link_resolves(page: &Path, target: &str) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.to_owned() } else { page.parent().unwrap().join(file) };
    if anchor.is_empty() {
        return path.exists();
    }
    fs::read_to_string(path).is_ok_and(|text| anchors(&text).contains(anchor))
}

/// A hash of only digits or only letters cannot be told from a number or a word, and passes.
fn has_commit_hash(line: &str) -> bool {
    line.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| {
        (7..=40).contains(&word.len())
            && word.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'))
            && word.contains(|c: char| c.is_ascii_digit())
            && word.contains(|c: char| c.is_ascii_alphabetic())
    })
}

fn has_date(line: &str) -> bool {
    let pattern = b"0000-00-00";
    line.as_bytes()
        .windows(pattern.len())
        .any(|window| window.iter().map(|byte| if byte.is_ascii_digit() { b'0' } else { *byte }).eq(*pattern))
}

/// The lines with a commit hash or a date.
fn history(text: &str) -> Vec<&str> {
    text.lines().filter(|line| has_commit_hash(line) || has_date(line)).collect()
}

fn is_in_manual(file: &Path) -> bool {
    file == Path::new("README.md") || MANUAL_DIRECTORIES.iter().any(|it| file.parent() == Some(Path::new(it)))
}

/// The [`DIARY_PHRASES`] in the prose, as whole words, in the singular or plural, also across lines.
fn diary_phrases(text: &str) -> Vec<&'static str> {
    let words = prose(text).flat_map(|line| line.split(|c: char| !c.is_alphanumeric()));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let text = format!(" {} ", words.join(" ").to_lowercase());
    let occurs =
        |phrase: &&str| text.contains(&format!(" {phrase} ")) || text.contains(&format!(" {phrase}s "));
    DIARY_PHRASES.into_iter().filter(occurs).collect()
}

#[test]
fn links_and_anchors_resolve() {
    let mut broken = Vec::new();
    for file in markdown_files() {
        let page = root().join(&file);
        let text = fs::read_to_string(&page).unwrap();
        for target in relative_links(&text).into_iter().filter(|target| !link_resolves(&page, target)) {
            broken.push(format!("{}: {target}", file.display()));
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn pages_have_no_commit_hashes_or_dates() {
    let mut found = Vec::new();
    for file in markdown_files().into_iter().filter(|file| file != Path::new(LICENCES)) {
        let text = fs::read_to_string(root().join(&file)).unwrap();
        found.extend(history(&text).into_iter().map(|line| format!("{}: {line}", file.display())));
    }
    assert!(found.is_empty(), "docs describe the present; leave the history to git:\n{}", found.join("\n"));
}

#[test]
fn the_manual_keeps_no_diary() {
    let mut found = Vec::new();
    for file in markdown_files().into_iter().filter(|file| is_in_manual(file)) {
        let text = fs::read_to_string(root().join(&file)).unwrap();
        found.extend(diary_phrases(&text).into_iter().map(|phrase| format!("{}: {phrase}", file.display())));
    }
    assert!(
        found.is_empty(),
        "the manual describes this version; move upgrade steps to CHANGELOG.md, or use another word:\n{}",
        found.join("\n")
    );
}

#[test]
fn diary_phrases_are_whole_words_of_prose() {
    let text = "Fixed: in **the first\nversion** and early builds.\nPrefixed.\n```\nolder release\n```\n";
    assert_eq!(diary_phrases(text), ["the first version", "early build", "fixed"]);
    assert!(diary_phrases("A prefixed name, and a yearly build.").is_empty());
    for (file, expected) in [("docs/install.md", true), ("README.md", true), ("CHANGELOG.md", false)] {
        assert_eq!(is_in_manual(Path::new(file)), expected, "{file}");
    }
}

#[test]
fn entry_pages_stay_short() {
    for (file, limit) in SIZE_LIMITS {
        let size = fs::metadata(root().join(file)).unwrap().len();
        assert!(size < limit, "{file} has {size} bytes and must stay under {limit}; move detail to docs/");
    }
}

#[test]
fn links_and_headings_are_parsed() {
    let text = "# A `b`, c\n[x](a.md#b) `[y](no)` [`z`](#c) [w](https://example.com)\n```\n# no [v](no)\n```\n## A b c\n";
    assert_eq!(relative_links(text), ["a.md#b", "#c"]);
    assert_eq!(Vec::from_iter(anchors(text)), ["a-b-c", "a-b-c-1"]);
    let readme = root().join("README.md");
    for (target, resolves) in [
        ("#corten", true),
        ("#none", false),
        ("docs", true),
        ("none.md", false),
        ("CHANGELOG.md#none", false),
    ] {
        assert_eq!(link_resolves(&readme, target), resolves, "{target}");
    }
}

#[test]
fn commits_and_dates_are_found() {
    let text = "at 0123abcd\n| 2000-01-31 |\nCVE-2018-1002105, defaced\n";
    assert_eq!(history(text), ["at 0123abcd", "| 2000-01-31 |"]);
}
