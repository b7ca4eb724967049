//! What has changed between two releases and needs a person. Pure.

use std::collections::BTreeMap;

use regex::Regex;

use crate::facts::{Facts, Subject, without};

struct Section {
    title: &'static str,
    subjects: &'static [Subject],
    /// How many words identify a line, for each depth. Deeper lines are left out.
    key_words: &'static [usize],
    /// The keys of the words that the tables alone put into effect.
    automatic: &'static [&'static str],
}

const SECTIONS: [Section; 8] = [
    Section { title: "Feature gates", subjects: &[Subject::Gates], key_words: &[1], automatic: &[] },
    Section {
        title: "Resources",
        subjects: &[Subject::Resources],
        key_words: &[2, 2, 2],
        automatic: &["hash", "object", "list", "singular", "verbs", "shared"],
    },
    Section {
        title: "Types and fields",
        subjects: &[Subject::Types, Subject::OtherTypes],
        key_words: &[2, 1],
        automatic: &[
            "e", "z", "req", "go", "list", "map", "patch", "key", "atomic", "kind", "unions", "default",
        ],
    },
    Section { title: "RBAC", subjects: &[Subject::Rbac], key_words: &[2, 1], automatic: &[] },
    Section { title: "Flags", subjects: &[Subject::Flags], key_words: &[1, 1], automatic: &[] },
    Section {
        title: "Configuration files",
        subjects: &[Subject::Configuration],
        key_words: &[2, 1],
        automatic: &[],
    },
    Section {
        title: "Controllers, plugins and metrics",
        subjects: &[Subject::Names],
        key_words: &[1, 1],
        automatic: &[],
    },
    Section {
        title: "Conformance tests",
        subjects: &[Subject::Conformance],
        key_words: &[usize::MAX],
        automatic: &[],
    },
];

/// Behaviour that only the source has: defaults, validation, columns, and what the components do. Changed files are
/// counted under the part of their path that this matches.
const CODE: &str = concat!(
    r"^(pkg/(apis?|controller|kubelet|proxy|registry|scheduler|scheduler/framework/plugins)/[^/]+/",
    r"|pkg/(controlplane|kubeapiserver|kubelet|printers|scheduler|serviceaccount|volume)/",
    r"|plugin/pkg/(admission|auth/authorizer)/[^/]+/|cmd/kubeadm/",
    r"|staging/src/k8s.io/(apiserver/pkg|kubectl/pkg/cmd)/[^/]+/",
    r"|staging/src/k8s.io/(apiextensions-apiserver|cli-runtime|cri-api|dynamic-resource-allocation|kube-aggregator",
    r"|kubectl|kubelet|pod-security-admission)/)",
);

/// Markdown. `changed_lines` has the number of changed lines for each file of upstream's source.
pub fn render(old: &Facts, new: &Facts, changed_lines: &[(String, usize)]) -> String {
    let mut lists =
        SECTIONS.each_ref().map(|it| (it.title, changes(&it.lines(old), &it.lines(new)))).to_vec();
    lists.push(("Source to read", source_to_read(changed_lines)));
    let total: usize = lists.iter().map(|(_, items)| items.len()).sum();
    let mut out = format!("# From {} to {}: {total} items\n", old.tag, new.tag);
    for (title, items) in lists.iter().filter(|(_, items)| !items.is_empty()) {
        out += &format!("\n## {title}: {}\n\n", items.len());
        out.extend(items.iter().map(|item| format!("- [ ] {item}\n")));
    }
    out
}

/// The rest of each line, by its key and those of the lines that it belongs to.
type Lines = BTreeMap<Vec<String>, String>;

impl Section {
    fn lines(&self, facts: &Facts) -> Lines {
        let (mut lines, mut path) = (Lines::new(), Vec::new());
        for line in self.subjects.iter().flat_map(|subject| facts.text(*subject).lines()) {
            let depth = line.len() - line.trim_start().len();
            let Some(key_words) = self.key_words.get(depth) else { continue };
            // The labels of a conformance test come in any order.
            let is_label =
                |word: &str| word.starts_with('[') && word.ends_with(']') && !word.starts_with("[sig-");
            let mut words = line.split_whitespace().filter(|word| !is_label(word));
            path.truncate(depth);
            path.push(Vec::from_iter(words.by_ref().take(*key_words)).join(" "));
            // A type can have several lines `inline`.
            let rest = lines.entry(path.clone()).or_default();
            *rest = format!("{rest} {}", without(&Vec::from_iter(words).join(" "), self.automatic))
                .trim()
                .to_owned();
        }
        lines
    }
}

