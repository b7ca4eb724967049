//! The keys and values that `--from-file`, `--from-literal` and `--from-env-file` give a ConfigMap or Secret,
//! and the name suffix of `--append-hash`.

use std::fs;
use std::path::Path;

use apimachinery::names::is_env_var_name;
use go_compat::quote;
use ordered::StableSort;
use sha2::{Digest, Sha256};
use tree::Value;

use crate::cli::{Args, Flag};
use crate::error::{os_message, path_error};
use crate::object::to_json;
use crate::{Result, error, fail};

pub type Entries = Vec<(String, Vec<u8>)>;

/// The three flags, of which `--from-env-file` excludes the others.
pub const FLAGS: &[Flag] = &[
    Flag::list("from-file", "[KEY=]FILE, or a directory whose regular files each become a key"),
    Flag::array("from-literal", "KEY=VALUE"),
    Flag::list("from-env-file", "A file with a KEY=VALUE on each line"),
];
pub const APPEND_HASH: Flag = Flag::bool("append-hash", "Append a hash of the content to the name");

/// `purpose` is `config` or `secret`, for a message.
pub fn from_flags(args: &Args, purpose: &str) -> Result<Entries> {
    let [files, literals, env_files] = ["from-file", "from-literal", "from-env-file"].map(|it| args.list(it));
    if env_files.is_empty() {
        return Ok([from_files(&files)?, from_literals(&literals)?].concat());
    }
    if !files.is_empty() || !literals.is_empty() {
        fail!("from-env-file cannot be combined with from-file or from-literal");
    }
    from_env_files(&env_files, purpose)
}

fn from_literals(sources: &[String]) -> Result<Entries> {
    let parse = |source: &String| match source.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.into())),
        _ => Err(error!("invalid literal source {source}, expected key=value")),
    };
    sources.iter().map(parse).collect()
}

/// Splits `[KEY=]PATH`.
fn split_file_source(source: &str) -> Result<(Option<&str>, &str)> {
    match source.split_once('=') {
        None => Ok((None, source)),
        Some((_, path)) if path.contains('=') => fail!("key names or file paths cannot contain '='"),
        Some(("", path)) => fail!("key name for file path {path} missing"),
        Some((key, "")) => fail!("file path for key name {key} missing"),
        Some((key, path)) => Ok((Some(key), path)),
    }
}

fn is_directory(path: &str) -> Result<bool> {
    fs::metadata(path).map(|it| it.is_dir()).map_err(|e| error!("error reading {path}: {}", os_message(&e)))
}

fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).map_err(|e| path_error("open", path, &e))
}

/// A directory gives its regular files. Links and subdirectories in it are skipped.
pub fn from_files(sources: &[String]) -> Result<Entries> {
    let mut entries = Entries::new();
    for source in sources {
        let (key, path) = split_file_source(source)?;
        if !is_directory(path)? {
            let base_name = path.rsplit('/').next().unwrap_or(path);
            entries.push((key.unwrap_or(base_name).to_owned(), read(Path::new(path))?));
            continue;
        }
        if key.is_some() {
            fail!("cannot give a key name for a directory path");
        }
        let mut files: Vec<_> = fs::read_dir(path)
            .and_then(Iterator::collect)
            .map_err(|e| error!("error listing files in {path}: open {path}: {}", os_message(&e)))?;
        files.retain(|file: &fs::DirEntry| file.file_type().is_ok_and(|it| it.is_file()));
        files.stable_sort_by_key(fs::DirEntry::file_name);
        for file in files {
            entries.push((file.file_name().to_string_lossy().into_owned(), read(&file.path())?));
        }
    }
    Ok(entries)
}

fn from_env_files(paths: &[String], purpose: &str) -> Result<Entries> {
    let mut entries = Entries::new();
    for path in paths {
        if is_directory(path)? {
            fail!("env {purpose} file cannot be a directory");
        }
        entries.extend(parse_env_file(path, &read(Path::new(path))?, |name| std::env::var(name).ok())?);
    }
    Ok(entries)
}

