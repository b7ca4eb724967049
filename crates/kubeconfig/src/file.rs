//! Finds and rewrites a kubeconfig file. What cannot stay in it is kept beside it, as `NAME.saved-N`.

use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use apimachinery::codec::yaml;
use ordered::CollectOrdered;
use tree::Value;

use crate::replace::{FileLock, replace};

/// The mode of a new kubeconfig.
pub const PRIVATE: u32 = 0o600;
/// The kernel's limit for a chain of symbolic links.
const MAX_LINKS: usize = 40;

/// Changes a user's kubeconfig, which is created if `change` adds something to it. Returns the path of a copy of the
/// old text, if that had comments.
pub fn edit(path: &Path, change: impl FnOnce(&mut Value) -> Result<()>) -> Result<Option<PathBuf>> {
    // A lock that is still held after the wait is left from a crash.
    let _lock = FileLock::acquire(path).ok();
    let (file, about) = follow_links(path)?;
    let before = about.map(|_| crate::read(&file)).transpose()?.unwrap_or_default();
    let mut after = before.clone();
    change(&mut after)?;
    if after == before { Ok(None) } else { rewrite(&file, &before, &after) }
}

/// The file that a path leads to, with its metadata if it exists. A file or link that another user may have
/// planted is set aside.
pub fn follow_links(path: &Path) -> Result<(PathBuf, Option<Metadata>)> {
    let mut file = path.to_owned();
    for _ in 0..MAX_LINKS {
        let about = match file.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok((file, None)),
            about => about.with_context(|| format!("reading {}", file.display()))?,
        };
        if !about.is_file() && !about.is_symlink() {
            bail!("{} is not a regular file", file.display());
        } else if !is_trusted(&file, about.uid()) {
            set_aside(&file, "another user owns it, in a directory that others can write to")?;
            return Ok((file, None));
        } else if about.is_file() {
            return Ok((file, Some(about)));
        }
        file = file.with_file_name(file.read_link()?);
    }
    bail!("{} is a loop of symbolic links", path.display())
}

/// Whether a file's owner may get the key: it is this process's user or the directory's owner, or only the
/// directory's owner can write to it. In `/tmp`, any user could have created the file to obtain the key.
fn is_trusted(file: &Path, owner: u32) -> bool {
    let directory = std::fs::metadata(file.with_file_name("."));
    owner == nix::unistd::geteuid().as_raw()
        || directory.is_ok_and(|it| it.uid() == owner || it.mode() & 0o022 == 0)
}

/// Writes `after` in place of `before`, which was read from the file. Returns the path of a copy of the old text, if
/// that needs one.
pub fn rewrite(file: &Path, before: &Value, after: &Value) -> Result<Option<PathBuf>> {
    let old = match std::fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.with_context(|| format!("reading {}", file.display()))?,
    };
    let copy = has_more_than(&yaml::text_of(&old)?, before).then(|| save_copy(file, &old)).transpose()?;
    replace(file, yaml::to_string(after).as_bytes(), PRIVATE)?;
    Ok(copy)
}

/// Whether a text has a line that its document would not be written with: a comment, a duplicate key or a second
/// document, any of which may hold credentials.
fn has_more_than(text: &str, document: &Value) -> bool {
    fn lines(text: &str) -> BTreeSet<&str> {
        text.lines()
            .map(|line| line.trim_matches([' ', '-', '\u{feff}']))
            .filter(|line| !line.is_empty())
            .collect_set()
    }
    !lines(text).is_subset(&lines(&yaml::to_string(document)))
}

fn save_copy(file: &Path, content: &[u8]) -> Result<PathBuf> {
    let path = unused_name(file)?;
    let save = || {
        let mut copy = File::options().write(true).create_new(true).mode(PRIVATE).open(&path)?;
        fchown(&copy, Some(file.metadata()?.uid()), None)?;
        // A partial copy would pass for the earlier text.
        copy.write_all(content)
            .and_then(|()| copy.sync_all())
            .inspect_err(|_| drop(std::fs::remove_file(&path)))
    };
    save().with_context(|| format!("copying {} to {}", file.display(), path.display()))?;
    Ok(path)
}

pub fn set_aside(file: &Path, why: &str) -> Result<()> {
    let path = unused_name(file)?;
    std::fs::rename(file, &path)
        .with_context(|| format!("moving {} to {}", file.display(), path.display()))?;
    tracing::warn!("moved {} to {}: {why}", file.display(), path.display());
    Ok(())
}

fn unused_name(file: &Path) -> Result<PathBuf> {
    let mut names = (1..u32::MAX).map(|number| file.with_added_extension(format!("saved-{number}")));
    names.find(|name| name.symlink_metadata().is_err()).context("no name is free")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn another_users_file_in_a_shared_directory_gets_no_key() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("config");
        for (mode, expect) in [(0o755, true), (0o1777, false)] {
            std::fs::set_permissions(root.path(), std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(is_trusted(&path, 4711), expect);
            assert!(is_trusted(&path, nix::unistd::geteuid().as_raw()));
        }
    }

    #[test]
    fn text_that_a_rewrite_drops_is_kept_in_a_private_copy() {
        let plain = "users:\n- name: office\n  user:\n    token: current\n";
        for (text, needs_copy) in [
            (plain.to_owned(), false),
            (format!("\u{feff}---\n{plain}\n").replace('\n', "\r\n"), false),
            (format!("{plain}    # token: only-copy\n"), true),
            (format!("{}{plain}", plain.replace("current", "only-copy")), true),
            (format!("{plain}---\n{}", plain.replace("current", "only-copy")), true),
        ] {
            let root = tempfile::tempdir().unwrap();
            let path = root.path().join("config");
            std::fs::write(&path, &text).unwrap();
            let document = crate::read(&path).unwrap();
            let copy = rewrite(&path, &document, &document).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), plain);
            assert_eq!(copy.is_some(), needs_copy, "{text}");
            if let Some(copy) = copy {
                assert_eq!(std::fs::read_to_string(&copy).unwrap(), text);
                assert_eq!(copy.metadata().unwrap().mode() & 0o777, PRIVATE);
            }
        }
    }
}
