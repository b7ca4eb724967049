//! Updates a volume's files atomically, like upstream's `AtomicWriter` and with its layout. The files are
//! stored in a timestamped directory, `..data` is a symlink to that directory, and the visible names are
//! symlinks through `..data`. A new set of files is written beside the old one, and one rename activates it.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};

use linux::selinux;
use ordered::CollectOrdered;

use super::owner::chown;
use super::payload::Files;

const DATA: &str = "..data";
const DATA_NEW: &str = "..data_tmp";

/// Updates `dir` to hold `files`, and returns whether anything changed. `stamp` names the new directory, and
/// must be unique. With `group`, all files belong to that group and are readable by it.
pub fn write(dir: &Path, files: &Files, stamp: &str, group: Option<u32>) -> io::Result<bool> {
    for path in files.keys() {
        check(path)?;
    }
    let current = fs::read_link(dir.join(DATA)).ok();
    if let Some(current) = &current
        && same(&dir.join(current), files, group)
    {
        // A kubelet may have been killed before it created the symlinks.
        return show(dir, files).map(|_| false);
    }
    let fresh = PathBuf::from(format!("..{stamp}"));
    let base = dir.join(&fresh);
    fs::create_dir(&base)?;
    let _ = fs::remove_file(dir.join(DATA_NEW));
    let made = fill(&base, files, group)
        .and_then(|()| inherit_label(dir, &base))
        .and_then(|()| symlink(&fresh, dir.join(DATA_NEW)))
        .and_then(|()| fs::rename(dir.join(DATA_NEW), dir.join(DATA)));
    if let Err(error) = made {
        // Clean up, because the write is retried and most volumes are stored in memory.
        let _ = super::remove::tree(&base);
        return Err(error);
    }

    let visible = show(dir, files)?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name == DATA || Path::new(&name) == fresh || visible.contains(&name) {
            continue;
        }
        // Remove old files and old timestamped directories. Other directories are mount points of containers.
        if !entry.file_type()?.is_dir() {
            fs::remove_file(entry.path())?;
        } else if name.starts_with("..") {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(true)
}

/// Whether `dir` has a complete set of files, even an outdated one.
pub fn is_written(dir: &Path) -> bool {
    dir.join(DATA).exists()
}

fn fill(base: &Path, files: &Files, group: Option<u32>) -> io::Result<()> {
    set(base, 0o755, None, group)?;
    for (path, file) in files {
        let mut parent = base.to_owned();
        if let Some(above) = Path::new(path).parent() {
            for part in above.components() {
                parent.push(part);
                if !parent.exists() {
                    fs::create_dir(&parent)?;
                    set(&parent, 0o755, None, group)?;
                }
            }
        }
        let at = base.join(path);
        fs::write(&at, &file.data)?;
        set(&at, file.mode, file.uid, group)?;
    }
    Ok(())
}

/// Under some SELinux policies, a new file gets its creator's level instead of the pod's.
fn inherit_label(dir: &Path, base: &Path) -> io::Result<()> {
    let Some(label) = selinux::is_enabled().then(|| selinux::label_of(dir)).flatten() else { return Ok(()) };
    selinux::relabel(base, &label).map_err(|error| io::Error::other(error.chain()))
}

/// Creates the missing symlinks, and returns all visible names.
fn show(dir: &Path, files: &Files) -> io::Result<BTreeSet<String>> {
    let first = |path: &String| path.split('/').next().unwrap_or_default().to_owned();
    let visible: BTreeSet<String> = files.keys().map(first).collect_set();
    for name in &visible {
        let link = dir.join(name);
        if fs::symlink_metadata(&link).is_err() {
            symlink(Path::new(DATA).join(name), link)?;
        }
    }
    Ok(visible)
}

fn check(path: &str) -> io::Result<()> {
    let parts_fine = Path::new(path).components().all(|c| matches!(c, Component::Normal(_)));
    if path.is_empty() || !parts_fine || path.starts_with("..") {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("invalid path {path:?} in a volume"),
        ));
    }
    Ok(())
}