/// Values are taken literally, with their quotes and spaces. A line without `=` names a variable to look up.
fn parse_env_file(path: &str, content: &[u8], lookup: impl Fn(&str) -> Option<String>) -> Result<Entries> {
    let mut entries = Entries::new();
    for (index, line) in content.split(|byte| *byte == b'\n').enumerate() {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let Ok(text) = str::from_utf8(line) else {
            let bytes: Vec<_> = line.iter().map(u8::to_string).collect();
            fail!("env file {path} contains invalid utf8 bytes at line {}: [{}]", index + 1, bytes.join(" "));
        };
        let text = text.strip_prefix('\u{feff}').filter(|_| index == 0).unwrap_or(text).trim_start();
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let (key, value) = text.split_once('=').map_or((text, None), |(key, value)| (key, Some(value)));
        check_variable_name(key)?;
        let value = value.map(str::to_owned).or_else(|| lookup(key)).unwrap_or_default();
        entries.push((key.to_owned(), value.into_bytes()));
    }
    Ok(entries)
}

pub fn check_variable_name(name: &str) -> Result<()> {
    match is_env_var_name(name).as_slice() {
        [] => Ok(()),
        problems => fail!("{} is not a valid key name: {}", quote(name), problems.join(";")),
    }
}

/// The name with ten hexadecimal digits of a hash. Vowels and the digits that look like them are replaced, so
/// that no words appear.
pub fn hashed_name(kind: &str, name: &str, fields: &Value) -> String {
    let mut content = fields.clone();
    content["kind"] = kind.into();
    content["name"] = name.into();
    let digest = Sha256::digest(to_json(&content));
    let digits = digest.iter().take(5).flat_map(|byte| [byte >> 4, byte & 15]);
    let suffix: String = digits.map(|digit| char::from(b"gh2k456789mbcdtf"[usize::from(digit)])).collect();
    format!("{name}-{suffix}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(entries: Result<Entries>) -> String {
        let pair = |(key, value): &(String, Vec<u8>)| format!("{key}:{}", String::from_utf8_lossy(value));
        entries.map_or_else(|e| e.to_string(), |it| it.iter().map(pair).collect::<Vec<_>>().join("|"))
    }

    #[test]
    fn env_files_are_read_literally() {
        let cases: [(&[u8], &str); 5] = [
            (b"\xef\xbb\xbfA=1\r\n  # note\n\n\tB=\"x=y\" \n", "A:1|B:\"x=y\" "),
            (b"SET\nUNSET\nEMPTY=", "SET:outer|UNSET:|EMPTY:"),
            (b"A=1 # stays", "A:1 # stays"),
            (b"A=1\nB=\xff", "env file f contains invalid utf8 bytes at line 2: [66 61 255]"),
            (b"", ""),
        ];
        for (content, expected) in cases {
            let lookup = |name: &str| (name != "UNSET").then(|| "outer".to_owned());
            assert_eq!(shown(parse_env_file("f", content, lookup)), expected);
        }
        assert!(
            shown(parse_env_file("f", b"A B=1", |_| None)).starts_with("\"A B\" is not a valid key name")
        );
    }

    #[test]
    fn a_directory_gives_its_regular_files_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_str().unwrap();
        fs::write(format!("{path}/b"), "2").unwrap();
        fs::write(format!("{path}/a"), "1").unwrap();
        fs::create_dir(format!("{path}/nested")).unwrap();
        std::os::unix::fs::symlink("a", format!("{path}/link")).unwrap();
        for (source, expected) in [
            (path.to_owned(), "a:1|b:2"),
            (format!("{path}/link"), "link:1"),
            (format!("key={path}/b"), "key:2"),
            (format!("key={path}"), "cannot give a key name for a directory path"),
            ("=a".to_owned(), "key name for file path a missing"),
            ("a=".to_owned(), "file path for key name a missing"),
            ("a=b=c".to_owned(), "key names or file paths cannot contain '='"),
        ] {
            assert_eq!(shown(from_files(&[source])), expected);
        }
    }
}
