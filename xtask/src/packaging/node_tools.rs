//! `nft` and `runc` for the tar archive, which has no package manager to install them. `install.sh` copies
//! `packaging/launcher` to the name of each that a machine lacks.

use std::path::Path;

use anyhow::Result;

use super::debian::{Debian, Package};
use super::layout;
use super::selection::{Selection, loader};
use crate::run::root;

const DIRECTORY: &str = "lib/corten/tools";
pub const RUNC: &str = "/usr/sbin/runc";

/// Fills a prefix, and returns the packages that it has files of.
pub fn write<'a>(debian: &'a Debian, prefix: &Path) -> Result<Vec<&'a Package>> {
    let mut files = Selection::new(debian, &format!("{DIRECTORY}/lib"));
    files.program("/usr/sbin/nft", &format!("{DIRECTORY}/nft"))?;
    files.file(loader(debian.machine), &format!("{DIRECTORY}/ld.so"), 0o755)?;
    files.file("/etc/protocols", &format!("{DIRECTORY}/protocols"), 0o644)?;
    // runc starts itself again through /proc/self/exe, without its environment, so it cannot have libraries of its
    // own. Besides glibc it needs only libseccomp, as systemd does.
    files.file(RUNC, &format!("{DIRECTORY}/runc"), 0o755)?;
    let packages = files.packages();
    files.write(prefix, "share/doc/corten/tools")?;
    layout::write_script(
        &prefix.join(DIRECTORY).join("launcher"),
        std::fs::read(root().join("packaging/launcher"))?,
    )?;
    Ok(packages)
}
