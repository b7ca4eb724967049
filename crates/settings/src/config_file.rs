//! Reads the configuration file and its drop-ins: keys, their values as text, and where each was written.
//!
//! Values stay as they were typed, so that `0644` is not read as a number. The flag of the same name parses
//! them.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, bail, ensure};
use apimachinery::codec::yaml::{self, Scalars};
use ordered::StableSort;

use super::error_list::ErrorList;

/// Read for the default data directory.
const DEFAULT_FILE: &str = "/etc/corten/config.yaml";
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
    pub fn path(&self, value: &str) -> Result<PathBuf> {
        Ok(self.file.parent().unwrap_or(Path::new("/")).join(literal_path(value)?))
    }
}

/// The entries that can be read, and the errors of the rest.
#[derive(Default)]
pub struct Contents {
    pub entries: Vec<Entry>,
    pub errors: ErrorList,
}

impl Contents {
    /// Those of `file`, then those of its drop-ins.
    pub fn of(file: &Path) -> Contents {
        let mut all = Contents::default();
        all.add_file(file);
        all.add_drop_ins(file);
        all
    }

    /// Those of `/etc/corten/config.yaml` or `config.yml`, if there is one, then those of their drop-ins.
    pub fn of_default_file() -> Contents {
        Contents::of_optional(Path::new(DEFAULT_FILE))
    }

    fn of_optional(file: &Path) -> Contents {
        let mut all = Contents::default();
        if let Some(found) = all.errors.keep(with_either_extension(file)).flatten() {
            all.add_file(&found);
        }
        for extension in ["yaml", "yml"] {
            all.add_drop_ins(&file.with_extension(extension));
        }
        all
    }

    fn into_entries(self) -> Result<Vec<Entry>> {
        self.errors.finish().map(|()| self.entries)
    }

    fn add_drop_ins(&mut self, file: &Path) {
        for drop_in in self.errors.keep(drop_ins(file)).into_iter().flatten() {
            self.add_file(&drop_in);
        }
    }

    fn add_file(&mut self, file: &Path) {
        if let Some(text) = self.errors.keep(process::text::read(file)) {
            self.add_text(file, &text);
        }
    }

    /// A key without a value is not set, as in a template.
    fn add_text(&mut self, file: &Path, text: &str) {
        let (name, mut first_lines) = (file.display(), HashMap::new());
        let documents = yaml::documents(text, Scalars::AsTyped).with_context(|| name.to_string());
        for document in self.errors.keep(documents).into_iter().flatten() {
            if !document.value.is_object() {
                let line = document.line;
                self.errors.push(anyhow!(
                    "{name}:{line}: expected `key: value`, with a flag of corten up as the key"
                ));
                continue;
            }
            for (key, line, value) in document.entries.iter().filter(|(_, _, value)| !value.is_null()) {
                let value = read_value(value).with_context(|| format!("{name}:{line}: {key}"));
                let Some(value) = self.errors.keep(value) else { continue };
                let (key, append) = key.strip_suffix('+').map_or((key.as_str(), false), |key| (key, true));
                if let Some(first) = first_lines.get(key).filter(|_| !append) {
                    self.errors.push(anyhow!("{name}:{line}: {key} is already set in line {first}"));
                    continue;
                }
                first_lines.entry(key.to_owned()).or_insert(*line);
                let (key, file) = (key.to_owned(), file.to_owned());
                self.entries.push(Entry { key, append, value, file, line: *line });
            }
        }
    }
}

fn read_value(value: &tree::Value) -> Result<Value> {
    let text = |value: &tree::Value| {
        let text = value.as_str().map(|text| text.trim().to_owned());
        text.context("expected a value or a list of values; write pairs as `- name=value`")
    };
    match value.as_array() {
        Some(items) => {
            items.iter().filter(|item| !item.is_null()).map(text).collect::<Result<_>>().map(Value::List)
        }
        None => text(value).map(Value::One),
    }
}

/// Reads YAML's and Go's words for true and false, in any case.
pub fn boolean(value: &str) -> Result<bool> {
    match value.to_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "t" | "1" => Ok(true),
        "false" | "no" | "n" | "off" | "f" | "0" => Ok(false),
        _ => bail!("expected true or false, not {value:?}"),
    }
}

/// Refuses a path that only a shell would expand. The service has another home directory and environment than the
/// user who wrote it.
pub fn literal_path(value: &str) -> Result<&Path> {
    ensure!(
        !value.starts_with(['~', '$']),
        "{value}: `~` and variables are not expanded; give the full path"
    );
    Ok(Path::new(value))
}

