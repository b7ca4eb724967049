//! The source packages of the Debian programs that a release has. The GPL requires them to be offered from the same
//! place, and Debian's mirrors drop old versions.
//!
//! **Invariant.** If a package's `.dsc` file is in the directory, so are the files that it lists.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};

use crate::packages::apt::Apt;
use crate::packaging::reproducible::tool;
use crate::packaging::{debian, layout};
use crate::run::output;

/// In the output. All versions share it.
pub const DIRECTORY: &str = "sources";

/// Downloads those that `directory` lacks.
pub fn add<'a>(packages: impl Iterator<Item = &'a debian::Package>, directory: &Path) -> Result<()> {
    let missing = BTreeSet::from_iter(
        packages
            .flat_map(|package| &package.sources)
            .filter(|(name, version)| !directory.join(control_file(name, version)).exists())
            .map(|(name, version)| format!("{name}={version}")),
    );
    if missing.is_empty() {
        return Ok(());
    }
    std::fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
    let stage = tempfile::TempDir::with_prefix_in(".download-", directory)?;
    Apt::for_sources().and_then(|apt| apt.download_sources(&missing, stage.path())).with_context(|| {
        format!("downloading Debian's sources; put those that the mirror lacks into {}", directory.display())
    })?;
    let mut names = layout::names(stage.path())?;
    names.sort_by_key(|name| name.ends_with(".dsc"));
    names.iter().try_for_each(|name| std::fs::rename(stage.path().join(name), directory.join(name)))?;
    stage.close()?;
    output(tool("chmod", &["-R", "u=rwX,go=rX"]).arg(directory)).map(drop)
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
    fn a_source_is_downloaded_once_and_whole() {
        let debian = Debian::download(std::env::consts::ARCH, "zlib", &["zlib1g"]).unwrap();
        // Its version has an epoch.
        let zlib = || debian.packages.iter().filter(|package| package.name == "zlib1g");
        let directory = tempfile::tempdir().unwrap();
        add(zlib(), directory.path()).unwrap();
        let (name, version) = &zlib().next().unwrap().sources[0];
        let control = directory.path().join(control_file(name, version));
        let check = r"sed -En 's/^ ([0-9a-f]{64}) [0-9]+/\1 /p' *.dsc | sha256sum --check";
        let checked = output(tool("sh", &["-c", check]).current_dir(&directory)).unwrap();
        assert!(checked.contains(".orig.tar.") && checked.contains(".debian.tar."), "{checked}");

        std::fs::write(&control, "kept").unwrap();
        add(zlib(), directory.path()).unwrap();
        assert_eq!(std::fs::read_to_string(control).unwrap(), "kept");
    }
}
