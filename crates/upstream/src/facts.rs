//! What is recorded of a release: one text file for each [`Subject`], in `upstream/1.NN`.
//!
//! A line is words that are separated by spaces. It belongs to the last line before it that is indented less.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// A minor version of Kubernetes 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub minor: u32,
}

impl Version {
    pub fn previous(self) -> Option<Version> {
        Some(Version { minor: self.minor.checked_sub(1)? })
    }

    pub fn directory(self) -> PathBuf {
        crate::root().join("upstream").join(self.to_string())
    }
}

impl std::str::FromStr for Version {
    type Err = anyhow::Error;

    /// Also takes a tag.
    fn from_str(text: &str) -> Result<Version> {
        let minor = || text.trim_start_matches('v').strip_prefix("1.")?.split('.').next()?.parse().ok();
        Ok(Version { minor: minor().with_context(|| format!("{text} is not a version such as 1.37"))? })
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "1.{}", self.minor)
    }
}

/// The module of each in [`crate::derive`] describes its lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The types of the versions that an API server can serve.
    Types,
    /// Removed versions, and the metrics API.
    OtherTypes,
    /// Large, so only the served version needs to keep them.
    Descriptions,
    Resources,
    Gates,
    Rbac,
    Flags,
    /// The types of the components' configuration files.
    Configuration,
    /// Controllers, plugins and metrics.
    Names,
    Conformance,
    Digests,
}

const FILES: [(Subject, &str); 11] = [
    (Subject::Types, "types.txt"),
    (Subject::OtherTypes, "other-types.txt"),
    (Subject::Descriptions, "descriptions.txt"),
    (Subject::Resources, "resources.txt"),
    (Subject::Gates, "gates.txt"),
    (Subject::Rbac, "rbac.txt"),
    (Subject::Flags, "flags.txt"),
    (Subject::Configuration, "configuration.txt"),
    (Subject::Names, "names.txt"),
    (Subject::Conformance, "conformance.txt"),
    (Subject::Digests, "digests.txt"),
];
const TAG: &str = "tag.txt";

pub struct Facts {
    pub version: Version,
    pub tag: String,
    pub texts: BTreeMap<Subject, String>,
}

impl Facts {
    pub fn read(version: Version) -> Result<Facts> {
        let read = |name: &str| {
            std::fs::read_to_string(version.directory().join(name)).with_context(|| {
                format!("reading upstream/{version}/{name}, which `cargo xtask upstream {version}` records")
            })
        };
        let needed =
            FILES.iter().filter(|(subject, _)| *subject != Subject::Descriptions || version == crate::SERVED);
        let texts = needed.map(|(subject, name)| Ok((*subject, read(name)?))).collect::<Result<_>>()?;
        Ok(Facts { version, tag: read(TAG)?.trim().to_owned(), texts })
    }

    pub fn write(&self) -> Result<()> {
        let directory = self.version.directory();
        let write = || {
            std::fs::create_dir_all(&directory)?;
            FILES
                .iter()
                .try_for_each(|(subject, name)| std::fs::write(directory.join(name), self.text(*subject)))?;
            std::fs::write(directory.join(TAG), format!("{}\n", self.tag))
        };
        write().with_context(|| format!("writing upstream/{}", self.version))
    }

    pub fn text(&self, subject: Subject) -> &str {
        self.texts.get(&subject).map_or("", String::as_str)
    }

    /// The digests of one kind of upstream's files, by name.
    pub fn digests(&self, kind: &str) -> BTreeMap<&str, &str> {
        let lines = self.text(Subject::Digests).lines();
        lines.filter_map(|line| line.strip_prefix(kind)?.strip_prefix(' ')?.split_once(' ')).collect()
    }
}

/// Each unindented line, with the lines that belong to it. Those lose one space of their indentation.
pub fn blocks(text: &str) -> Vec<(&str, Vec<&str>)> {
    let mut blocks: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in text.lines() {
        match (line.strip_prefix(' '), blocks.last_mut()) {
            (Some(line), Some((_, lines))) => lines.push(line),
            _ => blocks.push((line, Vec::new())),
        }
    }
    blocks
}

/// The value of a line's word `key=value`.
pub fn setting<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    line.split(' ').find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
}

/// The line without its words `key=value` for these keys, and without these words.
pub fn without(line: &str, keys: &[&str]) -> String {
    let is_kept = |word: &&str| !keys.contains(&word.split('=').next().unwrap_or(word));
    Vec::from_iter(line.split(' ').filter(is_kept)).join(" ")
}

/// Lets a test compare its result with a file of upstream's that is not here.
pub fn digest(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes)[..8])
}

/// The same, whatever the order of the keys.
pub fn json_digest(mut value: Value) -> String {
    value.sort_all_objects();
    digest(value.to_string().as_bytes())
}
