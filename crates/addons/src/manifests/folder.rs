//! Finds and reads the manifests in a folder.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::kustomizations;
use super::parse::{self, Object};

const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
pub const MAX_FILE_SIZE: u64 = kustomize::MAX_FILE_BYTES;

/// The state of one path in the folder.
#[derive(Debug)]
pub enum Entry {
    /// `stamp` changes with the file's content and with its modification time.
    Objects { objects: Vec<Object>, stamp: u64 },
    /// The file has no content at all, as after a failed `generate > file`.
    Empty,
    /// Not a manifest.
    Invalid { error: String, text: String },
    /// A kustomization that cannot be built. Any object may be one of its.
    BuildFailure(String),
    /// A file that cannot be read.
    Unreadable(String),
    /// A folder that cannot be listed.
    Unlistable(String),
    /// A folder whose disk is missing; see [`super::mounts`].
    Unmounted,
    /// There is a `.skip` file for this path.
    Skipped,
}

/// Keyed by path within the folder. The folder's own path is empty.
pub type Entries = BTreeMap<String, Entry>;

/// Calls `watch` with each folder, and each link to a file, before it is read.
pub fn scan(root: &Path, watch: &mut dyn FnMut(&Path)) -> Entries {
    let mut entries = Entries::new();
    let mut listing = list(root, watch);
    kustomizations::select(root, &mut listing);
    for (name, found) in listing {
        entries.insert(name, found.map_or_else(|entry| entry, |path| read(&path, watch)));
    }
    entries
}

/// Whether the folder holds a manifest.
pub fn has_files(root: &Path) -> bool {
    list(root, &mut |_| ()).values().any(Result::is_ok)
}

/// The files to read, and the entries that are known without reading.
pub type Listing = BTreeMap<String, Result<PathBuf, Entry>>;

pub fn list(root: &Path, watch: &mut dyn FnMut(&Path)) -> Listing {
    let (mut found, mut visited) = (BTreeMap::new(), BTreeSet::new());
    let mut folders = vec![(String::new(), root.to_owned())];
    while let Some((folder, path)) = folders.pop() {
        // Symlinks may form a cycle.
        if path.metadata().is_ok_and(|meta| !visited.insert((meta.dev(), meta.ino()))) {
            continue;
        }
        watch(&path);
        let names = fs::read_dir(&path).and_then(|all| all.map(|entry| Ok(entry?.file_name())).collect());
        let names: BTreeSet<_> = match names {
            Ok(names) => names,
            Err(error) => {
                found.insert(folder, Err(Entry::Unlistable(error.to_string())));
                continue;
            }
        };
        for name in names.iter().filter(|name| !name.as_encoded_bytes().starts_with(b".")) {
            let (path, mut skip) = (path.join(name), name.clone());
            let relative = Path::new(&folder).join(name).to_string_lossy().into_owned();
            let is_manifest = EXTENSIONS.iter().any(|extension| has_extension(&path, extension))
                || kustomizations::has_file_name(&path);
            skip.push(".skip");
            if names.contains(&skip) {
                continue;
            } else if let Some(skipped) = relative.strip_suffix(".skip") {
                found.insert(skipped.to_owned(), Err(Entry::Skipped));
                continue;
            }
            match path.metadata() {
                Ok(meta) if meta.is_dir() => folders.push((relative, path)),
                Ok(_) if is_manifest => {
                    if path.is_symlink() {
                        watch(&path);
                    }
                    found.insert(relative, Ok(path));
                }
                Ok(_) => {}
                // An editor's temporary file that has gone again.
                Err(_) if !is_manifest && !path.is_symlink() => {}
                // A dangling link may be one to a folder, on a disk that is not mounted yet.
                Err(error) => drop(found.insert(relative, Err(Entry::Unreadable(error.to_string())))),
            }
        }
    }
    found
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|own| own.eq_ignore_ascii_case(extension))
}

fn read(path: &Path, watch: &mut dyn FnMut(&Path)) -> Entry {
    match content(path, watch) {
        Ok((bytes, modified)) => parse_bytes(path, &bytes, modified),
        Err(entry) => entry,
    }
}

/// A file's bytes or a kustomization's output, with the modification time.
pub fn content(path: &Path, watch: &mut dyn FnMut(&Path)) -> Result<(Vec<u8>, SystemTime), Entry> {
    match kustomizations::is_kustomization(path) {
        true => kustomizations::build(path, watch).map_err(|error| Entry::BuildFailure(error.to_string())),
        false => read_bytes(path).map_err(|error| Entry::Unreadable(error.to_string())),
    }
}

/// The bytes of a file, and its modification time.
pub fn read_bytes(path: &Path) -> std::io::Result<(Vec<u8>, SystemTime)> {
    let modified = path.metadata()?.modified()?;
    Ok((kustomize::read_file(path)?, modified))
}

pub fn parse_bytes(path: &Path, bytes: &[u8], modified: impl Hash) -> Entry {
    let text = match process::text::decode(bytes) {
        Ok(text) if text.trim().is_empty() => return Entry::Empty,
        Ok(text) => text,
        Err(error) => {
            return Entry::Invalid { error: error.to_string(), text: String::from_utf8_lossy(bytes).into() };
        }
    };
    let mut hasher = DefaultHasher::new();
    (bytes, modified).hash(&mut hasher);
    match parse::objects(&text, has_extension(path, "json")) {
        Ok(objects) => Entry::Objects { objects, stamp: hasher.finish() },
        Err(error) => Entry::Invalid { error: error.to_string(), text },
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const POD: &str = r#"{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}}"#;

    #[test]
    fn what_a_folder_holds() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        fs::write(at("README.md"), "").unwrap();
        assert!(!has_files(root.path()));
        let manifests = ["a.yaml", "sub/deep/b.YML", "c.json", "d.yaml", "off/e.yaml"];
        for name in
            manifests.into_iter().chain([".git/f.yaml", ".g.yaml", "a.yaml~", "d.yaml.skip", "off.skip"])
        {
            fs::create_dir_all(at(name).parent().unwrap()).unwrap();
            fs::write(at(name), POD).unwrap();
        }
        let utf16: Vec<u8> = format!("\u{feff}{POD}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (name, bytes) in [("wide.yaml", &utf16[..]), ("empty.yaml", b"\n"), ("latin.yaml", b"a: \xe9")] {
            fs::write(at(name), bytes).unwrap();
        }
        for (link, target) in [("sub/circle", ".."), ("link.yaml", ".g.yaml"), ("disk", "nowhere")] {
            symlink(target, at(link)).unwrap();
        }
        nix::unistd::mkfifo(&at("pipe.yaml"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let summary = |root: &Path| {
            let line = |(name, entry): (String, Entry)| {
                format!("{name}={}", format!("{entry:?}").split([' ', '(']).next().unwrap())
            };
            scan(root, &mut |_| ()).into_iter().map(line).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            summary(root.path()),
            "a.yaml=Objects c.json=Objects d.yaml=Skipped disk=Unreadable empty.yaml=Empty latin.yaml=Invalid \
             link.yaml=Objects off=Skipped pipe.yaml=Unreadable sub/deep/b.YML=Objects wide.yaml=Objects"
        );
        assert!(has_files(root.path()));
        assert_eq!(summary(&at("missing")), "=Unlistable");
    }
}