fn mode_for(mode: u32, is_dir: bool, group: Option<u32>) -> u32 {
    match (group, is_dir) {
        (None, _) => mode,
        (Some(_), false) => mode | 0o440,
        (Some(_), true) => mode | 0o2550,
    }
}

fn set(path: &Path, mode: u32, uid: Option<u32>, group: Option<u32>) -> io::Result<()> {
    if uid.is_some() || group.is_some() {
        chown(path, uid, group)?;
    }
    // The mode is set last, because `chown` clears the setuid and setgid bits.
    fs::set_permissions(path, fs::Permissions::from_mode(mode_for(mode, path.is_dir(), group)))
}

fn same(base: &Path, files: &Files, group: Option<u32>) -> bool {
    let mut present = BTreeSet::new();
    if collect(base, "", &mut present).is_err() {
        return false;
    }
    let desired: BTreeSet<String> = files.keys().cloned().collect_set();
    present == desired
        && files.iter().all(|(path, file)| {
            let at = base.join(path);
            let meta = fs::metadata(&at);
            fs::read(&at).is_ok_and(|data| data == file.data)
                && meta.is_ok_and(|m| m.mode() & 0o7777 == mode_for(file.mode, false, group))
        })
}

fn collect(dir: &Path, prefix: &str, out: &mut BTreeSet<String>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            collect(&entry.path(), &format!("{name}/"), out)?;
        } else {
            out.insert(name);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::payload::File;
    use super::*;

    fn files(list: &[(&str, &str)]) -> Files {
        let file = |data: &str| File { data: data.into(), mode: 0o640, uid: None };
        list.iter().map(|(k, v)| ((*k).to_owned(), file(v))).collect()
    }

    #[test]
    fn a_set_of_files_replaces_the_former_one() {
        let dir = tempfile::tempdir().expect("tempdir");
        let dir = dir.path();
        assert!(write(dir, &files(&[("a", "1"), ("d/x", "2")]), "t1", None).expect("write"));
        assert!(
            !write(dir, &files(&[("a", "1"), ("d/x", "2")]), "t2", None).expect("write"),
            "nothing changed"
        );
        assert_eq!(fs::read_to_string(dir.join("d/x")).expect("read"), "2");
        assert_eq!(fs::metadata(dir.join("a")).expect("meta").mode() & 0o777, 0o640);
        assert!(write(dir, &files(&[("a", "3"), ("b", "4")]), "t3", None).expect("write"));
        let mut names: Vec<String> = fs::read_dir(dir)
            .expect("list")
            .map(|e| e.expect("entry").file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        assert_eq!(names, ["..data", "..t3", "a", "b"]);
        assert_eq!(fs::read_to_string(dir.join("a")).expect("read"), "3");
    }

    #[test]
    fn a_write_that_was_cut_short_is_finished() {
        let dir = tempfile::tempdir().expect("tempdir");
        let dir = dir.path();
        write(dir, &files(&[("a", "1")]), "t1", None).expect("write");
        fs::remove_file(dir.join("a")).expect("remove");
        write(dir, &files(&[("a", "1")]), "t2", None).expect("write");
        assert_eq!(fs::read_to_string(dir.join("a")).expect("read"), "1");
    }

    #[test]
    fn a_write_that_fails_leaves_nothing() {
        let dir = tempfile::tempdir().expect("tempdir");
        assert!(write(dir.path(), &files(&[("a", "1"), ("a/b", "2")]), "t", None).is_err());
        assert_eq!(fs::read_dir(dir.path()).expect("list").count(), 0);
    }

    #[test]
    fn paths_stay_inside() {
        let dir = tempfile::tempdir().expect("tempdir");
        for path in ["../x", "/x", "a/../x", "", "..x"] {
            assert!(write(dir.path(), &files(&[(path, "1")]), "t", None).is_err(), "{path}");
        }
    }
}
