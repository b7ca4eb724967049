//! Installs below `target/` what the release's tests need and Debian lacks.

use std::path::PathBuf;

use anyhow::Result;

use super::glibc::OLDEST;
use crate::packages::conda;
use crate::run::{command, run, tools};

/// Returns the variables by which the tests find them.
pub fn install() -> Result<[(&'static str, PathBuf); 2]> {
    let platform = if std::env::consts::ARCH == "aarch64" { "aarch64" } else { "64" };
    let sysroot = format!("sysroot_linux-{platform}={OLDEST}");
    // The machine's libgcc_s needs the machine's glibc.
    let glibc = conda::install(&format!("glibc-{OLDEST}"), &[&sysroot, "libgcc"])?;

    let validator = tools().join("cyclonedx");
    if !validator.join("cyclonedx").exists() {
        let install =
            ["-m", "pip", "install", "--quiet", "cyclonedx-python-lib[json-validation]", "--target"];
        run(command("python3", &install).arg(&validator))?;
    }
    Ok([("CORTEN_TEST_GLIBC", glibc), ("CORTEN_TEST_CYCLONEDX", validator)])
}
