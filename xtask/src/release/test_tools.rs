//! Installs below `target/` what the release's tests need and Debian lacks.

use std::path::PathBuf;

use anyhow::Result;

use super::glibc::OLDEST;
use crate::packages;
use crate::run::{command, run, target};

/// Returns the variables by which the tests find them. A test whose tool cannot be installed is skipped.
pub fn install() -> Result<Vec<(&'static str, PathBuf)>> {
    let mut variables = Vec::new();
    let glibc = target().join(format!("glibc-{OLDEST}"));
    if !glibc.join("lib/libgcc_s.so.1").exists() && packages::find("micromamba").is_ok() {
        let platform = if std::env::consts::ARCH == "aarch64" { "aarch64" } else { "64" };
        // The machine's libgcc_s needs the machine's glibc.
        let names = [format!("sysroot_linux-{platform}={OLDEST}"), "libgcc".to_owned()];
        let create = ["create", "--yes", "--quiet", "--override-channels", "-c", "conda-forge", "-p"];
        run(command("micromamba", &create).arg(&glibc).args(names))?;
    }
    variables.extend(glibc.exists().then_some(("CORTEN_TEST_GLIBC", glibc)));

    let validator = target().join("cyclonedx");
    if !validator.join("cyclonedx").exists() {
        let install =
            ["-m", "pip", "install", "--quiet", "cyclonedx-python-lib[json-validation]", "--target"];
        run(command("python3", &install).arg(&validator)).unwrap_or_else(|error| println!("    {error:#}"));
    }
    variables.extend(validator.exists().then_some(("CORTEN_TEST_CYCLONEDX", validator)));
    Ok(variables)
}
