//! Reads the configuration file and its drop-ins: keys, their values as text, and where each was written.
//!
//! Values stay as they were typed, so that `0644` is not read as a number. The flag of the same name parses
//! them.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, bail};
use serde_saphyr::granit_parser::{self, Event, Parser, ScalarStyle};

/// Read for the default data directory.
pub const DEFAULT_FILE: &str = "/etc/corten/config.yaml";
pub const DEFAULT_DATA_DIR: &str = "/var/lib/corten";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    One(String),
    List(Vec<String>),
}

/// One `key: value` of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub key: String,
    /// Written as `key+`: adds to the list of an earlier file, as in k3s.
    pub append: bool,
    pub value: Value,
    pub file: PathBuf,
    pub line: usize,
}

impl Entry {
    pub fn place(&self) -> String {
        format!("{}:{}", self.file.display(), self.line)
    }

    /// Resolves a path in this entry, relative to the file's directory.
    pub fn path(&self, value: &str) -> PathBuf {
        self.file.parent().unwrap_or(Path::new("/")).join(value)
    }
}

/// The entries of `file`, then those of `FILE.d/*.yaml` and `*.yml` in the order of their names.
pub fn load(file: &Path) -> Result<Vec<Entry>> {
    let folder = file.with_added_extension("d");
    let mut files = match std::fs::read_dir(&folder) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        listing => listing.and_then(|all| all.map(|entry| Ok(entry?.path())).collect()),
    }
    .with_context(|| format!("listing {}", folder.display()))?;
    files.retain(|path: &PathBuf| {
        // Editors keep their lock files under hidden names.
        let hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        let is = |extension: &str| path.extension().is_some_and(|own| own.eq_ignore_ascii_case(extension));
        !hidden && (is("yaml") || is("yml"))
    });
    files.sort();
    if file != Path::new(DEFAULT_FILE) || file.is_symlink() || !matches!(file.try_exists(), Ok(false)) {
        files.insert(0, file.to_owned());
    }
    let mut entries = Vec::new();
    for file in files {
        entries.extend(parse(&file, &crate::text::read(&file)?)?);
    }
    Ok(entries)
}

/// The data directory of a command that names none: the configuration file's `data-dir`, else
/// `/var/lib/corten`.
pub fn default_data_dir() -> Result<PathBuf> {
    // Read once, so that it cannot change under a running cluster.
    static FOUND: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let find = || {
        let denied = |error: &anyhow::Error| {
            error
                .downcast_ref::<std::io::Error>()
                .is_some_and(|e| e.kind() == std::io::ErrorKind::PermissionDenied)
        };
        let entries = match load(Path::new(DEFAULT_FILE)) {
            Err(error) if denied(&error) => Vec::new(),
            loaded => loaded.map_err(|error| format!("{error:#}"))?,
        };
        let named = entries.iter().rev().find_map(|entry| match &entry.value {
            Value::One(path) if entry.key == "data-dir" && !path.is_empty() => Some(entry.path(path)),
            _ => None,
        });
        Ok(named.unwrap_or_else(|| DEFAULT_DATA_DIR.into()))
    };
    FOUND.get_or_init(find).clone().map_err(anyhow::Error::msg)
}

