//! The dashboard's JavaScript: its development tools, its checks, and the libraries that it ships.

use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::packages;
use crate::run::{command, root, run};

/// The npm package of each library in `web/vendor`, and its source. Their licence texts are embedded with them.
const LIBRARIES: &[(&str, &str)] = &[
    ("preact", "https://github.com/preactjs/preact"),
    ("htm", "https://github.com/developit/htm"),
    ("@xterm/xterm", "https://github.com/xtermjs/xterm.js"),
    ("@xterm/addon-fit", "https://github.com/xtermjs/xterm.js"),
];

pub fn directory() -> PathBuf {
    root().join("crates/dashboard/web")
}

/// Installs the locked npm packages, unless they are newer than the lock file.
pub fn install_tools() -> Result<()> {
    packages::install(&[packages::NODE])?;
    let modified = |file: &str| directory().join(file).metadata().and_then(|file| file.modified()).ok();
    if modified("node_modules/.package-lock.json") < modified("package-lock.json") {
        run(command("npm", &["ci", "--loglevel=error"]).current_dir(directory()))?;
    }
    Ok(())
}

/// Prettier, ESLint, TypeScript on the JSDoc, the vendored files, and the unit tests.
pub fn check() -> Result<()> {
    install_tools()?;
    run(command("npm", &["run", "--silent", "check"]).current_dir(directory()))
}

/// A library that is embedded in the program.
pub struct Library {
    pub name_and_version: String,
    pub licence: String,
    pub source: String,
}

pub fn libraries() -> Result<Vec<Library>> {
    let lock = std::fs::read(directory().join("package-lock.json")).context("reading package-lock.json")?;
    let lock: Value = serde_json::from_slice(&lock).context("reading package-lock.json")?;
    let library = |(name, source): &(&str, &str)| {
        let text = |field: &str| {
            let value = lock["packages"][format!("node_modules/{name}")][field].as_str();
            value.with_context(|| format!("package-lock.json has no {field} of {name}"))
        };
        Ok(Library {
            name_and_version: format!("{name} {}", text("version")?),
            licence: text("license")?.to_owned(),
            source: (*source).to_owned(),
        })
    };
    LIBRARIES.iter().map(library).collect()
}
