//! Finds a server's configuration files, and copies them into a backup and out of it.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use settings::data_dir::kept::entries;
use settings::{Directory, Settings};

const SYSTEM_FOLDER: &str = "/etc/corten";
/// Links are followed, and may form a loop.
const MAX_DEPTH: usize = 16;

/// Adds the regular files at or below `path`, through links.
pub fn collect(path: &Path, files: &mut BTreeSet<PathBuf>) -> Result<()> {
    let mut left = vec![(path.to_owned(), 0)];
    while let Some((path, depth)) = left.pop() {
        ensure!(depth < MAX_DEPTH, "{} is nested too deeply; does a link form a loop?", path.display());
        match path.metadata() {
            Ok(found) if found.is_dir() => {
                left.extend(entries(&path)?.into_iter().map(|entry| (entry, depth + 1)))
            }
            Ok(found) if found.is_file() => drop(files.insert(path)),
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("reading {}", path.display()));
            }
            _ => {}
        }
    }
    Ok(())
}

/// The files and folders that only Corten reads.
pub fn own_configuration(settings: &Settings) -> Vec<PathBuf> {
    let config = settings.config.iter().flat_map(|file| [file.clone(), file.with_added_extension("d")]);
    config.chain([SYSTEM_FOLDER.into()]).collect()
}

/// The absolute paths in settings, also in those of the form `FLAG=PATH`, each with its key or flag.
fn named_paths<'a>(key: &'a str, value: &'a Value, found: &mut Vec<(&'a str, &'a Path)>) {
    match value {
        Value::Object(fields) => fields.iter().for_each(|(key, value)| named_paths(key, value, found)),
        Value::Array(items) => items.iter().for_each(|item| named_paths(key, item, found)),
        Value::String(text) if text.starts_with('/') => found.push((key, Path::new(text))),
        Value::String(text) => {
            let flag = text.split_once('=').filter(|(_, path)| path.starts_with('/'));
            found.extend(flag.map(|(flag, path)| (flag.trim_start_matches('-'), Path::new(path))));
        }
        _ => {}
    }
}

/// The paths that settings name, whether they exist or not.
pub fn named_files(settings: &Settings) -> Result<Vec<PathBuf>> {
    let (document, mut named) = (serde_json::to_value(settings)?, Vec::new());
    named_paths("", &document, &mut named);
    Ok(named.iter().map(|(_, path)| path.to_path_buf()).collect())
}

/// The configuration, and every file that a setting names as an input.
pub fn configuration(directory: &Directory, settings: &Settings) -> Result<BTreeSet<PathBuf>> {
    const OUTPUTS_AND_HOST_FILES: [&str; 5] =
        ["kubeconfig", "audit-log-path", "log-file", "resolvConf", "resolv-conf"];
    const FOLDERS: [&str; 3] = ["imageCredentialProviderConfig", "pod-manifest-path", "config-dir"];
    let (document, mut named, mut files) = (serde_json::to_value(settings)?, Vec::new(), BTreeSet::new());
    named_paths("", &document, &mut named);
    named.retain(|(key, path)| {
        FOLDERS.contains(key) || (path.is_file() && !OUTPUTS_AND_HOST_FILES.contains(key))
    });
    let mut own = own_configuration(settings);
    own.retain(|path| path != Path::new(SYSTEM_FOLDER) || directory.is_default());
    for path in named.iter().map(|(_, path)| path.to_path_buf()).chain(own) {
        let has_parent_step = path.iter().any(|part| part == "..");
        collect(&if has_parent_step { path.canonicalize().unwrap_or(path) } else { path }, &mut files)?;
    }
    Ok(files)
}

/// Copies a file from one tree to the same place in another. Folders that are missing get their originals' modes.
pub fn copy(from: &Path, to: &Path, file: &Path) -> Result<()> {
    let file = file.strip_prefix("/").unwrap_or(file);
    let copy = || {
        for folder in Vec::from_iter(file.ancestors().skip(1)).into_iter().rev() {
            if !to.join(folder).exists() {
                fs::create_dir(to.join(folder))?;
                fs::set_permissions(to.join(folder), from.join(folder).metadata()?.permissions())?;
            }
        }
        let source = from.join(file);
        linux::file::replace(&to.join(file), &fs::read(&source)?, source.metadata()?.mode() & 0o777)
    };
    copy().with_context(|| format!("copying {}", from.join(file).display()))
}

/// Puts a file of a backup in its place. Another that is there is set aside, or stays unless `replaces`.
pub fn put_back(from: &Path, to: &Path, file: &Path, replaces: bool, suffix: &str) -> Result<()> {
    let relative = file.strip_prefix("/").unwrap_or(file);
    let target = to.join(relative);
    if target.symlink_metadata().is_ok() {
        if fs::read(&target).ok() == fs::read(from.join(relative)).ok() {
            return Ok(());
        }
        if !replaces {
            println!("{} differs from the backup's, and stays as it is", target.display());
            return Ok(());
        }
        println!("the previous {} is kept as {}", target.display(), set_aside(&target, suffix)?.display());
    }
    copy(from, to, relative)
}

/// For the names of what a restore sets aside now.
pub fn set_aside_suffix() -> String {
    format!("before-restore-{}", jiff::Timestamp::now().strftime("%Y-%m-%dT%H%M%SZ"))
}

/// Returns its new path.
pub fn set_aside(path: &Path, suffix: &str) -> Result<PathBuf> {
    let kept = path.with_added_extension(suffix);
    ensure!(kept.symlink_metadata().is_err(), "{} exists: run the restore again", kept.display());
    fs::rename(path, &kept).with_context(|| format!("moving {} aside", path.display()))?;
    Ok(kept)
}