/// The file `NAME.yaml` or `NAME.yml`, whichever exists. A dangling symlink is an error when it is read, not an
/// absent file.
pub fn with_either_extension(file: &Path) -> Result<Option<PathBuf>> {
    let is_absent = |error: std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
    let candidates = ["yaml", "yml"].map(|extension| file.with_extension(extension));
    let mut found = candidates.into_iter().filter(|path| !path.symlink_metadata().is_err_and(is_absent));
    match (found.next(), found.next()) {
        // Also two names of one file, and a directory that this user may not search.
        (Some(first), Some(second)) if first.canonicalize().ok() != second.canonicalize().ok() => {
            bail!("both {} and {} exist; merge them into one", first.display(), second.display())
        }
        (first, _) => Ok(first),
    }
}

/// The entries of `file`, then those of its drop-ins, or all of their errors.
pub fn load(file: &Path) -> Result<Vec<Entry>> {
    Contents::of(file).into_entries()
}

/// The same for a file that may be absent, or have the other extension.
pub fn load_if_present(file: &Path) -> Result<Vec<Entry>> {
    Contents::of_optional(file).into_entries()
}

/// `FILE.d/*.yaml` and `*.yml`, in the order of their names.
fn drop_ins(file: &Path) -> Result<Vec<PathBuf>> {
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
    files.stable_sort();
    Ok(files)
}

/// The data directory of a command that names none: the configuration file's `data-dir`, else
/// `/var/lib/corten`.
pub fn default_data_dir() -> Result<PathBuf> {
    // Read once, so that it cannot change under a running cluster.
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    if let Some(found) = FOUND.get() {
        return Ok(found.clone());
    }
    let denied = |error: &anyhow::Error| {
        error
            .downcast_ref::<std::io::Error>()
            .is_some_and(|e| e.kind() == std::io::ErrorKind::PermissionDenied)
    };
    let contents = Contents::of_default_file();
    let entries = if contents.errors.iter().any(denied) { Vec::new() } else { contents.into_entries()? };
    let named = entries.iter().rev().find_map(|entry| match &entry.value {
        Value::One(path) if entry.key == "data-dir" && !path.is_empty() => {
            Some(entry.path(path).with_context(|| entry.place()))
        }
        _ => None,
    });
    let found = named.transpose()?.unwrap_or_else(|| DEFAULT_DATA_DIR.into());
    Ok(FOUND.get_or_init(|| found).clone())
}

/// The entries of one file's text, or all of its errors.
pub fn parse(file: &Path, text: &str) -> Result<Vec<Entry>> {
    let mut all = Contents::default();
    all.add_text(file, text);
    all.into_entries()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> String {
        let show = |entry: &Entry| format!("{} {} {} {:?}", entry.line, entry.key, entry.append, entry.value);
        match parse(Path::new("f"), text) {
            Ok(entries) => entries.iter().map(show).collect::<Vec<_>>().join("; "),
            Err(error) => format!("{error:#}"),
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
            ("a: &x 01\nb: [*x]\n---\n", r#"1 a false One("01"); 2 b false List(["01"])"#),
            ("a: [\n'x\ny'\n]# z", r#"1 a false List(["x y"])"#),
            ("a: 1\n---\nb: 2\n", r#"1 a false One("1"); 3 b false One("2")"#),
        ] {
            assert_eq!(read(text), expect, "{text}");
        }
    }

    #[test]
    fn an_error_names_its_line() {
        for (text, expect) in [
            ("a: 1\nb: 2\na: 3\n", "f:3: a is already set in line 1"),
            ("a:\n  b: c\n", "f:1: a: expected a value or a list"),
            ("a:\n- b: c\n", "f:1: a: expected a value or a list"),
            ("a: 1\nb: *x\n", "f: yaml: line 2, column 4: unknown anchor"),
            ("  a: 1\nb: 2\n", "f: yaml: line 2, column 1: did not find expected end of the document"),
            ("max-pods=3\n", "f:1: expected `key: value`"),
            ("a: 1\nb:\u{a0}2\n", "f: yaml: line 2, column 3: replace the no-break space"),
            ("a: 1\u{a0}\n", "f: yaml: line 1, column 4: replace the no-break space"),
            ("- a\n", "f:1: expected `key: value`"),
            ("a: [1\n", "f: yaml: line 2, column 1: did not find expected ',' or ']'"),
        ] {
            assert!(read(text).starts_with(expect), "{text}: {}", read(text));
        }
    }

    #[test]
    fn the_default_file_has_either_extension_but_not_both() {
        let temporary = tempfile::tempdir().unwrap();
        let write = |name: &str| std::fs::write(temporary.path().join(name), format!("'{name}': x")).unwrap();
        let load = || load_if_present(&temporary.path().join("c.yaml"));
        assert_eq!(load().unwrap(), []);
        std::fs::create_dir(temporary.path().join("c.yml.d")).unwrap();
        ["c.yml", "c.yml.d/a.yml"].into_iter().for_each(write);
        assert_eq!(
            Vec::from_iter(load().unwrap().into_iter().map(|entry| entry.key)),
            ["c.yml", "c.yml.d/a.yml"]
        );
        write("c.yaml");
        assert!(load().unwrap_err().to_string().ends_with("merge them into one"));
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
