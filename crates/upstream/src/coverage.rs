//! Holds Corten to the facts of the served version: each gate and field is implemented, or is a listed difference.
//! `upstream/coverage.txt` says which, and describes its own lines.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use crate::facts::{Facts, Subject, blocks, setting};
use crate::{SERVED, root};

/// Alpha and beta gates that are off need no line: a component refuses to turn them on, unless it supports that.
fn is_optional(gate: &str) -> bool {
    gate.contains(" alpha off") || gate.contains(" beta off")
}

fn first_word(line: &str) -> &str {
    line.split(' ').next().unwrap_or(line)
}

/// The line of each field of a stable type that is no list, by `<type>.<field>`.
fn stable_fields(facts: &Facts) -> BTreeMap<String, &str> {
    let mut fields = BTreeMap::new();
    for (header, lines) in blocks(facts.text(Subject::Types)) {
        let Some(name) = header.strip_prefix("type io.k8s.").map(first_word) else { continue };
        if !name.contains("alpha") && !name.contains("beta") && !name.ends_with("List") {
            let named = lines.into_iter().filter(|line| *line != "meta" && !line.starts_with("inline "));
            fields.extend(named.map(|line| (format!("{name}.{}", first_word(line)), line)));
        }
    }
    fields
}

/// Whether the source has a field's name as JSON or k8s-openapi spells it.
fn is_named(field: &str, words: &BTreeSet<String>) -> bool {
    words.contains(&normalized(field.rsplit('.').next().unwrap_or(field)))
}

fn normalized(word: &str) -> String {
    word.replace(|it: char| !it.is_ascii_alphanumeric(), "").to_lowercase()
}

/// What lacks a line, and the lines that nothing needs. `words` are those of the source, [`normalized`].
fn faults(
    facts: &Facts,
    previous: Option<&Facts>,
    listed: &BTreeSet<&str>,
    words: &BTreeSet<String>,
) -> Vec<String> {
    let (mut faults, mut unused) = (Vec::new(), listed.clone());
    let mut require =
        |name: &str, parent: &str, why: &str| match [name, parent].into_iter().find(|it| listed.contains(it))
        {
            Some(line) => unused.retain(|it| *it != line),
            None => faults.push(format!("{name} needs a line: {why}")),
        };
    for (gate, _) in blocks(facts.text(Subject::Gates)).into_iter().filter(|(gate, _)| !is_optional(gate)) {
        require(first_word(gate), "", "upstream has this behaviour by default");
    }
    let old_fields = previous.map(stable_fields);
    for (field, line) in stable_fields(facts) {
        let owner = field.rsplit_once('.').map_or("", |(owner, _)| owner);
        if setting(line, "gate").is_some() {
            continue;
        } else if old_fields.as_ref().is_some_and(|old| !old.contains_key(&field)) {
            require(&field, owner, "it is new, and has no gate");
        } else if !is_named(&field, words) {
            require(&field, owner, "no code names it");
        }
    }
    faults.extend(unused.into_iter().map(|name| format!("{name} needs no line")));
    faults
}

/// Why the evidence of a line does not hold.
fn check(name: &str, evidence: &str, read: impl Fn(&str) -> String) -> Option<String> {
    let holds = match evidence.split_once(' ') {
        Some(("implemented", functions)) => functions.split(", ").all(|function| {
            function.split_once("::").is_some_and(|(path, name)| read(path).contains(&format!("fn {name}(")))
        }),
        Some(("difference", page)) => {
            page.starts_with("docs/") && read(page).contains(name.rsplit('.').next()?)
        }
        Some(("internal" | "stored", _)) => true,
        _ => false,
    };
    (!holds).then(|| format!("{name}: this does not hold: {evidence}"))
}

fn words_of_the_source() -> BTreeSet<String> {
    let mut search = Command::new("grep");
    search.args(["-rhoE", "--include=*.rs", "--exclude=*tests.rs", r"x-[a-z-]+|\w+"]).env("LC_ALL", "C");
    search.args(["api", "upstream", "tests", "benches"].map(|name| format!("--exclude-dir={name}")));
    let output = search.arg(root().join("crates")).output().unwrap();
    let distinct = BTreeSet::from_iter(str::from_utf8(&output.stdout).unwrap().lines());
    distinct.into_iter().map(normalized).collect()
}

#[test]
fn each_gate_and_field_is_implemented_or_a_listed_difference() {
    let read = |path: &str| std::fs::read_to_string(root().join(path)).unwrap_or_default();
    let text = read("upstream/coverage.txt");
    let lines = text.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    let lines = BTreeMap::from_iter(lines.map(|line| line.split_once(' ').unwrap_or((line, ""))));
    let previous = SERVED.previous().filter(|it| it.directory().exists()).map(|it| Facts::read(it).unwrap());
    let listed = lines.keys().copied().collect();
    let mut found = faults(&Facts::read(SERVED).unwrap(), previous.as_ref(), &listed, &words_of_the_source());
    found.extend(lines.iter().filter_map(|(name, evidence)| check(name, evidence, read)));
    assert!(found.is_empty(), "in upstream/coverage.txt:\n{}", found.join("\n"));
}

#[test]
fn what_is_not_covered_is_named() {
    let facts = |gates: &str, types: &str| Facts {
        version: SERVED,
        tag: String::new(),
        texts: [(Subject::Gates, gates.to_owned()), (Subject::Types, types.to_owned())].into(),
    };
    let old_types = "type io.k8s.v1.Pod\n meta\n hostIP 1 string\n forgotten 2 string\n";
    let types = format!(
        "{old_types} name 3 string\n gated 4 string gate=Off\ntype io.k8s.v1.Listed\n name 1 string\n\
         type io.k8s.v1beta1.Pod\n other 1 string\n"
    );
    let new = facts("Listed ga on\nOff beta off\nOn beta on\nRemoved deprecated off\n", &types);
    let (listed, words) = (["Listed", "Off", "v1.Listed"].into(), ["host_ip", "name"].map(normalized).into());
    assert_eq!(
        faults(&new, Some(&facts("", old_types)), &listed, &words),
        [
            "On needs a line: upstream has this behaviour by default",
            "Removed needs a line: upstream has this behaviour by default",
            "v1.Pod.forgotten needs a line: no code names it",
            "v1.Pod.name needs a line: it is new, and has no gate",
            "Off needs no line",
        ]
    );

    let holds = |evidence| check("A", evidence, |_| "fn works() {} A".to_owned()).is_none();
    assert!(holds("implemented a.rs::works") && holds("difference docs/a.md"));
    assert!(
        !holds("implemented a.rs::works, a.rs::absent") && !holds("difference a.rs") && !holds("internal")
    );
}