/// A key without a value is not set, as in a template.
pub fn parse(file: &Path, text: &str) -> Result<Vec<Entry>> {
    let name = file.display();
    // No-break spaces come with text copied from a web page, and YAML does not treat them as white space.
    let has_odd_space = |line: &str| line.split('#').next().is_some_and(|text| text.contains('\u{a0}'));
    if let Some(index) = text.lines().position(has_odd_space) {
        bail!("{name}:{}: replace the no-break space (U+00A0) with a plain one", index + 1);
    }
    let mut events =
        Parser::new_from_str_with_options(text, granit_parser::options! { emit_comments: false });
    let mut next = || match events.next() {
        Some(Ok((event, span))) => Ok((event, span.start.line())),
        Some(Err(error)) => Err(anyhow!("{name}: not valid YAML: {error}")),
        None => Ok((Event::StreamEnd, 0)),
    };
    let is_null =
        |text: &str, style| style == ScalarStyle::Plain && ["", "~", "null", "Null", "NULL"].contains(&text);
    let mut entries: Vec<Entry> = Vec::new();
    let mut in_mapping = false;
    loop {
        let (key, line) = match next()? {
            (Event::StreamEnd, _) => return Ok(entries),
            (Event::StreamStart | Event::DocumentStart(..) | Event::DocumentEnd, _) => continue,
            (Event::MappingStart(..), _) if !in_mapping => {
                in_mapping = true;
                continue;
            }
            (Event::MappingEnd, _) => {
                in_mapping = false;
                continue;
            }
            (Event::Scalar(key, ..), line) if in_mapping => (key.into_owned(), line),
            (Event::Scalar(text, style, ..), _) if is_null(&text, style) => continue,
            (_, line) => bail!("{name}:{line}: expected `key: value`, with a flag of corten up as the key"),
        };
        let unexpected = |event: Event, line: usize| match event {
            Event::Alias(..) => anyhow!("{name}:{line}: {key}: YAML aliases are not supported"),
            _ => anyhow!(
                "{name}:{line}: {key}: expected a value or a list of values; write pairs as `- name=value`"
            ),
        };
        let value = match next()? {
            (Event::Scalar(text, style, ..), _) if is_null(&text, style) => continue,
            (Event::Scalar(text, ..), _) => Value::One(text.trim().to_owned()),
            (Event::SequenceStart(..), _) => {
                let mut items = Vec::new();
                loop {
                    match next()? {
                        (Event::SequenceEnd, _) => break Value::List(items),
                        (Event::Scalar(text, style, ..), _) if is_null(&text, style) => {}
                        (Event::Scalar(text, ..), _) => items.push(text.trim().to_owned()),
                        (event, line) => return Err(unexpected(event, line)),
                    }
                }
            }
            (event, line) => return Err(unexpected(event, line)),
        };
        let (key, append) = key.strip_suffix('+').map_or((key.as_str(), false), |key| (key, true));
        if let Some(first) = entries.iter().find(|entry| entry.key == key && !append) {
            bail!("{name}:{line}: {key} is already set in line {}", first.line);
        }
        entries.push(Entry { key: key.to_owned(), append, value, file: file.to_owned(), line });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> String {
        let show = |entry: &Entry| format!("{} {} {} {:?}", entry.line, entry.key, entry.append, entry.value);
        match parse(Path::new("f"), text) {
            Ok(entries) => entries.iter().map(show).collect::<Vec<_>>().join("; "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn values_stay_as_they_were_typed() {
        for (text, expect) in [
            ("", ""),
            ("---\n# nothing\n", ""),
            ("a:\nb: null\n", ""),
            ("mode: 0644\n", r#"1 mode false One("0644")"#),
            ("a: ''\nb+: [no, 1.10]\n", r#"1 a false One(""); 2 b true List(["no", "1.10"])"#),
            (r#"{"a": true}"#, r#"1 a false One("true")"#),
            ("a: 1\n---\nb: 2\n", r#"1 a false One("1"); 3 b false One("2")"#),
        ] {
            assert_eq!(read(text), expect, "{text}");
        }
    }

    #[test]
    fn an_error_names_its_line() {
        for (text, expect) in [
            ("a: 1\nb: 2\na: 3\n", "f:3: a is already set in line 1"),
            ("a:\n  b: c\n", "f:2: a: expected a value or a list"),
            ("a:\n- b: c\n", "f:2: a: expected a value or a list"),
            ("a: &x 1\nb: *x\n", "f:2: b: YAML aliases are not supported"),
            ("max-pods=3\n", "f:1: expected `key: value`"),
            ("a: 1\nb:\u{a0}2\n", "f:2: replace the no-break space"),
            ("- a\n", "f:1: expected `key: value`"),
            ("a: [1\n", "f: not valid YAML"),
        ] {
            assert!(read(text).starts_with(expect), "{text}: {}", read(text));
        }
    }

    #[test]
    fn drop_ins_follow_the_file_in_the_order_of_their_names() {
        let temporary = tempfile::tempdir().unwrap();
        let file = temporary.path().join("c.yaml");
        assert!(load(&file).unwrap_err().to_string().starts_with("reading "));
        std::fs::create_dir(temporary.path().join("c.yaml.d")).unwrap();
        for name in
            ["c.yaml.d/b.yml", "c.yaml.d/a.yaml", "c.yaml.d/a.yaml.bak", "c.yaml.d/.#a.yaml", "c.yaml"]
        {
            std::fs::write(temporary.path().join(name), format!("'{name}': x")).unwrap();
        }
        let keys: Vec<String> = load(&file).unwrap().into_iter().map(|entry| entry.key).collect();
        assert_eq!(keys, ["c.yaml", "c.yaml.d/a.yaml", "c.yaml.d/b.yml"]);
    }
}
