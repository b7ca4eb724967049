//! Downloads Debian packages of any architecture, with package lists of its own. Nothing is installed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::run::{command, output};

pub struct Apt {
    state: TempDir,
    options: Vec<String>,
}

impl Apt {
    /// `architecture` is `amd64` or `arm64`. The packages come from these suites of the machine's Debian mirror, or,
    /// without any, from the machine's own sources.
    pub fn new(architecture: &str, suites: &[&str]) -> Result<Apt> {
        let lines = |mirror| String::from_iter(suites.iter().map(|it| format!("deb {mirror} {it} main\n")));
        let list = if suites.is_empty() { None } else { Some(lines(mirror()?)) };
        Apt::with_list(architecture, list)
    }

    /// For the source packages of the Debian suites among the machine's sources.
    pub fn for_sources() -> Result<Apt> {
        let format = "deb-src $(REPO_URI) $(RELEASE) $(COMPONENT)";
        let targets = ["indextargets", "--format", format, "Origin: Debian", "Identifier: Packages"];
        let list = output(&mut Apt::new("amd64", &[])?.command(&targets))?;
        Apt::with_list("amd64", Some(list))
    }

    fn with_list(architecture: &str, list: Option<String>) -> Result<Apt> {
        let state = tempfile::tempdir()?;
        let top = state.path().display();
        for directory in ["lists/partial", "cache/archives/partial"] {
            std::fs::create_dir_all(state.path().join(directory))?;
        }
        let mut options = vec![
            format!("APT::Architecture={architecture}"),
            format!("APT::Architectures={architecture}"),
            format!("Dir::State={top}"),
            format!("Dir::State::lists={top}/lists"),
            "Dir::State::status=/dev/null".to_owned(),
            format!("Dir::Cache={top}/cache"),
            "Acquire::Languages=none".to_owned(),
            "Debug::NoLocking=true".to_owned(),
        ];
        if let Some(list) = &list {
            std::fs::write(state.path().join("sources.list"), list)?;
            options.extend([
                format!("Dir::Etc::sourcelist={top}/sources.list"),
                "Dir::Etc::sourceparts=-".into(),
            ]);
        }
        let apt = Apt { state, options };
        match output(&mut apt.command(&["update", "--error-on=any"])) {
            // Another vendor's source is needed for nothing. Without one of Debian's, security updates would be missing.
            Err(error) if list.is_none() && !error.to_string().contains("debian") => {
                println!("    {error:#}\n    using the other package lists");
            }
            result => drop(result?),
        }
        Ok(apt)
    }

    /// Puts the packages' files into an existing directory.
    pub fn download(&self, names: &[&str], directory: &Path) -> Result<()> {
        output(self.command(&["download"]).args(names).current_dir(directory)).map(drop)
    }

    /// The same, with all that the packages depend on.
    pub fn download_with_dependencies(&self, names: &[&str], directory: &Path) -> Result<()> {
        let plan = output(self.command(&["install", "--simulate", "--no-install-recommends"]).args(names))?;
        self.download(&super::planned(&plan), directory)
    }

    /// Each of `sources` is `NAME=VERSION`.
    pub fn download_sources(&self, sources: &BTreeSet<String>, directory: &Path) -> Result<()> {
        let mut apt = self.command(&["source", "--download-only", "--only-source"]);
        output(apt.args(sources).current_dir(directory)).map(drop)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut apt = command("apt-get", &["-qq"]);
        apt.args(self.options.iter().flat_map(|option| ["-o", option])).args(args);
        apt.current_dir(self.state.path());
        apt
    }
}

fn mirror() -> Result<String> {
    let targets = ["indextargets", "--format", "$(REPO_URI)", "Origin: Debian", "Label: Debian"];
    let list_mirrors = || output(&mut command("apt-get", &targets));
    let mut mirrors = list_mirrors()?;
    // Most container images have no package lists.
    if mirrors.is_empty() {
        output(&mut command("apt-get", &["update", "-qq"]))?;
        mirrors = list_mirrors()?;
    }
    Ok(mirrors.lines().next().context("apt has no Debian mirror")?.to_owned())
}

/// The `.deb` files in a directory, sorted.
pub fn debs_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(directory).with_context(|| format!("listing {}", directory.display()))?;
    let mut files = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "deb"));
    files.sort();
    Ok(files)
}

/// Unpacks all packages of a directory into one tree.
pub fn unpack(directory: &Path, tree: &Path) -> Result<()> {
    let unpack = |file: &PathBuf| output(command("dpkg-deb", &["--extract"]).arg(file).arg(tree)).map(drop);
    debs_in(directory)?.iter().try_for_each(unpack)
}
