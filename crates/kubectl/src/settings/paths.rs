//! Paths as Go's `filepath` and `exec.LookPath` treat them.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

/// Removes `.` and `..` without looking at the file system.
pub fn clean(path: &Path) -> PathBuf {
    let mut parts: Vec<Component> = Vec::new();
    for part in path.components() {
        match (part, parts.last()) {
            (Component::CurDir, _) | (Component::ParentDir, Some(Component::RootDir)) => {}
            (Component::ParentDir, Some(Component::Normal(_))) => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    if parts.is_empty() { ".".into() } else { parts.iter().collect() }
}

/// The clean absolute form of a path.
pub fn absolute(path: &Path) -> PathBuf {
    clean(&std::env::current_dir().unwrap_or_default().join(path))
}

/// The absolute directory of a file.
pub fn directory_of(file: &Path) -> PathBuf {
    absolute(file.parent().unwrap_or(file))
}

/// The entries of `PATH`.
pub fn search_path() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").filter(|path| !path.is_empty());
    path.iter().flat_map(std::env::split_paths).collect()
}

pub fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|about| !about.is_dir() && about.permissions().mode() & 0o111 != 0)
}

/// Finds a program. A name with a slash is a path; others are looked for in `PATH`.
pub fn find_program(name: &str) -> Option<PathBuf> {
    if name.contains('/') {
        return Some(PathBuf::from(name)).filter(|path| is_executable(path));
    }
    search_path().into_iter().map(|directory| clean(&directory.join(name))).find(|path| is_executable(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cleaning_is_lexical() {
        for (given, expect) in [
            ("", "."),
            ("./a//b/", "a/b"),
            ("/../a", "/a"),
            ("a/../../b", "../b"),
            ("a/..", "."),
            ("../..", "../.."),
        ] {
            assert_eq!(clean(Path::new(given)).to_str(), Some(expect));
        }
    }
}
