//! The last step for a directory of packages: `install.sh`, `SHA256SUMS`, its signature, and the offline archives.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::layout;
use super::reproducible::{tool, write_tar};
use super::signing::{SUFFIX, SigningKey};
use crate::run::{output, root};

pub const CHECKSUMS: &str = "SHA256SUMS";
const INSTALLER: &str = "install.sh";
/// These archives contain the checksums, so the checksums cannot list them. Each has a signature of its own.
pub const OFFLINE: &str = "corten-offline-";

/// Covers all that is in the directory. It can be repeated, after files were added or with another key.
pub fn seal(directory: &Path, key: Option<&SigningKey>) -> Result<()> {
    let mut files = BTreeSet::from([INSTALLER.to_owned()]);
    for name in layout::names(directory)? {
        if name == CHECKSUMS || name.ends_with(SUFFIX) || name.starts_with(OFFLINE) {
            std::fs::remove_file(directory.join(name))?;
        } else {
            files.insert(name);
        }
    }
    let archives = Vec::from_iter(files.iter().filter_map(|name| version_and_architecture(name)));
    let mut installer = std::fs::read_to_string(root().join(INSTALLER))?;
    if let Some(key) = key {
        let (version, _) = archives.first().with_context(|| {
            format!("{} has no corten-VERSION-linux-ARCHITECTURE.tar.gz to sign", directory.display())
        })?;
        let is_one_version = archives.iter().all(|(other, _)| other == version);
        ensure!(is_one_version, "{} has several versions; keep one in a directory", directory.display());
        for (variable, value) in [("release_key", key.public()), ("release_version", version)] {
            installer =
                installer.replace(&format!("\n{variable}=''\n"), &format!("\n{variable}='{value}'\n"));
        }
    }
    layout::write_script(&directory.join(INSTALLER), installer)?;
    let sums = output(tool("sha256sum", &["--"]).args(&files).current_dir(directory))?;
    layout::write(&directory.join(CHECKSUMS), sums)?;

    let sign = |file: &Path| key.map_or(Ok(()), |key| key.sign(file));
    sign(&directory.join(CHECKSUMS))?;
    for (version, architecture) in archives {
        let platform = format!("{version}-linux-{architecture}");
        let file = directory.join(format!("{OFFLINE}{platform}.tar"));
        write_tar(&file, |top| fill_offline_archive(directory, &platform, top))?;
        sign(&file)?;
    }
    Ok(())
}

/// Of the program's tar archive, and of no other file.
fn version_and_architecture(name: &str) -> Option<(&str, &str)> {
    let platform = name.strip_prefix("corten-")?.strip_suffix(".tar.gz")?;
    platform.rsplit_once("-linux-").filter(|_| platform.starts_with(|first: char| first.is_ascii_digit()))
}

fn fill_offline_archive(directory: &Path, platform: &str, top: &Path) -> Result<()> {
    let names = [
        INSTALLER.to_owned(),
        CHECKSUMS.to_owned(),
        format!("{CHECKSUMS}{SUFFIX}"),
        format!("corten-{platform}.tar.gz"),
        format!("corten-images-{platform}.tar.gz"),
        format!("corten-{platform}.cdx.json"),
    ];
    for name in names.iter().filter(|name| directory.join(name).exists()) {
        layout::copy(&directory.join(name), &top.join(name))?;
    }
    layout::licences(top)
}