/// What belongs to a new or removed line is not listed again.
fn changes(old: &Lines, new: &Lines) -> Vec<String> {
    let only_in = |word: &str, these: &Lines, others: &Lines| {
        let is_topmost = |key: &[String]| key.len() == 1 || others.contains_key(&key[..key.len() - 1]);
        let lines = these.iter().filter(|(key, _)| !others.contains_key(*key) && is_topmost(key));
        Vec::from_iter(
            lines.map(|(key, rest)| format!("{word} `{}` {rest}", key.join(" ")).trim_end().to_owned()),
        )
    };
    let changed = new.iter().filter_map(|(key, now)| {
        let before = old.get(key).filter(|before| *before != now)?;
        Some(format!(
            "changed `{}` {} → {}",
            key.join(" "),
            words_only_in(before, now),
            words_only_in(now, before)
        ))
    });
    [only_in("new", new, old), changed.collect(), only_in("removed", old, new)].concat()
}

fn words_only_in(line: &str, other: &str) -> String {
    let words = Vec::from_iter(line.split_whitespace().filter(|word| other.split(' ').all(|it| it != *word)));
    if words.is_empty() { "(nothing)".to_owned() } else { words.join(" ") }
}

fn source_to_read(changed_lines: &[(String, usize)]) -> Vec<String> {
    let code = Regex::new(CODE).expect("the pattern is constant, and tested");
    let mut directories: BTreeMap<&str, usize> = BTreeMap::new();
    for (path, lines) in changed_lines.iter().filter(|(path, _)| !path.contains("/testing/")) {
        if let Some(directory) = code.find(path) {
            *directories.entry(directory.as_str()).or_default() += lines;
        }
    }
    directories
        .into_iter()
        .map(|(directory, lines)| format!("`{directory}`, changed lines: {lines}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(tag: &str, texts: &[(Subject, &str)]) -> Facts {
        let texts = texts.iter().map(|(subject, text)| (*subject, text.to_string())).collect();
        Facts { version: tag.parse().unwrap(), tag: tag.to_owned(), texts }
    }

    #[test]
    fn only_what_needs_a_person_is_listed() {
        let old = facts(
            "v1.1.0",
            &[
                (Subject::Gates, "A beta off\n 1.1 beta off\nGone ga on locked\n"),
                (Subject::Types, "type Pod\n name 1 string e\n size 2 int32\n"),
                (Subject::Conformance, "[sig-a] one test [A] [B]\n"),
            ],
        );
        let new = facts(
            "v1.2.0",
            &[
                (Subject::Gates, "A ga on\n 1.1 beta off\n 1.2 ga on\n"),
                (Subject::Types, "type Pod\n name 1 string req\n size 2 int32 *\n user 3 .User gate=A\n"),
                (Subject::OtherTypes, "type User\n name 1 string\n"),
                (Subject::Conformance, "[sig-a] one more test [A]\n[sig-a] one test [B] [A]\n"),
            ],
        );
        let source = [
            ("pkg/kubelet/cm/a.go", 2),
            ("pkg/kubelet/cm/x/b.go", 3),
            ("pkg/kubelet/c.go", 1),
            ("hack/d.go", 9),
        ];
        let expected = "\
# From v1.1.0 to v1.2.0: 8 items

## Feature gates: 2

- [ ] changed `A` beta off → ga on
- [ ] removed `Gone` ga on locked

## Types and fields: 3

- [ ] new `type Pod user` 3 .User gate=A
- [ ] new `type User`
- [ ] changed `type Pod size` (nothing) → *

## Conformance tests: 1

- [ ] new `[sig-a] one more test`

## Source to read: 2

- [ ] `pkg/kubelet/`, changed lines: 1
- [ ] `pkg/kubelet/cm/`, changed lines: 5
";
        assert_eq!(render(&old, &new, &source.map(|(path, lines)| (path.to_owned(), lines))), expected);
        assert_eq!(render(&new, &new, &[]), "# From v1.2.0 to v1.2.0: 0 items\n");
    }
}
