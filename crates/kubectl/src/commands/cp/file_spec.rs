//! The arguments of `cp`, and the names that they give to the entries of an archive.

use go_compat::path::clean;

use crate::{Result, fail};

/// `[[NAMESPACE/]POD:]PATH`. Parts that are left out are empty.
#[derive(Debug, PartialEq, Eq)]
pub struct FileSpec {
    pub namespace: String,
    pub pod: String,
    pub path: String,
}

impl FileSpec {
    pub fn parse(argument: &str) -> Result<FileSpec> {
        let trimmed =
            |path: &str| path.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(path).to_owned();
        let Some((owner, path)) = argument.split_once(':') else {
            return Ok(FileSpec { namespace: String::new(), pod: String::new(), path: trimmed(argument) });
        };
        let (namespace, pod) = owner.split_once('/').unwrap_or(("", owner));
        if pod.is_empty() || pod.contains('/') {
            fail!("filespec must match the canonical format: [[namespace/]pod:]file/path");
        }
        Ok(FileSpec { namespace: namespace.into(), pod: pod.into(), path: trimmed(path).replace('\\', "/") })
    }
}

/// What the names start with when `tar` archives this path: it drops a leading `/` or `../`.
pub fn archive_prefix(remote: &str) -> String {
    clean(&format!("/{remote}")).split_off(1)
}

/// The directory in which the container's `tar` runs, and the name that the source gets in the archive.
pub fn upload_target(source: &str, destination: &str, is_directory: bool) -> (String, String) {
    let source_name = source.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let target =
        clean(&if is_directory { format!("{destination}/{source_name}") } else { destination.into() });
    match target.rsplit_once('/').unwrap_or((".", &target)) {
        (_, "" | "." | "..") => (target.clone(), ".".into()),
        ("", name) => ("/".into(), name.into()),
        (directory, name) => (directory.into(), name.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments() {
        for (argument, expect) in [
            ("a/b/", Some(("", "", "a/b"))),
            ("p:/", Some(("", "p", "/"))),
            (r"n/p:c:\x", Some(("n", "p", "c:/x"))),
            (":x", None),
            ("a/b/c:x", None),
        ] {
            let spec = FileSpec::parse(argument).ok();
            let got = spec.as_ref().map(|spec| (&*spec.namespace, &*spec.pod, &*spec.path));
            assert_eq!(got, expect, "{argument}");
        }
    }

    #[test]
    fn prefixes() {
        for (remote, expect) in [("/tmp/a", "tmp/a"), ("../../a", "a"), (".", ""), ("/", ""), ("a/../..", "")]
        {
            assert_eq!(archive_prefix(remote), expect, "{remote}");
        }
    }

    #[test]
    fn upload_targets() {
        for (source, destination, is_directory, expect) in [
            ("x/a", "/tmp/b", false, ("/tmp", "b")),
            ("x/a", "/tmp/b", true, ("/tmp/b", "a")),
            ("x/.", "/tmp/b", true, ("/tmp", "b")),
            ("a", "b", false, (".", "b")),
            ("a", "/", true, ("/", "a")),
            (".", "/", true, ("/", ".")),
        ] {
            let (directory, name) = upload_target(source, destination, is_directory);
            assert_eq!((&*directory, &*name), expect, "{source} {destination}");
        }
    }
}
