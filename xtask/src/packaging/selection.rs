//! Chooses files from Debian's packages, with the libraries that they load.
//!
//! **Invariant.** A selection's files always come with their packages' licence texts, and a list of their sources.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context, Result};
use oci::Image;

use super::debian::{self, Debian, Package};
use super::layout;
use crate::cross;
use crate::run::{command, output};

const COMMON_LICENCES: &str = "/usr/share/common-licenses";
const SOURCES_NOTE: &str = "\
These files are unchanged copies from the distribution's packages that PACKAGES lists.
The copyright file of each package names its licences, whose texts are in common-licenses.

Each line below is a source package and its exact version. `apt-get source LINE` downloads it.
Debian's snapshot archive keeps the versions that have left the mirrors: use `debsnap NAME VERSION`.

";

pub struct Selection<'a> {
    debian: &'a Debian,
    library_directory: String,
    /// Content and mode, by the path that they get.
    files: BTreeMap<String, (Vec<u8>, u32)>,
    packages: BTreeMap<&'a str, &'a Package>,
}

impl<'a> Selection<'a> {
    /// Shared libraries go into `library_directory`.
    pub fn new(debian: &'a Debian, library_directory: &str) -> Selection<'a> {
        let library_directory = library_directory.to_owned();
        Selection { debian, library_directory, files: BTreeMap::new(), packages: BTreeMap::new() }
    }

    /// Returns a file's content, and records its package.
    pub fn read(&mut self, path: &str) -> Result<&'a [u8]> {
        let (content, package) = self.debian.file(path)?;
        self.packages.insert(&package.name, package);
        Ok(content)
    }

    pub fn file(&mut self, from: &str, to: &str, mode: u32) -> Result<()> {
        let content = self.read(from)?.to_vec();
        self.files.insert(to.to_owned(), (content, mode));
        Ok(())
    }

    /// Adds a program or a shared library, and the libraries that it needs.
    pub fn program(&mut self, from: &str, to: &str) -> Result<()> {
        self.file(from, to, 0o755)?;
        self.libraries_of(&self.extract(from)?)
    }

    /// The same for a program that was built here.
    pub fn own_program(&mut self, from: &Path, to: &str) -> Result<()> {
        let content = std::fs::read(from).with_context(|| format!("reading {}", from.display()))?;
        self.files.insert(to.to_owned(), (content, 0o755));
        self.libraries_of(from)
    }

    fn libraries_of(&mut self, program: &Path) -> Result<()> {
        for name in needed_libraries(program)? {
            let to = format!("{}/{name}", self.library_directory);
            if !self.files.contains_key(&to) {
                self.program(&format!("{}/{name}", self.debian.library_directory()), &to)?;
            }
        }
        Ok(())
    }

    /// Adds busybox, and returns the image with its applets.
    pub fn busybox(&mut self, image: Image) -> Result<Image> {
        self.program("/bin/busybox", "/bin/busybox")?;
        let busybox = self.extract("/bin/busybox")?;
        Ok(image.busybox_applets(&output(cross::command(self.debian.machine, &busybox).arg("--list"))?))
    }

    /// A temporary, executable copy. Its name starts with the file's own, which busybox needs.
    pub fn extract(&self, path: &str) -> Result<tempfile::TempPath> {
        let name = path.rsplit('/').next().unwrap_or(path);
        let copy = tempfile::NamedTempFile::with_prefix(name)?.into_temp_path();
        std::fs::write(&copy, self.debian.file(path)?.0)?;
        std::fs::set_permissions(&copy, std::fs::Permissions::from_mode(0o755))?;
        Ok(copy)
    }

    pub fn packages(&self) -> Vec<&'a Package> {
        self.packages.values().copied().collect()
    }

    /// Adds the files, the loader's link and the licences to an image, and sets its architecture.
    pub fn add_to(self, image: Image) -> Result<Image> {
        let loader = loader(self.debian.machine);
        let target = format!("{}/{}", self.library_directory, loader.rsplit('/').next().unwrap_or(loader));
        let mut image = image.architecture(debian::architecture(self.debian.machine));
        if self.files.contains_key(&target) {
            image = image.symlink(loader, &format!("..{target}"));
        }
        let files = self.with_licences("/usr/share/doc", COMMON_LICENCES, "/usr/share/doc/corten")?;
        Ok(files.into_iter().fold(image, |image, (path, (content, mode))| image.file(&path, content, mode)))
    }

    /// Writes the files below `top`, and the licences into its directory `documents`.
    pub fn write(self, top: &Path, documents: &str) -> Result<()> {
        let common = format!("{documents}/common-licenses");
        for (path, (content, mode)) in self.with_licences(documents, &common, documents)? {
            let path = top.join(path.trim_start_matches('/'));
            layout::write(&path, content)?;
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode))?;
        }
        Ok(())
    }

    /// All files. The arguments are the directories for the packages' notices, the common texts and the lists.
    fn with_licences(
        mut self,
        notices: &str,
        common: &str,
        lists: &str,
    ) -> Result<BTreeMap<String, (Vec<u8>, u32)>> {
        for name in self.debian.list(COMMON_LICENCES) {
            self.file(&format!("{COMMON_LICENCES}/{name}"), &format!("{common}/{name}"), 0o644)?;
        }
        let (mut packages, mut sources) = (String::new(), std::collections::BTreeSet::new());
        for (name, package) in &self.packages {
            let (notice, _) = self.debian.file(&format!("/usr/share/doc/{name}/copyright"))?;
            self.files.insert(format!("{notices}/{name}/copyright"), (notice.to_vec(), 0o644));
            let (source, version) = package.sources.first().context("a package names no source")?;
            writeln!(packages, "{name}: source package {source} {version}")?;
            sources.extend(package.sources.iter().map(|(name, version)| format!("{name}={version}\n")));
        }
        let sources = format!("{SOURCES_NOTE}{}", String::from_iter(sources));
        for (name, text) in [("PACKAGES", packages), ("SOURCES", sources)] {
            self.files.insert(format!("{lists}/{name}"), (text.into_bytes(), 0o644));
        }
        Ok(self.files)
    }
}

/// The path at which programs expect the dynamic loader.
pub fn loader(machine: &str) -> &'static str {
    if machine == "aarch64" { "/lib/ld-linux-aarch64.so.1" } else { "/lib64/ld-linux-x86-64.so.2" }
}

/// The shared libraries that an ELF file names. Unlike `ldd`, this runs nothing.
pub fn needed_libraries(program: &Path) -> Result<Vec<String>> {
    let section = output(command("readelf", &["--dynamic", "--wide"]).arg(program).env("LC_ALL", "C"))?;
    let name = |line: &str| Some(line.split_once("Shared library: [")?.1.strip_suffix(']')?.to_owned());
    Ok(section.lines().filter_map(name).collect())
}
