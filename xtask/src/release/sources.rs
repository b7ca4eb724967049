//! The source packages of the Debian programs that a release has. The GPL requires them to be offered from the same
//! place, and Debian's mirrors drop old versions.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};

use crate::packages::apt::Apt;
use crate::packaging::debian;
use crate::packaging::reproducible::tool;
use crate::run::output;

/// In the output. All versions share it.
pub const DIRECTORY: &str = "sources";

/// Downloads those that `directory` lacks. apt resumes a file that was cut off.
pub fn add<'a>(packages: impl Iterator<Item = &'a debian::Package>, directory: &Path) -> Result<()> {
    let missing = BTreeSet::from_iter(
        packages
            .flat_map(|package| &package.sources)
            .filter(|(name, version)| !is_whole(directory, &control_file(name, version)))
            .map(|(name, version)| format!("{name}={version}")),
    );
    std::fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
    if !missing.is_empty() {
        Apt::for_sources().and_then(|apt| apt.download_sources(&missing, directory)).with_context(|| {
            format!(
                "downloading Debian's sources; put those that the mirror lacks into {}",
                directory.display()
            )
        })?;
    }
    output(tool("chmod", &["-R", "u=rwX,go=rX"]).arg(directory)).map(drop)
}

/// Whether the files that a `.dsc` file lists are beside it, with their checksums.
fn is_whole(directory: &Path, control_file: &str) -> bool {
    let check = r#"sed -En 's/^ ([0-9a-f]{64}) [0-9]+/\1 /p' "./$0" | sha256sum --check"#;
    output(tool("sh", &["-c", check, control_file]).current_dir(directory)).is_ok()
}

/// File names have the version without its epoch.
fn control_file(name: &str, version: &str) -> String {
    format!("{name}_{}.dsc", version.split_once(':').map_or(version, |(_, rest)| rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packaging::Debian;

    #[test]
    fn a_source_is_downloaded_again_if_it_was_cut_off() {
        let debian = Debian::download(std::env::consts::ARCH, "zlib", &["zlib1g"]).unwrap();
        // Its version has an epoch.
        let zlib = || debian.packages.iter().filter(|package| package.name == "zlib1g");
        let directory = tempfile::tempdir().unwrap();
        add(zlib(), directory.path()).unwrap();
        let (name, version) = &zlib().next().unwrap().sources[0];
        let is_complete = || is_whole(directory.path(), &control_file(name, version));
        assert!(is_complete());

        output(tool("sh", &["-c", "truncate --size=100 *.orig.tar.*"]).current_dir(&directory)).unwrap();
        assert!(!is_complete());
        add(zlib(), directory.path()).unwrap();
        assert!(is_complete());
    }
}
